//! Simulates a user pod on one node with the real state machine. Faults are APIs that come and go, pods that move
//! away or cannot run, kubelets that start without an API, and power losses. A step is a second.

use std::time::Duration;

use fastrand::Rng;
use kayak_core::node::checkpoint::user_pods::state::{
    Action, Api, Binding, Memory, Own, Seen, State, decide,
};

/// One of the pods that have had this name.
#[derive(Debug, Clone, Copy, PartialEq)]
struct Pod {
    uid: u32,
    is_valid: bool,
}

#[derive(Debug, Clone, Copy)]
struct Process {
    pod: Pod,
    age: u32,
}

#[derive(Debug)]
struct Simulation {
    now: u64,
    // In etcd
    bound: Option<Pod>,
    uids: u32,
    // Outside
    api: bool,
    /// Whether the API answers queries.
    answers: bool,
    // The node
    power: bool,
    runtime_answers: bool,
    kubelet_knows_api: bool,
    kubelet_knows: Option<Pod>,
    own: Option<Process>,
    /// Whether a container started since the agent's or the checkpoint's start.
    started: bool,
    /// Seconds until the kubelet restarts the pod.
    back_off: u32,
    checkpoint: bool,
    agent: Option<Memory>,
    // The disk
    kept: Option<Pod>,
    manifest: bool,
}

impl Simulation {
    fn new() -> Self {
        let pod = Pod { uid: 0, is_valid: true };
        Self {
            now: 0,
            bound: Some(pod),
            uids: 0,
            api: true,
            answers: true,
            power: true,
            runtime_answers: true,
            kubelet_knows_api: true,
            kubelet_knows: Some(pod),
            own: None,
            started: false,
            back_off: 0,
            checkpoint: false,
            agent: Some(Memory::default()),
            kept: None,
            manifest: false,
        }
    }

    fn cut_power(&mut self) {
        self.power = false;
        (self.own, self.checkpoint, self.agent) = (None, false, None);
        (self.kubelet_knows_api, self.kubelet_knows, self.back_off) = (false, None, 0);
        // The manifest is in a tmpfs.
        self.manifest = false;
    }

    fn start(&mut self) {
        self.power = true;
        self.runtime_answers = true;
        self.start_agent();
    }

    fn start_agent(&mut self) {
        self.agent = Some(Memory::default());
        self.started = false;
    }

    fn inject_fault(&mut self, rng: &mut Rng) {
        match rng.u64(..80) {
            0 => self.cut_power(),
            1..8 if !self.power => self.start(),
            8 | 9 => self.api = false,
            10..14 => self.api = true,
            14 => self.answers = false,
            15..20 => self.answers = true,
            20 => self.runtime_answers = false,
            21..26 => self.runtime_answers = true,
            26 => self.agent = None,
            27..32 if self.power && self.agent.is_none() => self.start_agent(),
            // The pod is deleted, or another one replaces it.
            32 if self.api => self.bound = None,
            33..36 if self.api => {
                self.uids += 1;
                self.bound = Some(Pod { uid: self.uids, is_valid: rng.u64(..3) > 0 });
            }
            36 => self.own = None,
            37 => (self.kubelet_knows_api, self.kubelet_knows) = (false, None),
            _ => {}
        }
    }

    fn step_kubelet(&mut self) {
        if !self.power {
            return;
        }
        if self.api {
            self.kubelet_knows_api = true;
            self.kubelet_knows = self.bound;
            if self.own.is_some_and(|own| Some(own.pod) != self.bound) {
                self.own = None;
            }
        }
        self.back_off = self.back_off.saturating_sub(1);
        if let Some(own) = &mut self.own {
            own.age += 1;
            // The pod exits if it is invalid, or if the checkpoint blocks it.
            if !own.pod.is_valid && own.age > 4 || self.checkpoint {
                (self.own, self.back_off) = (None, 10);
            }
        } else if let Some(pod) = self.kubelet_knows.filter(|_| self.back_off == 0) {
            self.own = Some(Process { pod, age: 0 });
            self.started = true;
        }
        if self.manifest {
            self.checkpoint = true;
        } else if self.kubelet_knows_api {
            self.checkpoint = false;
        }
    }

    fn step_agent(&mut self) {
        let Some(mut memory) = self.agent.take().filter(|_| self.power) else { return };
        let own = match self.own {
            _ if !self.runtime_answers => Own::Unknown,
            Some(own) => Own::Running {
                healthy: own.pod.is_valid && self.bound == Some(own.pod),
                kept: self.kept == Some(own.pod),
            },
            None if self.started => Own::Started,
            None => Own::Missing,
        };
        let binding = match (self.api && self.answers, self.bound) {
            (false, _) => Binding::Unknown,
            (true, Some(_)) => Binding::Bound,
            (true, None) => Binding::Gone,
        };
        let api = if self.api { Api::Serves } else { Api::Down };
        let state = match (self.kept, self.manifest) {
            (_, true) => State::Active,
            (Some(_), false) => State::Kept,
            (None, false) => State::Empty,
        };
        let seen = Seen { own, api, binding };
        let lasting = memory.see(&seen, Duration::from_secs(self.now));
        match decide(state, &seen, &lasting) {
            Action::Wait => {}
            Action::Keep => {
                let pod = self.own.expect("only running pods are kept").pod;
                assert!(pod.is_valid, "an unhealthy pod was kept: {self:?}");
                self.kept = Some(pod);
            }
            Action::Place => {
                assert!(!self.api && self.own.is_none(), "the pod runs already: {self:?}");
                (self.manifest, self.started) = (true, false);
            }
            Action::Withdraw => self.manifest = false,
            Action::Forget => {
                assert!(self.api && self.answers && self.bound.is_none(), "the pod still exists: {self:?}");
                (self.kept, self.manifest) = (None, false);
            }
        }
        self.agent = Some(memory);
    }

    fn step(&mut self) {
        self.now += 1;
        self.step_kubelet();
        self.step_agent();
    }

    /// Ends all faults.
    fn repair(&mut self, api: bool) {
        if !self.power {
            self.start();
        }
        if self.agent.is_none() {
            self.start_agent();
        }
        (self.runtime_answers, self.api, self.answers) = (true, api, true);
    }
}

fn after_faults(seed: u64) -> Simulation {
    let mut rng = Rng::with_seed(seed);
    let mut simulation = Simulation::new();
    for _ in 0..20 {
        simulation.step();
    }
    assert!(simulation.kept.is_some());
    for _ in 0..400 {
        simulation.inject_fault(&mut rng);
        simulation.step();
    }
    simulation
}

#[test]
fn with_an_api_checkpoints_stop_and_deleted_pods_are_forgotten() {
    for seed in 1..=3000 {
        let mut simulation = after_faults(seed);
        simulation.repair(true);
        let before = format!("{simulation:?}");
        for _ in 0..60 {
            simulation.step();
        }
        let is_bound = simulation.bound.is_some();
        assert!(!simulation.manifest && !simulation.checkpoint, "seed {seed}: {before}\nnow {simulation:?}");
        assert!(is_bound || simulation.kept.is_none(), "seed {seed}: {before}\nnow {simulation:?}");
        if let Some(pod) = simulation.bound.filter(|pod| pod.is_valid) {
            assert!(
                simulation.own.is_some() && simulation.kept == Some(pod),
                "seed {seed}: {before}\nnow {simulation:?}"
            );
        }
    }
}

#[test]
fn without_an_api_each_kept_pod_runs_once() {
    for seed in 1..=3000 {
        let mut simulation = after_faults(seed);
        simulation.repair(false);
        // A restarted kubelet knows no pods.
        simulation.cut_power();
        simulation.start();
        let before = format!("{simulation:?}");
        for _ in 0..30 {
            simulation.step();
        }
        assert_eq!(
            simulation.checkpoint,
            simulation.kept.is_some(),
            "seed {seed}: {before}\nnow {simulation:?}"
        );
        assert!(!(simulation.checkpoint && simulation.own.is_some()), "seed {seed}: two run: {simulation:?}");
    }
}
