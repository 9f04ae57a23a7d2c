//! Pauses Kubernetes' controllers by holding their lease. They continue by themselves if kayak is killed.

use std::convert::Infallible;
use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use k8s_openapi::jiff::Timestamp;
use kayak_core::base::names::KUBE_CONTROLLER_MANAGER;
use kayak_core::object::ObjectId;
use kube::api::{Patch, PatchParams};
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::api::{self, ApiError};

/// A controller manager ends when it could not renew its lease for 10 s.
const LEADER_ENDS: Duration = Duration::from_secs(13);
/// Less than the duration of the lease.
const RETRY_FOR: Duration = Duration::from_secs(10);
const RENEWAL: Duration = Duration::from_secs(1);

/// Does `work` while no controller manager leads.
pub async fn without_controllers<T>(
    client: &kube::Client,
    work: impl Future<Output = T>,
) -> Result<T, ApiError> {
    set_holder(client, "kayak").await?;
    let work = async {
        sleep(LEADER_ENDS).await;
        work.await
    };
    let done = tokio::select! {
        lost = hold(client) => match lost? {},
        done = work => done,
    };
    set_holder(client, "").await?;
    Ok(done)
}

async fn hold(client: &kube::Client) -> Result<Infallible, ApiError> {
    loop {
        let deadline = Instant::now() + RETRY_FOR;
        while let Err(error) = set_holder(client, "kayak").await {
            if Instant::now() > deadline {
                return Err(error);
            }
            sleep(RENEWAL).await;
        }
        sleep(RENEWAL).await;
    }
}

async fn set_holder(client: &kube::Client, holder: &str) -> Result<(), ApiError> {
    let id = ObjectId::in_system("coordination.k8s.io/v1", "Lease", KUBE_CONTROLLER_MANAGER);
    let spec = json!({ "holderIdentity": holder, "leaseDurationSeconds": 15, "renewTime": MicroTime(Timestamp::now()) });
    let patch = Patch::Merge(json!({ "spec": spec }));
    let patched = api::handle(client, &id).patch(&id.name, &PatchParams::default(), &patch).await;
    patched.map(drop).map_err(ApiError::object("hold", &id))
}
