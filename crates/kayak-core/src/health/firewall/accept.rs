//! A rule that lets packets pass, in the languages of nft, iptables, ufw and firewalld.

use ipnet::IpNet;

use super::{Backend, Blocked, Closed, Family, Hook, Port, Table, distinct};

/// The program with which the machine's owner manages a chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Frontend {
    Ufw,
    /// With the zone of the packet.
    Firewalld {
        zone: Option<String>,
    },
    Iptables,
    Nftables,
}

impl Frontend {
    /// Recognises the program by the names of the chains that a packet has entered.
    pub(super) fn of(table: &Table, chain: &str, visited: &[String]) -> Self {
        let zone = |chain: &String| {
            let zone = chain.trim_start_matches("filter_").strip_prefix("IN_")?;
            (!zone.starts_with("policy_") && !zone.starts_with("allow-host-ipv6")).then(|| zone.to_owned())
        };
        if table.name == "firewalld" || visited.iter().any(|chain| chain.ends_with("_ZONES")) {
            Self::Firewalld { zone: visited.iter().find_map(zone) }
        } else if visited.iter().any(|chain| chain.starts_with("ufw-") || chain.starts_with("ufw6-")) {
            Self::Ufw
        } else if is_of_iptables(table.family, &table.name, chain) {
            Self::Iptables
        } else {
            Self::Nftables
        }
    }
}

fn is_of_iptables(family: Family, table: &str, chain: &str) -> bool {
    family != Family::Inet && table == "filter" && ["INPUT", "FORWARD", "OUTPUT"].contains(&chain)
}

impl Blocked {
    /// Returns the program that changes the chain, if iptables has created it. Old versions of `iptables-nft` refuse a
    /// whole table for one rule that `nft` or a newer version wrote, which would break Docker and ufw.
    pub fn iptables(&self) -> Option<String> {
        let family = if self.family == Family::Ip6 { "ip6tables" } else { "iptables" };
        let backend = match self.backend {
            Backend::Nftables => "nft",
            Backend::IptablesLegacy => "legacy",
        };
        is_of_iptables(self.family, &self.table, &self.chain).then(|| format!("{family}-{backend}"))
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Accept {
    pub hook: Hook,
    pub is_ipv4: bool,
    pub input: Option<String>,
    pub output: Option<String>,
    pub source: Option<IpNet>,
    pub destination: Option<IpNet>,
    pub port: Option<Port>,
}

impl Accept {
    pub fn all(hook: Hook, is_ipv4: bool) -> Self {
        Self { hook, is_ipv4, input: None, output: None, source: None, destination: None, port: None }
    }

    /// Returns the rule for a table of this family.
    pub fn nft(&self, family: Family) -> String {
        let (ip, version) = if self.is_ipv4 { ("ip", "ipv4") } else { ("ip6", "ipv6") };
        let parts = [
            (family == Family::Inet).then(|| format!("meta nfproto {version}")),
            self.input.as_ref().map(|name| format!("iifname \"{name}\"")),
            self.output.as_ref().map(|name| format!("oifname \"{name}\"")),
            self.source.map(|range| format!("{ip} saddr {range}")),
            self.destination.map(|range| format!("{ip} daddr {range}")),
            self.port.map(|port| format!("{} dport {}", port.protocol, port.number)),
            Some("accept".into()),
        ];
        parts.into_iter().flatten().collect::<Vec<_>>().join(" ")
    }

    /// Returns the arguments of iptables that follow the chain.
    pub fn iptables(&self) -> Vec<String> {
        let options = [
            ("-i", self.input.clone()),
            ("-o", self.output.clone()),
            ("-s", self.source.map(|range| range.to_string())),
            ("-d", self.destination.map(|range| range.to_string())),
            ("-p", self.port.map(|port| port.protocol.to_string())),
            ("--dport", self.port.map(|port| port.number.to_string())),
            ("-j", Some("ACCEPT".into())),
        ];
        options
            .into_iter()
            .filter_map(|(option, value)| Some([option.to_owned(), value?]))
            .flatten()
            .collect()
    }

    /// Returns the arguments of `firewall-cmd` that add the rule. Zones accept forwarded packets only by their origin, so
    /// there are none for a rule about the destination: firewalld accepts replies and translated connections anyway.
    pub fn firewalld(&self, zone: Option<&str>) -> Option<Vec<String>> {
        let (zone, change) = match (self.port, &self.input, self.source) {
            (Some(port), _, Some(source)) => {
                let (family, Port { number, protocol }) = (if self.is_ipv4 { "ipv4" } else { "ipv6" }, port);
                let rule = format!(
                    "rule family={family} source address={source} port port={number} protocol={protocol} accept"
                );
                (zone, format!("--add-rich-rule={rule}"))
            }
            (Some(port), _, None) => (zone, format!("--add-port={port}")),
            (None, Some(interface), _) => (Some("trusted"), format!("--add-interface={interface}")),
            (None, None, Some(source)) => (Some("trusted"), format!("--add-source={source}")),
            (None, None, None) => return None,
        };
        Some(zone.map(|zone| format!("--zone={zone}")).into_iter().chain([change]).collect())
    }

    fn ufw(&self) -> String {
        let interface = self.input.as_ref().map(|name| format!(" on {name}")).unwrap_or_default();
        let source = self.source.map_or_else(|| "any".into(), |range| range.to_string());
        let port =
            self.port.map(|it| format!(" port {} proto {}", it.number, it.protocol)).unwrap_or_default();
        format!("ufw allow in{interface} from {source} to any{port}")
    }
}

/// Says how to open ports for good. Each command is a line of its own.
pub fn remedy(closed: &[Closed]) -> String {
    let uses = |is: fn(&Frontend) -> bool| closed.iter().any(|it| is(&it.blocked.frontend));
    let mut commands = distinct(closed.iter().filter_map(command));
    if uses(|it| matches!(it, Frontend::Firewalld { .. })) {
        commands.push("firewall-cmd --reload".into());
    }
    let saving = if uses(|it| *it == Frontend::Nftables) {
        ", and add the rules to the file that creates the chain, such as /etc/nftables.conf"
    } else if uses(|it| *it == Frontend::Iptables) {
        ", and save the rules, for example with `netfilter-persistent save`"
    } else {
        ""
    };
    let commands = commands.join("\n      ");
    format!("set `network.firewall: open`, or run these commands{saving}:\n      {commands}")
}

fn command(Closed { accept, blocked }: &Closed) -> Option<String> {
    let Blocked { family, table, chain, .. } = blocked;
    Some(match &blocked.frontend {
        Frontend::Ufw => accept.ufw(),
        Frontend::Firewalld { zone } => {
            let quoted = |word: String| if word.contains(' ') { format!("'{word}'") } else { word };
            let words: Vec<_> = accept.firewalld(zone.as_deref())?.into_iter().map(quoted).collect();
            format!("firewall-cmd --permanent {}", words.join(" "))
        }
        Frontend::Iptables => format!("{} -I {chain} {}", blocked.iptables()?, accept.iptables().join(" ")),
        Frontend::Nftables => format!("nft 'insert rule {family} {table} {chain} {}'", accept.nft(*family)),
    })
}
