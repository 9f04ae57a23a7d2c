//! Runs scenarios in stages. One stage shares a cluster, another one runs scenarios beside each other.

use std::process::ExitCode;
use std::sync::{Arc, Mutex};

use libtest_mimic::{Arguments, Trial};

use crate::cluster::Cluster;
use crate::inventory;
use crate::measure::{is_soak, print_slowest, timed};

pub type Scenarios<F> = &'static [(&'static str, F)];
pub type OnCluster = fn(&Cluster);

pub struct Stage {
    /// How many scenarios run at a time.
    threads: usize,
    trials: Vec<Trial>,
}

/// A cluster that scenarios share. The first scenario starts it.
struct Shared {
    /// Poisoned if the cluster does not come up: the other scenarios then fail at once.
    cluster: Mutex<Option<Cluster>>,
    start: fn() -> Cluster,
}

impl Shared {
    /// A failing scenario drops the cluster, and the next one gets a new cluster.
    fn with(&self, scenario: OnCluster) {
        let cluster = {
            let mut cluster = self.cluster.lock().expect("the shared cluster did not come up");
            cluster.take().unwrap_or_else(|| timed("(start of a shared cluster)", self.start))
        };
        scenario(&cluster);
        *self.cluster.lock().unwrap() = Some(cluster);
    }

    fn remove(&self) {
        drop(self.cluster.lock().expect("the shared cluster did not come up").take());
    }
}

fn trial(kind: &str, name: &'static str, only_soak: bool, run: impl FnOnce() + Send + 'static) -> Trial {
    let run = move || {
        timed(name, run);
        Ok(())
    };
    // The kind is part of the name in filters, as `[one-node]`.
    Trial::test(name, run).with_kind(kind).with_ignored_flag(only_soak && !is_soak())
}

impl Stage {
    pub fn separate(kind: &str, threads: usize, always: Scenarios<fn()>, only_soak: Scenarios<fn()>) -> Self {
        let trials = |scenarios: Scenarios<fn()>, only_soak| {
            scenarios.iter().map(move |&(name, scenario)| trial(kind, name, only_soak, scenario))
        };
        Self { threads, trials: trials(always, false).chain(trials(only_soak, true)).collect() }
    }

    pub fn shared(
        kind: &str,
        start: fn() -> Cluster,
        always: Scenarios<OnCluster>,
        only_soak: Scenarios<OnCluster>,
    ) -> Self {
        let shared = Arc::new(Shared { cluster: Mutex::new(None), start });
        let trials = |scenarios: Scenarios<OnCluster>, only_soak| {
            let shared = Arc::clone(&shared);
            scenarios.iter().map(move |&(name, scenario)| {
                let shared = Arc::clone(&shared);
                trial(kind, name, only_soak, move || shared.with(scenario))
            })
        };
        let mut trials: Vec<_> = trials(always, false).chain(trials(only_soak, true)).collect();
        // Clusters of the stages before must have left nothing either.
        trials.push(trial(kind, "down_leaves_nothing_behind", always.is_empty(), move || {
            shared.remove();
            inventory::assert_unchanged();
        }));
        Self { threads: 1, trials }
    }
}

pub fn list(arguments: &Arguments, stages: impl IntoIterator<Item = Stage>) -> ExitCode {
    let trials = stages.into_iter().flat_map(|stage| stage.trials).collect();
    libtest_mimic::run(arguments, trials).exit_code()
}

/// Runs one stage after another. If nothing works in a stage, the later ones would fail for the same reason.
pub fn run_all(arguments: &Arguments, stages: impl IntoIterator<Item = Stage>) -> ExitCode {
    // Repeated at the end, which is often all that is kept of a log.
    static PANICS: Mutex<Vec<String>> = Mutex::new(Vec::new());
    let print = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        PANICS.lock().unwrap().push(format!("\n{:.2000}\n", panic.to_string()));
        print(panic);
    }));
    let mut code = ExitCode::SUCCESS;
    for Stage { threads, trials } in stages {
        let threads = arguments.test_threads.map_or(threads, |limit| limit.min(threads));
        let arguments = Arguments { test_threads: Some(threads), ..arguments.clone() };
        let conclusion = libtest_mimic::run(&arguments, trials);
        if conclusion.has_failed() {
            code = ExitCode::FAILURE;
            if conclusion.num_passed == 0 {
                eprintln!("nothing works in this stage, so the later ones are skipped");
                break;
            }
        }
    }
    print_slowest();
    eprint!("{}", PANICS.lock().unwrap().concat());
    code
}
