//! Shows the progress of long work.

mod transfer;

use std::io::IsTerminal as _;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anstream::{eprintln, println};
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use kayak_bundle::BuildEvent;
use kayak_core::node::shutdown;
use kayak_core::plan::PhaseId;
use kayak_engine::event::Event;
use owo_colors::OwoColorize as _;

pub use self::transfer::TransferBar;
use super::{Output, note};
use crate::output::edit::edited;
use crate::output::status::megabytes;

const SPINNER: &str = "{spinner} {wide_msg}";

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
            Event::Stale { .. }
                | Event::Skipped { .. }
                | Event::RemovalSkipped
                | Event::Stopped { .. }
                | Event::StoppingPods { .. }
                | Event::EmptyVolume { .. }
                | Event::RemoteVolume { .. }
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
            Event::StoppingPods { node, progress } => self.stopping_pods(node, progress),
            Event::EmptyVolume { claim, node } => self.line(&format!(
                "warning: the data of the claim `{claim}` are gone; it has an empty volume on `{node}`"
            )),
            Event::RemoteVolume { claim, node } => self.line(&format!(
                "the volume of the claim `{claim}` is on the machine of `{node}`; if it is gone, delete the claim and its pod"
            )),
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

    /// Prints lines, not only the spinner: at a shutdown they are in the journal.
    fn stopping_pods(&self, node: &str, progress: &shutdown::Progress) {
        match progress {
            shutdown::Progress::Waiting { pods, seconds } => {
                let pods = pods.join(", ");
                self.line(&format!("  waiting up to {seconds} s for pods of `{node}` to end: {pods}"));
                self.now(&format!("waiting for {pods}"));
            }
            shutdown::Progress::Remaining { pods } => self.now(&format!("waiting for {}", pods.join(", "))),
            shutdown::Progress::Warning { message } => self.line(&format!("  node `{node}`: {message}")),
            shutdown::Progress::Done => {}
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
