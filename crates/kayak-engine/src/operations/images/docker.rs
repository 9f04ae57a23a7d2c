//! Reads an image from the daemon of Docker or Podman on this machine.

use std::fmt;
use std::io::{self, BufRead as _, BufReader, Read, Write as _};
use std::os::unix::net::UnixStream;

use serde::Deserialize;

const SOCKETS: [&str; 2] = ["/var/run/docker.sock", "/run/podman/podman.sock"];
/// No error message is longer.
const LONGEST_MESSAGE: u64 = 1 << 16;

#[derive(Debug, Clone)]
pub struct Image {
    name: String,
    /// The first one that accepts connections is used.
    sockets: Vec<String>,
}

impl Image {
    /// `host` is the value of `DOCKER_HOST`.
    pub fn new(name: String, host: Option<String>) -> Self {
        let sockets = match host {
            Some(host) => vec![host.strip_prefix("unix://").unwrap_or(&host).to_owned()],
            None => SOCKETS.map(str::to_owned).to_vec(),
        };
        Self { name, sockets }
    }

    /// Returns the image in the format of `docker save`.
    pub(super) fn open(&self) -> io::Result<impl Read + use<>> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/:@".contains(&byte);
        if !self.name.bytes().all(is_plain) {
            return Err(io::Error::other("an image's name has only letters, digits and `._-/:@`"));
        }
        let mut stream = self.connect()?;
        // Without chunks: in this version of HTTP, the answer ends with the connection.
        write!(stream, "GET /images/{}/get HTTP/1.0\r\nHost: localhost\r\n\r\n", self.name)?;
        let mut answer = BufReader::new(stream);
        let mut status = String::new();
        answer.read_line(&mut status)?;
        let mut header = String::new();
        while answer.read_line(&mut header)? > 0 && !header.trim().is_empty() {
            header.clear();
        }
        if status.split(' ').nth(1) == Some("200") {
            return Ok(answer);
        }
        let mut body = Vec::new();
        answer.take(LONGEST_MESSAGE).read_to_end(&mut body)?;
        let refusal = serde_json::from_slice(&body).map(|Refusal { message }| message);
        Err(io::Error::other(refusal.unwrap_or_else(|_| status.trim().to_owned())))
    }

    fn connect(&self) -> io::Result<UnixStream> {
        let mut failures = Vec::new();
        for socket in &self.sockets {
            match UnixStream::connect(socket) {
                Ok(stream) => return Ok(stream),
                Err(error) => failures.push(format!("`{socket}`: {error}")),
            }
        }
        Err(io::Error::other(format!("no daemon answers: {}", failures.join(", "))))
    }
}

impl fmt::Display for Image {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

#[derive(Deserialize)]
struct Refusal {
    message: String,
}

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixListener;
    use std::thread;

    use super::*;

    /// Answers one request, and returns its first line and what the client read.
    fn ask(name: &str, answer: &'static str) -> (String, io::Result<String>) {
        let directory = tempfile::tempdir().unwrap();
        let socket = directory.path().join("docker.sock");
        let listener = UnixListener::bind(&socket).unwrap();
        let daemon = thread::spawn(move || {
            let mut client = BufReader::new(listener.accept().unwrap().0);
            let (mut request, mut header) = (String::new(), String::new());
            client.read_line(&mut request).unwrap();
            while client.read_line(&mut header).unwrap() > 2 {
                header.clear();
            }
            client.get_mut().write_all(answer.as_bytes()).unwrap();
            request
        });
        let image = Image::new(name.into(), Some(format!("unix://{}", socket.display())));
        let read = image.open().and_then(io::read_to_string);
        (daemon.join().unwrap(), read)
    }

    #[test]
    fn image_is_read_from_the_daemon() {
        let (request, archive) =
            ask("example/web-app:1", "HTTP/1.0 200 OK\r\nContent-Type: application/x-tar\r\n\r\na\r\n\r\nb");
        assert_eq!(request, "GET /images/example/web-app:1/get HTTP/1.0\r\n");
        assert_eq!(archive.unwrap(), "a\r\n\r\nb");
    }

    #[test]
    fn errors_of_the_daemon_are_reported() {
        let refusal = "HTTP/1.0 404 Not Found\r\n\r\n{\"message\":\"No such image: web\"}";
        assert_eq!(ask("web", refusal).1.unwrap_err().to_string(), "No such image: web");
        assert_eq!(ask("web", "HTTP/1.0 500 Oops\r\n\r\n").1.unwrap_err().to_string(), "HTTP/1.0 500 Oops");
        let absent = Image::new("web".into(), Some("tcp://192.0.2.1:2375".into())).open().err().unwrap();
        assert!(absent.to_string().contains("`tcp://192.0.2.1:2375`"), "{absent}");
        assert!(Image::new("web HTTP/1.0\r\n".into(), None).open().is_err());
    }
}
