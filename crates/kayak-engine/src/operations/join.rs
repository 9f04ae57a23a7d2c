//! Joins a cluster of another machine: trusts it by its CA hash, and requests a node's certificate with a token.

mod authority;
mod certificate;
mod renewed;

use std::net::SocketAddr;

use k8s_openapi::api::authentication::v1::SelfSubjectReview;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::ConfigMap;
use kayak_core::base::names::{
    CONTROLLERS_CONFIG_MAP, INVITATION_CONFIG_MAP, INVITATION_KEY, JOINING_CONTROLLER_GROUP, JOINING_GROUP,
};
use kayak_core::join::{CaHash, Skew, Token, clocks_differ, skew};
use kayak_core::pki::Secret;
use kayak_core::render::invitation::{Invitation, LEASE_SECONDS};
use kayak_core::render::kubeconfig::with_token;
use kube::api::{Api, PostParams};
use kube::client::Body;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

pub use self::authority::AuthorityError;
pub use self::renewed::follow_node;
use crate::api::{self, ApiError};
pub use authority::ca_hash;

#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    #[error(transparent)]
    Authority(#[from] AuthorityError),
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error("failed to {what}")]
    Ask { what: &'static str, source: Box<kube::Error> },
    #[error("the cluster rejects this token: it has expired, was revoked, or belongs to another cluster")]
    Token,
    #[error("this token does not allow joining: it was not created by `kayak token create`")]
    Foreign,
    #[error("this token is for workers only, but `--controller` was given")]
    WorkersOnly,
    #[error(
        "this machine's clock is {seconds} s {direction} the cluster's; more than 60 s make certificates fail"
    )]
    Clock { seconds: i64, direction: &'static str },
    #[error("failed to read the cluster's time: {0}")]
    NoTime(String),
    #[error(transparent)]
    Skew(#[from] Skew),
    /// The cluster's pods name images of one architecture by digest.
    #[error("the cluster's images are for {cluster}, and this machine is {own}")]
    Architecture { cluster: String, own: String },
    #[error("the cluster does not let machines join: it has no ConfigMap `{INVITATION_CONFIG_MAP}`")]
    NotInvited,
    #[error("failed to parse the ConfigMap `{INVITATION_CONFIG_MAP}`: another version of kayak wrote it")]
    Invitation(#[source] Box<dyn std::error::Error + Send + Sync>),
    #[error("the node name `{name}` is taken: a node with this name was alive {seconds} s ago")]
    Taken { name: String, seconds: i64 },
    #[error("failed to create the certificate request of `{0}`")]
    Request(String, #[source] rcgen::Error),
    #[error("the cluster refuses the node `{node}`: {reason}")]
    Denied { node: String, reason: String },
    #[error("no certificate was issued for `{node}` within {seconds} s")]
    Undecided { node: String, seconds: u64 },
}

/// Accesses a cluster with a join token.
pub struct JoinClient {
    /// Not a client: one is bound to the tokio runtime that created it.
    kubeconfig: Secret,
    /// The cluster's CA certificate, PEM.
    pub ca: String,
    pub invitation: Invitation,
    /// The cluster's version.
    kubernetes: String,
    /// The address from which this machine reaches the cluster.
    pub own_address: std::net::IpAddr,
    /// How far the cluster's clock is ahead of this machine's.
    ahead: time::Duration,
}

impl JoinClient {
    /// Verifies the cluster's CA hash, then the token, the clocks and the architecture. Changes nothing.
    pub async fn open(
        address: SocketAddr,
        token: &Token,
        ca_hash: &CaHash,
        controller: bool,
    ) -> Result<Self, JoinError> {
        let authority::Found { ca, own_address } = authority::find(address, ca_hash).await?;
        let kubeconfig = with_token(&format!("https://{address}"), &ca, &token.expose());
        let client = api::client(kubeconfig.expose()).await?;
        let now = OffsetDateTime::now_utc();
        let theirs = server_time(&client).await?;
        if let Some(ahead) = clocks_differ(now.unix_timestamp(), theirs.unix_timestamp()) {
            let direction = if ahead > 0 { "ahead of" } else { "behind" };
            return Err(JoinError::Clock { seconds: ahead.abs(), direction });
        }
        let version = client.apiserver_version().await.map_err(ask("get the cluster's version"))?;
        let own = format!("linux/{}", kayak_bundle::architecture());
        if version.platform != own {
            return Err(JoinError::Architecture { cluster: version.platform, own });
        }
        may_join(&client, controller).await?;
        let invitation = invitation(&client).await?;
        let kubernetes = version.git_version;
        Ok(Self { kubeconfig, ca, invitation, kubernetes, own_address, ahead: theirs - now })
    }

    /// Returns an error if Kubernetes does not support this version of the kubelet in the cluster.
    pub fn check_kubelet(&self, version: &str) -> Result<(), JoinError> {
        Ok(skew(version, &self.kubernetes)?)
    }

    async fn client(&self) -> Result<kube::Client, ApiError> {
        api::client(self.kubeconfig.expose()).await
    }

    /// Returns an error if a node with this name has renewed its lease recently.
    pub async fn is_free(&self, name: &str) -> Result<(), JoinError> {
        let leases: Api<Lease> = Api::namespaced(self.client().await?, "kube-node-lease");
        let lease = leases.get_opt(name).await.map_err(ask("check whether the node's name is taken"))?;
        let renewed = lease.and_then(|lease| lease.spec?.renew_time);
        let now = OffsetDateTime::now_utc() + self.ahead;
        match renewed.map(|at| now.unix_timestamp() - at.0.as_second()) {
            Some(seconds) if seconds <= LEASE_SECONDS => Err(JoinError::Taken { name: name.into(), seconds }),
            Some(_) | None => Ok(()),
        }
    }
}

fn ask(what: &'static str) -> impl Fn(kube::Error) -> JoinError {
    move |source| JoinError::Ask { what, source: Box::new(source) }
}

/// Reads the `Date` header of a response. This first request also shows whether the token is valid.
async fn server_time(client: &kube::Client) -> Result<OffsetDateTime, JoinError> {
    let request = http::Request::get("/version").body(Body::empty());
    let request = request.map_err(|source| JoinError::NoTime(source.to_string()))?;
    let response = client.send(request).await.map_err(ask("get the cluster's time"))?;
    if response.status() == http::StatusCode::UNAUTHORIZED {
        return Err(JoinError::Token);
    }
    let date = response.headers().get(http::header::DATE).and_then(|date| date.to_str().ok());
    let date = date.ok_or_else(|| JoinError::NoTime("the response has no date".into()))?;
    OffsetDateTime::parse(date, &Rfc2822).map_err(|error| JoinError::NoTime(format!("`{date}`: {error}")))
}

/// Checks the groups that the API server derives from the token.
async fn may_join(client: &kube::Client, controller: bool) -> Result<(), JoinError> {
    let reviews: Api<SelfSubjectReview> = Api::all(client.clone());
    let review = reviews.create(&PostParams::default(), &SelfSubjectReview::default()).await;
    let review = review.map_err(ask("get the token's groups"))?;
    let groups = review.status.and_then(|status| status.user_info?.groups).unwrap_or_default();
    let is_in = |wanted: &str| groups.iter().any(|group| group == wanted);
    match (is_in(JOINING_GROUP), is_in(JOINING_CONTROLLER_GROUP)) {
        (false, _) => Err(JoinError::Foreign),
        (true, false) if controller => Err(JoinError::WorkersOnly),
        (true, _) => Ok(()),
    }
}

async fn invitation(client: &kube::Client) -> Result<Invitation, JoinError> {
    let maps: Api<ConfigMap> = Api::namespaced(client.clone(), "kube-system");
    let map = maps.get_opt(INVITATION_CONFIG_MAP).await.map_err(ask("get the settings for joining nodes"))?;
    let text = map.and_then(|map| map.data?.remove(INVITATION_KEY)).ok_or(JoinError::NotInvited)?;
    let mut invitation: Invitation =
        serde_json::from_str(&text).map_err(|source| JoinError::Invitation(source.into()))?;
    match maps.get(CONTROLLERS_CONFIG_MAP).await {
        Ok(map) => invitation.add_controllers(&map.data.unwrap_or_default()),
        // Clusters of format 1 do not show it to tokens.
        Err(kube::Error::Api(status)) if status.code == 403 => {}
        Err(error) => return Err(ask("list the controllers")(error)),
    }
    Ok(invitation)
}
