//! Prints data to stdout, and everything else to stderr.

mod transfer;

use std::io::{IsTerminal as _, Write as _};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anstream::{AutoStream, ColorChoice, eprintln, print, println};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use kayak_bundle::BuildEvent;
use kayak_core::config::ConfigError;
use kayak_core::plan::PhaseId;
use kayak_engine::event::Event;
use owo_colors::OwoColorize as _;
use rustix::termios::tcgetwinsize;
use serde::Serialize;
use similar::{ChangeTag, TextDiff};
use tracing_subscriber::EnvFilter;

pub use self::transfer::TransferBar;
use crate::plan::edited;
use crate::status_text::megabytes;

const SPINNER: &str = "{spinner} {wide_msg}";

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    Text,
    Json,
}

/// Logs warnings, and more with each `-v`. `KAYAK_LOG` overrides this.
pub fn init_logging(verbose: u8) {
    let level = ["warn", "info", "debug", "trace"][usize::from(verbose.min(3))];
    // Log messages of libraries are left out: their errors are causes of kayak's.
    let own = ["kayak", "kayak_agent", "kayak_bundle", "kayak_engine"].map(|name| format!("{name}={level}"));
    let filter = EnvFilter::try_from_env("KAYAK_LOG").unwrap_or_else(|_| EnvFilter::new(own.join(",")));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(AutoStream::choice(&std::io::stderr()) != ColorChoice::Never)
        .with_target(false)
        .init();
}

pub fn error(message: &str) {
    eprintln!("{} {message}", "error:".red().bold());
}

/// Prints all errors in a configuration with their lines.
pub fn findings(found: &ConfigError) {
    let count = match found.findings.len() {
        1 => "the configuration has an error".to_owned(),
        count => format!("the configuration has {count} errors"),
    };
    error(&count);
    for finding in &found.findings {
        eprintln!("\n{} {}", format!("{}:", found.location(finding)).bold(), finding.message);
        if let Some(place) = &finding.place {
            let number = place.line.to_string();
            let (text, margin) = (place.text.replace('\t', " "), " ".repeat(number.len()));
            eprintln!("  {} {text}", format!("{number} |").dimmed());
            let caret = " ".repeat(place.column - 1) + &"^".repeat(place.length);
            eprintln!("  {} {}", format!("{margin} |").dimmed(), caret.red().bold());
        }
        if let Some(hint) = &finding.hint {
            eprintln!("  {hint}");
        }
    }
}

pub fn cause(message: &str) {
    eprintln!("  caused by: {}", message.replace('\n', "\n    "));
}

pub fn hint(message: &str) {
    eprintln!("\n{} {message}", "hint:".cyan().bold());
}

/// Prints to stderr.
pub fn note(message: &str) {
    eprintln!("{message}");
}

/// Prints to stdout.
pub fn data(text: &str) {
    println!("{}", text.trim_end());
}

pub fn all(lines: &[String]) {
    for line in lines {
        println!("{line}");
    }
}

pub fn json(value: &impl Serialize) -> Result<(), serde_json::Error> {
    println!("{}", serde_json::to_string(value)?);
    Ok(())
}

/// Returns a line with a tick, a cross, or a question mark if `holds` is unknown.
pub fn verdict(what: &str, holds: Option<bool>, reason: Option<&str>) -> String {
    let mark = match holds {
        Some(true) => "✓".green().to_string(),
        Some(false) => "✗".red().to_string(),
        None => "?".yellow().to_string(),
    };
    reason.map_or_else(|| format!("{mark} {what}"), |reason| format!("{mark} {what}: {reason}"))
}

/// Prints the result of a command: JSON to stdout, or a message to stderr.
pub fn result(output: Output, json: &impl Serialize, message: &str) -> Result<(), serde_json::Error> {
    match output {
        Output::Json => self::json(json),
        Output::Text => {
            note(message);
            Ok(())
        }
    }
}

pub fn table<const N: usize>(header: [&str; N], rows: impl IntoIterator<Item = [String; N]>) {
    all(&table_lines(header, rows));
}

/// Aligns the columns of a table.
pub fn table_lines<const N: usize>(
    header: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> Vec<String> {
    let rows: Vec<_> = std::iter::once(header.map(str::to_owned)).chain(rows).collect();
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let widths: [usize; N] = std::array::from_fn(width);
    let line = |row: &[String; N]| {
        let cells: Vec<_> = row.iter().zip(widths).map(|(cell, width)| format!("{cell:<width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect()
}

/// Redraws a changing text on a terminal. Without a terminal, prints only the lines that changed.
#[derive(Default)]
pub struct Screen {
    before: Option<Shown>,
}

struct Shown {
    lines: Vec<String>,
    /// The same lines without values that change constantly. Only these lines are compared.
    settled: String,
}

impl Screen {
    /// `settled` are the same lines without values that change constantly.
    pub fn show(&mut self, lines: Vec<String>, settled: &[String]) {
        // One wider cell changes the padding of all rows.
        let squeeze = |line: &String| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n";
        let now = Shown { lines, settled: settled.iter().map(squeeze).collect() };
        match &self.before {
            _ if std::io::stdout().is_terminal() => draw(&now.lines),
            Some(before) => all(&differences(before, &now)),
            None => all(&now.lines),
        }
        self.before = Some(now);
    }
}

fn differences(before: &Shown, now: &Shown) -> Vec<String> {
    let diff = TextDiff::from_lines(&before.settled, &now.settled);
    let line = |lines: &[String], index: Option<usize>| lines.get(index?).cloned();
    let changes = diff.iter_all_changes().filter_map(|change| match change.tag() {
        ChangeTag::Equal => None,
        ChangeTag::Delete => line(&before.lines, change.old_index()).map(|line| format!("- {line}")),
        ChangeTag::Insert => line(&now.lines, change.new_index()).map(|line| format!("+ {line}")),
    });
    changes.collect()
}

/// Draws as many lines as fit, from the top of the terminal. Disables line wrapping meanwhile.
fn draw(lines: &[String]) {
    let rows = tcgetwinsize(std::io::stdout()).map_or(24, |size| usize::from(size.ws_row)).max(2);
    let shown = if lines.len() < rows { lines.len() } else { rows - 2 };
    let mut drawn = lines[..shown].to_vec();
    if shown < lines.len() {
        drawn.push(format!("… and {} more lines", lines.len() - shown).dimmed().to_string());
    }
    let drawn: String = drawn.iter().map(|line| line.clone() + "\x1b[K\n").collect();
    print!("\x1b[?7l\x1b[H{drawn}\x1b[J\x1b[?7h");
    // Fails only if the terminal was closed.
    let _flushed = anstream::stdout().flush();
}

/// Returns `false` without a terminal.
pub fn confirm(question: &str) -> bool {
    if !std::io::stdin().is_terminal() {
        return false;
    }
    eprintln!("{question} [y/N] ");
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer).is_ok() && matches!(answer.trim(), "y" | "Y" | "yes")
}

/// Prints finished steps, and on a terminal a spinner with the current one.
pub struct Progress {
    output: Output,
    bar: ProgressBar,
    /// The checks that are waited for, with the last reason of each.
    waiting: Mutex<Vec<(String, String)>>,
}

impl Progress {
    pub fn new(output: Output) -> Self {
        let bar = if std::io::stderr().is_terminal() && output == Output::Text {
            ProgressBar::new_spinner()
        } else {
            ProgressBar::hidden()
        };
        if let Ok(style) = ProgressStyle::with_template(SPINNER) {
            bar.set_style(style);
        }
        bar.enable_steady_tick(Duration::from_millis(120));
        Self { output, bar, waiting: Mutex::default() }
    }

    /// Removes the spinner.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }

    /// Hides the spinner while the work shows its own.
    pub fn hidden<T>(&self, work: impl FnOnce() -> T) -> T {
        if self.bar.is_hidden() {
            return work();
        }
        self.bar.set_draw_target(ProgressDrawTarget::hidden());
        let done = work();
        self.bar.set_draw_target(ProgressDrawTarget::stderr());
        done
    }

    fn line(&self, text: &str) {
        self.bar.suspend(|| eprintln!("{text}"));
    }

    pub fn done(&self, what: &str, seconds: f64) {
        if self.output == Output::Text {
            self.line(&format!("{} {what} {}", "✓".green(), format!("{seconds:.1} s").dimmed()));
        }
    }

    pub fn done_if(&self, what: &str, seconds: Option<f64>) {
        if let Some(seconds) = seconds {
            self.done(what, seconds);
        }
    }

    pub fn event(&self, event: &Event) {
        // Remarks go to stderr, also with `--output json`.
        let is_remark = matches!(
            event,
            Event::Stale { .. } | Event::Skipped { .. } | Event::RemovalSkipped | Event::Stopped { .. }
        );
        if self.output == Output::Json && !is_remark {
            // Serializing an event cannot fail.
            if let Ok(text) = serde_json::to_string(event) {
                println!("{text}");
            }
            return;
        }
        match event {
            Event::Stale { object } => note(&format!(
                "  no longer in the configuration, and kept: {object} (`--remove {object}` deletes it)"
            )),
            Event::Skipped { skipped } => note(&format!("  this {skipped}")),
            Event::RemovalSkipped => {
                note("nothing is removed: the API does not answer; run the same command again afterwards");
            }
            Event::Stopped { after } => {
                note(&format!("stopped after `{after}`; run the same command without `--until` to continue"));
            }
            Event::PhaseStarted { phase } => self.now(phase.title()),
            Event::StepStarted { step } => self.now(step),
            Event::StepDone { step, seconds } => tracing::info!("{step}: {seconds:.2} s"),
            Event::Holds { check, seconds } => {
                tracing::info!("{check}: {seconds:.2} s");
                self.holds(&check.to_string());
            }
            Event::Waiting { check, reason } => self.waiting(&check.to_string(), reason),
            Event::LeftAlone { object, edits } => {
                for edit in edits {
                    self.line(&format!("  your edit was kept: {}", edited(object, edit)));
                }
            }
            Event::Evicts { node, pod, loses: None } => tracing::info!("evicting {pod} from `{node}`"),
            Event::Evicts { node, pod, loses: Some(lost) } => {
                self.line(&format!("  evicting {pod} from `{node}`, which loses {lost}"));
            }
            Event::Draining { node, reason } => self.waiting(&format!("node `{node}` is drained"), reason),
            Event::WebhooksSuspended { configuration } => self.line(&format!(
                "  the webhooks of `{configuration}` are ignored until their server runs: they blocked the control plane"
            )),
            Event::WebhooksResumed { configuration } => {
                self.line(&format!("  the webhooks of `{configuration}` check requests again"));
            }
            Event::PhaseDone { phase, seconds } => self.done(phase.title(), *seconds),
            Event::Sending { machine, sent, total } if sent == total => {
                self.line(&format!("{} send {} of the bundle to `{machine}`", "✓".green(), megabytes(*total)));
            }
            Event::Sending { machine, sent, total } => {
                self.now(&format!("send the bundle to `{machine}`: {} of {}", megabytes(*sent), megabytes(*total)));
            }
            Event::ImagesPrepared { seconds } => {
                if *seconds >= 1.0 {
                    self.done("prepare the images, once for all nodes", *seconds);
                }
            }
        }
    }

    /// Shows what is being done, and then how long it took.
    pub async fn step<T, E>(&self, what: &str, work: impl Future<Output = Result<T, E>>) -> Result<T, E> {
        let start = std::time::Instant::now();
        self.now(what);
        work.await.inspect(|_| self.done(what, start.elapsed().as_secs_f64()))
    }

    pub fn now(&self, what: &str) {
        self.bar.set_message(what.to_owned());
    }

    fn waiting(&self, check: &str, reason: &str) {
        let text = format!("waiting until {check}: {reason}");
        self.now(&text);
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        let known = waiting.extract_if(.., |(known, _)| known == check).last();
        // Without a spinner, each reason is logged once.
        if self.bar.is_hidden() && known.is_none_or(|(_, before)| before != text) {
            tracing::info!("{text}");
        }
        waiting.push((check.to_owned(), text));
    }

    /// Shows another check that is still waited for.
    fn holds(&self, check: &str) {
        let mut waiting = self.waiting.lock().unwrap_or_else(PoisonError::into_inner);
        waiting.retain(|(known, _)| known != check);
        if let Some((_, text)) = waiting.last() {
            self.now(text);
        }
    }

    pub fn build_event(&self, event: &BuildEvent<'_>) {
        if self.output == Output::Json {
            return;
        }
        match event {
            BuildEvent::Waiting => self.line("waiting for another kayak process, which builds the bundle"),
            BuildEvent::Started { what } => {
                self.now(&format!("building {what}"));
                if self.bar.is_hidden() {
                    self.line(&format!("  building {what}"));
                }
            }
            BuildEvent::Cached { what } => tracing::info!("{what} is up to date"),
            BuildEvent::Finished { what, took } => self.done(&format!("built {what}"), took.as_secs_f64()),
            BuildEvent::Failed { what, took } => {
                self.line(&format!("{} {what} failed after {:.1} s", "✗".red(), took.as_secs_f64()));
            }
        }
    }

    /// Waits for the return key. Returns immediately without a terminal.
    pub fn wait_for_key(&self) {
        if !std::io::stdin().is_terminal() {
            return;
        }
        self.bar.suspend(|| {
            eprintln!("{}", "press return to continue".dimmed());
            // A closed terminal counts as a key press.
            let _ = std::io::stdin().read_line(&mut String::new());
        });
    }

    pub fn explain(&self, phase: PhaseId) {
        self.lesson((phase.into(), phase.title()), phase.why(), "by hand:", phase.by_hand());
    }

    /// Prints an explanation with a list of commands.
    pub fn lesson(&self, (name, title): (&str, &str), why: &str, about: &str, commands: &[impl AsRef<str>]) {
        self.line(&format!("\n{} {}", name.bold(), title.dimmed()));
        self.line(&format!("  {why}"));
        self.line(&format!("  {about}"));
        for command in commands {
            self.line(&format!("    {}", command.as_ref()));
        }
    }
}

#[cfg(test)]
mod tests;
