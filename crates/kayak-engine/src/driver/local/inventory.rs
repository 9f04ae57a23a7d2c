//! Proves that a removed cluster leaves nothing: compares the machine before the cluster with the machine after it.
//!
//! All lists come from the kernel; no program is run. Files are compared by name, in a few directories; the cache does
//! not count.

mod collect;

use std::collections::{BTreeMap, BTreeSet};

use camino::{Utf8Path, Utf8PathBuf};
use ipnet::IpNet;
use kayak_core::node::{VIP_LABEL, api_address_label, vip_label};
use serde::{Deserialize, Serialize};

use super::network::HostResources;
use super::{LocalError, Paths, disk, image, lifecycle, network, paths, settings};
use crate::driver::{Comparison, Kind, Leftover, NodeId, Thing};

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Inventory(BTreeMap<Kind, BTreeSet<String>>);

/// Recognises what one cluster created, by names alone: they survive the loss of all records.
#[derive(Debug, Clone)]
pub(super) struct Marks {
    group: String,
    links: Vec<String>,
    addresses: [String; 2],
    table: String,
    metric: String,
    /// What a cluster on the machine's own network creates there, under names that other software uses too.
    on_host: BTreeSet<Thing>,
    directories: Vec<Utf8PathBuf>,
    /// Kernel settings that the cluster has changed, with the value before.
    lent: BTreeMap<String, String>,
}

impl Inventory {
    /// Lists everything that a cluster with these directories could leave behind.
    pub(super) fn take(paths: &Paths) -> Result<Self, LocalError> {
        collect::all(paths).map(Self)
    }

    /// Records the machine's state in a file, once: an existing file is kept.
    pub(super) fn record(path: &Utf8Path, paths: &Paths) -> Result<(), LocalError> {
        if path.exists() {
            return Ok(());
        }
        let taken = Self::take(paths)?;
        disk::create_directory(path.parent().unwrap_or(path), 0o700)?;
        image::record(path, &taken)
    }

    fn things(&self) -> impl Iterator<Item = Thing> {
        self.0
            .iter()
            .flat_map(|(&kind, names)| names.iter().map(move |name| Thing { kind, name: name.clone() }))
    }

    fn has(&self, thing: &Thing) -> bool {
        self.0.get(&thing.kind).is_some_and(|names| names.contains(&thing.name))
    }

    /// Compares the machine with its recorded state, if there is a record.
    pub(super) fn compare(&self, before: Option<&Self>, marks: &Marks) -> Comparison {
        // Other software's things of the same name were there before.
        let was_there = |thing: &Thing| before.is_some_and(|before| before.has(thing));
        let made = |thing: &Thing| marks.made(thing) || (marks.on_host.contains(thing) && !was_there(thing));
        let (left, others): (Vec<_>, Vec<_>) = self.things().partition(made);
        let left = left.into_iter().map(|thing| Leftover { remedy: marks.remedy(&thing), thing }).collect();
        let Some(before) = before else { return Comparison { left, ..Comparison::default() } };
        Comparison {
            left,
            appeared: others.into_iter().filter(|thing| !before.has(thing)).collect(),
            // The record already contains the cluster's own lock and assets.
            vanished: before.things().filter(|thing| !self.has(thing) && !made(thing)).collect(),
        }
    }
}

impl Marks {
    /// Reads the marks of a cluster, which must still exist.
    pub(super) fn of(paths: &Paths, cluster: &str, nodes: &[String]) -> Result<Self, LocalError> {
        let links = nodes.iter().map(|node| paths::link(&NodeId::new(cluster, node)));
        Ok(Self {
            group: format!("/{}", paths::cluster_cgroup(cluster)),
            links: links.chain([paths::bridge(cluster), paths::tunnel(cluster)]).collect(),
            addresses: [api_address_label(cluster), vip_label(cluster)].map(|label| format!(" dev {label}")),
            table: format!("inet {}", network::table(cluster)),
            metric: format!(" metric {}", paths::metric(cluster)),
            on_host: match lifecycle::host_resources(paths, cluster)? {
                Some(there) => on_host(&there, &collect::routes()?, &collect::addresses()?),
                None => BTreeSet::new(),
            },
            directories: vec![paths.cluster(cluster), paths.cluster_run(cluster)],
            lent: settings::to_restore(&paths.run, cluster)?,
        })
    }

    fn made(&self, thing: &Thing) -> bool {
        let name = thing.name.as_str();
        let within = |directory: &Utf8PathBuf| Utf8Path::new(name).starts_with(directory);
        match thing.kind {
            Kind::Process => {
                let below = name.strip_prefix(self.group.as_str());
                below.is_some_and(|rest| rest.starts_with(['/', ':']))
            }
            Kind::Mount | Kind::File => self.directories.iter().any(within),
            Kind::Link => self.links.iter().any(|link| link == name),
            Kind::Address => self.addresses.iter().any(|label| name.ends_with(label)),
            Kind::Namespace => false,
            Kind::Table => name.trim_end_matches("_publish") == self.table,
            Kind::Group => name.ends_with(&self.group) || name.contains(&format!("{}/", self.group)),
            Kind::Route => name.ends_with(&self.metric),
            Kind::Setting => {
                let (setting, value) = name.split_once(' ').unwrap_or_default();
                self.lent.get(setting).is_some_and(|before| before != value)
            }
        }
    }

    /// Returns the command that removes a leftover.
    fn remedy(&self, thing: &Thing) -> String {
        let name = &thing.name;
        match thing.kind {
            Kind::Process => format!("kill -KILL {}", name.split(' ').nth(1).unwrap_or(name)),
            Kind::Mount => format!("umount {name}"),
            Kind::Link => format!("ip link delete dev {name}"),
            Kind::Address => {
                let (address, link) = name.split_once(" dev ").unwrap_or_default();
                if link.starts_with(VIP_LABEL) {
                    return format!("ip address flush label {link}");
                }
                format!("ip address delete {address} dev {}", link.split(':').next().unwrap_or(link))
            }
            Kind::Namespace => format!("ip netns delete {name}"),
            Kind::Table => format!("nft delete table {name}"),
            Kind::Group => format!("rmdir {name}"),
            // A blackhole route has no interface.
            Kind::Route => format!("ip route delete {}", name.replace(" dev *", "")),
            Kind::Setting => {
                let (setting, _) = name.split_once(' ').unwrap_or_default();
                let before = self.lent.get(setting).map(String::as_str).unwrap_or_default();
                format!("sysctl -w {}={before}", setting.replace('/', "."))
            }
            Kind::File => format!("rm -r {name}"),
        }
    }
}

/// What the network components of a cluster create on the machine's own network. The links of pods have random names;
/// the routes to the pods' addresses lead to them.
fn on_host(
    there: &HostResources,
    routes: &BTreeSet<String>,
    addresses: &BTreeSet<String>,
) -> BTreeSet<Thing> {
    let thing = |kind, name: &str| Thing { kind, name: name.to_owned() };
    let tables =
        network::component_tables().map(|(family, table)| thing(Kind::Table, &format!("{family} {table}")));
    let pods = routes.iter().filter_map(|route| {
        let (to, rest) = route.split_once(" dev ")?;
        let (link, _) = rest.split_once(' ')?;
        let to: IpNet = to.parse().ok()?;
        let is_pods =
            link.starts_with(network::POD_LINKS) && there.pod_ranges.iter().any(|range| range.contains(&to));
        is_pods.then(|| [thing(Kind::Link, link), thing(Kind::Route, route)])
    });
    let overlay = network::tunnel_links().map(|link| thing(Kind::Link, link));
    let unlabelled = addresses.iter().filter(|name| {
        let is_named = |address| name.starts_with(&format!("{address}/"));
        there.addresses.iter().any(is_named)
    });
    let unlabelled = unlabelled.map(|name| thing(Kind::Address, name));
    tables.chain(overlay).chain(pods.flatten()).chain(unlabelled).collect()
}

#[cfg(test)]
mod tests;
