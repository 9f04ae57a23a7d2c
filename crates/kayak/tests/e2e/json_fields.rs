//! Scripts rely on the JSON fields of each release. Unit tests check those that only occur during faults or changes.
//!
//! Each line of a release's file has the arguments of a command, the path of objects in its output, and their fields.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::cluster::{Cluster, show};

const RELEASES: [(&str, &str); 2] = [
    ("50a9bf4", include_str!("json_fields/50a9bf4.txt")),
    ("7a86f85", include_str!("json_fields/7a86f85.txt")),
];

/// In a path, `*` stands for all items of a list.
fn select<'a>(output: &'a Value, path: &str) -> Vec<&'a Value> {
    path.split('/').filter(|step| !step.is_empty()).fold(vec![output], |values, step| {
        let below = |value: &'a Value| match step {
            "*" => value.as_array().into_iter().flatten().collect(),
            field => Vec::from_iter(value.get(field)),
        };
        values.into_iter().flat_map(below).collect()
    })
}

pub fn commands_print_the_fields_of_all_releases(cluster: &Cluster) {
    let run = |command: &str| {
        let arguments: Vec<_> = ["--output=json"].into_iter().chain(command.split(' ')).collect();
        let output = cluster.command(&arguments).output().unwrap();
        serde_json::from_slice::<Value>(&output.stdout)
            .unwrap_or_else(|_| panic!("{command}: {}", show(&output)))
    };
    let (mut outputs, mut missing) = (BTreeMap::new(), Vec::new());
    for (release, lines) in RELEASES {
        for line in lines.lines() {
            let [command, path, fields] =
                line.split('|').map(str::trim).collect::<Vec<_>>().try_into().unwrap();
            let objects = select(outputs.entry(command).or_insert_with(|| run(command)), path);
            let is_missing =
                |field: &&str| objects.is_empty() || objects.iter().any(|it| it.get(field).is_none());
            missing.extend(
                fields.split(' ').filter(is_missing).map(|it| format!("{release}: {command}: {path} {it}")),
            );
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}
