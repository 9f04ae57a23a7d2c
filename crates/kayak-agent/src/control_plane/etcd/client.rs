//! A gRPC client of one etcd member.

mod keys;

use std::error::Error;
use std::io::ErrorKind;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use hyper_util::rt::TokioIo;
use kayak_core::base::chain::chain;
use kayak_core::base::ports::ETCD_CLIENT_PORT;
use kayak_core::render::component::etcd::peer_url;
use kayak_system::pace::{self, timeout};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Response, Status, Streaming};

use self::api::alarm_request::AlarmAction;
use self::api::cluster_client::ClusterClient;
use self::api::maintenance_client::MaintenanceClient;
use self::api::{
    AlarmRequest, DefragmentRequest, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MoveLeaderRequest, SnapshotRequest, SnapshotResponse, StatusRequest,
};
pub(crate) use self::api::{AlarmType, KeyValue, Member, StatusResponse};
use super::alarms::Alarm;
use super::files::Controllers;
use crate::client::http_client::HttpError;
use crate::client::tls::{Identity, TlsClient};

#[expect(unreachable_pub, clippy::trivially_copy_pass_by_ref, reason = "generated")]
mod api {
    tonic::include_proto!("etcdserverpb");
}

impl Member {
    /// Whether this is the member of `node`. It has no name before its first start.
    pub(crate) fn is_of(&self, node: &str) -> bool {
        if self.name.is_empty() { self.peer_urls.contains(&peer_url(node)) } else { self.name == node }
    }
}

/// A node without power does not refuse connections.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// Defragmentation copies the database, which has up to some gigabytes.
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_mins(5);
/// Without a quorum etcd itself gives up after 7 s.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The files by which a member and its client verify each other.
#[derive(Debug, Clone)]
pub struct Credentials {
    pub ca: PathBuf,
    pub identity: Identity,
}

#[derive(Debug, thiserror::Error)]
pub enum ClientError {
    #[error("`{address}` does not answer within {limit:?}")]
    Timeout { address: String, limit: Duration },
    /// A refusal in etcd's words, or the reason why the connection failed.
    #[error("{0}")]
    Call(String),
}

impl From<Status> for ClientError {
    fn from(status: Status) -> Self {
        // The first source of a connection's error says "transport error" only.
        let cause = status.source().and_then(Error::source);
        Self::Call(cause.map_or_else(|| status.message().to_owned(), chain))
    }
}

#[derive(Clone)]
pub struct Client {
    address: String,
    channel: Channel,
}

impl Client {
    /// Connects at the first call, and again after the connection broke. `server_name` is a name or an address in the
    /// member's certificate.
    pub fn new(address: SocketAddr, server_name: &str, credentials: &Credentials) -> Self {
        Self::with_tls(address, server_name, credentials.ca.clone(), Some(credentials.identity.clone()))
    }

    /// For `http://HOST:PORT` or `unix://PATH`.
    pub fn without_tls(url: &str) -> Result<Self, ClientError> {
        let endpoint =
            Endpoint::from_shared(url.to_owned()).map_err(|error| ClientError::Call(chain(&error)))?;
        let connector = tower::service_fn(|uri: Uri| async move {
            let server = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80));
            let stream = kayak_resolver::connect(&server).await?;
            stream.set_nodelay(true).map(|()| TokioIo::new(stream))
        });
        let endpoint = endpoint.connect_timeout(pace::scaled(TIMEOUT));
        // Only tonic's own connector knows the path of a socket.
        let is_socket = url.starts_with("unix:");
        let channel =
            if is_socket { endpoint.connect_lazy() } else { endpoint.connect_with_connector_lazy(connector) };
        Ok(Self { address: url.into(), channel })
    }

    pub fn with_tls(address: SocketAddr, server_name: &str, ca: PathBuf, identity: Option<Identity>) -> Self {
        let server_name = server_name.to_owned();
        let connector = tower::service_fn(move |_: Uri| {
            connect(address, server_name.clone(), ca.clone(), identity.clone())
        });
        // Never resolved: the connector has the address.
        let channel = Endpoint::from_static("http://localhost").connect_with_connector_lazy(connector);
        Self { address: address.to_string(), channel }
    }

    /// Returns clients of the members on all controllers but `node`. Their certificates have the nodes' names.
    pub(crate) fn others(
        controllers: &Controllers,
        node: &str,
        credentials: &Credentials,
    ) -> Vec<(String, Self)> {
        let others = controllers.iter().filter(|(name, _)| *name != node);
        let connect = |(name, &address): (&String, &IpAddr)| {
            (name.clone(), Self::new(SocketAddr::new(address, ETCD_CLIENT_PORT), name, credentials))
        };
        others.map(connect).collect()
    }

    /// Returns the members that a quorum agrees on.
    pub(crate) async fn members(&self) -> Result<Vec<Member>, ClientError> {
        self.list(true).await
    }

    /// Returns the members that this one knows of, outdated if it has no contact to a quorum.
    pub(crate) async fn local_members(&self) -> Result<Vec<Member>, ClientError> {
        self.list(false).await
    }

    async fn list(&self, linearizable: bool) -> Result<Vec<Member>, ClientError> {
        let list = MemberListRequest { linearizable };
        Ok(self.call(self.cluster().member_list(list)).await?.members)
    }

    /// Adds a member, and returns all of them.
    pub(crate) async fn add_learner(&self, node: &str) -> Result<Vec<Member>, ClientError> {
        let add = MemberAddRequest { peer_urls: vec![peer_url(node)], is_learner: true };
        Ok(self.call(self.cluster().member_add(add)).await?.members)
    }

    /// Removes a member, and returns those that stay.
    pub(crate) async fn remove(&self, id: u64) -> Result<Vec<Member>, ClientError> {
        Ok(self.call(self.cluster().member_remove(MemberRemoveRequest { id })).await?.members)
    }

    /// Makes a learner a voter.
    pub(crate) async fn promote(&self, id: u64) -> Result<(), ClientError> {
        self.call(self.cluster().member_promote(MemberPromoteRequest { id })).await.map(drop)
    }

    pub(crate) async fn leads(&self) -> Result<bool, ClientError> {
        Ok(self.status().await?.is_leader())
    }

    pub(super) async fn status(&self) -> Result<StatusResponse, ClientError> {
        self.call(self.maintenance().status(StatusRequest {})).await
    }

    /// Gives free pages of the member's database back to the disk. The member does not answer meanwhile.
    pub(super) async fn defragment(&self) -> Result<(), ClientError> {
        let mut maintenance = self.maintenance();
        self.call_within(DEFRAGMENT_TIMEOUT, maintenance.defragment(DefragmentRequest {})).await.map(drop)
    }

    pub(super) async fn clear_alarm(&self, alarm: Alarm) -> Result<(), ClientError> {
        self.change_alarm(AlarmAction::Deactivate, alarm).await
    }

    async fn change_alarm(&self, action: AlarmAction, alarm: Alarm) -> Result<(), ClientError> {
        let request =
            AlarmRequest { action: action.into(), member_id: alarm.member, alarm: alarm.kind.into() };
        self.call(self.maintenance().alarm(request)).await.map(drop)
    }

    /// Returns the member's database in parts.
    pub(super) async fn snapshot(&self) -> Result<Streaming<SnapshotResponse>, ClientError> {
        self.call(self.maintenance().snapshot(SnapshotRequest {})).await
    }

    /// Passes leadership on. This member must be the leader.
    pub(super) async fn move_leader(&self, target_id: u64) -> Result<(), ClientError> {
        self.call(self.maintenance().move_leader(MoveLeaderRequest { target_id })).await.map(drop)
    }

    fn maintenance(&self) -> MaintenanceClient<Channel> {
        MaintenanceClient::new(self.channel.clone())
    }

    fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::new(self.channel.clone())
    }

    async fn call<T>(
        &self,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, ClientError> {
        self.call_within(TIMEOUT, call).await
    }

    async fn call_within<T>(
        &self,
        limit: Duration,
        call: impl Future<Output = Result<Response<T>, Status>>,
    ) -> Result<T, ClientError> {
        let response = timeout(limit, call).await;
        Ok(response.map_err(|_| ClientError::Timeout { address: self.address.clone(), limit })??.into_inner())
    }
}

#[cfg(test)]
impl Client {
    pub(super) async fn raise_alarm(&self, alarm: Alarm) {
        self.change_alarm(AlarmAction::Activate, alarm).await.unwrap();
    }

    /// Makes etcd write to its database, which it does ten times a second otherwise.
    pub(super) async fn commit(&self) {
        self.call(self.maintenance().hash(api::HashRequest {})).await.unwrap();
    }
}

pub(super) async fn connect(
    address: SocketAddr,
    server_name: String,
    ca: PathBuf,
    identity: Option<Identity>,
) -> Result<TokioIo<TlsStream<TcpStream>>, HttpError> {
    let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
        .await
        .unwrap_or_else(|_| Err(ErrorKind::TimedOut.into()))
        // Otherwise requests may wait 40 ms for an acknowledgement.
        .and_then(|stream| stream.set_nodelay(true).map(|()| stream))
        .map_err(|source| HttpError::Connect { address, source })?;
    // Reads the certificates for each connection, since they are renewed.
    let tls = TlsClient::new(&server_name, ca, identity).map_err(HttpError::Tls)?;
    let connector = tls.connector().map_err(HttpError::Tls)?;
    let stream = connector.with_alpn(vec![b"h2".to_vec()]).connect(tls.server_name, stream).await;
    stream.map(TokioIo::new).map_err(|source| HttpError::Handshake { address, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn errors_name_the_cause() {
        let identity = Identity { cert: "client.crt".into(), key: "client.key".into() };
        let credentials = Credentials { ca: "ca.crt".into(), identity };
        let client = Client::new(([127, 0, 0, 1], 1).into(), "etcd", &credentials);
        let unreachable = client.status().await.unwrap_err().to_string();
        assert!(unreachable.starts_with("failed to connect to `127.0.0.1:1`: Conn"), "{unreachable}");
        let refused = ClientError::from(Status::unavailable("etcdserver: unhealthy cluster"));
        assert_eq!(refused.to_string(), "etcdserver: unhealthy cluster");
    }
}
