//! Changes the numbers of nodes in the text of a `cluster.yaml` and leaves the rest of the text as it is.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

use super::numbering::Role;
use crate::object::to_yaml;

/// New numbers of nodes; `None` keeps a number.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub controllers: Option<u32>,
    pub workers: Option<u32>,
}

impl Counts {
    /// Returns the numbers without these nodes. Names are numbered, so only the last nodes of a role can be removed.
    /// Names of nodes that the configuration does not have are ignored.
    pub fn without(controllers: u32, workers: u32, names: &[String]) -> Result<Self, String> {
        let left = |role: Role, count: u32| {
            let (removed, kept): (BTreeSet<_>, BTreeSet<_>) =
                (0..count).partition(|n| names.contains(&role.node_name(*n)));
            match (removed.first(), kept.last()) {
                (None, _) => Ok(None),
                (Some(_), None) if role == Role::Controller => {
                    Err("a cluster needs a control-plane node: to remove the cluster, run `kayak down`"
                        .to_owned())
                }
                (Some(first), Some(last)) if first < last => Err(format!(
                    "`{}` cannot be removed before `{}`: node names are numbered, so remove the highest number first",
                    role.node_name(*first),
                    role.node_name(*last)
                )),
                (Some(first), _) => Ok(Some(*first)),
            }
        };
        Ok(Self { controllers: left(Role::Controller, controllers)?, workers: left(Role::Worker, workers)? })
    }

    /// Returns the text with the new numbers.
    pub fn write_into(self, text: &str) -> String {
        let counts = [("controllers", self.controllers), ("workers", self.workers)];
        let counts = counts.into_iter().filter_map(|(field, count)| Some((field, count?)));
        counts.fold(text.to_owned(), |text, (field, count)| set_field(&text, field, count))
    }
}

/// Sets a top-level field, or appends it.
fn set_field(text: &str, field: &str, count: u32) -> String {
    let is_it = |line: &str| line.strip_prefix(field).is_some_and(|rest| rest.trim_start().starts_with(':'));
    let mut lines: Vec<_> = in_block_style(text).lines().map(str::to_owned).collect();
    match lines.iter_mut().find(|line| is_it(line)) {
        Some(line) => {
            let comment = line.find(" #").map_or("", |at| &line[at..]);
            *line = format!("{field}: {count}{comment}");
        }
        None => lines.push(format!("{field}: {count}")),
    }
    lines.join("\n") + "\n"
}

/// Rewrites JSON, or YAML in braces, where no field has its own line. An invalid text stays, so that its errors are reported.
fn in_block_style(text: &str) -> String {
    let first = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('#'));
    match serde_saphyr::from_str::<Map<String, Value>>(text) {
        Ok(fields) if first.is_some_and(|line| line.starts_with('{')) => {
            if fields.is_empty() {
                String::new()
            } else {
                to_yaml(&fields.into())
            }
        }
        Ok(_) | Err(_) => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_last_nodes_of_a_role_can_be_removed() {
        let without = |names: &[&str]| {
            let names: Vec<_> = names.iter().map(|&name| name.to_owned()).collect();
            Counts::without(3, 2, &names)
        };
        let counts = |controllers, workers| Ok(Counts { controllers, workers });
        assert_eq!(without(&["worker-1"]), counts(None, Some(1)));
        assert_eq!(without(&["worker-0", "worker-1", "controller-2"]), counts(Some(2), Some(0)));
        assert_eq!(without(&["worker-7"]), counts(None, None), "not in the configuration");
        assert!(without(&["worker-0"]).unwrap_err().contains("before `worker-1`"));
        assert!(without(&["controller-1"]).is_err());
        let all = without(&["controller-0", "controller-1", "controller-2"]);
        assert!(all.unwrap_err().contains("kayak down"));
    }

    #[test]
    fn new_counts_leave_the_rest_of_the_text_unchanged() {
        let counts = Counts { controllers: Some(3), workers: Some(2) };
        assert_eq!(counts.write_into(""), "controllers: 3\nworkers: 2\n");
        let text = "# mine\nname: home\ncontrollers: 1 # for now\nnodes:\n- name: worker-0\n  workers: no";
        let written = counts.write_into(text);
        assert_eq!(
            written,
            "# mine\nname: home\ncontrollers: 3 # for now\nnodes:\n- name: worker-0\n  workers: no\nworkers: 2\n"
        );
        assert_eq!(Counts::default().write_into(text), text);
        assert_eq!(counts.write_into("{}"), counts.write_into(""));
        assert_eq!(
            counts.write_into(r#"{"name": "home", "workers": 1}"#),
            "name: home\nworkers: 2\ncontrollers: 3\n"
        );
    }
}
