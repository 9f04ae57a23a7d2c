//! Warns where pods do not get the files and devices of the machine that they probably mean.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use futures::future::join_all;
use kayak_core::base::chain::chain;
use kayak_core::cluster::Node;
use kayak_core::config::NodeSettings;
use kayak_core::config::host_paths::{is_unlisted, setting};
use kayak_core::plan::Fact;
use serde_json::Value;

use super::ask::{Answers, list};
use super::problems::{items, names, pod_name};
use crate::cluster::ClusterHandle;
use crate::cluster::query::within;
use crate::driver::MountReport;

/// These queries follow the others, and a NAS that is off does not answer at all.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Paths in a node, with the pods that use them.
type Users = BTreeMap<Utf8PathBuf, BTreeSet<String>>;

pub(super) async fn warnings(handle: &ClusterHandle, answers: &Answers) -> Vec<String> {
    let cluster = &handle.assets.cluster;
    let pods = answers.api().and_then(|api| api.pods.known()).map_or(&[][..], Vec::as_slice);
    let has_claim =
        |pod| items(pod, "/spec/volumes").any(|volume| volume["persistentVolumeClaim"].is_object());
    // A machine that joined may not list volumes, and other checks report an API that fails.
    let volumes = if cluster.joined.is_none() && pods.iter().any(has_claim) {
        within("the API", TIMEOUT, list(handle.client(), "/api/v1/persistentvolumes"))
            .await
            .known()
            .cloned()
            .unwrap_or_default()
    } else {
        Vec::new()
    };
    let of_node = async |node: &Node| {
        let settings = cluster.settings(node);
        let users = unlisted(&node.name, settings, pods, &volumes);
        let has_mounts = settings.is_some_and(|it| !it.mounts.is_empty() || !it.devices.is_empty());
        let is_reachable = answers.nodes.get(&node.name).is_some_and(|it| it.state.known().is_ok());
        if !is_reachable || (users.is_empty() && !has_mounts && cluster.config.storage.path.is_none()) {
            return Vec::new();
        }
        let (id, paths) = (handle.node_id(&node.name), users.keys().cloned().collect::<Vec<_>>());
        let ask = async { handle.driver.mounts(&id, &paths).await.map_err(|error| chain(&error)) };
        match within("its machine", TIMEOUT, ask).await {
            Fact::Known(report) => describe(&node.name, &report, &users),
            Fact::Unknown(reason) => {
                vec![format!("the mounts of node `{}` were not checked: {reason}", node.name)]
            }
        }
    };
    join_all(cluster.nodes.iter().map(of_node)).await.concat()
}

/// Finds the paths of a node that its pods use, directly or through a claim, and that are not the machine's.
fn unlisted(node: &str, settings: Option<&NodeSettings>, pods: &[Value], volumes: &[Value]) -> Users {
    let mut users = Users::new();
    for pod in pods.iter().filter(|pod| pod["spec"]["nodeName"] == node) {
        for volume in items(pod, "/spec/volumes") {
            let claim = &volume["persistentVolumeClaim"]["claimName"];
            let bound = volumes.iter().map(|it| &it["spec"]).find(|spec| {
                let of = &spec["claimRef"];
                claim.is_string() && of["name"] == *claim && of["namespace"] == pod["metadata"]["namespace"]
            });
            let source = bound.unwrap_or(volume);
            let path =
                source["hostPath"]["path"].as_str().or(source["local"]["path"].as_str()).map(Utf8Path::new);
            if let Some(path) = path.filter(|path| is_unlisted(path, settings)) {
                users.entry(path.to_owned()).or_default().insert(pod_name(pod));
            }
        }
    }
    users
}

fn describe(node: &str, report: &MountReport, users: &Users) -> Vec<String> {
    let unlisted = report.existing.iter().filter_map(|path| {
        let (pods, setting) = (names(users.get(path)?.iter().cloned().collect()), setting(node, path));
        Some(format!("`{path}` of the machine is not in node `{node}`, so pods see another one ({pods}): add `{setting}`"))
    });
    let devices = report.missing_devices.iter().map(|path| {
        format!(
            "the device `{path}` of node `{node}` is missing; it appears in the node when it is plugged in"
        )
    });
    let directories = report.missing_directories.iter().map(|path| {
        format!(
            "`{path}` is missing on the machine, and node `{node}` cannot start without it: mount its disk"
        )
    });
    let stale = report.stale.iter().map(|path| {
        format!(
            "node `{node}` does not see what is now at `{path}`: restart it with `kayak stop` and `kayak resume`; \
             later mounts reach nodes after `mount --make-rshared /`"
        )
    });
    directories.chain(devices).chain(stale).chain(unlisted).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn paths_of_pods_and_claims_are_reported_if_the_machine_has_them() {
        let host_path = |path| json!({ "hostPath": { "path": path } });
        let volumes = json!([
            host_path("/srv/photos"), host_path("/srv/upload"), host_path("/var/log"), { "emptyDir": {} },
            { "persistentVolumeClaim": { "claimName": "films" } },
        ]);
        let pod = |node| json!({ "metadata": { "namespace": "a", "name": node }, "spec": { "nodeName": node, "volumes": volumes } });
        let films = json!({ "spec": { "claimRef": { "namespace": "a", "name": "films" }, "local": { "path": "/mnt/films" } } });
        let unbound = json!({ "spec": host_path("/mnt/unused") });
        let users = unlisted("one", None, &[pod("one"), pod("two")], &[unbound, films]);
        assert_eq!(
            users.keys().map(|path| path.as_str()).collect::<Vec<_>>(),
            ["/mnt/films", "/srv/photos", "/srv/upload"]
        );
        let report = MountReport { existing: vec!["/srv/photos".into()], ..MountReport::default() };
        let [warning] = &describe("one", &report, &users)[..] else { panic!() };
        assert!(warning.contains("(a/one)") && warning.contains("mounts: [{ host: /srv/photos"), "{warning}");
    }
}
