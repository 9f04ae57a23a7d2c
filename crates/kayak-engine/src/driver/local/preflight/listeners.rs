//! Finds listeners on the ports that a cluster needs on the machine's network.

use std::collections::BTreeMap;
use std::io;

use camino::{Utf8DirEntry, Utf8Path};
use fs_err as fs;
use kayak_core::base::ports::AT_ADDRESS;
use kayak_core::health::preflight::on_loopback;
use kayak_core::node::sockets::{Listener, Owner, SocketProcess, SocketRow, listeners};

use crate::driver::local::paths;
use crate::host::is_root;

/// Skips the listeners of the cluster itself, which may be running.
pub(super) fn look(cluster: &str) -> io::Result<Vec<SocketRow>> {
    let ports = [AT_ADDRESS.as_slice(), &on_loopback()].concat();
    let wanted = |socket: &Listener| ports.iter().any(|(port, _)| *port == socket.address.port());
    let sockets: Vec<_> = all()?.into_iter().filter(wanted).collect();
    if sockets.is_empty() {
        return Ok(Vec::new());
    }
    if !is_root() {
        return Err(io::Error::other("only root can see which processes use them"));
    }
    let holders = holders(&sockets)?;
    let cgroup = format!("/{}/", paths::cluster_cgroup(cluster));
    let is_own = |process: &SocketProcess| match &process.owner {
        Owner::Cgroup(groups) => groups.contains(&cgroup),
        Owner::Unit(_) | Owner::Container { .. } => false,
    };
    let rows = sockets.into_iter().map(|Listener { protocol, address, inode }| SocketRow {
        protocol,
        address,
        processes: holders.get(&inode).cloned().unwrap_or_default(),
    });
    Ok(rows.filter(|row| !row.processes.iter().any(is_own)).collect())
}

fn all() -> io::Result<Vec<Listener>> {
    listeners(|path| fs::read_to_string(path))
}

/// Returns the processes that hold these sockets, by inode.
fn holders(sockets: &[Listener]) -> io::Result<BTreeMap<u64, Vec<SocketProcess>>> {
    let mut holders: BTreeMap<u64, Vec<SocketProcess>> = BTreeMap::new();
    for entry in Utf8Path::new("/proc").read_dir_utf8()?.flatten() {
        let Ok(pid) = entry.file_name().parse() else { continue };
        // The process may have exited.
        let Ok(descriptors) = entry.path().join("fd").read_dir_utf8() else { continue };
        let held = descriptors.flatten().filter_map(|descriptor| socket(&descriptor));
        for inode in held.filter(|inode| sockets.iter().any(|socket| socket.inode == *inode)) {
            let read = |name: &str| fs::read_to_string(entry.path().join(name)).unwrap_or_default();
            let (program, group) = (read("comm").trim().to_owned(), read("cgroup").trim().to_owned());
            let process = SocketProcess { pid, program, owner: Owner::Cgroup(group) };
            let known = holders.entry(inode).or_default();
            // A process may hold a socket by several descriptors.
            if known.last() != Some(&process) {
                known.push(process);
            }
        }
    }
    Ok(holders)
}

fn socket(descriptor: &Utf8DirEntry) -> Option<u64> {
    let target = descriptor.path().read_link_utf8().ok()?;
    target.as_str().strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn holder_of_a_listener_is_found() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let sockets: Vec<_> = all().unwrap().into_iter().filter(|socket| socket.address == address).collect();
        let holders = holders(&sockets).unwrap();
        let pids: Vec<_> = holders[&sockets[0].inode].iter().map(|process| process.pid).collect();
        assert_eq!(pids, [std::process::id()]);
    }
}
