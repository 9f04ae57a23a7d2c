//! The operations on a cluster besides `up`.

pub mod drill;
pub mod images;
pub mod join;
pub mod reboot;
pub mod recover;
pub mod restore;
pub mod resume;
pub mod rotate;
pub mod sandbox;
pub mod take_over;
pub mod upgrade;

use std::io;
use std::net::IpAddr;

use camino::Utf8PathBuf;
use kayak_core::plan::{Check, NotLost, Observed};

use crate::cluster::ClusterHandle;
use crate::driver::DriverError;
use crate::reconcile::remote::RemoteError;
use crate::reconcile::{ReconcileError, observe};
use crate::store::asset_dir::AssetDirError;
use crate::store::keystore::KeyError;

/// Why an operation is refused, or fails outside of its plans.
#[derive(Debug, thiserror::Error)]
pub enum OperationError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Driver(#[from] DriverError),
    #[error(transparent)]
    Assets(#[from] AssetDirError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error(transparent)]
    Remote(#[from] RemoteError),
    #[error(transparent)]
    Plan(#[from] ReconcileError),
    #[error(transparent)]
    NotLost(#[from] NotLost),
    #[error("the API does not answer: {0}")]
    NoApi(String),
    #[error("there is no node `{0}`")]
    NoNode(String),
    #[error("which nodes? There is no interrupted run to continue")]
    NoSeries,
    #[error("without `{0}` etcd would have no majority")]
    NeededForMajority(String),
    #[error("`{0}` is no file")]
    NoEtcdData(Utf8PathBuf),
    #[error("`{node}` is not lost: its etcd answers at {address}")]
    Answers { node: String, address: IpAddr },
    #[error("the assets in `{directory}` are of another cluster: {difference}")]
    OtherCluster { directory: Utf8PathBuf, difference: String },
    #[error("the promoted controllers would keep their data: {}", .0.join(", "))]
    KeepData(Vec<String>),
    #[error("`{node}` is not among the controllers: {}", .known.join(", "))]
    NoPeer { node: String, known: Vec<String> },
    #[error("the manifest of etcd on `{0}` is damaged")]
    NoManifest(String),
    #[error("the configuration names files of your own CAs, which kayak cannot replace")]
    OwnCas,
    #[error("controllers that a label has promoted cannot replace their CAs: {}", .nodes.join(", "))]
    Promoted { nodes: Vec<String>, label: String },
    #[error("clients still need {minutes} minutes before the next step")]
    TooSoon { minutes: i64 },
    #[error("nodes of other machines have not followed the step before: {}", .0.join(", "))]
    NotFollowed(Vec<String>),
    #[error("the API does not answer: {reason}")]
    NoMajority { reason: String, others: Vec<String> },
    #[error("the cluster is managed on the machine of `{0}`, which is alive")]
    ManagerAlive(String),
    #[error("only the lost machines can manage {}", .0.join(", "))]
    Unmanaged(Vec<String>),
}

/// Observes the nodes for a plan that needs the API.
async fn with_api(cluster: &ClusterHandle) -> Result<Observed, OperationError> {
    cluster.readyz().await.map_err(OperationError::NoApi)?;
    Ok(Observed { holding: [Check::ApiServes].into(), ..observe::containers(cluster).await? })
}
