//! How kayak reaches a machine.

use std::net::IpAddr;
use std::str::FromStr;

/// The value of `connect`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Connect {
    /// `ssh`, `docker` or `podman`.
    pub program: &'static str,
    /// The program's arguments that select the machine.
    pub arguments: Vec<String>,
    /// A name or an address, if the value has one.
    pub host: Option<String>,
}

impl Connect {
    /// Whether the machine is a container engine.
    pub fn is_engine(&self) -> bool {
        self.program != "ssh"
    }
}

impl FromStr for Connect {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let connect = |program, arguments, host: Option<&str>| {
            Ok(Self { program, arguments, host: host.map(str::to_owned) })
        };
        if let Some((scheme, rest)) = text.split_once("://") {
            if scheme == "docker+unix" && rest.starts_with('/') {
                return connect("docker", vec![format!("--host=unix://{rest}")], None);
            }
            let (user, host, port) =
                authority(rest).ok_or("it needs the form `[USER@]HOST[:PORT]` after `://`")?;
            return match scheme {
                "ssh" => {
                    // Not the URL itself: OpenSSH before 9.6 does not understand IPv6 addresses in it.
                    let options = user.map(|user| format!("-l{user}")).into_iter();
                    let options = options.chain(port.map(|port| format!("-p{port}")));
                    connect("ssh", options.chain([host.to_owned()]).collect(), Some(host))
                }
                "docker+ssh" => connect("docker", vec![format!("--host=ssh://{rest}")], Some(host)),
                "docker" if user.is_none() => {
                    let port = if port.is_some() { "" } else { ":2376" };
                    let arguments = vec![format!("--host=tcp://{rest}{port}"), "--tlsverify".into()];
                    connect("docker", arguments, Some(host))
                }
                "docker" => Err("Docker knows its clients by certificates, not by users"),
                _ => Err("kayak does not know this scheme"),
            };
        }
        match text.split_once(':') {
            None if text == "docker" => connect("docker", Vec::new(), None),
            None if text == "podman" => connect("podman", Vec::new(), None),
            Some(("docker", name)) if is_word(name) => {
                connect("docker", vec![format!("--context={name}")], None)
            }
            Some(("podman", name)) if is_word(name) => {
                connect("podman", vec![format!("--connection={name}")], None)
            }
            None | Some(_) => Err("it has no scheme"),
        }
    }
}

/// Whether a text can neither be taken for an option nor mean something to a shell: `ssh` puts it into `ProxyCommand`.
fn is_word(text: &str) -> bool {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    !text.is_empty() && !text.starts_with('-') && text.chars().all(fits)
}

/// Splits `[USER@]HOST[:PORT]`.
fn authority(text: &str) -> Option<(Option<&str>, &str, Option<u16>)> {
    let (user, rest) = text.rsplit_once('@').map_or((None, text), |(user, rest)| (Some(user), rest));
    let (host, port) = match rest.strip_prefix('[') {
        Some(rest) => rest.split_once(']').filter(|(host, _)| host.parse::<IpAddr>().is_ok())?,
        None => {
            Some(rest.split_at(rest.find(':').unwrap_or(rest.len()))).filter(|(host, _)| is_word(host))?
        }
    };
    let port = if port.is_empty() { None } else { Some(port.strip_prefix(':')?.parse().ok()?) };
    // Users of Active Directory and other domains are called `anna@example.com`.
    user.is_none_or(|user| user.split('@').all(is_word)).then_some((user, host, port))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(connect: &str) -> Result<String, &'static str> {
        connect.parse().map(|it: Connect| [vec![it.program.to_owned()], it.arguments].concat().join(" "))
    }

    #[test]
    fn connect_selects_program_and_arguments() {
        for (connect, expected) in [
            ("ssh://attic", "ssh attic"),
            ("ssh://anna@[2001:db8::1]:2222", "ssh -lanna -p2222 2001:db8::1"),
            ("ssh://anna@example.com@attic", "ssh -lanna@example.com attic"),
            ("docker://nas.example", "docker --host=tcp://nas.example:2376 --tlsverify"),
            ("docker+ssh://anna@nas", "docker --host=ssh://anna@nas"),
            ("docker+unix:///run/d.sock", "docker --host=unix:///run/d.sock"),
            ("docker:nas", "docker --context=nas"),
            ("podman", "podman"),
        ] {
            assert_eq!(command(connect).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn connect_cannot_inject_options_or_commands() {
        for connect in [
            "",
            "attic",
            "ssh://",
            "ssh://-oProxyCommand=x",
            "ssh://-F@h",
            "ssh://@h",
            "ssh://a`b`",
            "ssh://h:x",
            "ssh://h/p",
            "docker:-H",
        ] {
            assert!(command(connect).is_err(), "{connect}");
        }
    }
}
