//! Collects the facts about this machine that preflight evaluates. Changes nothing.

mod disk;
mod kernel;
mod listeners;
mod network;
mod security_modules;
mod survivor;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::time::SystemTime;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_core::cluster::Cluster;
use kayak_core::health::preflight::{Clock, Machine, Rights};
use kayak_core::plan::Fact;

pub(crate) use self::network::interfaces;
pub(crate) use self::network::routes;
use crate::driver::local::disk::mounts;
use crate::driver::local::{command, oci, paths};
use crate::host::dirs::Dirs;
use crate::host::is_root;

/// The programs of this machine that the driver runs.
const PROGRAMS: [&str; 5] = ["chroot", "mount", "nsenter", "sh", "unshare"];

/// The directories of other Kubernetes distributions.
const KUBERNETES: [&str; 6] = [
    "/etc/kubernetes",
    "/etc/rancher",
    "/var/lib/k0s",
    "/var/lib/kubelet",
    "/var/lib/rancher",
    "/var/snap/microk8s",
];
/// The processes of other Kubernetes distributions.
const KUBELETS: [&str; 5] = ["k0s", "k3s-server", "kubelet", "kubelite", "rke2"];

/// Time daemons besides systemd-timesyncd, and the commands that query them.
const TIME_DAEMONS: [(&str, &str); 2] = [("chronyd", "chronyc tracking"), ("ntpd", "ntpq -c rv")];

/// Skips everything that belongs to this cluster already.
pub(crate) async fn look_at_machine(cluster: &Cluster, dirs: &Dirs) -> Machine {
    let network = network::look(cluster, dirs).await;
    let name = cluster.name();
    let mounts = fs::read_to_string("/proc/self/mountinfo");
    let state = disk::look(&dirs.state, &mounts);
    Machine {
        rights: rights(),
        security_modules: security_modules::look(),
        missing_programs: missing_programs(),
        kernel: kernel::look(),
        cgroups: kernel::cgroups(&mounts),
        memory: kernel::memory(&mounts),
        limits: kernel::limits(),
        cache: disk::look(&dirs.cache, &mounts),
        state,
        paths: named(cluster),
        network,
        clock: clock(&dirs.assets(name).join("tls")),
        kubernetes: other_kubernetes(),
    }
}

fn fact<T, E: Display>(result: Result<T, E>) -> Fact<T> {
    match result {
        Ok(value) => Fact::Known(value),
        Err(error) => Fact::Unknown(error.to_string()),
    }
}

/// Reads a sysctl by its path below `/proc/sys`.
fn setting(name: &str) -> io::Result<String> {
    Ok(fs::read_to_string(Utf8Path::new("/proc/sys").join(name))?.trim().to_owned())
}

/// Checks which of the paths in the configuration exist.
fn named(cluster: &Cluster) -> BTreeMap<Utf8PathBuf, Fact<bool>> {
    let paths = cluster.config.machine_paths().map(|(path, _)| path);
    paths.map(|path| (path.clone(), fact(path.try_exists()))).collect()
}

fn rights() -> Rights {
    let status = fs::read_to_string("/proc/self/status");
    let capabilities = |status: &String| {
        oci::capabilities(status, "CapEff:").into_iter().map(str::to_owned).collect::<BTreeSet<_>>()
    };
    let mut confined_by = Vec::new();
    if status.as_ref().is_ok_and(|status| status.lines().any(|line| line == "Seccomp:\t2")) {
        confined_by.push("a seccomp filter".to_owned());
    }
    // The file is missing or unreadable if the kernel has no AppArmor.
    if let Ok(profile) = fs::read_to_string("/proc/self/attr/apparmor/current")
        && let Some(profile) = profile.trim().strip_suffix(" (enforce)")
    {
        confined_by.push(format!("the AppArmor profile `{profile}`"));
    }
    Rights {
        root: is_root(),
        initial_user_namespace: fact(fs::read_to_string("/proc/self/uid_map").map(|map| is_initial(&map))),
        capabilities: fact(status.as_ref().map(capabilities)),
        confined_by,
    }
}

/// Only the initial user namespace maps every user to itself.
fn is_initial(map: &str) -> bool {
    map.split_whitespace().eq(["0", "0", "4294967295"])
}

fn missing_programs() -> Vec<String> {
    PROGRAMS.into_iter().filter(|program| command::find(program).is_none()).map(str::to_owned).collect()
}

fn clock(keys: &Utf8Path) -> Clock {
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    // systemd-timesyncd creates the file once the clock is synchronised. The kernel knows it of other daemons, but
    // `adjtimex` would take unsafe code.
    let timesyncd = Utf8Path::new("/run/systemd/timesync");
    Clock {
        now: i64::try_from(now.as_secs()).unwrap_or(i64::MAX),
        synchronised: if timesyncd.exists() {
            Fact::Known(timesyncd.join("synchronized").exists())
        } else {
            Fact::Unknown(unknown_synchronisation())
        },
        newest: fact(newest(keys)),
    }
}

fn unknown_synchronisation() -> String {
    let running = running(&TIME_DAEMONS.map(|(name, _)| name));
    match TIME_DAEMONS.iter().find(|(daemon, _)| running.iter().any(|(name, _)| name == daemon)) {
        Some((daemon, command)) => format!("{daemon} sets the clock: check it with `{command}`"),
        None => "systemd-timesyncd does not run, and kayak can query no other time daemon".into(),
    }
}

/// Returns the latest time in the cluster's keys and certificates, and its source: the clock must not be behind it.
fn newest(keys: &Utf8Path) -> io::Result<Option<(String, i64)>> {
    let entries = match keys.read_dir_utf8() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        entries => entries?,
    };
    let mut times = Vec::new();
    for entry in entries {
        let path = entry?.into_path();
        times.push((format!("the modification time of `{path}`"), path.metadata()?.mtime()));
        if path.extension() == Some("crt")
            && let Ok((_, pem)) = x509_parser::pem::parse_x509_pem(&fs::read(&path)?)
            && let Ok(certificate) = pem.parse_x509()
        {
            let from = certificate.validity().not_before.timestamp();
            times.push((format!("the start of validity of `{path}`"), from));
        }
    }
    Ok(times.into_iter().max_by_key(|(_, time)| *time))
}

fn other_kubernetes() -> Vec<String> {
    let places = KUBERNETES.into_iter().filter(|path| Utf8Path::new(path).exists()).map(str::to_owned);
    let kayak_cgroup = format!("/{}/", paths::CGROUP);
    let is_foreign = |directory: &Utf8PathBuf| {
        fs::read_to_string(directory.join("cgroup")).is_ok_and(|groups| !groups.contains(&kayak_cgroup))
    };
    let foreign = running(&KUBELETS).into_iter().filter(|(_, directory)| is_foreign(directory));
    let foreign = foreign.map(|(name, directory)| {
        format!("the process {name} ({})", directory.file_name().unwrap_or_default())
    });
    places.chain(foreign).collect()
}

/// Returns the running processes with these names, and their directories in `/proc`.
fn running(names: &[&str]) -> Vec<(String, Utf8PathBuf)> {
    let processes = Utf8Path::new("/proc").read_dir_utf8().into_iter().flatten().flatten();
    let found = processes.filter_map(|entry| {
        let name = fs::read_to_string(entry.path().join("comm")).ok()?.trim().to_owned();
        names.contains(&name.as_str()).then(|| (name, entry.into_path()))
    });
    found.collect()
}

/// Returns the type and options of the mount that a path is on.
fn mount_of(table: &str, path: &Utf8Path) -> Option<(String, BTreeSet<String>)> {
    let candidates = mounts(table).filter(|(point, ..)| path.starts_with(point));
    // `max_by_key` returns the last maximum: a later mount hides an earlier one at the same path.
    candidates.max_by_key(|(point, ..)| point.as_str().len()).map(|(_, kind, options)| (kind, options))
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNTS: &str = "\
27 1 254:0 / / rw,relatime - ext4 /dev/vda rw,discard
30 27 0:40 / /var/my\\040disk rw,noexec,nosuid shared:5 - xfs /dev/vdb ro
31 27 0:41 / /var/my\\040disk rw - tmpfs none rw,size=1k
";

    #[test]
    fn path_is_on_the_last_and_longest_mount_point() {
        let (kind, options) = mount_of(MOUNTS, "/var/my disk/state".into()).unwrap();
        assert_eq!((kind.as_str(), options.contains("noexec")), ("tmpfs", false));
        assert_eq!(mount_of(MOUNTS, "/var/other".into()).unwrap().0, "ext4");
        let first = MOUNTS.lines().take(2).collect::<Vec<_>>().join("\n");
        let (_, options) = mount_of(&first, "/var/my disk".into()).unwrap();
        assert!(options.contains("ro") && options.contains("nosuid"), "{options:?}");
    }

    #[test]
    fn other_user_namespaces_map_fewer_ids() {
        assert!(is_initial("         0          0 4294967295\n"));
        assert!(!is_initial("         0       1000          1\n"));
    }

    #[test]
    fn newest_is_the_latest_file_or_certificate() {
        let scratch = tempfile::tempdir().unwrap();
        let keys = Utf8Path::from_path(scratch.path()).unwrap();
        assert_eq!(newest(&keys.join("absent")).unwrap(), None);
        let mut params = rcgen::CertificateParams::new(Vec::new()).unwrap();
        params.not_before = time::OffsetDateTime::from_unix_timestamp(4_000_000_000).unwrap();
        params.not_after = params.not_before + time::Duration::days(1);
        let certificate = params.self_signed(&rcgen::KeyPair::generate().unwrap()).unwrap();
        fs::write(keys.join("ca.crt"), certificate.pem()).unwrap();
        fs::write(keys.join("ca.key"), "not a certificate").unwrap();
        let (source, time) = newest(keys).unwrap().unwrap();
        assert_eq!(time, 4_000_000_000);
        assert!(source.contains("ca.crt"), "{source}");
    }
}
