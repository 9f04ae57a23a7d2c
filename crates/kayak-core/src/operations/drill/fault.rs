/// A row of `kayak drill`'s table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fault {
    pub name: &'static str,
    pub injection: Injection,
    /// What breaks.
    pub breaks: &'static str,
    pub repaired_by: &'static str,
    /// Why the cluster recovers, for `--teach`.
    pub why: &'static str,
    /// Commands that show the recovery in another terminal; `NODE` stands for the affected node.
    pub look: &'static [&'static str],
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Injection {
    /// Kill a program of a node, by the beginning of its command line.
    KillUnit(&'static str),
    /// Kill a component's process, by the beginning of its command line.
    KillComponent(&'static str, &'static str),
    /// A node loses power.
    Power,
    /// A controller loses power and etcd's data.
    Member,
    /// All nodes lose power at the same moment.
    PowerOfAll,
    /// Roll out API servers that cannot serve, and delete the old ones.
    Rollout(Template),
}

/// What is wrong in the API server's pod template.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Template {
    Flag(&'static str),
    Image(&'static str),
}
