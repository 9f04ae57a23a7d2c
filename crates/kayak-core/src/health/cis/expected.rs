//! Expected values of flags and settings.

use std::net::IpAddr;

use super::{Outcome, Verdict};

pub(super) enum Expected {
    Set,
    Unset,
    Is(&'static str),
    /// Not set, or another value.
    IsNot(&'static str),
    /// A comma-separated list with this item.
    Has(&'static str),
    HasNot(&'static str),
    /// A comma-separated list of only these items.
    Only(&'static [&'static str]),
    AtLeast(u64),
    Positive,
    /// Zero or not set.
    Zero,
    /// A duration such as `4h0m0s` that is not zero, or not set.
    Lasting,
    /// A number or not set.
    Number,
    /// A loopback address with or without a port, or not set.
    Loopback,
    /// A value that the user has to check.
    Any,
}

impl Expected {
    /// Checks the values of all processes, each with its node.
    pub(super) fn check<'a>(&self, values: impl Iterator<Item = (&'a str, Option<String>)>) -> Outcome {
        let values: Vec<_> = values.collect();
        let show = |value: &Option<String>| value.clone().unwrap_or_else(|| "not set".into());
        let Some((_, first)) = values.first() else {
            return Outcome::new(Verdict::Fail, "the program does not run on the nodes");
        };
        if let Some((node, wrong)) = values.iter().find(|(_, value)| !self.holds(value.as_deref())) {
            return Outcome::new(Verdict::Fail, format!("{} on {node}", show(wrong)));
        }
        let verdict = if matches!(self, Self::Any) { Verdict::Manual } else { Verdict::Pass };
        Outcome::new(verdict, show(first))
    }

    fn holds(&self, value: Option<&str>) -> bool {
        let mut items = value.into_iter().flat_map(|value| value.split(','));
        let number = || value.and_then(|value| value.parse::<u64>().ok());
        match self {
            Self::Set => value.is_some_and(|value| !value.is_empty()),
            Self::Unset => value.is_none(),
            Self::Is(item) => value.map(boolean) == Some(item),
            Self::IsNot(excluded) => value.map(boolean) != Some(excluded),
            Self::Has(expected) => items.any(|item| item == *expected),
            Self::HasNot(excluded) => items.all(|item| item != *excluded),
            Self::Only(allowed) => value.is_some() && items.all(|item| allowed.contains(&item)),
            Self::AtLeast(least) => number().is_some_and(|number| number >= *least),
            Self::Positive => number().is_some_and(|number| number > 0),
            Self::Zero => value.is_none_or(|value| value == "0"),
            Self::Lasting => value.is_none_or(|value| value.contains(|digit| matches!(digit, '1'..='9'))),
            Self::Number => value.is_none() || number().is_some(),
            Self::Loopback => value.is_none_or(is_loopback),
            Self::Any => true,
        }
    }
}

/// Go's flags have several spellings of `true` and `false`.
fn boolean(value: &str) -> &str {
    match value {
        "1" | "t" | "T" | "True" | "TRUE" => "true",
        "0" | "f" | "F" | "False" | "FALSE" => "false",
        other => other,
    }
}

fn is_loopback(value: &str) -> bool {
    let host = value.rsplit_once(':').filter(|(host, _)| !host.contains(':') || host.starts_with('['));
    let host = host.map_or(value, |(host, _)| host).trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}
