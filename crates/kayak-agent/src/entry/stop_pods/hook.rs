//! Runs the preStop hook of a container.

use std::error::Error;
use std::net::SocketAddr;
use std::time::Duration;

use hyper::HeaderMap;
use hyper::header::HeaderName;
use k8s_openapi::api::core::v1::{ContainerPort, HTTPGetAction, LifecycleHandler};
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kayak_core::base::paths::NODE_CONFIG;
use kayak_cri::RuntimeClient;
use kayak_cri::v1::{Container, ExecSyncRequest, PodSandboxStatusRequest};

use crate::client::http_client::Connection;
use crate::node::config;

// Annotations of containers, in JSON.
const HOOK: &str = "io.kubernetes.container.preStopHandler";
const PORTS: &str = "io.kubernetes.container.ports";

/// All failures are handled alike: they are reported, and the container gets SIGTERM.
type Failure = Box<dyn Error + Send + Sync>;

pub(super) async fn pre_stop(mut runtime: RuntimeClient, container: &Container) -> Result<(), Failure> {
    let Some(hook) = container.annotations.get(HOOK) else { return Ok(()) };
    let LifecycleHandler { exec, http_get, sleep, .. } = serde_json::from_str(hook)?;
    if let Some(exec) = exec {
        let cmd = exec.command.unwrap_or_default();
        let request = ExecSyncRequest { container_id: container.id.clone(), cmd, timeout: 0 };
        let ended =
            runtime.exec_sync(request).await.map_err(|status| status.message().to_owned())?.into_inner();
        if ended.exit_code != 0 {
            return Err(format!("it ended with code {}", ended.exit_code).into());
        }
    }
    if let Some(action) = http_get {
        let host = match action.host.clone().filter(|host| !host.is_empty()) {
            Some(host) => host,
            None => pod_address(&mut runtime, container).await?,
        };
        get(&host, port(&action.port, container)?, action).await?;
    }
    if let Some(sleep) = sleep {
        tokio::time::sleep(Duration::from_secs(sleep.seconds.try_into()?)).await;
    }
    Ok(())
}

async fn pod_address(runtime: &mut RuntimeClient, container: &Container) -> Result<String, Failure> {
    let request =
        PodSandboxStatusRequest { pod_sandbox_id: container.pod_sandbox_id.clone(), verbose: false };
    let status = runtime.pod_sandbox_status(request).await?.into_inner().status;
    match status.and_then(|status| status.network).filter(|network| !network.ip.is_empty()) {
        Some(network) => Ok(network.ip),
        // The pod is on the node's network.
        None => Ok(config::read(NODE_CONFIG.as_ref())?.address.to_string()),
    }
}

fn port(port: &IntOrString, container: &Container) -> Result<u16, Failure> {
    let number = match port {
        IntOrString::Int(number) => *number,
        IntOrString::String(name) => {
            let ports: Vec<ContainerPort> =
                serde_json::from_str(container.annotations.get(PORTS).map_or("[]", |it| it))?;
            let named = ports.into_iter().find(|port| port.name.as_ref() == Some(name));
            named.ok_or_else(|| format!("the container has no port `{name}`"))?.container_port
        }
    };
    Ok(number.try_into()?)
}

/// Any answer is a success, as for the kubelet.
async fn get(host: &str, port: u16, action: HTTPGetAction) -> Result<(), Failure> {
    let addresses = kayak_resolver::resolve(host).await?;
    let address =
        SocketAddr::new(*addresses.first().ok_or_else(|| format!("`{host}` has no address"))?, port);
    let mut headers = HeaderMap::new();
    for header in action.http_headers.unwrap_or_default() {
        headers.append(HeaderName::try_from(header.name)?, header.value.try_into()?);
    }
    let mut connection = match action.scheme.as_deref() {
        Some("HTTPS") => Connection::open_unverified(address).await?,
        _ => Connection::open(address, None).await?,
    };
    let path = format!("/{}", action.path.unwrap_or_default().trim_start_matches('/'));
    connection.send(&path, headers).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use rustls_pki_types::PrivateKeyDer;
    use serde_json::json;
    use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn answer(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> String {
        let mut request = Vec::new();
        while !request.ends_with(b"\r\n\r\n") {
            request.push(stream.read_u8().await.unwrap());
        }
        stream.write_all(b"HTTP/1.1 204 No Content\r\n\r\n").await.unwrap();
        stream.flush().await.unwrap();
        String::from_utf8(request).unwrap()
    }

    fn self_signed() -> tokio_rustls::TlsAcceptor {
        let pair = rcgen::generate_simple_self_signed(["other.example".to_owned()]).unwrap();
        let key = PrivateKeyDer::try_from(pair.signing_key.serialize_der()).unwrap();
        let config = rustls::ServerConfig::builder_with_provider(Arc::new(
            rustls::crypto::aws_lc_rs::default_provider(),
        ));
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        Arc::new(config.with_single_cert(vec![pair.cert.der().clone()], key).unwrap()).into()
    }

    #[tokio::test]
    async fn http_hook_sends_path_and_headers_and_accepts_any_certificate() {
        for scheme in ["HTTP", "HTTPS"] {
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap();
            let port = listener.local_addr().unwrap().port();
            let headers = json!([{ "name": "X-Token", "value": "7" }]);
            let action = json!({ "path": "quit", "port": port, "scheme": scheme, "httpHeaders": headers });
            let server = async {
                let (stream, _) = listener.accept().await.unwrap();
                match scheme {
                    "HTTP" => answer(stream).await,
                    _ => answer(self_signed().accept(stream).await.unwrap()).await,
                }
            };
            let (sent, request) =
                tokio::join!(get("127.0.0.1", port, serde_json::from_value(action).unwrap()), server);
            sent.unwrap();
            assert!(request.starts_with("GET /quit ") && request.contains("x-token: 7"), "{request}");
        }
    }

    #[test]
    fn named_ports_are_those_of_the_container() {
        let ports = json!([{ "name": "admin", "containerPort": 9901 }]).to_string();
        let container = Container { annotations: [(PORTS.to_owned(), ports)].into(), ..Container::default() };
        assert_eq!(port(&IntOrString::String("admin".into()), &container).unwrap(), 9901);
        assert!(port(&IntOrString::String("web".into()), &container).is_err());
    }
}
