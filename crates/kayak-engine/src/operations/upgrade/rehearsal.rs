//! Starts a new API server on a copy of etcd's data, and reads every object through it.

use std::collections::BTreeMap;

use kayak_bundle::Bundle;
use kayak_core::base::chain::chain;
use kayak_core::object::list;
use serde::Serialize;
use serde_json::Value;

use crate::api::get_request as get;
use crate::cluster::ClusterHandle;
use crate::operations::sandbox::{Sandbox, SandboxError};

/// How many objects one request reads.
const PAGE: usize = 500;

#[derive(Debug, Default, Serialize)]
pub struct Rehearsal {
    /// How many objects the new API server has read.
    pub objects: usize,
    /// What it cannot read, by resource, with the reason.
    pub rejected: BTreeMap<String, String>,
}

/// `cluster` has the new assets, and a client of the running API. The sandbox has a snapshot.
pub async fn rehearse(
    cluster: &ClusterHandle,
    bundle: &Bundle,
    sandbox: &mut Sandbox,
) -> Result<Rehearsal, SandboxError> {
    sandbox.start_etcd(bundle, &cluster.assets.cluster.images.etcd).await?;
    let (_, client) = sandbox.start_api_server(bundle, &cluster.assets).await?;
    tokio::select! {
        found = compare(cluster.client(), &client) => found,
        error = sandbox.failure() => Err(error),
    }
}

/// Reads all objects through the new API server, and finds those whose resource it does not have.
async fn compare(old: &kube::Client, new: &kube::Client) -> Result<Rehearsal, SandboxError> {
    let mut found = Rehearsal::default();
    let (before, after) = (resources(old).await?, resources(new).await?);
    for (name, path) in &after {
        match count(new, path).await {
            Ok(objects) => found.objects += objects,
            Err(error) => drop(found.rejected.insert(name.clone(), chain(&error))),
        }
    }
    for (name, path) in before.iter().filter(|(name, _)| !after.contains_key(*name)) {
        let objects: Value = old.request(get(&format!("{path}?limit=1"))).await?;
        if list(&objects["items"]).next().is_some() {
            found.rejected.insert(name.clone(), "the new version does not have this API".into());
        }
    }
    Ok(found)
}

/// Reads all objects at a path, and counts them.
async fn count(client: &kube::Client, path: &str) -> Result<usize, kube::Error> {
    let (mut objects, mut next) = (0, String::new());
    loop {
        // The token consists of letters, digits, `-` and `_`.
        let page: Value = client.request(get(&format!("{path}?limit={PAGE}&continue={next}"))).await?;
        objects += list(&page["items"]).count();
        match page["metadata"]["continue"].as_str() {
            Some(token) if !token.is_empty() => token.clone_into(&mut next),
            _ => return Ok(objects),
        }
    }
}

/// Returns the paths of all resources that can be listed, by `NAME.GROUP`. APIs of other servers are left out: their
/// objects are not in etcd.
async fn resources(client: &kube::Client) -> Result<BTreeMap<String, String>, kube::Error> {
    let services: Value = client.request(get("/apis/apiregistration.k8s.io/v1/apiservices")).await?;
    let remote = list(&services["items"]).filter(|service| service["spec"]["service"].is_object());
    let remote: Vec<_> = remote.map(|service| service["spec"]["group"].clone()).collect();
    let groups: Value = client.request(get("/apis")).await?;
    let own = list(&groups["groups"]).filter(|group| !remote.contains(&group["name"]));
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let groups = own.map(|group| {
        let version = text(&group["preferredVersion"]["groupVersion"]);
        (format!(".{}", text(&group["name"])), format!("/apis/{version}"))
    });
    let mut found = BTreeMap::new();
    for (group, path) in [(String::new(), "/api/v1".to_owned())].into_iter().chain(groups) {
        let resources: Value = client.request(get(&path)).await?;
        for resource in list(&resources["resources"]) {
            if list(&resource["verbs"]).any(|verb| verb == "list") {
                let name = text(&resource["name"]);
                found.insert(format!("{name}{group}"), format!("{path}/{name}"));
            }
        }
    }
    Ok(found)
}
