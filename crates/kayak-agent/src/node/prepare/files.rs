//! Prepares the node's host name, hosts, name servers and directories, and the binary that pods mount.

use std::io::{self, ErrorKind};
use std::os::unix::fs::symlink;
use std::path::Path;

use fs_err as fs;
use kayak_core::base::paths::{
    BINARY_DIR, CNI_CONFIG_DIR, KUBELET_PKI, LOG_DIR, MANIFEST_DIR, RESOLV_CONF, USUAL_CNI_CONFIG_DIR,
};
use kayak_core::node::NodeConfig;

use super::failed_to;
use crate::system::files;

/// On the node's disk, so that a restart does not change it.
const MACHINE_ID: &str = "/var/lib/kayak/machine-id";

const DIRECTORIES: &[&str] = &[
    BINARY_DIR,
    CNI_CONFIG_DIR,
    LOG_DIR,
    MANIFEST_DIR,
    "/etc/cni",
    "/run/kayak",
    "/run/lock",
    "/var/lib/kayak",
    "/var/lib/kubelet",
];

pub(super) fn prepare(config: &NodeConfig) -> io::Result<()> {
    for directory in DIRECTORIES {
        fs::create_dir_all(directory)?;
    }
    match symlink(CNI_CONFIG_DIR, USUAL_CNI_CONFIG_DIR) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
        linked => linked.map_err(failed_to(format!("create `{USUAL_CNI_CONFIG_DIR}`")))?,
    }
    set_host_name(&config.name)?;
    write_hosts(config)?;
    let resolv_conf = resolv_conf(config);
    for (path, text) in [
        ("/etc/hostname", &format!("{}\n", config.name)),
        ("/etc/machine-id", &machine_id()?),
        (RESOLV_CONF, &resolv_conf),
        ("/etc/resolv.conf", &resolv_conf),
    ] {
        files::write_in_place(Path::new(path), text.as_bytes())?;
    }
    replace_empty_certificates(Path::new(KUBELET_PKI))?;
    install_binary()
}

/// A power cut can leave the certificate empty that the kubelet has just renewed. The one before is still valid.
fn replace_empty_certificates(directory: &Path) -> io::Result<()> {
    for kind in ["client", "server"] {
        let current = directory.join(format!("kubelet-{kind}-current.pem"));
        if !fs::read(&current).is_ok_and(|pem| pem.is_empty()) {
            continue;
        }
        let mut others = Vec::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            let (name, metadata) = (entry.file_name(), entry.metadata()?);
            let is_of_kind = name.to_string_lossy().starts_with(&format!("kubelet-{kind}-"));
            if is_of_kind && metadata.is_file() && metadata.len() > 0 {
                others.push((metadata.modified()?, name));
            }
        }
        if let Some((_, last)) = others.into_iter().max() {
            tracing::warn!("`{}` was empty, and leads to {last:?} now", current.display());
            files::link(&current, Path::new(&last))?;
        }
    }
    Ok(())
}

fn set_host_name(name: &str) -> io::Result<()> {
    if rustix::system::uname().nodename().to_bytes() == name.as_bytes() {
        return Ok(());
    }
    rustix::system::sethostname(name.as_bytes()).map_err(failed_to(format!("set the host name to `{name}`")))
}

pub(crate) fn write_hosts(config: &NodeConfig) -> io::Result<()> {
    files::write_in_place(Path::new("/etc/hosts"), hosts(config).as_bytes())
}

fn hosts(config: &NodeConfig) -> String {
    let localhost = "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n";
    let named: Vec<_> = config.hosts.iter().map(|(name, ip)| format!("{ip}\t{name}\n")).collect();
    localhost.to_owned() + &named.concat()
}

/// Returns a comment if there is no name server. Without the file, the kubelet would write 127.0.0.1 into pods, where no
/// server listens.
fn resolv_conf(config: &NodeConfig) -> String {
    if config.nameservers.is_empty() {
        return "# No name server outside the cluster is reachable from this node.\n".into();
    }
    let lines: Vec<_> = config.nameservers.iter().map(|address| format!("nameserver {address}\n")).collect();
    lines.concat()
}

fn machine_id() -> io::Result<String> {
    match fs::read_to_string(MACHINE_ID) {
        Err(error) if error.kind() == ErrorKind::NotFound => {}
        id => return id,
    }
    let id = fs::read_to_string("/proc/sys/kernel/random/uuid")?.replace('-', "");
    files::write(Path::new(MACHINE_ID), id.as_bytes())?;
    Ok(id)
}

/// Puts the running binary where control-plane pods mount it. An upgrade replaces it before the agent.
fn install_binary() -> io::Result<()> {
    let path = Path::new(BINARY_DIR).join("kayak");
    if fs::exists(&path)? {
        return Ok(());
    }
    let temporary = files::temporary_path(&path);
    files::remove(&temporary)?;
    // A link needs no space, but both paths must be on one mount.
    if fs::hard_link(fs::read_link("/proc/self/exe")?, &temporary).is_err() {
        fs::copy("/proc/self/exe", &temporary)?;
    }
    fs::rename(&temporary, &path)
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::testing;

    #[test]
    fn empty_certificate_of_the_kubelet_is_replaced_by_the_one_before() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for (name, content) in
            [("client-first", "old"), ("client-2026-01-01", ""), ("server-first", "server")]
        {
            fs::write(path(&format!("kubelet-{name}.pem")), content).unwrap();
        }
        let current = path("kubelet-client-current.pem");
        symlink("kubelet-client-2026-01-01.pem", &current).unwrap();
        replace_empty_certificates(root.path()).unwrap();
        assert_eq!(fs::read_to_string(&current).unwrap(), "old");
    }

    #[test]
    fn hosts_are_localhost_and_configured_names() {
        let mut config = testing::node_config();
        config.hosts = [("cp-1".into(), IpAddr::from([10, 0, 0, 2]))].into();
        assert_eq!(
            hosts(&config),
            "127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n10.0.0.2\tcp-1\n"
        );
    }

    #[test]
    fn missing_name_servers_are_explained() {
        let mut config = testing::node_config();
        assert!(resolv_conf(&config).starts_with('#'));
        config.nameservers = vec![IpAddr::from([9, 9, 9, 9])];
        assert_eq!(resolv_conf(&config), "nameserver 9.9.9.9\n");
    }
}
