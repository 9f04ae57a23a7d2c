//! Interrupts a run at every point, for several initial states.

use std::collections::BTreeSet;

use kayak_core::object::ObjectId;
use kayak_core::pki::{Pair, certificates};
use kayak_core::plan::Named;
use kayak_core::render::assets::{Assets, Content};
use kayak_engine::store::asset_dir;
use serde_json::{Value, json};

use crate::converged::OwnersFields;
use crate::machine::{Ending, Inventory, Machine, UpRequest};
use crate::objects::{Key, Path, fields_of};
use crate::sim::{Fault, points};
use crate::world::World;

/// A machine with a cluster that is up.
async fn up() -> Machine {
    let mut machine = Machine::new(World::default());
    assert_eq!(machine.run(&UpRequest::default(), None).await, Ending::Done);
    machine
}

/// Changes the certificate of the API server, and a file that it reads only when it starts.
fn other_name() -> UpRequest {
    let config = "api:\n  extraNames: [other.example]\npodSecurity: baseline\n";
    UpRequest { config: config.into(), ..UpRequest::default() }
}

fn other_version() -> UpRequest {
    UpRequest { version: 1, ..UpRequest::default() }
}

const KILL: &[Fault] = &[Fault::Kill];
const KILL_OR_CUT_POWER: &[Fault] = &[Fault::Kill, Fault::Power];

/// The result of an uninterrupted run.
struct Undisturbed<'a> {
    start: &'a Machine,
    desired: &'a UpRequest,
    owners: OwnersFields,
    inventory: Inventory,
    /// Certificates that the run has issued again.
    issued: BTreeSet<String>,
}

impl<'a> Undisturbed<'a> {
    async fn from(start: &'a Machine, desired: &'a UpRequest, owners: OwnersFields) -> Self {
        let mut machine = start.copy();
        assert_eq!(machine.run(desired, None).await, Ending::Done);
        machine.assert_converged(desired, &owners).await;
        let (before, after) = (start.keys().pairs, machine.keys().pairs);
        let issued = before.iter().filter(|(id, pair)| after[*id] != **pair).map(|(id, _)| id.clone());
        Self { start, desired, owners, inventory: machine.inventory(), issued: issued.collect() }
    }

    /// Runs again after a fault, and compares the result.
    async fn recovers(&self, mut machine: Machine) {
        let (before, kept) = (self.start.keys(), machine.keys());
        let ending = machine.run(self.desired, None).await;
        assert_eq!(ending, Ending::Done, "interrupted {:#?}", machine.cuts);
        machine.assert_converged(self.desired, &self.owners).await;
        assert_eq!(machine.inventory(), self.inventory, "interrupted {:#?}", machine.cuts);
        // Certificates that this configuration replaces must stay from the time when they were written.
        let old = self.issued.iter().filter(|id| kept.pairs.get(*id) == before.pairs.get(*id));
        machine.assert_kept(&kept, &old.map(String::as_str).collect::<Vec<_>>());
    }

    /// Injects faults at all points, or at a sample of them.
    async fn is_reached_after(&self, faults: &[Fault], at_least: usize) {
        for point in points() {
            for &fault in faults {
                let mut machine = self.start.copy();
                let ending = machine.run(self.desired, Some((point, fault))).await;
                if fault == Fault::Kill && ending == Ending::Done {
                    assert!(point >= at_least, "only {point} points");
                    return;
                }
                self.recovers(machine).await;
            }
        }
    }

    /// Interrupts the writing of assets between two files.
    async fn is_reached_from_any_part_of_the_assets(&self, at_least: usize) {
        let (assets, _) = self.start.copy().render(self.desired);
        let count = asset_dir::writes(&self.start.kept(), &assets).unwrap().len();
        assert!(count >= at_least, "only {count} files");
        for done in points().take_while(|done| *done < count) {
            let mut machine = self.start.copy();
            for write in &asset_dir::writes(&machine.kept(), &assets).unwrap()[..done] {
                write.carry_out(&machine.kept()).unwrap();
            }
            machine.cuts.push(format!("after {done} of {count} assets"));
            let edited = asset_dir::edited(&machine.kept()).unwrap();
            assert!(edited.is_empty(), "after {done} assets, mistaken for edits: {:?}", edited.keys());
            let mut kept = machine.keys();
            let ending = machine.run(self.desired, None).await;
            assert_eq!(ending, Ending::Done, "interrupted {:#?}", machine.cuts);
            machine.assert_converged(self.desired, &self.owners).await;
            assert_eq!(machine.inventory(), self.inventory, "interrupted {:#?}", machine.cuts);
            let pairs = kept.pairs.clone();
            let is_whole = |id: &str| pairs.get(id).is_some_and(|pair| is_from(&assets, id, pair));
            let table = certificates(&assets.cluster);
            kept.pairs.retain(|id, _| {
                let authority =
                    table.iter().find(|spec| spec.id == *id).map_or(id.as_str(), |s| s.authority.id());
                is_whole(id) && is_whole(authority)
            });
            machine.assert_kept(&kept, &[]);
        }
    }
}

/// Whether certificate and key are both from a rendering.
fn is_from(assets: &Assets, id: &str, pair: &Pair) -> bool {
    [("crt", pair.certificate.as_str()), ("key", pair.key.expose())].iter().all(|(half, text)| {
        assets.files.get(&format!("tls/{id}.{half}")) == Some(&Content::File((*text).into()))
    })
}

#[tokio::test(start_paused = true)]
async fn first_run() {
    let (start, desired) = (Machine::new(World::default()), UpRequest::default());
    let undisturbed = Undisturbed::from(&start, &desired, OwnersFields::new()).await;
    undisturbed.is_reached_after(KILL_OR_CUT_POWER, 100).await;
    undisturbed.is_reached_from_any_part_of_the_assets(80).await;
}

#[tokio::test(start_paused = true)]
async fn start_after_power_loss() {
    let (start, desired) = (up().await, UpRequest::default());
    start.sim.change(World::lose_power);
    Undisturbed::from(&start, &desired, OwnersFields::new())
        .await
        .is_reached_after(KILL_OR_CUT_POWER, 50)
        .await;
}

#[tokio::test(start_paused = true)]
async fn change_of_configuration() {
    let (start, desired) = (up().await, other_name());
    let undisturbed = Undisturbed::from(&start, &desired, OwnersFields::new()).await;
    assert_eq!(undisturbed.issued, BTreeSet::from(["kube-apiserver".to_owned()]));
    undisturbed.is_reached_after(KILL_OR_CUT_POWER, 10).await;
    undisturbed.is_reached_from_any_part_of_the_assets(5).await;
}

#[tokio::test(start_paused = true)]
async fn upgrade_with_other_images() {
    let (start, desired) = (up().await, other_version());
    let undisturbed = Undisturbed::from(&start, &desired, OwnersFields::new()).await;
    undisturbed.is_reached_after(KILL_OR_CUT_POWER, 50).await;
    undisturbed.is_reached_from_any_part_of_the_assets(10).await;
}

#[tokio::test(start_paused = true)]
async fn deleted_workload_of_the_control_plane() {
    // At first its pod still answers.
    for (name, ticks) in [("kube-scheduler", 10), ("kube-controller-manager", 0)] {
        let (start, desired) = (up().await, UpRequest::default());
        let workload = Key::of(&ObjectId::in_system("apps/v1", "Deployment", name));
        assert!(start.sim.change_etcd(|etcd| etcd.delete(&workload)));
        start.wait(ticks).await;
        let undisturbed = Undisturbed::from(&start, &desired, OwnersFields::new()).await;
        undisturbed.is_reached_after(KILL_OR_CUT_POWER, 20).await;
    }
}

#[tokio::test(start_paused = true)]
async fn two_edits_of_which_one_is_reverted() {
    let start = up().await;
    let (coredns, proxy) = (
        ObjectId::in_system("apps/v1", "Deployment", "coredns"),
        ObjectId::in_system("apps/v1", "DaemonSet", "kube-proxy"),
    );
    let replicas = Path::keys(&["spec", "replicas"]);
    let history = Path::keys(&["spec", "revisionHistoryLimit"]);
    edit(&start, &coredns, &replicas, Some(json!(3)));
    edit(&start, &proxy, &history, Some(json!(1)));
    let named = Named { revert: ["deployment/coredns".to_owned()].into(), ..Named::default() };
    let desired = UpRequest { named, ..UpRequest::default() };
    let owners = OwnersFields::from([((Key::of(&proxy), history), Some(json!(1)))]);
    Undisturbed::from(&start, &desired, owners).await.is_reached_after(KILL_OR_CUT_POWER, 6).await;
}

#[tokio::test(start_paused = true)]
async fn removed_field_stays_removed_during_an_upgrade() {
    let start = up().await;
    let proxy = ObjectId::in_system("apps/v1", "DaemonSet", "kube-proxy");
    let history = Path::keys(&["spec", "revisionHistoryLimit"]);
    edit(&start, &proxy, &history, None);
    let owners = OwnersFields::from([((Key::of(&proxy), history), None)]);
    Undisturbed::from(&start, &other_version(), owners).await.is_reached_after(KILL_OR_CUT_POWER, 6).await;
}

/// As `kubectl rollout undo` does after a bad change.
#[tokio::test(start_paused = true)]
async fn restored_image_is_upgraded() {
    let start = up().await;
    let (proxy, image) =
        (ObjectId::in_system("apps/v1", "DaemonSet", "kube-proxy"), Path::image("kube-proxy"));
    let before = start.sim.etcd(|etcd| fields_of(&etcd.objects[&Key::of(&proxy)].value())[&image].clone());
    edit(&start, &proxy, &image, Some(json!("bad")));
    edit(&start, &proxy, &image, Some(before));
    // The field is kayak's again.
    Undisturbed::from(&start, &other_version(), OwnersFields::new()).await;
}

#[tokio::test(start_paused = true)]
async fn removal_of_a_stale_object() {
    let start = up().await;
    let label = Path::keys(&["metadata", "labels", "app.kubernetes.io/managed-by"]);
    edit(&start, &ObjectId::in_system("v1", "ConfigMap", "old"), &label, Some(json!("kayak")));
    let named = Named { remove: ["configmap/old".to_owned()].into(), ..Named::default() };
    let desired = UpRequest { named, ..UpRequest::default() };
    // Objects are only removed by runs that begin with an API.
    Undisturbed::from(&start, &desired, OwnersFields::new()).await.is_reached_after(KILL, 4).await;
}

#[tokio::test(start_paused = true)]
async fn another_controller_label_and_back() {
    let start = up().await;
    let labelled =
        UpRequest { config: "controllerLabel: example.com/controller=yes\n".into(), ..UpRequest::default() };
    Undisturbed::from(&start, &labelled, OwnersFields::new()).await.is_reached_after(KILL, 6).await;
    let mut start = start;
    assert_eq!(start.run(&labelled, None).await, Ending::Done);
    let default = UpRequest { config: "controllers: 1\n".into(), ..UpRequest::default() };
    Undisturbed::from(&start, &default, OwnersFields::new()).await.is_reached_after(KILL, 6).await;
}

/// Sets a field as `kubectl edit` does.
fn edit(machine: &Machine, id: &ObjectId, path: &Path, value: Option<Value>) {
    machine
        .sim
        .change_etcd(|etcd| etcd.change(id, |object| object.update("kubectl-edit", path.clone(), value)));
}
