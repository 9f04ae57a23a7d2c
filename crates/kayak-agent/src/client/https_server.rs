//! Accepts TLS connections with the node's serving certificate.

use std::collections::HashMap;
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kayak_core::base::chain::chain;
use kayak_core::base::paths::{CA_FILE, KUBELET_PKI};
use kayak_system::pace::timeout;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio_rustls::TlsAcceptor;

use crate::client::tls::{Identity, TlsError, server_config};
use crate::runner::retry::keep;
use crate::status::StatusStore;

/// Of each client, so that none uses up the agent's. containerd opens a few for each image.
const CONNECTIONS: usize = 64;
/// At the same time. A neighbour can use many addresses.
const CLIENTS: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) type Stream = tokio_rustls::server::TlsStream<TcpStream>;
/// Why a connection ended early. It is only logged.
pub(crate) type Failure = Box<dyn Error + Send + Sync>;

#[derive(Clone, Copy)]
pub(crate) struct Server {
    /// Such as "image server".
    pub(crate) subject: &'static str,
    pub(crate) address: SocketAddr,
    /// Whether clients need a certificate of the cluster's CA.
    pub(crate) verifies_clients: bool,
}

impl Server {
    pub(crate) async fn run<F>(
        self,
        status_store: &StatusStore,
        serve: impl FnOnce(Stream) -> F + Clone + Send + 'static,
    ) where
        F: Future<Output = Result<(), Failure>> + Send,
    {
        let consequence = format!("The {} cannot listen at {}", self.subject, self.address);
        let server = &self;
        keep(status_store, self.subject, &consequence, move || server.listen(status_store, serve.clone()))
            .await;
    }

    async fn listen<F>(
        self,
        status_store: &StatusStore,
        serve: impl FnOnce(Stream) -> F + Clone + Send + 'static,
    ) -> io::Result<Infallible>
    where
        F: Future<Output = Result<(), Failure>> + Send,
    {
        let listener = TcpListener::bind(self.address).await?;
        status_store.resolved(self.subject);
        let mut clients = HashMap::new();
        loop {
            let (stream, from) = listener.accept().await?;
            clients.retain(|_, free: &mut Arc<Semaphore>| free.available_permits() < CONNECTIONS);
            if !clients.contains_key(&from.ip()) && clients.len() >= CLIENTS {
                continue;
            }
            let free = clients.entry(from.ip()).or_insert_with(|| Arc::new(Semaphore::new(CONNECTIONS)));
            let Ok(permit) = Arc::clone(free).try_acquire_owned() else { continue };
            let serve = serve.clone();
            tokio::spawn(async move {
                let served = async {
                    serve(timeout(HANDSHAKE_TIMEOUT, self.acceptor()?.accept(stream)).await??).await
                };
                if let Err(error) = served.await {
                    tracing::info!("the {} closed a connection of {from}: {}", self.subject, chain(&*error));
                }
                drop(permit);
            });
        }
    }

    /// The files are read for each connection, since the kubelet renews its certificate.
    fn acceptor(self) -> Result<TlsAcceptor, TlsError> {
        let pair = Path::new(KUBELET_PKI).join("kubelet-server-current.pem");
        let identity = Identity { cert: pair.clone(), key: pair };
        let config = server_config(&identity, self.verifies_clients.then_some(Path::new(CA_FILE)))?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}
