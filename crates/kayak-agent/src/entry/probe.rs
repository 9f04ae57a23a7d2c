//! The probe of a control-plane container: asks the instance in the same pod for its health.

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::client::http_client::{self, HttpError, Response};
use crate::client::tls::TlsClient;
pub use crate::client::tls::TlsError;
use crate::entry::instance::{self, AddressError};

#[derive(Debug, Clone)]
pub struct Options {
    /// The instance's own address if absent.
    pub address: Option<IpAddr>,
    pub port: u16,
    pub path: String,
    pub ca: PathBuf,
    /// The name in the server's certificate.
    pub server_name: String,
    /// How long to repeat a request that fails.
    pub wait: Duration,
}

const RETRY: Duration = Duration::from_millis(200);
/// Shorter than the reserve in the kubelet's timeout, so that the probe can report the reason.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

#[derive(Debug, thiserror::Error)]
pub enum ProbeError {
    #[error("failed to find the instance's address")]
    Address(#[source] AddressError),
    #[error(transparent)]
    Tls(TlsError),
    #[error("failed to get `{path}`")]
    Request {
        path: String,
        #[source]
        source: HttpError,
    },
    #[error("it answers {status} to `{path}`: {body}")]
    Unhealthy { path: String, status: u16, body: String },
}

/// Succeeds once the answer is 200, and otherwise returns the last reason.
pub async fn run(options: Options) -> Result<(), ProbeError> {
    let Options { address, port, path, ca, server_name, wait } = options;
    let address = match address {
        Some(address) => address,
        None => IpAddr::V4(instance::own_address().map_err(ProbeError::Address)?),
    };
    let tls = TlsClient::new(&server_name, ca, None).map_err(ProbeError::Tls)?;
    let (address, deadline) = (SocketAddr::new(address, port), Instant::now() + wait);
    loop {
        let error = match http_client::get(address, Some(&tls), &path, REQUEST_TIMEOUT).await {
            Ok(answer) if answer.status == 200 => return Ok(()),
            Ok(Response { status, body }) => {
                ProbeError::Unhealthy { path: path.clone(), status: status.as_u16(), body }
            }
            Err(source) => ProbeError::Request { path: path.clone(), source },
        };
        if Instant::now() + RETRY >= deadline {
            return Err(error);
        }
        sleep(RETRY).await;
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpListener;

    use super::*;
    use crate::testing::{acceptor, authority};

    /// Probes a server that has a certificate for `api.test` and sends these answers, the last one again and again.
    async fn probe(
        answers: &'static [&'static str],
        server_name: &str,
        wait: Duration,
    ) -> Result<(), ProbeError> {
        let authority = authority();
        let files = tempfile::tempdir().unwrap();
        let ca = files.path().join("ca.crt");
        std::fs::write(&ca, authority.pem()).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let options = Options {
            address: Some([127, 0, 0, 1].into()),
            port: listener.local_addr().unwrap().port(),
            path: "/livez".into(),
            ca,
            server_name: server_name.into(),
            wait,
        };
        tokio::spawn(async move {
            let mut open = Vec::new();
            for answer in answers.iter().chain(std::iter::repeat(answers.last().unwrap())) {
                let (stream, _) = listener.accept().await.unwrap();
                // The handshake fails if the probe expects another name.
                let Ok(mut stream) = acceptor(&authority, "api.test").accept(stream).await else { continue };
                let mut request = [0; 1024];
                let count = stream.read(&mut request).await.unwrap();
                assert!(request[..count].starts_with(b"GET /livez HTTP/1.1\r\n"));
                stream.write_all(answer.as_bytes()).await.unwrap();
                open.push(stream);
            }
        });
        run(options).await
    }

    #[tokio::test]
    async fn probe_expects_status_200_of_the_named_server_and_waits_only_if_asked_to() {
        const OK: &str = "HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok";
        const FAILING: &str = "HTTP/1.1 500 Bad\r\nContent-Length: 7\r\n\r\n[-]etcd";
        probe(&[FAILING, OK], "api.test", Duration::from_secs(5)).await.unwrap();
        let unhealthy = probe(&[FAILING, OK], "api.test", Duration::ZERO).await.unwrap_err();
        assert_eq!(unhealthy.to_string(), "it answers 500 to `/livez`: [-]etcd");
        let other = probe(&[OK], "other.test", Duration::ZERO).await.unwrap_err();
        assert!(matches!(other, ProbeError::Request { source: HttpError::Handshake { .. }, .. }));
    }
}
