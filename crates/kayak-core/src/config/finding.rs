//! Errors of a configuration, with their places in the text.

use std::fmt;

use camino::Utf8PathBuf;
use serde::Serialize;

/// A place in the text; lines and columns count from 1.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Place {
    pub line: usize,
    /// In characters.
    pub column: usize,
    /// Number of characters to mark in the line, at least 1.
    pub length: usize,
    /// The whole line.
    pub text: String,
}

/// One error.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The setting, such as `network.pods`; empty for the whole file.
    pub path: String,
    /// `None` if the configuration was not read from a text.
    pub place: Option<Place>,
    pub message: String,
    /// What to write instead.
    pub hint: Option<String>,
}

/// All errors of a configuration.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, thiserror::Error)]
pub struct ConfigError {
    pub file: Option<Utf8PathBuf>,
    /// In the order of the file.
    pub findings: Vec<Finding>,
}

impl Finding {
    pub(super) fn new(path: impl Into<String>, message: impl Into<String>) -> Self {
        Self { path: path.into(), place: None, message: message.into(), hint: None }
    }

    pub(super) fn hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into().replace('\n', " ")).filter(|hint| !hint.is_empty());
        self
    }

    pub(super) fn position(&self) -> Option<(usize, usize)> {
        self.place.as_ref().map(|place| (place.line, place.column))
    }
}

impl ConfigError {
    #[must_use]
    pub fn in_file(self, file: impl Into<Utf8PathBuf>) -> Self {
        Self { file: Some(file.into()), ..self }
    }

    /// Returns `file:line:column`, which editors can open, or as much of it as is known.
    pub fn location(&self, finding: &Finding) -> String {
        match (&self.file, &finding.place) {
            (Some(file), Some(place)) => format!("{file}:{}:{}", place.line, place.column),
            (None, Some(place)) => format!("line {}, column {}", place.line, place.column),
            (Some(file), None) => file.to_string(),
            (None, None) => finding.path.clone(),
        }
    }
}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the configuration is not valid")?;
        for finding in &self.findings {
            write!(f, "\n{}: {}", self.location(finding), finding.message)?;
            if let Some(hint) = &finding.hint {
                write!(f, " ({hint})")?;
            }
        }
        Ok(())
    }
}
