//! Asserts that a run has converged: the next plan is empty, and files and objects are exactly those that are rendered.

use std::collections::{BTreeMap, BTreeSet};

use camino::Utf8Path;
use kayak_core::base::paths::{ETCD_JOINED_FILE, KUBELET_PKI};
use kayak_core::pki::KeyStore;
use kayak_core::render::assets::{Assets, Content, is_seed};
use kayak_engine::api::FIELD_MANAGER;
use kayak_engine::driver::FileContent;
use kayak_engine::store::asset_dir;
use serde_json::Value;

use crate::machine::{Machine, UpRequest};
use crate::objects::{Key, Path, fields_of};
use crate::world::Node;

/// The only node.
const NODE: &str = "controller-0";

/// Fields that the owner has edited, with their values; `None` for removed ones.
pub(crate) type OwnersFields = BTreeMap<(Key, Path), Option<Value>>;

impl Machine {
    /// Asserts that everything is as rendered, except for the owner's edits.
    pub(crate) async fn assert_converged(&self, desired: &UpRequest, owners: &OwnersFields) {
        let context = format!("interrupted {:#?}", self.cuts);
        let (handle, plan) = self.plan(desired).await;
        assert!(plan.is_empty(), "{context}\nthe plan afterwards:\n{plan}");
        let assets = &handle.assets;
        let mut names = differing(&assets.files, &self.assets());
        names.remove("rotation.json");
        assert!(names.is_empty(), "{context}\nassets that differ from the rendering: {names:?}");
        let edited = asset_dir::edited(&self.kept()).unwrap();
        assert!(edited.is_empty(), "{context}\ntaken for edits: {:?}", edited.keys());
        let world = self.sim.world();
        assert_eq!(world.violations, [""; 0], "{context}");
        let node = world.node.as_ref().unwrap();
        assert_eq!(node.temporary(), [""; 0], "{context}");
        assert!(node.api_answers(), "{context}");
        let running = node.running.as_ref().unwrap();
        assert_eq!(running.spec, handle.node_spec(&assets.cluster.nodes[0]), "{context}");
        assert_files(node, assets, &context);
        assert_objects(node, assets, owners, &context);
    }

    /// Asserts that keys were not issued again, if they and their CA were complete.
    pub(crate) fn assert_kept(&self, before: &KeyStore, except: &[&str]) {
        let (after, context) = (self.keys(), format!("interrupted {:#?}", self.cuts));
        for (id, pair) in before.pairs.iter().filter(|(id, _)| !except.contains(&id.as_str())) {
            assert!(after.pairs[id] == *pair, "{context}\n`{id}` was issued again");
        }
        for (one, other) in [
            (
                &before.service_account.as_ref().map(|pair| &pair.key),
                &after.service_account.as_ref().map(|pair| &pair.key),
            ),
            (&before.encryption_key.as_ref(), &after.encryption_key.as_ref()),
        ] {
            assert!(one.is_none() || one == other, "{context}\na key was issued again");
        }
    }
}

fn differing(one: &BTreeMap<String, Content>, other: &BTreeMap<String, Content>) -> BTreeSet<String> {
    let paths = one.keys().chain(other.keys());
    paths.filter(|path| one.get(*path) != other.get(*path)).cloned().collect()
}

/// The contents of the kubelet's own certificates and of etcd's data do not matter.
fn assert_files(node: &Node, assets: &Assets, context: &str) {
    let desired = assets.node_files(NODE);
    for (path, content) in &desired {
        let found = node.files.get(Utf8Path::new(path));
        let is_same = match (content, found) {
            (_, Some(_)) if is_seed(path) => true,
            (Content::File(desired), Some(FileContent::Regular { bytes, .. })) => desired == bytes,
            (Content::Link(desired), Some(FileContent::Link(target))) => desired == target,
            (_, None | Some(_)) => false,
        };
        assert!(is_same, "{context}\n`{path}` of the node differs from the rendering");
    }
    let of_node = |path: &Utf8Path| path.starts_with(KUBELET_PKI) || path == ETCD_JOINED_FILE;
    let is_stale = |path: &&camino::Utf8PathBuf| !desired.contains_key(path.as_str()) && !of_node(path);
    let stale: Vec<_> = node.files.keys().filter(is_stale).collect();
    assert!(stale.is_empty(), "{context}\nstale files: {stale:?}");
}

fn assert_objects(node: &Node, assets: &Assets, owners: &OwnersFields, context: &str) {
    let desired = assets.objects().unwrap();
    let mut own = node.etcd.objects.clone();
    own.retain(|_, stored| !stored.owned_by(FIELD_MANAGER).is_empty());
    for object in &desired {
        let key = Key::of(&object.id());
        let stored = node.etcd.objects.get(&key).unwrap_or_else(|| panic!("{context}\n{key:?} is missing"));
        own.remove(&key);
        for (path, value) in fields_of(object.value()) {
            let expected = match owners.get(&(key.clone(), path.clone())) {
                Some(set) => set.as_ref(),
                None => Some(&value),
            };
            assert!(stored.field(&path) == expected, "{context}\n{key:?}{path} differs from the rendering");
        }
        let desired = fields_of(object.value());
        let more: Vec<_> =
            stored.owned_by(FIELD_MANAGER).into_keys().filter(|path| !desired.contains_key(path)).collect();
        assert!(more.is_empty(), "{context}\n{key:?} has stale fields: {more:?}");
    }
    assert!(own.is_empty(), "{context}\nstale objects: {:?}", own.keys());
}
