//! Health checks of units.

use std::net::SocketAddr;
use std::time::Duration;

use hyper::StatusCode;
use kayak_core::base::chain::chain;
use kayak_core::node::Health;
use kayak_cri::v1::VersionRequest;
use kayak_cri::{ConnectError, RuntimeClient};
use kayak_system::pace::timeout;

use crate::client::http_client::{self, HttpError};

const TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, thiserror::Error)]
enum HealthCheckError {
    #[error(transparent)]
    Http(HttpError),
    #[error("{address} answers {status}")]
    Unhealthy { address: SocketAddr, status: StatusCode },
    #[error(transparent)]
    Connect(ConnectError),
    #[error("failed to get the runtime's version")]
    Version(#[source] Box<tonic::Status>),
}

pub(super) struct HealthCheck {
    health: Health,
    /// The connection of the last successful check.
    runtime: Option<RuntimeClient>,
}

impl HealthCheck {
    pub(super) fn new(health: Health) -> Self {
        Self { health, runtime: None }
    }

    /// Returns why the unit is unhealthy.
    pub(super) async fn run(&mut self) -> Result<(), String> {
        match timeout(TIMEOUT, self.check()).await {
            Ok(health) => health.map_err(|error| chain(&error)),
            Err(_) => Err(format!("it does not answer within {TIMEOUT:?}")),
        }
    }

    async fn check(&mut self) -> Result<(), HealthCheckError> {
        match &self.health {
            Health::Http { address, path } => {
                let address = *address;
                let response = http_client::get(address, None, path, TIMEOUT).await;
                match response.map_err(HealthCheckError::Http)?.status {
                    StatusCode::OK => Ok(()),
                    status => Err(HealthCheckError::Unhealthy { address, status }),
                }
            }
            Health::Runtime { socket } => {
                let mut runtime = match self.runtime.take() {
                    Some(runtime) => runtime,
                    None => kayak_cri::connect(socket).await.map_err(HealthCheckError::Connect)?,
                };
                let version = runtime.version(VersionRequest::default()).await;
                version.map_err(|status| HealthCheckError::Version(Box::new(status)))?;
                self.runtime = Some(runtime);
                Ok(())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    #[tokio::test]
    async fn only_status_200_is_healthy() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let mut health_check = HealthCheck::new(Health::Http { address, path: "/healthz".into() });
        tokio::spawn(async move {
            for status in ["200 OK", "500 Internal Server Error"] {
                let (mut stream, _) = listener.accept().await.unwrap();
                let mut head = Vec::new();
                while !head.ends_with(b"\r\n\r\n") {
                    head.push(stream.read_u8().await.unwrap());
                }
                assert!(head.starts_with(b"GET /healthz HTTP/1.1\r\n"));
                let response = format!("HTTP/1.1 {status}\r\nContent-Length: 2\r\n\r\nok");
                stream.write_all(response.as_bytes()).await.unwrap();
            }
        });
        assert_eq!(health_check.run().await, Ok(()));
        let unhealthy = health_check.run().await.unwrap_err();
        assert_eq!(unhealthy, format!("{address} answers 500 Internal Server Error"));
        let stopped = health_check.run().await.unwrap_err();
        assert!(stopped.starts_with(&format!("failed to connect to `{address}`: ")), "{stopped}");
    }
}
