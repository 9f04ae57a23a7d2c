use std::collections::{BTreeMap, BTreeSet};

use kayak_core::object::{Object, ObjectId};
use kayak_core::plan::{
    ApiSeen, AssetsSeen, Check, ContainerState, Desired, Fact, Named, NodeSeen, ObjectSeen, Observed,
    PhaseId, Plan, Step, lint, plan, temporary_mirrors,
};
use kayak_core::render::assets::Assets;

use crate::common::assets;

/// A cluster with its desired and its observed state.
pub(crate) struct Fleet {
    pub(crate) assets: Assets,
    pub(crate) objects: Vec<ObjectId>,
    pub(crate) seen: Observed,
    pub(crate) named: Named,
}

impl Fleet {
    /// Nothing was ever created.
    pub(crate) fn absent(yaml: &str) -> Self {
        Self::of(assets(yaml))
    }

    fn of(assets: Assets) -> Self {
        let objects = assets.objects().unwrap().iter().map(Object::id).collect();
        let nodes = assets.cluster.nodes.iter().map(|node| {
            let stale_files = assets.node_files(&node.name).into_keys().collect();
            (node.name.clone(), NodeSeen { stale_files, ..node_seen(ContainerState::Absent, false) })
        });
        let seen = observed(nodes.collect(), Fact::Unknown("no node runs".into()));
        Self { assets, objects, seen, named: Named::default() }
    }

    /// The observed state is the desired one.
    pub(crate) fn healthy(yaml: &str) -> Self {
        Self::healthy_with(assets(yaml))
    }

    pub(crate) fn healthy_with(assets: Assets) -> Self {
        let mut fleet = Self::of(assets);
        fleet.set_nodes(ContainerState::Running);
        let objects = fleet.objects.iter().map(|id| (id.clone(), present(&[], &[]))).collect();
        fleet.seen.api = Fact::Known(ApiSeen { objects, ..ApiSeen::default() });
        let nodes = fleet.assets.cluster.nodes.iter();
        fleet.seen.holding = nodes.flat_map(|node| checks_of(&node.name)).chain([Check::ApiServes]).collect();
        for workload in fleet.objects.iter().filter(|id| id.api_version == "apps/v1") {
            fleet.seen.holding.insert(Check::RolledOut(workload.clone()));
            fleet.seen.holding.insert(Check::Answers(workload.name.clone()));
        }
        fleet
    }

    /// Puts all nodes into a state, with current files. The controllers are members of etcd.
    pub(crate) fn set_nodes(&mut self, state: ContainerState) {
        self.seen.guarded = state == ContainerState::Running;
        for (name, node) in &mut self.seen.nodes {
            *node = node_seen(state, name.starts_with("controller"));
        }
    }

    pub(crate) fn node(&mut self, name: &str) -> &mut NodeSeen {
        self.seen.nodes.get_mut(name).unwrap()
    }

    pub(crate) fn api(&mut self) -> &mut ApiSeen {
        let Fact::Known(api) = &mut self.seen.api else { panic!("there is no API") };
        api
    }

    /// Changes the observed state of an object.
    pub(crate) fn see(&mut self, kind: &str, name: &str, object: ObjectSeen) -> ObjectId {
        let id = self.objects.iter().find(|id| id.kind == kind && id.name == name).unwrap().clone();
        self.api().objects.insert(id.clone(), object);
        id
    }

    pub(crate) fn unchecked_plan(&self) -> Plan {
        let desired = Desired { cluster: &self.assets.cluster, objects: &self.objects, named: &self.named };
        plan(&desired, &self.seen)
    }

    pub(crate) fn plan(&self) -> Plan {
        let plan = self.unchecked_plan();
        assert_eq!(lint(&plan, &self.seen), []);
        plan
    }
}

pub(crate) fn observed(nodes: BTreeMap<String, NodeSeen>, api: Fact<ApiSeen>) -> Observed {
    Observed {
        assets: AssetsSeen::default(),
        guarded: false,
        nodes,
        stale_nodes: BTreeMap::new(),
        stale_nodes_down: BTreeSet::new(),
        api,
        holding: BTreeSet::new(),
    }
}

pub(crate) fn node_seen(container: ContainerState, member: bool) -> NodeSeen {
    NodeSeen {
        container,
        outdated: Vec::new(),
        update: None,
        stale_files: Vec::new(),
        missing_images: Vec::new(),
        temporary: false,
        member,
        checkpoints: false,
        changes_role: false,
    }
}

/// An object with fields that kayak would change, and fields that a user edited.
pub(crate) fn present(changes: &[&str], edits: &[&str]) -> ObjectSeen {
    use kayak_core::object::fields::Change;
    use kayak_core::plan::Edit;
    let change =
        |field: &&str| Change { field: (*field).into(), from: Some("1".into()), to: Some("2".into()) };
    let edit = |field| Edit { change: change(field), by: Some("kubectl-edit".into()) };
    ObjectSeen::Present {
        changes: changes.iter().map(change).collect(),
        edits: edits.iter().map(edit).collect(),
    }
}

/// The checks that hold for a healthy node of any role.
pub(crate) fn checks_of(node: &str) -> Vec<Check> {
    let name = || node.to_owned();
    let own = [
        Check::UnitsReady(name()),
        Check::Member(name()),
        Check::TemporaryGone(name()),
        Check::CheckpointsIdle(name()),
        Check::NodeReady(name()),
        Check::SelfHostedInstance { node: name(), component: "kube-apiserver".into() },
    ];
    own.into_iter().chain(temporary_mirrors(node).map(Check::Absent)).collect()
}

pub(crate) fn phases(plan: &Plan) -> Vec<PhaseId> {
    plan.phases.iter().map(|phase| phase.id).collect()
}

pub(crate) fn steps(plan: &Plan) -> Vec<&Step> {
    plan.phases.iter().flat_map(|phase| &phase.steps).collect()
}
