//! Compares the programs of nodes with the desired ones.

use std::io::{self, Read as _};
use std::os::unix::fs::MetadataExt as _;
use std::sync::LazyLock;

use camino::Utf8Path;
use kayak_core::base::format::AGENT;
use kayak_core::base::names::{AGENT_DIGEST, UPDATE_FROM};
use kayak_core::config::ControllerLabel;
use kayak_core::object::hex;
use kayak_core::plan::Update;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use crate::api::rollout::{Verdict, ready};

/// The SHA-256 digest of this kayak, which is the desired agent. Without it, agents count as up to date.
pub(crate) static OWN_DIGEST: LazyLock<Option<String>> =
    LazyLock::new(|| hash(OWN_PROGRAM.into()).inspect_err(|error| tracing::warn!("{error}")).ok());

const OWN_PROGRAM: &str = "/proc/self/exe";

/// Returns the SHA-256 digest of a program. This kayak is read only once.
pub(crate) fn digest_of(program: &Utf8Path) -> io::Result<String> {
    let file = |path: &Utf8Path| fs_err::metadata(path).map(|it| (it.dev(), it.ino()));
    let own = if file(program)? == file(OWN_PROGRAM.into())? { OWN_DIGEST.clone() } else { None };
    own.map_or_else(|| hash(program), Ok)
}

fn hash(program: &Utf8Path) -> io::Result<String> {
    let (mut program, mut digest, mut buffer) =
        (fs_err::File::open(program)?, Sha256::new(), vec![0; 64 << 10]);
    while let count @ 1.. = program.read(&mut buffer)? {
        digest.update(&buffer[..count]);
    }
    Ok(hex(&digest.finalize()))
}

/// Returns what a Node object shows to be outdated. Only the agents of joined machines report their digest there.
fn update(node: &Value, kubernetes: &str) -> Option<Update> {
    if node["status"]["nodeInfo"]["kubeletVersion"] != kubernetes {
        return Some(Update::All);
    }
    let annotations = &node["metadata"]["annotations"];
    let Some(digest) = annotations[AGENT_DIGEST].as_str()?.strip_prefix(&format!("{AGENT}-")) else {
        return Some(Update::All);
    };
    (digest != OWN_DIGEST.as_deref()? || annotations[UPDATE_FROM].is_string()).then_some(Update::Agent)
}

pub(crate) fn updated(node: Option<&Value>, kubernetes: &str) -> Verdict {
    match node.map_or(Some(Update::All), |node| update(node, kubernetes)) {
        None => Verdict::Holds,
        Some(_) => {
            Verdict::NotYet("it reports its former ones; `kayak status` on its machine shows more".into())
        }
    }
}

/// Lists the nodes of joined machines that are Ready and can run this machine's programs, controllers first.
pub(crate) fn of_joined(
    nodes: &[Value],
    kubernetes: &str,
    label: &ControllerLabel,
) -> Vec<(String, Option<Update>)> {
    let can_be_updated = |node: &&Value| {
        let agent = node["metadata"]["annotations"][AGENT_DIGEST].as_str();
        // A bad update has to stop at the node that it broke, and be undone there.
        agent.is_some_and(|agent| agent.is_empty() || ready(Some(node)) == Verdict::Holds)
            && node["status"]["nodeInfo"]["architecture"] == kayak_bundle::architecture()
    };
    let mut joined: Vec<_> = nodes.iter().filter(can_be_updated).collect();
    joined.sort_by_key(|node| node["metadata"]["labels"][&label.name] != label.value.as_str());
    let seen = |node: &Value| Some((node["metadata"]["name"].as_str()?.to_owned(), update(node, kubernetes)));
    joined.into_iter().filter_map(seen).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn joined_nodes_are_updated_if_they_can_be_controllers_first() {
        let label = ControllerLabel::default();
        let node = |name: &str, field: &str, value: Value| {
            let mut node = json!({
                "metadata": { "name": name, "labels": {}, "annotations": { AGENT_DIGEST: format!("{AGENT}-{}", OWN_DIGEST.as_ref().unwrap()) } },
                "status": {
                    "nodeInfo": { "architecture": kayak_bundle::architecture(), "kubeletVersion": "v2" },
                    "conditions": [{ "type": "Ready", "status": "True" }],
                },
            });
            *node.pointer_mut(field).unwrap() = value;
            node
        };
        let nodes = [
            node("agent", "/metadata/annotations", json!({ AGENT_DIGEST: format!("{AGENT}-other") })),
            node("kubelet", "/status/nodeInfo/kubeletVersion", json!("v1")),
            node("too-old", "/metadata/annotations", json!({})),
            node("off", "/status/conditions/0/status", json!("Unknown")),
            node("foreign", "/status/nodeInfo/architecture", json!("s390x")),
            node("controller", "/metadata/labels", json!({ &label.name: label.value })),
        ];
        let expected = [("controller", None), ("agent", Some(Update::Agent)), ("kubelet", Some(Update::All))];
        assert_eq!(of_joined(&nodes, "v2", &label), expected.map(|(name, update)| (name.to_owned(), update)));
    }
}
