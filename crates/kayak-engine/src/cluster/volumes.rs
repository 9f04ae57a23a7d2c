//! The volumes of this machine's nodes, whether they run or not.

use std::io;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_core::base::paths::VOLUMES_DIR;
use kayak_core::object::ObjectId;
use kube::api::{DeleteParams, ListParams, Patch, PatchParams, PostParams};
use serde_json::{Value, json};

use crate::api::{self, ApiError};
use crate::cluster::ClusterHandle;
use crate::driver::{Driver, DriverError, NodeSpec};

/// The provisioner's annotation with the node of a volume.
const SELECTED: &str = "local.path.provisioner/selected-node";

/// Returns the directory of this machine that has a node's volumes.
pub fn directory(driver: &dyn Driver, node: &NodeSpec) -> Option<Utf8PathBuf> {
    let var = driver.directory(&node.id, "/var".into())?;
    node.volumes().or_else(|| Some(var.join(VOLUMES_DIR.strip_prefix("/var/")?)))
}

/// Lists the entries of such a directory, sorted. Those of the StorageClass are called `VOLUME_NAMESPACE_CLAIM`.
pub fn names(directory: &Utf8Path) -> io::Result<Vec<String>> {
    if !fs::exists(directory)? {
        return Ok(Vec::new());
    }
    let names = fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    let mut names = names.collect::<io::Result<Vec<_>>>()?;
    names.sort();
    Ok(names)
}

/// A bound volume of the StorageClass.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Claimed {
    /// `NAMESPACE/NAME`.
    pub(crate) claim: String,
    pub(crate) node: String,
    path: String,
}

impl Claimed {
    pub(crate) fn of(volume: &Value) -> Option<Self> {
        let text = |pointer: &str| volume.pointer(pointer)?.as_str();
        let path = text("/spec/local/path")?;
        let is_own = Utf8Path::new(path).parent() == Some(VOLUMES_DIR.into()) && !path.ends_with("..");
        let is_bound =
            text("/status/phase") != Some("Released") && text("/metadata/deletionTimestamp").is_none();
        let claim = format!("{}/{}", text("/spec/claimRef/namespace")?, text("/spec/claimRef/name")?);
        let node = volume["metadata"]["annotations"][SELECTED].as_str()?.into();
        (is_own && is_bound).then(|| Self { claim, node, path: path.into() })
    }

    /// Creates the directory as the provisioner does, unless it exists. Returns whether it was missing.
    pub(crate) async fn create_if_missing(&self, cluster: &ClusterHandle) -> Result<bool, DriverError> {
        let script = r#"test -e "$0" || { mkdir -m 0777 -p "$0" && sync "$0" "$0/.." && echo created; }"#;
        let command = ["sh", "-c", script, &self.path].map(str::to_owned);
        let output = cluster.driver.output(&cluster.node_id(&self.node), &command).await?;
        if output.code != 0 {
            let reason = String::from_utf8_lossy(output.stderr.trim_ascii()).into_owned();
            return Err(DriverError::new(format!("create the volume of `{}`", self.claim), reason));
        }
        Ok(!output.stdout.is_empty())
    }
}

pub(crate) async fn list(client: &kube::Client) -> Result<Vec<Value>, ApiError> {
    let volumes = api::handle(client, &ObjectId::new("v1", "PersistentVolume", None, ""));
    let failed =
        |source: kube::Error| ApiError::List { kind: "PersistentVolume".into(), source: source.into() };
    Ok(volumes.list(&ListParams::default()).await.map_err(failed)?.iter().map(|it| json!(it)).collect())
}

/// Binds the StorageClass's volumes of one node to another, which has got their data. Their claims stay.
pub(crate) async fn move_to(client: &kube::Client, from: &str, to: &str) -> Result<(), ApiError> {
    const NODES: &str = "/spec/nodeAffinity/required/nodeSelectorTerms/0/matchExpressions/0/values";
    let id = |name: &str| ObjectId::new("v1", "PersistentVolume", None, name);
    let volumes = api::handle(client, &id(""));
    let listed = volumes.list(&ListParams::default()).await;
    for mut volume in
        listed.map_err(|source| ApiError::List { kind: "PersistentVolume".into(), source: source.into() })?
    {
        let selected = volume.metadata.annotations.as_mut().and_then(|all| all.get_mut(SELECTED));
        let Some((selected, nodes)) =
            selected.filter(|node| *node == from).zip(volume.data.pointer_mut(NODES))
        else {
            continue;
        };
        (*selected, *nodes) = (to.into(), json!([to]));
        (volume.metadata.resource_version, volume.metadata.uid) = (None, None);
        let name = volume.metadata.name.clone().unwrap_or_default();
        // The affinity of a volume cannot change.
        let replace = async {
            volumes.delete(&name, &DeleteParams::default()).await?;
            let release = Patch::Merge(json!({ "metadata": { "finalizers": null } }));
            match volumes.patch(&name, &PatchParams::default(), &release).await {
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                patched => drop(patched?),
            }
            volumes.create(&PostParams::default(), &volume).await
        };
        replace.await.map_err(ApiError::object("move", &id(&name)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bound_volumes_of_the_storage_class_are_created_again() {
        let claimed = |path: &str, phase: &str| {
            Claimed::of(&json!({
                "metadata": { "annotations": { SELECTED: "worker-0" } },
                "spec": { "local": { "path": path }, "claimRef": { "namespace": "notes", "name": "data" } },
                "status": { "phase": phase },
            }))
        };
        let found = claimed("/var/volumes/pvc-1_notes_data", "Bound").unwrap();
        assert_eq!((found.claim.as_str(), found.node.as_str()), ("notes/data", "worker-0"));
        assert_eq!(claimed("/var/volumes/pvc-1_notes_data", "Released"), None);
        assert_eq!(claimed("/media/photos", "Bound"), None, "its disk may just not be mounted");
    }
}
