//! Prints data to stdout, and everything else to stderr.

pub mod edit;
mod progress;
pub mod status;

use std::io::{IsTerminal as _, Write as _};

use anstream::{AutoStream, ColorChoice, eprintln, print, println};
use kayak_core::config::ConfigError;
use owo_colors::OwoColorize as _;
use rustix::termios::tcgetwinsize;
use serde::Serialize;
use similar::{ChangeTag, TextDiff};
use tracing_subscriber::EnvFilter;

pub use self::progress::{Progress, TransferBar};

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Output {
    Text,
    Json,
}

/// Logs warnings, and more with each `-v`. `KAYAK_LOG` overrides this.
pub fn init_logging(verbose: u8) {
    let level = ["warn", "info", "debug", "trace"][usize::from(verbose.min(3))];
    // Log messages of libraries are left out: their errors are causes of kayak's.
    let own = ["kayak", "kayak_agent", "kayak_backup", "kayak_bundle", "kayak_engine"]
        .map(|name| format!("{name}={level}"));
    let filter = EnvFilter::try_from_env("KAYAK_LOG").unwrap_or_else(|_| EnvFilter::new(own.join(",")));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(AutoStream::choice(&std::io::stderr()) != ColorChoice::Never)
        .with_target(false)
        // It would report a failed write with `eprintln!`, which panics if the log is on a full disk.
        .log_internal_errors(false)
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

#[cfg(test)]
mod tests;
