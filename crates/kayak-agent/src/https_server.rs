//! Accepts TLS connections with the node's serving certificate.

use std::collections::HashMap;
use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use kayak_core::chain::chain;
use kayak_core::paths::{CA_FILE, KUBELET_PKI};
use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;
use rustls_pki_types::PrivateKeyDer;
use rustls_pki_types::pem::PemObject as _;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;

use crate::status::StatusStore;
use crate::tls::{TlsError, certificates, roots};

/// Of each client, so that none uses up the agent's. containerd opens a few for each image.
const CONNECTIONS: usize = 64;
/// At the same time. A neighbour can use many addresses.
const CLIENTS: usize = 64;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY: Duration = Duration::from_secs(1);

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
        loop {
            let Err(error) = self.listen(status_store, serve.clone()).await;
            status_store.trouble(
                self.subject,
                &format!("The {} cannot listen at {}: {error}.", self.subject, self.address),
            );
            tokio::time::sleep(RETRY).await;
        }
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
    fn acceptor(self) -> Result<TlsAcceptor, Failure> {
        let pair = Path::new(KUBELET_PKI).join("kubelet-server-current.pem");
        let key = PrivateKeyDer::from_pem_file(&pair)
            .map_err(|source| TlsError::Read { path: pair.clone(), source })?;
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let verifier = if self.verifies_clients {
            WebPkiClientVerifier::builder_with_provider(
                Arc::new(roots(Path::new(CA_FILE))?),
                Arc::clone(&provider),
            )
            .build()?
        } else {
            WebPkiClientVerifier::no_client_auth()
        };
        let config = ServerConfig::builder_with_provider(provider)
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier)
            .with_single_cert(certificates(&pair)?, key)?;
        Ok(TlsAcceptor::from(Arc::new(config)))
    }
}
