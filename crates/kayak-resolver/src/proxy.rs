//! A proxy on loopback for HTTPS clients that accept a proxy but no resolver, as oci-client does.

use std::io;
use std::net::{Ipv4Addr, TcpListener};

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use rustix::rand::{GetRandomFlags, getrandom};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader, copy_bidirectional};
use tokio::net::TcpStream;

const LONGEST_REQUEST: u64 = 8192;

pub struct Proxy {
    listener: TcpListener,
    /// `USER:PASSWORD`. Other users of the machine must not connect to servers as this one.
    login: String,
}

impl Proxy {
    /// Returns a proxy if only a module of the machine resolves the host in `HOST[:PORT]`, as with `nas.local`. For all other hosts
    /// the client keeps the user's proxy and its own error messages.
    pub fn if_needed_for(authority: &str) -> io::Result<Option<Self>> {
        let host = authority.split(':').next().unwrap_or(authority);
        let is_needed = crate::resolve_blocking(host).is_ok() && crate::in_hosts_or_dns(host).is_err();
        is_needed.then(Self::bind).transpose()
    }

    fn bind() -> io::Result<Self> {
        let mut password = [0; 18];
        getrandom(&mut password, GetRandomFlags::empty())?;
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        listener.set_nonblocking(true)?;
        Ok(Self { listener, login: format!("kayak:{}", URL_SAFE_NO_PAD.encode(password)) })
    }

    pub fn url(&self) -> io::Result<String> {
        Ok(format!("http://{}@{}", self.login, self.listener.local_addr()?))
    }

    /// Serves until the runtime ends. The client reports failures, since it loses its connection.
    pub async fn serve(self) -> io::Result<()> {
        let listener = tokio::net::TcpListener::from_std(self.listener)?;
        let credentials = format!("Basic {}", STANDARD.encode(self.login));
        loop {
            tokio::spawn(tunnel(listener.accept().await?.0, credentials.clone()));
        }
    }
}

async fn tunnel(client: TcpStream, credentials: String) -> io::Result<()> {
    let (mut client, mut request) = (BufReader::new(client), String::new());
    let mut head = (&mut client).take(LONGEST_REQUEST);
    while !request.ends_with("\r\n\r\n") && head.read_line(&mut request).await? > 0 {}
    let is_known = request.lines().any(|header| header.ends_with(&credentials));
    let target = request.strip_prefix("CONNECT ").and_then(|rest| rest.split(' ').next());
    let Some(target) = target.filter(|_| is_known) else {
        return client.write_all(b"HTTP/1.1 403 Forbidden\r\n\r\n").await;
    };
    let mut server = crate::connect(target).await?;
    client.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await?;
    copy_bidirectional(&mut client, &mut server).await.map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn proxy_connects_only_clients_with_its_password() {
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (target, proxy) = (server.local_addr().unwrap(), Proxy::bind().unwrap());
        let (address, login) = (proxy.listener.local_addr().unwrap(), proxy.login.clone());
        tokio::spawn(proxy.serve());
        tokio::spawn(async move { server.accept().await.unwrap().0.write_all(b"hello").await });
        for (login, expected) in [("kayak:wrong", "403 Forbidden\r\n\r\n"), (&login, "200 OK\r\n\r\nhello")] {
            let header = format!("Proxy-Authorization: Basic {}", STANDARD.encode(login));
            let (mut client, mut answer) = (TcpStream::connect(address).await.unwrap(), String::new());
            let request = format!("CONNECT {target} HTTP/1.1\r\n{header}\r\n\r\n");
            client.write_all(request.as_bytes()).await.unwrap();
            client.read_to_string(&mut answer).await.unwrap();
            assert_eq!(answer, format!("HTTP/1.1 {expected}"));
        }
    }
}
