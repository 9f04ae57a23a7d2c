//! Runs the parts of the agent. A part is a task with a name and an input; it restarts when its input changes.

pub(crate) mod retry;

use std::any::Any;
use std::collections::BTreeMap;

use tokio::task::JoinSet;

use crate::status::StatusStore;

/// Dropping the runner cancels all parts.
pub(crate) struct Runner {
    status_store: StatusStore,
    /// Input and tasks by the part's name.
    parts: BTreeMap<&'static str, (Box<dyn Any + Send>, JoinSet<()>)>,
}

impl Runner {
    pub(crate) fn new(status_store: &StatusStore) -> Self {
        Self { status_store: status_store.clone(), parts: BTreeMap::new() }
    }

    /// Starts a part, unless it runs with the same input already. Without an input, the part stops.
    pub(crate) fn part<I, F>(
        &mut self,
        name: &'static str,
        input: Option<I>,
        run: impl FnOnce(I, StatusStore) -> F,
    ) where
        I: Clone + PartialEq + Send + 'static,
        F: Future<Output = ()> + Send + 'static,
    {
        self.part_with_tasks(name, input, |input, status_store, tasks| {
            if let Some(input) = input {
                tasks.spawn(run(input.clone(), status_store.clone()));
            }
        });
    }

    /// Like [`Self::part`], for a part that acts before this returns, or has several tasks.
    pub(crate) fn part_with_tasks<I: PartialEq + Send + 'static>(
        &mut self,
        name: &'static str,
        input: I,
        start: impl FnOnce(&I, &StatusStore, &mut JoinSet<()>),
    ) {
        if self.parts.get(name).and_then(|(known, _)| known.downcast_ref()) == Some(&input) {
            return;
        }
        // Cancelled first: the new tasks may need the same ports or files.
        self.parts.remove(name);
        let status_store = self.status_store.for_reporter(name);
        status_store.withdraw_troubles();
        let mut tasks = JoinSet::new();
        start(&input, &status_store, &mut tasks);
        self.parts.insert(name, (Box::new(input), tasks));
    }

    /// Waits until the part has ended by itself.
    pub(crate) async fn ended(&mut self, name: &str) {
        if let Some((_, tasks)) = self.parts.get_mut(name) {
            while tasks.join_next().await.is_some() {}
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[tokio::test]
    async fn part_runs_until_its_input_changes_and_leaves_no_trouble() {
        let (status_store, alive) = (StatusStore::new(), Arc::new(()));
        status_store.trouble("other", "Stays.");
        let mut runner = Runner::new(&status_store);
        let mut starts = |input: Option<u8>| {
            let mut started = false;
            runner.part("test", input, |input, status_store| {
                started = true;
                status_store.trouble(&format!("input {input}"), &format!("{input} fails."));
                let alive = Arc::clone(&alive);
                async move {
                    std::future::pending::<()>().await;
                    drop(alive);
                }
            });
            started
        };
        assert_eq!([Some(1), Some(1), Some(2)].map(&mut starts), [true, false, true]);
        assert_eq!(status_store.status().troubles, ["Stays.", "2 fails."]);
        assert!(!starts(None));
        assert_eq!(status_store.status().troubles, ["Stays."]);
        while Arc::strong_count(&alive) > 1 {
            tokio::task::yield_now().await;
        }
    }
}
