//! Syntax of names in Kubernetes, and the label of control-plane nodes.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::base::names::CONTROLLER_LABEL;

/// The label that marks control-plane nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ControllerLabel {
    pub name: String,
    /// Usually empty.
    pub value: String,
}

impl ControllerLabel {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a node has this label.
    pub fn is_among(&self, labels: Option<&BTreeMap<String, String>>) -> bool {
        labels.and_then(|labels| labels.get(&self.name)) == Some(&self.value)
    }
}

impl Default for ControllerLabel {
    fn default() -> Self {
        Self { name: CONTROLLER_LABEL.into(), value: String::new() }
    }
}

impl FromStr for ControllerLabel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, value) = text.split_once('=').unwrap_or((text, ""));
        label(name, value)
            .map_err(|rule| format!("`{text}` is not a label, `NAME` or `NAME=VALUE`: {rule}"))?;
        Ok(Self { name: name.into(), value: value.into() })
    }
}

impl TryFrom<String> for ControllerLabel {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl fmt::Display for ControllerLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)?;
        if self.value.is_empty() { Ok(()) } else { write!(f, "={}", self.value) }
    }
}

impl From<ControllerLabel> for String {
    fn from(label: ControllerLabel) -> Self {
        label.to_string()
    }
}

/// Validates the name and value of a label or taint. The error is the violated rule.
pub fn label(name: &str, value: &str) -> Result<(), String> {
    let (domain, short) = name.split_once('/').map_or((None, name), |(domain, short)| (Some(domain), short));
    let is_domain = |domain: &str| domain.len() <= 253 && domain.split('.').all(is_dns_label);
    if short.is_empty() || !is_label_text(short) || !domain.is_none_or(is_domain) {
        return Err(
            "a name has up to 63 letters, digits, `-`, `_` and `.`, optionally after `DOMAIN/`".into()
        );
    }
    if !is_label_text(value) {
        return Err(
            "a value has up to 63 letters, digits, `-`, `_` and `.`, with a letter or digit first and last"
                .into(),
        );
    }
    Ok(())
}

fn is_label_text(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    text.len() <= 63
        && text.chars().all(inner)
        && !text.starts_with(['-', '_', '.'])
        && !text.ends_with(['-', '_', '.'])
}

/// Whether a text is a DNS label (RFC 1123), as names of namespaces and nodes are.
pub fn is_dns_label(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    (1..=63).contains(&text.len())
        && text.chars().all(inner)
        && !text.starts_with('-')
        && !text.ends_with('-')
}

/// The kernel accepts more characters, which would need quotes in packet filter rules.
pub(super) fn is_interface(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    (1..=15).contains(&name.len()) && name.chars().all(inner) && !["lo", ".", ".."].contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn controller_label_has_a_name_and_an_optional_value() {
        let read = |text: &str| text.parse::<ControllerLabel>();
        assert_eq!(read(CONTROLLER_LABEL), Ok(ControllerLabel::default()));
        let master = read("master=true").unwrap();
        assert_eq!((master.name.as_str(), master.value.as_str()), ("master", "true"));
        assert_eq!(master.to_string(), "master=true");
        for wrong in ["", "=true", "a b", "master=very true", "a/b/c"] {
            assert!(read(wrong).is_err(), "{wrong}");
        }
        let labels = |value: &str| BTreeMap::from([("master".to_owned(), value.to_owned())]);
        assert!(master.is_among(Some(&labels("true"))));
        assert!(!master.is_among(Some(&labels("false"))) && !master.is_among(None));
    }
}
