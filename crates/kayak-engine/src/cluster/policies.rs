//! Reads what `kayak network check` answers from.

use kayak_core::policy::{Facts, Objects};

use crate::api::{self, ApiError};

pub async fn facts(client: &kube::Client) -> Result<Facts, ApiError> {
    let (policies, namespaces, pods, services, endpoint_slices, nodes) = tokio::try_join!(
        api::list(client, "networking.k8s.io/v1", "NetworkPolicy"),
        api::list(client, "v1", "Namespace"),
        api::list(client, "v1", "Pod"),
        api::list(client, "v1", "Service"),
        api::list(client, "discovery.k8s.io/v1", "EndpointSlice"),
        api::list(client, "v1", "Node"),
    )?;
    Ok(Facts { objects: Objects::of(&policies, &namespaces, &pods), services, endpoint_slices, nodes })
}
