//! Lists what is on the machine: one function per kind.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, Ipv6Addr};

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::health::preflight::Interface;
use kayak_system::netlink::{Netlink, attributes, text};

use crate::driver::Kind;
use crate::driver::local::cgroup::Hierarchies;
use crate::driver::local::preflight::interfaces;
use crate::driver::local::{LocalError, Paths, disk, network, paths, settings};

/// The directories in which a program could leave files, and how many levels of each are listed.
const PLACES: [(&str, usize); 6] =
    [("/etc", 3), ("/usr", 2), ("/usr/local", 2), ("/opt", 2), ("/var", 2), ("/run", 2)];

/// Levels of control groups below each hierarchy's root: kayak, cluster, node, and one more.
const GROUPS: usize = 4;

// linux/rtnetlink.h, linux/if_addr.h: a message is a struct of fixed length, then attributes.
const GET_ADDRESS: u16 = 22;
const ADDRESS: usize = 8;
const INET: u8 = 2;
const LOCAL: u16 = 2;
const LABEL: u16 = 3;

type Lists = BTreeMap<Kind, BTreeSet<String>>;

pub(super) fn all(paths: &Paths) -> Result<Lists, LocalError> {
    let processes = processes()?;
    Ok([
        (Kind::Process, of_kayak(&processes)),
        (Kind::Namespace, namespaces(&processes)),
        (Kind::Mount, mounts()?),
        (Kind::Link, names("/sys/class/net".into())?.into_iter().collect()),
        (Kind::Address, addresses()?),
        (Kind::Table, network::tables().map_err(LocalError::Tables)?.into_iter().collect()),
        (Kind::Group, groups()?),
        (Kind::Route, routes()?),
        (Kind::Setting, kernel_settings(paths)?),
        (Kind::File, files(paths)?),
    ]
    .into())
}

/// Returns the directories of all processes below `/proc`.
fn processes() -> Result<Vec<Utf8PathBuf>, LocalError> {
    let proc = Utf8Path::new("/proc");
    let numbers = names(proc)?.into_iter().filter(|name| name.bytes().all(|byte| byte.is_ascii_digit()));
    Ok(numbers.map(|number| proc.join(number)).collect())
}

/// Lists the processes in kayak's control groups. Processes that end meanwhile are left out.
fn of_kayak(processes: &[Utf8PathBuf]) -> BTreeSet<String> {
    let prefix = format!("/{}/", paths::CGROUP);
    let kayaks = processes.iter().filter_map(|process| {
        let groups = fs::read_to_string(process.join("cgroup")).ok()?;
        // See cgroups(7): hierarchy, controllers and path.
        let group = groups.lines().filter_map(|line| line.splitn(3, ':').nth(2));
        // A removed group contains only zombies.
        let runs = |group: &&str| group.starts_with(&prefix) && !group.ends_with(" (deleted)");
        let group = group.into_iter().find(runs)?;
        let name = fs::read_to_string(process.join("comm")).ok()?;
        Some(format!("{group}: {} {}", process.file_name()?, name.trim_end()))
    });
    kayaks.collect()
}

fn namespaces(processes: &[Utf8PathBuf]) -> BTreeSet<String> {
    let links = processes.iter().filter_map(|process| process.join("ns/net").read_link_utf8().ok());
    links.map(Utf8PathBuf::into_string).collect()
}

/// Lists IPv4 addresses, and IPv6 addresses with the prefix length 128, as a cluster has them: the kernel adds and
/// removes others at any time.
pub(super) fn addresses() -> Result<BTreeSet<String>, LocalError> {
    let interfaces = interfaces().map_err(LocalError::Addresses)?;
    let six = interfaces.into_iter().flat_map(|Interface { name, addresses, .. }| {
        let single = addresses
            .into_iter()
            .filter(|address| address.net.addr().is_ipv6() && address.net.prefix_len() == 128);
        single.map(move |address| format!("{} dev {name}", address.net))
    });
    let mut request = [0; ADDRESS];
    request[0] = INET;
    let messages = Netlink::open(None).and_then(|netlink| netlink.list(GET_ADDRESS, &request));
    let messages = messages.map_err(LocalError::Addresses)?;
    Ok(messages.iter().filter_map(|(_, body)| address(body)).chain(six).collect())
}

fn address(body: &[u8]) -> Option<String> {
    let find = |wanted| attributes(body.get(ADDRESS..)?).find(|(kind, _)| *kind == wanted);
    let (_, local) = find(LOCAL)?;
    let (_, label) = find(LABEL)?;
    let local = Ipv4Addr::from(<[u8; 4]>::try_from(local).ok()?);
    Some(format!("{local}/{} dev {}", body.get(1)?, text(label)))
}

fn mounts() -> Result<BTreeSet<String>, LocalError> {
    Ok(disk::mounted()?.into_iter().map(Utf8PathBuf::into_string).collect())
}

fn groups() -> Result<BTreeSet<String>, LocalError> {
    let mut found = BTreeSet::new();
    for root in Hierarchies::find()?.roots() {
        directories(root, GROUPS, &mut found)?;
    }
    Ok(found)
}

/// In a cgroup file system, every directory is a control group.
fn directories(path: &Utf8Path, levels: usize, found: &mut BTreeSet<String>) -> Result<(), LocalError> {
    for name in names(path)? {
        let path = path.join(name);
        if levels > 0 && path.is_dir() {
            directories(&path, levels - 1, found)?;
            found.insert(path.into_string());
        }
    }
    Ok(())
}

pub(super) fn routes() -> Result<BTreeSet<String>, LocalError> {
    let read = |path: &str| match fs::read_to_string(path) {
        // The machine may have no IPv6.
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(String::new()),
        read => read.map_err(|source| LocalError::Read { path: path.into(), source }),
    };
    let (four, six) = (read("/proc/net/route")?, read("/proc/net/ipv6_route")?);
    Ok(four.lines().filter_map(route).chain(six.lines().filter_map(route6)).collect())
}

/// Parses a line of `/proc/net/route`: interface, destination, gateway, flags, references, use, metric, mask.
fn route(line: &str) -> Option<String> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let address = |text: &str| Some(Ipv4Addr::from(u32::from_str_radix(text, 16).ok()?.to_ne_bytes()));
    let mask = u32::from_str_radix(fields.get(7)?, 16).ok()?.count_ones();
    let metric: u32 = fields.get(6)?.parse().ok()?;
    Some(format!("{}/{mask} dev {} metric {metric}", address(fields.get(1)?)?, fields[0]))
}

/// Parses a line of `/proc/net/ipv6_route`: destination, its length, source, its length, next hop, metric, references,
/// use, flags, interface.
fn route6(line: &str) -> Option<String> {
    let fields: Vec<_> = line.split_whitespace().collect();
    let address = Ipv6Addr::from(u128::from_str_radix(fields.first()?, 16).ok()?);
    let length = u8::from_str_radix(fields.get(1)?, 16).ok()?;
    let metric = u32::from_str_radix(fields.get(5)?, 16).ok()?;
    Some(format!("{address}/{length} dev {} metric {metric}", fields.get(9)?))
}

fn kernel_settings(paths: &Paths) -> Result<BTreeSet<String>, LocalError> {
    Ok(settings::unused_values(&paths.run)?
        .into_iter()
        .map(|(name, value)| format!("{name} {value}"))
        .collect())
}

fn files(paths: &Paths) -> Result<BTreeSet<String>, LocalError> {
    let mut found = BTreeSet::new();
    for (place, levels) in PLACES {
        list(place.into(), levels, &[&paths.cache, &paths.state], &mut found)?;
    }
    list(&paths.state, 1, &[], &mut found)?;
    Ok(found)
}

/// Names that are not UTF-8 are left out: kayak creates none.
fn list(
    path: &Utf8Path,
    levels: usize,
    without: &[&Utf8PathBuf],
    found: &mut BTreeSet<String>,
) -> Result<(), LocalError> {
    let entries = match path.read_dir_utf8() {
        Err(error) if is_gone(&error) => return Ok(()),
        read => read.map_err(LocalError::read(path))?,
    };
    for entry in entries.flatten().filter(|entry| !without.iter().any(|path| *path == entry.path())) {
        if levels > 1 && entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            list(entry.path(), levels - 1, without, found)?;
        }
        found.insert(entry.into_path().into_string());
    }
    Ok(())
}

fn names(path: &Utf8Path) -> Result<Vec<String>, LocalError> {
    let read = path.read_dir_utf8();
    match read.and_then(|entries| entries.map(|entry| Ok(entry?.file_name().to_owned())).collect()) {
        Err(error) if is_gone(&error) => Ok(Vec::new()),
        read => read.map_err(LocalError::read(path)),
    }
}

/// Files and processes may disappear meanwhile. `/proc` and `/sys` return other errors for that.
fn is_gone(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
        || rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::NODEV)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn routes_are_parsed_as_the_kernel_writes_them() {
        let line = "*\t0000F40A\t00000000\t0201\t0\t0\t4185504951\t0000FFFF\t0\t0\t0";
        assert_eq!(route(line).as_deref(), Some("10.244.0.0/16 dev * metric 4185504951"));
        assert_eq!(route("Iface\tDestination\tGateway \tFlags\tRefCnt\tUse\tMetric\tMask"), None);
        let line = "fd000244000000000000000000000000 38 00000000000000000000000000000000 00 \
                    00000000000000000000000000000000 f97ae6c7 00000001 00000000 00200200       lo";
        assert_eq!(route6(line).as_deref(), Some("fd00:244::/56 dev lo metric 4185581255"));
    }
}
