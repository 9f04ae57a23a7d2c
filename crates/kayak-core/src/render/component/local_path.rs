//! The default StorageClass: local-path-provisioner creates a directory for each claim.

use serde_json::{Value, json};

use super::flags::flags;
use super::spec::{Component, Workload};
use crate::base::names::{LOCAL_PATH, STORAGE_CLASS};
use crate::base::paths::{VOLUMES_DIR, config_dir};
use crate::cluster::Cluster;
use crate::object::{Object, account, account_with_rights, object, role_with_binding, to_yaml};
use crate::pki::{KeyStore, MissingKey};

/// Without `sync`, a power cut could leave a PersistentVolume without its directory.
const SETUP: &str = r#"mkdir -m 0777 -p "$VOL_DIR" && sync "$VOL_DIR" "$VOL_DIR/..""#;
const TEARDOWN: &str = r#"rm -rf --one-file-system "$VOL_DIR""#;

pub(super) fn component(cluster: &Cluster, image: &str, keys: &KeyStore) -> Result<Component, MissingKey> {
    let file = |name: &str| format!("{}/{name}", config_dir(LOCAL_PATH));
    let start = flags(
        "start",
        &[
            ("config", &file("config.json")),
            ("helper-pod-file", &file("helper.yaml")),
            ("configmap-name", LOCAL_PATH),
            ("namespace", "kube-system"),
            // Of helper pods. With the provisioner's own account, each node could get its token.
            ("service-account-name", "default"),
        ],
    );
    let command = [vec![format!("/{LOCAL_PATH}")], start].concat();
    // It may create pods that mount any directory of any node, so its token must stay on controllers.
    let mut component =
        Component::on_pod_network(LOCAL_PATH, image, Workload::ControllerDeployment(Some(1)), command, keys)?;
    let paths =
        json!({ "nodePathMap": [{ "node": "DEFAULT_PATH_FOR_NON_LISTED_NODES", "paths": [VOLUMES_DIR] }] });
    component.config.extend([
        ("config.json", paths.to_string()),
        ("helper.yaml", to_yaml(&helper_pod(cluster))),
        ("setup", SETUP.into()),
        ("teardown", TEARDOWN.into()),
    ]);
    Ok(Component { cpu: 10, memory: 16, ..component })
}

/// The pod that runs [`SETUP`] or [`TEARDOWN`] on the volume's node.
fn helper_pod(cluster: &Cluster) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": { "name": "local-path" },
        "spec": {
            // A node with a full disk must still delete volumes.
            "priorityClassName": "system-node-critical",
            "tolerations": [{ "operator": "Exists" }],
            "containers": [{ "name": "helper-pod", "image": cluster.images.kubernetes }],
        },
    })
}

pub(super) fn objects() -> Vec<Object> {
    let mut objects = account_with_rights(
        LOCAL_PATH,
        &json!([
            { "apiGroups": [""], "resources": ["nodes", "persistentvolumeclaims"], "verbs": ["get", "list", "watch"] },
            { "apiGroups": [""], "resources": ["persistentvolumes"], "verbs": ["get", "list", "watch", "create", "patch", "update", "delete"] },
            { "apiGroups": [""], "resources": ["events"], "verbs": ["create", "patch"] },
            { "apiGroups": ["storage.k8s.io"], "resources": ["storageclasses"], "verbs": ["get", "list", "watch"] },
        ]),
    );
    objects.extend(role_with_binding(
        "kube-system",
        &format!("kayak:{LOCAL_PATH}"),
        &account(LOCAL_PATH),
        &json!([
            { "apiGroups": [""], "resources": ["pods", "pods/log"], "verbs": ["get", "create", "delete"] },
        ]),
    ));
    objects.push(object(json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": { "name": STORAGE_CLASS, "annotations": {
            "storageclass.kubernetes.io/is-default-class": "true",
            // With `hostPath`, a database whose disk is not mounted would start with an empty directory.
            "defaultVolumeType": "local",
        } },
        "provisioner": "rancher.io/local-path",
        "volumeBindingMode": "WaitForFirstConsumer",
        "reclaimPolicy": "Delete",
    })));
    objects
}
