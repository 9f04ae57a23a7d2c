//! Parses arbitrary bytes as files, as responses of the runtime and as objects of the API. Nothing may panic. The tests and
//! `make fuzz` call this.

use std::collections::BTreeSet;

use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::health::cause;
use kayak_core::node::checkpoint::generation;
use kayak_core::node::checkpoint::pod::{self, Kind, Sources};
use kayak_core::node::checkpoint::user_pods::{Identity, manifest, refuse, resolve};
use kayak_cri::Message as _;
use kayak_cri::v1::ListContainersResponse;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::node_key::NodeKey;
use super::observe::{bound, checkpoint_runs, containers_of_pod, ended, own};
use super::saved::Decrypted;

#[cfg_attr(not(fuzzing), expect(unreachable_pub, reason = "`fuzz` calls it"))]
pub fn decode(bytes: &[u8]) {
    for parse in [record, encrypted, containers, pods, objects] {
        parse(bytes);
    }
}

fn record(bytes: &[u8]) {
    let name = generation::name(1, bytes);
    let _origin = generation::check(&name, "pod.json", |_| Ok(bytes.to_vec()));
}

fn encrypted(bytes: &[u8]) {
    let decrypted = NodeKey::new(&[7; 32]).and_then(|key| key.decrypt(b"context", bytes));
    for text in [Some(bytes), decrypted.as_deref()].into_iter().flatten() {
        if let Ok(decrypted) = Decrypted::parse(text) {
            assert!(!manifest(&decrypted.identity).contains('/'), "{}", decrypted.identity);
        }
    }
}

fn containers(bytes: &[u8]) {
    let Ok(list) = ListContainersResponse::decode(bytes) else { return };
    checkpoint_runs("uid", &list.containers);
    let identity = Identity { namespace: "home".into(), name: "web".into(), of_daemon_set: false };
    let containers = containers_of_pod(&identity, "uid", &list.containers);
    own(&containers, None, &BTreeSet::new());
    own(&containers, None, &ended(&containers));
}

fn pods(bytes: &[u8]) {
    let Some(pod) = object::<Pod>(bytes) else { return };
    let sources = Sources::default();
    cause::find(KUBE_APISERVER, std::slice::from_ref(&pod));
    if let Some(identity) = Identity::of(&pod) {
        bound(&identity, std::slice::from_ref(&pod));
    }
    let _results = (
        refuse(&pod),
        resolve(&pod, "n-1", "/d", &sources),
        pod::resolve(&pod, KUBE_APISERVER, "n-1", "/d", &sources),
    );
}

fn objects(bytes: &[u8]) {
    let mut sources = Sources::default();
    for (kind, object) in
        [(Kind::Secret, object::<Secret>(bytes)), (Kind::ConfigMap, object::<ConfigMap>(bytes))]
    {
        let _result = object.map(|object| sources.add(kind, "name", &object));
    }
}

/// Parses an object that the API server could return.
fn object<K: DeserializeOwned + Serialize>(bytes: &[u8]) -> Option<Value> {
    serde_json::to_value(serde_json::from_slice::<K>(bytes).ok()?).ok()
}

#[cfg(test)]
mod tests;
