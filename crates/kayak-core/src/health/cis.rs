//! The checks of the CIS Kubernetes Benchmark for a running cluster. Numbers and conditions are from the benchmark, titles
//! are not.

mod accepted;
pub(crate) mod audit_policy;
mod control_plane;
mod expected;
pub mod facts;
mod files;
mod policies;
mod rights;
mod worker;

use std::fmt;

use serde::Serialize;

pub use self::accepted::ACCEPTED;
use self::expected::Expected;
pub use self::facts::{ClusterFacts, FileFact, NodeFacts, Process};
use self::files::Files;

/// The version of the benchmark.
pub const VERSION: &str = "1.12";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Verdict {
    Pass,
    Fail,
    /// The cluster has nothing to check.
    NotApplicable,
    /// The user has to decide.
    Manual,
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Pass => "pass",
            Self::Fail => "fail",
            Self::NotApplicable => "not applicable",
            Self::Manual => "manual",
        })
    }
}

/// A verdict with the facts behind it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Outcome {
    verdict: Verdict,
    found: String,
}

impl Outcome {
    fn new(verdict: Verdict, found: impl Into<String>) -> Self {
        Self { verdict, found: found.into() }
    }

    /// Passes if a list is empty; otherwise asks the user about it.
    fn none_of(found: &[String], question: &str) -> Self {
        if found.is_empty() {
            return Self::new(Verdict::Pass, "none");
        }
        Self::new(Verdict::Manual, format!("{question} {}", some_of(found)))
    }
}

/// Joins the first few items of a list.
fn some_of(items: &[String]) -> String {
    const SHOWN: usize = 4;
    let shown = items.iter().take(SHOWN).cloned().collect::<Vec<_>>().join(", ");
    match items.len().saturating_sub(SHOWN) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

struct Check {
    id: &'static str,
    title: &'static str,
    test: Test,
}

enum Test {
    /// Every process of a program has the expected value of a flag.
    Flag(&'static str, &'static str, Expected),
    /// Every process of a program has the expected value of a flag or, without the flag, of a field in its
    /// configuration file.
    Setting(&'static str, &'static str, &'static str, Expected),
    /// Every process of a program has all of these flags.
    Flags(&'static str, &'static [&'static str]),
    /// Files have at most these permissions.
    Mode(Files, u32),
    /// Files belong to this user and group.
    Owner(Files, &'static str),
    Custom(fn(&ClusterFacts) -> Outcome),
    /// A question to the user.
    Manual(&'static str),
}

const fn check(id: &'static str, title: &'static str, test: Test) -> Check {
    Check { id, title, test }
}

/// The result of one check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Row {
    /// The number in the benchmark.
    pub id: &'static str,
    pub title: &'static str,
    pub result: Verdict,
    pub found: String,
    /// Why the cluster fails the check by design.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reason: Option<&'static str>,
}

impl Row {
    /// Whether the check fails without a reason.
    pub fn is_unexplained(&self) -> bool {
        self.result == Verdict::Fail && self.reason.is_none()
    }
}

/// Runs all checks in the order of the benchmark.
pub fn evaluate(facts: &ClusterFacts) -> Vec<Row> {
    [files::CONTROL_PLANE, control_plane::CHECKS, files::WORKER, worker::CHECKS, policies::CHECKS]
        .into_iter()
        .flatten()
        .map(|check| row(check, facts))
        .collect()
}

fn row(check: &Check, facts: &ClusterFacts) -> Row {
    let Outcome { verdict, found } = match &check.test {
        Test::Flag(program, flag, expected) => {
            expected.check(facts.processes(program).map(|(node, process)| (node, process.flag(flag))))
        }
        Test::Setting(program, flag, field, expected) => expected
            .check(facts.processes(program).map(|(node, process)| (node, process.setting(flag, field)))),
        Test::Flags(program, flags) => {
            let processes = facts.processes(program);
            let values =
                processes.flat_map(|(node, process)| flags.iter().map(move |f| (node, process.flag(f))));
            Expected::Set.check(values)
        }
        Test::Mode(files, allowed) => {
            files.check(facts, |file| file.mode & !allowed == 0, FileFact::permissions)
        }
        Test::Owner(files, owner) => {
            files.check(facts, |file| file.owner == *owner, |file| file.owner.clone())
        }
        Test::Custom(check) => check(facts),
        Test::Manual(question) => Outcome::new(Verdict::Manual, *question),
    };
    let accepted = ACCEPTED
        .iter()
        .find(|it| verdict == Verdict::Fail && it.checks.contains(&check.id) && (it.applies)(facts));
    Row { id: check.id, title: check.title, result: verdict, found, reason: accepted.map(|it| it.reason) }
}
