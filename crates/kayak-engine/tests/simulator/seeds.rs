//! Random sequences of faults, with an owner who edits and deletes things in between.

use std::env;

use fastrand::Rng;
use kayak_core::base::paths::MANIFEST_DIR;
use kayak_core::object::ObjectId;
use kayak_core::plan::Named;
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::converged::OwnersFields;
use crate::machine::{Ending, Machine, UpRequest};
use crate::objects::{Key, Path};
use crate::sim::Fault;
use crate::world::World;

/// The seeds to try: `7`, or `0-99`.
const VARIABLE: &str = "KAYAK_SIMULATOR_SEEDS";
const DEFAULT: &str = "0-9";

#[test]
fn every_sequence_of_faults_is_recovered_from() {
    let seeds = env::var(VARIABLE).unwrap_or_else(|_| DEFAULT.into());
    let (first, last) = seeds.split_once('-').unwrap_or((&seeds, &seeds));
    for seed in first.parse().unwrap()..=last.parse::<u64>().unwrap() {
        let replay = Replay(seed);
        // Clients use this generator for the jitter of their backoff.
        fastrand::seed(seed);
        let mut runtime = tokio::runtime::Builder::new_current_thread();
        runtime
            .enable_time()
            .start_paused(true)
            .build()
            .unwrap()
            .block_on(async { Story::new(seed).play().await });
        drop(replay);
    }
}

/// Prints the command that repeats a failure.
struct Replay(u64);

impl Drop for Replay {
    #[expect(clippy::print_stderr, reason = "part of the failure's output")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!(
                "to repeat it:\n  {VARIABLE}={} cargo test --release --workspace --test simulator \
                 every_sequence",
                self.0
            );
        }
    }
}

struct Story {
    rng: Rng,
    machine: Machine,
    desired: UpRequest,
    owners: OwnersFields,
}

impl Story {
    fn new(seed: u64) -> Self {
        Self {
            rng: Rng::with_seed(seed),
            machine: Machine::new(World::default()),
            desired: UpRequest::default(),
            owners: OwnersFields::new(),
        }
    }

    async fn play(mut self) {
        for _ in 0..self.rng.usize(2..9) {
            self.fault().await;
            self.owner_does_something();
            self.machine.wait(self.rng.u32(0..12)).await;
        }
        let kept = self.machine.keys();
        let before = self.issued_for_configuration();
        let ending = self.machine.run(&self.desired, None).await;
        assert_eq!(ending, Ending::Done, "{:#?}", self.machine.cuts);
        let named = std::mem::take(&mut self.desired.named);
        self.owners.retain(|(key, _), _| !named.revert.contains(&format!("deployment/{}", key.name)));
        self.machine.assert_converged(&self.desired, &self.owners).await;
        let except: Vec<_> = before.iter().map(String::as_str).collect();
        self.machine.assert_kept(&kept, &except);
    }

    /// Lists the certificates that the configuration changes.
    fn issued_for_configuration(&self) -> Vec<String> {
        self.machine.render(&self.desired).1.into_keys().collect()
    }

    /// Interrupts a run, or something between two runs.
    async fn fault(&mut self) {
        // Most points are early; some runs end before their fault.
        let before = [10, 60, 200][self.rng.usize(0..3)];
        let at = self.rng.usize(0..before);
        match self.rng.u32(0..10) {
            0 => {
                self.machine.cuts.push("the machine loses power".into());
                self.machine.sim.change(World::lose_power);
            }
            1 => {
                let (assets, _) = self.machine.render(&self.desired);
                let writes = asset_dir::writes(&self.machine.kept(), &assets).unwrap();
                let done = self.rng.usize(0..=writes.len());
                self.machine.cuts.push(format!("after {done} of {} assets", writes.len()));
                writes[..done].iter().for_each(|write| write.carry_out(&self.machine.kept()).unwrap());
            }
            2..4 => drop(self.machine.run(&self.desired, Some((at, Fault::Power))).await),
            _ => drop(self.machine.run(&self.desired, Some((at, Fault::Kill))).await),
        }
    }

    fn owner_does_something(&mut self) {
        match self.rng.u32(0..10) {
            0 => self.desired.config = format!("api:\n  extraNames: [n{}.example]\n", self.rng.u32(0..9)),
            1 => self.desired.version = self.rng.u32(0..3),
            2 => self.edit(&ObjectId::in_system("apps/v1", "Deployment", "coredns"), &["spec", "replicas"]),
            3 => self.edit(
                &ObjectId::in_system("apps/v1", "DaemonSet", "kube-proxy"),
                &["spec", "revisionHistoryLimit"],
            ),
            4 => {
                self.desired.named =
                    Named { revert: ["deployment/coredns".to_owned()].into(), ..Named::default() }
            }
            5 => self.delete(&ObjectId::in_system("v1", "ConfigMap", "coredns")),
            6 => {
                let name = ["kube-controller-manager", "kube-scheduler"][self.rng.usize(0..2)];
                self.delete(&ObjectId::in_system("apps/v1", "Deployment", name));
            }
            7 => self.lose_a_file(),
            _ => {}
        }
    }

    /// Sets a numeric field of an object, if the API answers.
    fn edit(&mut self, id: &ObjectId, field: &[&str]) {
        let (key, path, value) = (Key::of(id), Path::keys(field), json!(self.rng.u32(2..5)));
        let sim = &self.machine.sim;
        if sim.world().api_answers() && sim.etcd(|etcd| etcd.objects.contains_key(&key)) {
            self.machine.cuts.push(format!("the owner edits {id}"));
            sim.change_etcd(|e| {
                e.change(id, |object| object.update("kubectl-edit", path.clone(), Some(value.clone())));
            });
            self.owners.insert((key, path), Some(value));
        }
    }

    fn delete(&mut self, id: &ObjectId) {
        if self.machine.sim.world().api_answers() {
            self.machine.cuts.push(format!("the owner deletes {id}"));
            self.machine.sim.change_etcd(|etcd| etcd.delete(&Key::of(id)));
            self.owners.retain(|(key, _), _| *key != Key::of(id));
        }
    }

    /// Deletes a file of the node. Manifests are spared: without etcd's, the API would stop answering.
    fn lose_a_file(&mut self) {
        let rng = &mut self.rng;
        let lost = self.machine.sim.change(|world| {
            let files = &mut world.node.as_mut()?.files;
            let all: Vec<_> = files.keys().filter(|path| !path.starts_with(MANIFEST_DIR)).cloned().collect();
            let path = all.get(rng.usize(0..all.len().max(1)))?.clone();
            files.remove(&path).map(|_| path)
        });
        self.machine.cuts.extend(lost.map(|path| format!("the node loses {path}")));
    }
}
