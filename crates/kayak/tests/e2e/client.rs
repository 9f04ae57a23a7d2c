//! A client of the API that opens a new connection for every request.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::cluster::Cluster;
use crate::netns::Netns;

/// Time from one request of a [`Poller`] to the next.
const INTERVAL: Duration = Duration::from_millis(50);

#[derive(Clone)]
pub struct Client(Arc<ClientConfig>);

pub struct Response {
    pub status: u16,
    reader: BufReader<StreamOwned<ClientConnection, TcpStream>>,
}

impl Client {
    /// Identifies itself as the cluster's administrator.
    pub fn new(cluster: &Cluster) -> Self {
        let file = |name: &str| cluster.assets().join("tls").join(name);
        let mut roots = RootCertStore::empty();
        for ca in CertificateDer::pem_file_iter(file("ca.crt")).unwrap() {
            roots.add(ca.unwrap()).unwrap();
        }
        let certificate = CertificateDer::from_pem_file(file("admin.crt")).unwrap();
        let key = PrivateKeyDer::from_pem_file(file("admin.key")).unwrap();
        let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
        let config = ClientConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
        let config = config.unwrap().with_root_certificates(roots);
        Self(Arc::new(config.with_client_auth_cert(vec![certificate], key).unwrap()))
    }

    /// Sends a request such as `GET /livez`. Neither connecting nor any read may take longer than `timeout`.
    pub fn send(
        &self,
        address: &str,
        request: &str,
        body: &str,
        timeout: Duration,
    ) -> Result<Response, String> {
        let resolved = kayak_resolver::resolve_with_port_blocking(address).map_err(|e| e.to_string())?[0];
        let socket = TcpStream::connect_timeout(&resolved, timeout).map_err(|e| format!("connect: {e}"))?;
        socket.set_read_timeout(Some(timeout)).map_err(|e| e.to_string())?;
        let name = ServerName::try_from("kubernetes").map_err(|e| e.to_string())?;
        let tls = ClientConnection::new(Arc::clone(&self.0), name).map_err(|e| e.to_string())?;
        let mut stream = StreamOwned::new(tls, socket);
        // HTTP/1.0 responses have no chunks, and end with the connection.
        let head = format!(
            "{request} HTTP/1.0\r\nHost: kubernetes\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n",
            body.len()
        );
        stream.write_all((head + body).as_bytes()).map_err(|e| format!("write: {e}"))?;
        let mut reader = BufReader::new(stream);
        let (mut line, mut status) = (String::new(), None);
        while line != "\r\n" {
            line.clear();
            if reader.read_line(&mut line).map_err(|e| format!("read: {e}"))? == 0 {
                return Err("the connection ended within the response's head".into());
            }
            status = status.or_else(|| line.split(' ').nth(1)?.parse().ok());
        }
        Ok(Response { status: status.ok_or("no status")?, reader })
    }
}

impl Response {
    pub fn body(mut self) -> Result<String, String> {
        let mut body = String::new();
        self.reader.read_to_string(&mut body).map_err(|e| format!("read: {e}"))?;
        Ok(body)
    }

    /// The next line of the body, `None` at its end.
    pub fn line(&mut self) -> Result<Option<String>, String> {
        let mut line = String::new();
        let length = self.reader.read_line(&mut line).map_err(|e| format!("read: {e}"))?;
        Ok((length > 0).then_some(line))
    }
}

/// What a [`Poller`] saw.
pub struct Polled {
    pub requests: usize,
    /// Errors, with the time since the start.
    pub failures: Vec<(Duration, String)>,
    /// The longest time without a successful response.
    pub gap: Duration,
}

impl Polled {
    pub fn assert_no_failures(&self, client: &str) {
        eprintln!("{client}: {} requests", self.requests);
        assert!(self.requests > 20, "{client} made only {} requests", self.requests);
        assert!(self.failures.is_empty(), "{client}, of {}: {:?}", self.requests, self.failures);
    }
}

/// Sends requests that need authorization and etcd until it is stopped or dropped.
pub struct Poller {
    /// The thread stops when this is dropped.
    running: Arc<()>,
    thread: JoinHandle<Polled>,
}

impl Poller {
    /// Polls an address, from another network namespace if one is given.
    pub fn start(cluster: &Cluster, netns: Option<Netns>, address: &str) -> Self {
        Self::with_timeout(cluster, netns, address, Duration::from_secs(20))
    }

    /// The same with a limit for each request: one to a dead machine would hang.
    pub fn with_timeout(cluster: &Cluster, netns: Option<Netns>, address: &str, timeout: Duration) -> Self {
        let (client, address, running) = (Client::new(cluster), address.to_owned(), Arc::new(()));
        let running_here = Arc::downgrade(&running);
        let thread = std::thread::spawn(move || {
            if let Some(netns) = netns {
                netns.enter();
            }
            let start = Instant::now();
            let mut last_success = start;
            let mut polled = Polled { requests: 0, failures: Vec::new(), gap: Duration::ZERO };
            while running_here.strong_count() > 0 {
                let response = client.send(&address, "GET /api/v1/namespaces/kube-system", "", timeout);
                polled.gap = polled.gap.max(last_success.elapsed());
                match response.map(|response| response.status) {
                    Ok(200) => last_success = Instant::now(),
                    other => polled.failures.push((start.elapsed(), format!("{other:?}"))),
                }
                polled.requests += 1;
                std::thread::sleep(INTERVAL);
            }
            polled
        });
        Self { running, thread }
    }

    pub fn stop(self) -> Polled {
        drop(self.running);
        self.thread.join().unwrap()
    }
}
