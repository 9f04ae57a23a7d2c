//! Fixes: the commands that `kayak status` names and `kayak recover` runs.

use std::collections::BTreeSet;
use std::fmt;

use serde::Serialize;

/// What a fix costs. `kayak recover` tries cheaper ones first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Cost {
    Nothing,
    /// Suspends admission webhooks of users.
    Webhook,
    /// Deletes an object of users. `kayak recover` saves it first.
    Object,
    /// Loses the writes that only lost members of etcd had.
    Writes,
    /// Loses nothing, but rebuilds the whole control plane. Only this is left where no cause is known.
    Rebuild,
}

/// A command that begins with `kayak` or `kubectl`. No word of it needs quotes.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(into = "String")]
pub struct Fix {
    cost: Cost,
    command: String,
}

const UP: &str = "kayak up";
const RESUME: &str = "kayak resume";

impl Fix {
    /// A command that loses nothing.
    pub fn new(command: impl Into<String>) -> Self {
        Self { cost: Cost::Nothing, command: command.into() }
    }

    pub fn up() -> Self {
        Self::new(UP)
    }

    pub fn resume() -> Self {
        Self::new(RESUME)
    }

    /// Undoes an edit of an object, such as `deployment/coredns`.
    pub fn revert(object: &str) -> Self {
        Self::new(format!("{UP} --revert {object}"))
    }

    /// Returns to the previous pod template of a workload, such as `deployment/coredns`.
    pub fn undo(workload: &str) -> Self {
        Self::new(format!("kubectl -n kube-system rollout undo {workload}"))
    }

    pub fn reboot(node: &str) -> Self {
        Self::new(format!("kayak node reboot {node}"))
    }

    /// Deletes objects of users, such as `apiservice/v1.example.com`. Others than those of the cluster need a namespace:
    /// `-n kube-system`.
    pub fn delete(objects: &str) -> Self {
        Self { cost: Cost::Object, command: format!("kayak kubectl delete {objects}") }
    }

    /// Suspends the webhooks of a configuration, such as `validatingwebhookconfiguration/policies`.
    pub fn suspend(configuration: &str) -> Self {
        Self { cost: Cost::Webhook, command: format!("kayak recover --suspend {configuration}") }
    }

    /// Lets etcd continue without these controllers.
    pub fn lost(controllers: &[String]) -> Self {
        Self { cost: Cost::Writes, command: format!("kayak recover --lost {}", controllers.join(",")) }
    }

    pub fn rebuild() -> Self {
        Self { cost: Cost::Rebuild, command: "kayak recover --rebuild".into() }
    }

    /// Whether a command line with these words does all that this fix does.
    pub fn is_part_of(&self, words: &[String]) -> bool {
        let has = |word: &str| words.iter().any(|it| it == word);
        let own = self.command.strip_prefix("kayak ");
        own.is_some_and(|own| own.split(' ').all(has)) || self.command == RESUME && has("up")
    }

    pub fn cost(&self) -> Cost {
        self.cost
    }

    pub fn command(&self) -> &str {
        &self.command
    }
}

impl fmt::Display for Fix {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.command)
    }
}

impl From<Fix> for String {
    fn from(fix: Fix) -> Self {
        fix.command
    }
}

/// Returns what to run next: the cheapest fixes that were not `tried`, with one that waits until the cluster is healthy. No
/// fix is returned twice.
pub fn next(fixes: &BTreeSet<Fix>, tried: &mut BTreeSet<Fix>) -> Vec<Fix> {
    let untried: Vec<_> = fixes.difference(tried).cloned().collect();
    let Some(cheapest) = untried.first().map(Fix::cost) else { return Vec::new() };
    let mut chosen: Vec<_> = untried.into_iter().take_while(|fix| fix.cost == cheapest).collect();
    tried.extend(chosen.iter().cloned());
    // `up` waits for all workloads, so one run has to revert all of them. It does what `resume` does, too.
    let ups: Vec<_> = chosen.extract_if(.., |fix| fix.command.starts_with(UP)).collect();
    if !ups.is_empty() {
        chosen.retain(|fix| fix.command != RESUME);
        chosen.push(Fix::new(ups.iter().fold(UP.to_owned(), |all, up| all + &up.command[UP.len()..])));
    } else if cheapest < Cost::Writes {
        chosen.retain(|fix| fix.command != RESUME);
        chosen.push(Fix::resume());
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cheaper_fixes_are_tried_first_and_none_twice() {
        let (undo, webhook) =
            (Fix::undo("daemonset/flannel"), Fix::suspend("validatingwebhookconfiguration/x"));
        let (resume, rebuild) = (Fix::resume(), Fix::rebuild());
        let lost = Fix::lost(&["controller-1".into(), "controller-2".into()]);
        let reverts = [Fix::revert("a"), Fix::revert("b")];
        let both = Fix::new("kayak up --revert a --revert b");
        let table: [(&[&Fix], &[&Fix], &[&Fix]); 8] = [
            (&[], &[], &[]),
            (&[&undo], &[], &[&undo, &resume]),
            (&[&undo], &[&undo], &[]),
            (&[&resume, &reverts[0], &reverts[1], &undo, &rebuild], &[], &[&undo, &both]),
            (&[&webhook, &resume, &rebuild], &[], &[&resume]),
            (&[&webhook, &resume, &rebuild], &[&resume], &[&webhook, &resume]),
            (&[&lost, &rebuild], &[], &[&lost]),
            (&[&lost, &rebuild], &[&lost], &[&rebuild]),
        ];
        let set = |fixes: &[&Fix]| fixes.iter().map(|&fix| fix.clone()).collect::<BTreeSet<_>>();
        for (fixes, tried, expected) in table {
            let chosen = next(&set(fixes), &mut set(tried));
            assert_eq!(chosen.iter().collect::<Vec<_>>(), expected, "{fixes:?} {tried:?}");
        }
    }

    #[test]
    fn failed_command_is_not_its_own_fix() {
        let has_failed =
            |fix: Fix, line: &str| fix.is_part_of(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert!(has_failed(Fix::up(), "/usr/bin/kayak --cluster home up -c home.yaml"));
        assert!(has_failed(Fix::resume(), "kayak resume") && has_failed(Fix::resume(), "kayak up"));
        assert!(has_failed(Fix::revert("a"), "kayak up --revert a --revert b"));
        assert!(!has_failed(Fix::revert("a"), "kayak up") && !has_failed(Fix::up(), "kayak resume"));
    }
}
