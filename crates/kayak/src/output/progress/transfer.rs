//! The progress bar of a push or a pull.

use indicatif::{ProgressBar, ProgressStyle};
use kayak_bundle::registry::TransferEvent;

use super::{Output, Progress, SPINNER, note};

const BAR: &str = "{spinner} {msg} [{wide_bar}] {decimal_bytes} of {decimal_total_bytes}, {eta} left";

/// Turns the spinner of a [`Progress`] into a bar, until [`Self::finish`].
#[derive(Clone)]
pub struct TransferBar {
    output: Output,
    bar: ProgressBar,
    what: &'static str,
}

impl TransferBar {
    pub fn start(progress: &Progress, what: &'static str) -> Self {
        progress.now(what);
        Self { output: progress.output, bar: progress.bar.clone(), what }
    }

    pub fn show(&self, event: TransferEvent) {
        match event {
            TransferEvent::Waiting => {
                self.line("waiting for another kayak process, which changes the bundle");
            }
            TransferEvent::Started { bytes } => {
                self.bar.set_length(bytes);
                self.bar.reset();
                self.set_template(BAR);
                if self.bar.is_hidden() {
                    self.line(&format!("  {}: {} MB are missing", self.what, bytes.div_ceil(1_000_000)));
                }
            }
            TransferEvent::Advanced { bytes } => self.bar.inc(bytes),
        }
    }

    pub fn finish(&self) {
        self.set_template(SPINNER);
    }

    fn set_template(&self, template: &str) {
        if let Ok(style) = ProgressStyle::with_template(template) {
            self.bar.set_style(style.progress_chars("=> "));
        }
    }

    fn line(&self, text: &str) {
        if self.output == Output::Text {
            self.bar.suspend(|| note(text));
        }
    }
}
