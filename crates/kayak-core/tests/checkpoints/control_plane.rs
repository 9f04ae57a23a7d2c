//! Simulates the API server of one controller with the real state machine. Faults are pods that cannot run, power
//! losses during a write, runtimes that do not answer, and kubelets that start without an API or reject the checkpoint. A step
//! is a second.

use std::time::Duration;

use fastrand::Rng;
use kayak_core::node::checkpoint::state::{
    Action, Memory, Need, Own, Remote, Seen, State, decide, is_placed_at_boot,
};

/// A generation on the disk.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Generation {
    is_valid: bool,
    is_complete: bool,
}

#[derive(Debug, Clone, Copy)]
struct Process {
    /// In seconds.
    age: u32,
    is_valid: bool,
}

impl Process {
    fn serves(self) -> bool {
        self.is_valid && self.age >= 3
    }
}

/// The seconds until an invalid process exits, like an API server with a wrong CA for etcd.
const FAILS_AFTER: u32 = 20;

#[derive(Debug, Default)]
struct Simulation {
    now: u64,
    // The disk
    generations: Vec<Generation>,
    current: Option<usize>,
    manifest: bool,
    // In etcd
    template_is_valid: bool,
    pod_is_valid: Option<bool>,
    // What runs
    power: bool,
    etcd: bool,
    runtime_answers: bool,
    kubelet_knows_api: bool,
    kubelet_knows_pod: Option<bool>,
    /// Until it restarts, a kubelet does not run a static pod that it rejected.
    kubelet_rejects_checkpoint: bool,
    own: Option<Process>,
    checkpoint: Option<Process>,
    agent: Option<Memory>,
    kept_own: bool,
    ever_kept: bool,
}

impl Simulation {
    fn new() -> Self {
        let mut simulation =
            Self { template_is_valid: true, pod_is_valid: Some(true), etcd: true, ..Self::default() };
        // The state after the pivot.
        simulation.start();
        simulation.kubelet_knows_api = true;
        simulation.kubelet_knows_pod = Some(true);
        simulation
    }

    fn api_serves(&self) -> bool {
        self.etcd && [self.own, self.checkpoint].into_iter().flatten().any(Process::serves)
    }

    fn state(&self) -> State {
        match (self.generations.iter().any(|one| one.is_complete), self.manifest) {
            (false, false) => State::Empty,
            (false, true) => panic!("a manifest without a generation"),
            (true, false) => State::Kept,
            (true, true) => State::Active,
        }
    }

    fn cut_power(&mut self) {
        self.power = false;
        (self.own, self.checkpoint, self.agent) = (None, None, None);
        self.restart_kubelet();
    }

    /// Pods keep running.
    fn restart_kubelet(&mut self) {
        (self.kubelet_knows_api, self.kubelet_knows_pod) = (false, None);
        self.kubelet_rejects_checkpoint = false;
    }

    /// Starts the node: first the agent, then the kubelet.
    fn start(&mut self) {
        self.power = true;
        self.runtime_answers = true;
        self.agent = Some(Memory::default());
        self.manifest =
            is_placed_at_boot(Need::Api, if self.manifest { State::Active } else { self.state() });
        if self.manifest {
            self.current = self.generations.iter().rposition(|one| one.is_complete);
        }
    }

    fn inject_fault(&mut self, rng: &mut Rng) {
        match rng.u64(..60) {
            0 => self.cut_power(),
            1..8 if !self.power => self.start(),
            8 => self.etcd = false,
            9..14 => self.etcd = true,
            14 => self.runtime_answers = false,
            15..20 => self.runtime_answers = true,
            20 => self.agent = None,
            21..26 if self.power && self.agent.is_none() => self.agent = Some(Memory::default()),
            // Rollouts. The old pod stays if the new one is invalid.
            26 if self.api_serves() => self.template_is_valid = false,
            27..29 if self.api_serves() => {
                self.template_is_valid = true;
                self.pod_is_valid = Some(true);
            }
            29 | 30 if self.api_serves() => self.pod_is_valid = None,
            31 => self.own = None,
            32 => self.checkpoint = None,
            33 => self.restart_kubelet(),
            35..40 if self.manifest && self.checkpoint.is_none() => self.kubelet_rejects_checkpoint = true,
            // The disk damages a generation, but never the last one.
            34 if self.generations.iter().filter(|one| one.is_complete).count() > 1 => {
                let last = self.generations.iter_mut().rev().find(|one| one.is_complete);
                last.unwrap().is_complete = false;
            }
            _ => {}
        }
    }

    /// Simulates the kubelet and the DaemonSet controller.
    fn step_kubelet(&mut self) {
        if !self.power {
            return;
        }
        if self.api_serves() {
            self.pod_is_valid = self.pod_is_valid.or(Some(self.template_is_valid));
            self.kubelet_knows_api = true;
            if self.kubelet_knows_pod != self.pod_is_valid {
                self.kubelet_knows_pod = self.pod_is_valid;
                (self.own, self.kept_own) = (None, false);
            }
        }
        let age = |process: &mut Option<Process>| {
            if let Some(process) = process {
                process.age += 1;
            }
        };
        age(&mut self.own);
        age(&mut self.checkpoint);
        self.own = self.own.filter(|own| own.is_valid || own.age < FAILS_AFTER);
        match (self.own, self.kubelet_knows_pod) {
            (None, Some(is_valid)) => (self.own, self.kept_own) = (Some(Process { age: 0, is_valid }), false),
            (Some(_), None) if self.kubelet_knows_api => self.own = None,
            _ => {}
        }
        match (self.manifest, self.checkpoint) {
            (true, None) if !self.kubelet_rejects_checkpoint => {
                let is_valid = self.current.is_some_and(|at| self.generations[at].is_valid);
                self.checkpoint = Some(Process { age: 0, is_valid });
            }
            // Before it reaches an API, the kubelet removes no pod.
            (false, Some(_)) if self.kubelet_knows_api => self.checkpoint = None,
            _ => {}
        }
    }

    /// Simulates the agent. Power may be lost between any two writes.
    fn step_agent(&mut self, rng: &mut Rng, without_faults: bool) {
        let Some(mut memory) = self.agent.take().filter(|_| self.power) else { return };
        let own = match (self.runtime_answers, self.own) {
            (false, _) => Own::Unknown,
            (true, Some(own)) if own.serves() && self.etcd => Own::Serving { kept: self.kept_own },
            (true, Some(_)) => Own::Starting,
            (true, None) => Own::Missing,
        };
        let seen = Seen {
            own,
            checkpoint_serves: self.checkpoint.is_some_and(Process::serves) && self.etcd,
            remote: Remote::Missing,
            can_start: self.etcd,
        };
        let lasting = memory.see(&seen, Duration::from_secs(self.now));
        let mut writes: Vec<fn(&mut Simulation)> = Vec::new();
        match decide(Need::Api, self.state(), &seen, &lasting) {
            Action::Wait => {}
            Action::Keep => writes.extend([
                |simulation: &mut Simulation| {
                    let is_valid = simulation.own.is_some_and(|own| own.is_valid);
                    simulation.generations.push(Generation { is_valid, is_complete: false });
                },
                |simulation: &mut Simulation| {
                    simulation.generations.last_mut().unwrap().is_complete = true;
                    (simulation.kept_own, simulation.ever_kept) = (true, true);
                },
                |simulation: &mut Simulation| {
                    if !simulation.manifest && simulation.generations.len() > 3 {
                        simulation.generations.remove(0);
                        simulation.current = None;
                    }
                },
            ] as [fn(&mut Simulation); 3]),
            Action::Place => writes.extend([
                |simulation: &mut Simulation| {
                    simulation.current = simulation.generations.iter().rposition(|one| one.is_complete);
                },
                |simulation: &mut Simulation| simulation.manifest = true,
            ] as [fn(&mut Simulation); 2]),
            Action::Retry => {
                memory.reset();
                writes.push(|simulation| {
                    if simulation.kubelet_rejects_checkpoint {
                        return simulation.restart_kubelet();
                    }
                    let current = simulation.current;
                    let mut others = (0..simulation.generations.len()).filter(|at| Some(*at) != current);
                    if let Some(other) = others.rfind(|at| simulation.generations[*at].is_complete) {
                        (simulation.current, simulation.checkpoint) = (Some(other), None);
                    }
                });
            }
            Action::Withdraw => {
                assert!(self.own.is_some_and(Process::serves), "the only instance was withdrawn: {self:?}");
                writes.push(|simulation| simulation.manifest = false);
            }
        }
        self.agent = Some(memory);
        for write in writes {
            if !without_faults && rng.u64(..15) == 0 {
                self.cut_power();
                return;
            }
            write(self);
        }
    }

    fn step(&mut self, rng: &mut Rng, without_faults: bool) {
        self.now += 1;
        self.step_kubelet();
        self.step_agent(rng, without_faults);
        assert!(
            !self.ever_kept || self.generations.iter().any(|one| one.is_complete && one.is_valid),
            "{self:?}"
        );
    }
}

#[test]
fn api_server_recovers_from_all_faults() {
    for seed in 1..=3000 {
        let mut rng = Rng::with_seed(seed);
        let mut simulation = Simulation::new();
        while !simulation.ever_kept {
            simulation.step(&mut rng, true);
        }
        for _ in 0..300 {
            simulation.inject_fault(&mut rng);
            simulation.step(&mut rng, false);
        }
        // The faults end.
        simulation.etcd = true;
        if !simulation.power {
            simulation.start();
        }
        simulation.runtime_answers = true;
        simulation.agent.get_or_insert_default();
        let before = format!("{simulation:?}");
        // At worst, the kubelet rejected a checkpoint that is invalid.
        let serves = (0..150).any(|_| {
            simulation.step(&mut rng, true);
            simulation.api_serves()
        });
        assert!(serves, "seed {seed}: no API server: {before}\nnow {simulation:?}");
        for _ in 0..90 {
            simulation.step(&mut rng, true);
        }
        assert!(simulation.api_serves(), "seed {seed}: it stopped serving: {simulation:?}");
        let successor = simulation.own.is_some_and(Process::serves);
        assert!(
            !(successor && (simulation.manifest || simulation.checkpoint.is_some())),
            "seed {seed}: the checkpoint still runs: {simulation:?}"
        );
        assert_eq!(successor, simulation.pod_is_valid == Some(true), "seed {seed}: {simulation:?}");
    }
}
