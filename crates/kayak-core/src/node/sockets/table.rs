//! Parser for `/proc/net/tcp` and the like (proc_pid_net(5)).

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use super::Protocol;

/// A listening TCP socket, or an unconnected UDP socket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Listener {
    pub protocol: Protocol,
    pub address: SocketAddr,
    /// Identifies the socket in `/proc/PID/fd`.
    pub inode: u64,
}

#[derive(Debug, Clone, Copy)]
struct Table {
    path: &'static str,
    protocol: Protocol,
    /// `TCP_LISTEN`, or `TCP_CLOSE` for unconnected UDP sockets (`include/net/tcp_states.h`).
    state: &'static str,
}

const TABLES: [Table; 4] = [
    Table { path: "/proc/net/tcp", protocol: Protocol::Tcp, state: "0A" },
    Table { path: "/proc/net/tcp6", protocol: Protocol::Tcp, state: "0A" },
    Table { path: "/proc/net/udp", protocol: Protocol::Udp, state: "07" },
    Table { path: "/proc/net/udp6", protocol: Protocol::Udp, state: "07" },
];

/// Returns all listeners of a network namespace. `read` returns the text of a file.
pub fn listeners(read: impl Fn(&str) -> io::Result<String>) -> io::Result<Vec<Listener>> {
    let mut listeners = Vec::new();
    for table in TABLES {
        let text = match read(table.path) {
            // The kernel has no IPv6.
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            text => text?,
        };
        let malformed =
            |line| io::Error::other(format!("failed to parse the line `{line}` of `{}`", table.path));
        listeners.extend(table.listeners(&text).map_err(malformed)?);
    }
    Ok(listeners)
}

impl Table {
    /// Returns the listeners in the text of the table. The error is a malformed line.
    fn listeners(self, text: &str) -> Result<Vec<Listener>, &str> {
        let Self { protocol, state, .. } = self;
        let parse = |line| {
            let fields: Vec<&str> = str::split_whitespace(line).collect();
            let parsed = || Some((*fields.get(3)?, address(fields.get(1)?)?, fields.get(9)?.parse().ok()?));
            match parsed() {
                Some((now, address, inode)) => {
                    Ok((now == state).then_some(Listener { protocol, address, inode }))
                }
                None => Err(line),
            }
        };
        text.lines().skip(1).map(parse).filter_map(Result::transpose).collect()
    }
}

/// Parses `HOST:PORT` in hexadecimal. Each 32 bits of the host have the byte order of the machine.
fn address(field: &str) -> Option<SocketAddr> {
    let (host, port) = field.split_once(':')?;
    let word = |at: usize| u32::from_str_radix(host.get(at..at + 8)?, 16).ok().map(u32::to_ne_bytes);
    let host = match host.len() {
        8 => IpAddr::V4(Ipv4Addr::from(word(0)?)),
        32 => {
            let words = [word(0)?, word(8)?, word(16)?, word(24)?];
            let mut bytes = [0; 16];
            bytes.copy_from_slice(words.as_flattened());
            // An IPv6 socket can be bound to an IPv4 address.
            Ipv6Addr::from(bytes).to_canonical()
        }
        _ => return None,
    };
    Some(SocketAddr::new(host, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEAD: &str =
        "  sl  local_address rem_address   st tx_queue rx_queue tr tm->when retrnsmt   uid  timeout inode\n";

    #[test]
    fn listeners_are_parsed_with_their_addresses() {
        let tcp = "\
   0: 0100007F:2808 00000000:0000 0A 00000000:00000000 00:00000000 00000000     0        0 42 1 0 100 0 0 10 0
   1: 0248FC0A:192B 0248FC0A:8E2C 01 00000000:00000000 00:00000000 00000000     0        0 43 1 0 20 4 30 10 -1
";
        let table = HEAD.to_owned() + tcp;
        let found = TABLES[0].listeners(&table).unwrap();
        let address = "127.0.0.1:10248".parse().unwrap();
        assert_eq!(found, [Listener { protocol: Protocol::Tcp, address, inode: 42 }]);

        let udp6 = "\
 9: 00000000000000000000000001000000:2118 00000000000000000000000000000000:0000 07 00000000:00000000 00:00000000 00000000 0 0 7 2 0 0
 9: 0000000000000000FFFF00000248FC0A:2118 00000000000000000000000000000000:0000 07 00000000:00000000 00:00000000 00000000 0 0 8 2 0 0
";
        let table = HEAD.to_owned() + udp6;
        let found = TABLES[3].listeners(&table).unwrap();
        let addresses: Vec<_> = found.iter().map(|socket| socket.address.to_string()).collect();
        assert_eq!(addresses, ["[::1]:8472", "10.252.72.2:8472"]);
    }

    #[test]
    fn malformed_line_is_an_error() {
        let table = HEAD.to_owned() + "0: nonsense";
        assert_eq!(TABLES[0].listeners(&table), Err("0: nonsense"));
    }
}
