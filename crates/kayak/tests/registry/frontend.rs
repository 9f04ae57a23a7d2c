//! What stands between the registry and its clients. Each connection has one request.

use std::fs;
use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;

use rustls::pki_types::PrivatePkcs8KeyDer;
use rustls::{ServerConfig, ServerConnection, StreamOwned};

use super::tokens::Issuer;

pub(crate) const SOCKET: &str = "registry.sock";

#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault {
    Status(u16),
    /// The connection ends without an answer.
    Reset,
    /// The connection ends in the middle of the next large blob.
    Cut,
    /// The next large blob is sent from its first byte, whatever the request says.
    NoRange,
    /// As Amazon's registry answers the upload of a manifest.
    NoLocation,
}

pub(crate) struct Frontend {
    directory: PathBuf,
    tls: Arc<ServerConfig>,
    issuer: Issuer,
    /// Each fault hits the next request whose first line begins with the text.
    faults: Mutex<Vec<(&'static str, Fault)>>,
}

struct Request {
    line: String,
    headers: Vec<(String, String)>,
    body: Vec<u8>,
}

impl Frontend {
    pub(super) fn new(directory: &Path, names: Vec<String>) -> Self {
        let pair = rcgen::generate_simple_self_signed(names).unwrap();
        fs::write(directory.join("tls.crt"), pair.cert.pem()).unwrap();
        let key = PrivatePkcs8KeyDer::from(pair.signing_key.serialize_der());
        let tls = ServerConfig::builder()
            .with_no_client_auth()
            .with_single_cert(vec![pair.cert.der().clone()], key.into());
        Self {
            directory: directory.into(),
            tls: Arc::new(tls.unwrap()),
            issuer: Issuer::new(&pair),
            faults: Mutex::default(),
        }
    }

    /// Runs `work`, which must meet all faults.
    pub(crate) fn with_faults<T>(&self, faults: &[(&'static str, Fault)], work: impl FnOnce() -> T) -> T {
        *self.faults.lock().unwrap() = faults.into();
        let result = work();
        let left = self.faults.lock().unwrap().clone();
        assert!(left.is_empty(), "no request met {left:?}");
        result
    }

    /// Serves until the tests end.
    pub(super) fn listen(self: &Arc<Self>, listener: TcpListener) {
        let frontend = Arc::clone(self);
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let frontend = Arc::clone(&frontend);
                thread::spawn(move || frontend.serve(client));
            }
        });
    }

    fn serve(&self, client: TcpStream) -> io::Result<()> {
        let mut client =
            BufReader::new(StreamOwned::new(ServerConnection::new(Arc::clone(&self.tls)).unwrap(), client));
        let request = Request::read(&mut client)?;
        let (path, query) = request.target().split_once('?').unwrap_or((request.target(), ""));
        let blob = path
            .starts_with("/docker/")
            .then(|| fs::read(self.directory.join("storage").join(&path[1..])))
            .transpose()?;
        let fault = self.next_fault(&request, blob.as_ref().is_some_and(|blob| blob.len() > 1 << 16));
        let mut answer = match (fault, blob) {
            (Some(Fault::Reset), _) => return Ok(()),
            (Some(Fault::Status(status)), _) => response(status, "", b""),
            // As S3, whose signature is in the URL.
            (_, Some(_)) if request.header("authorization").is_some() => response(400, "", b"one login only"),
            (_, Some(blob)) => match request.offset().filter(|_| !matches!(fault, Some(Fault::NoRange))) {
                Some(at) => response(
                    206,
                    &format!("Content-Range: bytes {at}-{}/{}\r\n", blob.len() - 1, blob.len()),
                    &blob[at..],
                ),
                None => response(200, "", &blob),
            },
            _ if path == "/token" => match self.issuer.issue(query, request.header("authorization")) {
                // containerd tries OAuth first.
                _ if request.line.starts_with("POST") => response(404, "", b""),
                Some(token) => response(200, "", format!(r#"{{"token":"{token}"}}"#).as_bytes()),
                None => response(401, "", b"incorrect username or password"),
            },
            _ => self.forward(&request)?,
        };
        match fault {
            Some(Fault::Cut) => answer.truncate(answer.len() / 2),
            Some(Fault::NoLocation) => {
                answer = String::from_utf8_lossy(&answer).replace("Location:", "Other:").into();
            }
            _ => {}
        }
        let client = client.get_mut();
        client.write_all(&answer)?;
        client.conn.send_close_notify();
        client.flush()
    }

    fn next_fault(&self, request: &Request, is_large_blob: bool) -> Option<Fault> {
        let mut faults = self.faults.lock().unwrap();
        let fits = |fault: &Fault| is_large_blob || !matches!(fault, Fault::Cut | Fault::NoRange);
        let next = faults.iter().position(|(start, fault)| request.line.starts_with(start) && fits(fault))?;
        Some(faults.remove(next).1)
    }

    fn forward(&self, request: &Request) -> io::Result<Vec<u8>> {
        let mut registry = UnixStream::connect(self.directory.join(SOCKET))?;
        write!(registry, "{}\r\nConnection: close\r\nX-Forwarded-Proto: https\r\n", request.line)?;
        for (name, value) in &request.headers {
            write!(registry, "{name}: {value}\r\n")?;
        }
        registry.write_all(&[b"\r\n", request.body.as_slice()].concat())?;
        let mut answer = Vec::new();
        registry.read_to_end(&mut answer)?;
        Ok(answer)
    }
}

impl Request {
    fn read(client: &mut impl BufRead) -> io::Result<Self> {
        let lines = client.lines().take_while(|line| !line.as_ref().is_ok_and(String::is_empty));
        let lines: Vec<_> = lines.collect::<io::Result<_>>()?;
        let (line, headers) = lines.split_first().ok_or(io::ErrorKind::UnexpectedEof)?;
        let headers = headers.iter().filter_map(|header| header.split_once(": "));
        let headers = headers.map(|(name, value)| (name.to_lowercase(), value.to_owned())).collect();
        let mut request = Self { line: line.clone(), headers, body: Vec::new() };
        request.body = vec![0; request.header("content-length").map_or(0, |length| length.parse().unwrap())];
        client.read_exact(&mut request.body)?;
        Ok(request)
    }

    fn target(&self) -> &str {
        self.line.split(' ').nth(1).unwrap()
    }

    fn header(&self, name: &str) -> Option<&str> {
        self.headers.iter().find(|header| header.0 == name).map(|header| header.1.as_str())
    }

    fn offset(&self) -> Option<usize> {
        self.header("range")?.strip_prefix("bytes=")?.strip_suffix('-')?.parse().ok()
    }
}

fn response(status: u16, headers: &str, body: &[u8]) -> Vec<u8> {
    let head =
        format!("HTTP/1.1 {status} \r\nConnection: close\r\nContent-Length: {}\r\n{headers}\r\n", body.len());
    [head.as_bytes(), body].concat()
}
