//! Resolves host names as the other programs of the machine do.
//!
//! kayak has its own copy of the C library, which reads `/etc/hosts` and asks DNS. It cannot run the machine's modules for mDNS,
//! systemd-resolved or the machine's own name (`crates/kayak/build.rs`), so the machine's `getent` answers where it exists.
//! `clippy.toml` bans the lookups of std and tokio elsewhere.

mod proxy;

use std::io::{self, ErrorKind};
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::process::{Command, Stdio};

pub use self::proxy::Proxy;

/// The exit code of `getent` for a name that it did not find.
const NOT_FOUND: i32 = 2;

/// Returns the addresses of a host, at least one, the preferred one first. `host` may be an address.
pub fn resolve_blocking(host: &str) -> io::Result<Vec<IpAddr>> {
    if let Ok(address) = host.trim_matches(['[', ']']).parse() {
        return Ok(vec![address]);
    }
    // `getent` would take the name for an option.
    if host.is_empty() || host.starts_with('-') {
        return Err(io::Error::new(ErrorKind::InvalidInput, format!("`{host}` is not a host name")));
    }
    // Nodes and their containers have no `getent`.
    let answer = Command::new("getent").args(["ahosts", host]).stdin(Stdio::null()).output().ok();
    match answer.map(|answer| (answer.status.code(), parse(&String::from_utf8_lossy(&answer.stdout)))) {
        Some((Some(0), addresses)) if !addresses.is_empty() => Ok(addresses),
        Some((Some(NOT_FOUND), _)) => {
            Err(io::Error::new(ErrorKind::NotFound, format!("`getent ahosts {host}` finds no address")))
        }
        _ => in_hosts_or_dns(host),
    }
}

/// [`resolve_blocking`] on another thread.
pub async fn resolve(host: &str) -> io::Result<Vec<IpAddr>> {
    let host = host.to_owned();
    tokio::task::spawn_blocking(move || resolve_blocking(&host)).await?
}

/// Resolves `HOST:PORT`.
pub fn resolve_with_port_blocking(authority: &str) -> io::Result<Vec<SocketAddr>> {
    let parts = authority.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
    let invalid = || io::Error::new(ErrorKind::InvalidInput, format!("`{authority}` is not `HOST:PORT`"));
    let (host, port) = parts.ok_or_else(invalid)?;
    Ok(resolve_blocking(host)?.into_iter().map(|address| SocketAddr::new(address, port)).collect())
}

/// Connects to the first address of `HOST:PORT` that accepts.
pub async fn connect(authority: &str) -> io::Result<tokio::net::TcpStream> {
    let authority = authority.to_owned();
    let addresses = tokio::task::spawn_blocking(move || resolve_with_port_blocking(&authority)).await??;
    tokio::net::TcpStream::connect(addresses.as_slice()).await
}

#[expect(clippy::disallowed_methods, reason = "the one place that calls the C library's resolver")]
fn in_hosts_or_dns(host: &str) -> io::Result<Vec<IpAddr>> {
    Ok((host, 0).to_socket_addrs()?.map(|address| address.ip()).collect())
}

/// `getent ahosts` prints each address once for every type of socket.
fn parse(answer: &str) -> Vec<IpAddr> {
    let mut addresses: Vec<_> =
        answer.lines().filter_map(|line| line.split_whitespace().next()?.parse().ok()).collect();
    addresses.dedup();
    addresses
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_listed_once_in_the_order_of_getent() {
        let answer = "2001:db8::1 STREAM nas\n2001:db8::1 DGRAM\n192.0.2.1 STREAM\n192.0.2.1 RAW\n";
        assert_eq!(parse(answer), ["2001:db8::1", "192.0.2.1"].map(|it| it.parse::<IpAddr>().unwrap()));
    }

    #[test]
    fn addresses_need_no_lookup_and_options_are_no_names() {
        assert_eq!(resolve_with_port_blocking("[::1]:443").unwrap(), ["[::1]:443".parse().unwrap()]);
        for invalid in ["--help:1", ":1", "nas", "nas:http"] {
            assert_eq!(resolve_with_port_blocking(invalid).unwrap_err().kind(), ErrorKind::InvalidInput);
        }
    }
}
