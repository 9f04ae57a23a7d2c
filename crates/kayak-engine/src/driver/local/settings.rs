//! Changes sysctls that the machine shares with clusters, and restores them when the last cluster is gone.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::chain::chain;

use super::disk;
use super::error::LocalError;

const ROOT: &str = "/proc/sys";

/// The sysctls that every kubelet sets (`setupKernelTunables` in its container manager). They have no namespace, so a
/// kubelet in a container changes them for the whole machine.
const KUBELET: &[&str] = &[
    "vm/overcommit_memory",
    "vm/panic_on_oom",
    "kernel/panic",
    "kernel/panic_on_oops",
    "kernel/keys/root_maxkeys",
    "kernel/keys/root_maxbytes",
];

const FORWARDING_IPV4: &[&str] = &["net/ipv4/ip_forward"];

/// The beginning of the names of directories for sysctls of a network namespace.
const FORWARDING: &str = ".forwarding";

/// Contains a directory per link.
const IPV6_CONF: &str = "net/ipv6/conf";
/// Writing this sysctl also writes `forwarding` of every link.
const FORWARDING_IPV6: &str = "net/ipv6/conf/all/forwarding";

/// The number of inotify instances of root, for all nodes together. A node needs about 20; the usual limit is 128.
const INOTIFY: &[&str] = &["fs/inotify/max_user_instances"];
const INOTIFY_INSTANCES: u64 = 8192;

#[derive(Debug, Clone, Copy)]
enum Change {
    /// The nodes change the value themselves.
    ByNodes,
    Set(&'static str),
    Raise(u64),
    Replace {
        from: &'static str,
        to: &'static str,
    },
}

/// Returns the sysctls that are restored when this cluster is gone, with their old values. Skips those that other clusters
/// still need.
pub(crate) fn to_restore(run: &Utf8Path, cluster: &str) -> Result<BTreeMap<String, String>, LocalError> {
    let mut values = BTreeMap::new();
    for settings in Settings::all(run)? {
        values.extend(settings.to_restore(cluster)?);
    }
    Ok(values)
}

/// Returns the current values of the sysctls that clusters change, without those that a cluster needs now: it may have
/// started while another one was removed, and its values are no leftovers of that one.
pub(crate) fn unused_values(run: &Utf8Path) -> Result<BTreeMap<String, String>, LocalError> {
    let mut values = BTreeMap::new();
    for settings in Settings::all(run)? {
        for (name, _) in &settings.changes {
            // A cluster may start or end while the value is read.
            let was_used = settings.is_used()?;
            let value = disk::read(&settings.root.join(name))?;
            if !was_used && !settings.is_used()? {
                values.extend(value.map(|value| (name.clone(), text(&value))));
            }
        }
    }
    Ok(values)
}

/// Returns a directory for this network namespace, which has its own sysctls below `net`. Format 1 has one for all.
fn of_namespace(run: &Utf8Path, name: &str) -> Utf8PathBuf {
    match std::fs::metadata("/proc/self/ns/net") {
        Ok(namespace) if !run.join(name).exists() => run.join(format!("{name}-{}", namespace.ino())),
        _ => run.join(name),
    }
}

fn text(value: &[u8]) -> String {
    String::from_utf8_lossy(value.trim_ascii()).into_owned()
}

/// Sysctls that are changed and restored together. Their old values and the clusters that need them are stored in a
/// directory that, like the sysctls, does not survive a reboot.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    directory: Utf8PathBuf,
    root: Utf8PathBuf,
    /// Applied in this order, and restored in reverse.
    changes: Vec<(String, Change)>,
}

impl Settings {
    // The directories begin with a dot, which no cluster's name does.
    pub(crate) fn kubelet(run: &Utf8Path) -> Self {
        Self::new(run.join(".kubelet"), KUBELET, Change::ByNodes)
    }

    pub(crate) fn inotify(run: &Utf8Path) -> Self {
        Self::new(run.join(".watches"), INOTIFY, Change::Raise(INOTIFY_INSTANCES))
    }

    pub(crate) fn forwarding_ipv4(run: &Utf8Path) -> Self {
        Self::new(of_namespace(run, FORWARDING), FORWARDING_IPV4, Change::Set("1"))
    }

    /// Also keeps router advertisements working: the kernel ignores them on machines that forward, unless `accept_ra` is 2.
    pub(crate) fn forwarding_ipv6(run: &Utf8Path) -> Result<Self, LocalError> {
        let directory = of_namespace(run, &format!("{FORWARDING}6"));
        Ok(Self { changes: forwarding_ipv6(ROOT.into())?, ..Self::new(directory, &[], Change::ByNodes) })
    }

    /// Includes those of other network namespaces, without their sysctls: a cluster's namespace may be gone.
    pub(crate) fn all(run: &Utf8Path) -> Result<Vec<Self>, LocalError> {
        let mut all = vec![
            Self::kubelet(run),
            Self::inotify(run),
            Self::forwarding_ipv4(run),
            Self::forwarding_ipv6(run)?,
        ];
        for name in disk::names(run)?.iter().filter(|name| name.starts_with(FORWARDING)) {
            let directory = run.join(name);
            if all.iter().all(|own| own.directory != directory) {
                all.push(Self::new(directory, &[], Change::ByNodes));
            }
        }
        Ok(all)
    }

    fn new(directory: Utf8PathBuf, names: &[&str], change: Change) -> Self {
        let changes = names.iter().map(|name| ((*name).to_owned(), change)).collect();
        Self { directory, root: ROOT.into(), changes }
    }

    /// Stores the old values if this is the first cluster, then changes the sysctls.
    pub(crate) fn apply(&self, cluster: &str) -> Result<(), LocalError> {
        let _lock = loop {
            match disk::create_directory(&self.directory, 0o755) {
                // Another process removed it between `mkdir` and the check that it is a directory.
                Err(LocalError::Write { source, .. })
                    if source.kind() == ErrorKind::AlreadyExists && !self.directory.is_file() => {}
                created => created?,
            }
            if let Some(lock) = self.lock()? {
                break lock;
            }
        };
        disk::create_directory(&self.clusters(), 0o755)?;
        for (name, _) in &self.changes {
            // Some kernels lack some of them.
            if disk::read(&self.before(name))?.is_none()
                && let Some(now) = disk::read(&self.root.join(name))?
            {
                disk::write(&self.before(name), &now)?;
            }
        }
        disk::write(&self.clusters().join(cluster), b"")?;
        self.changes.iter().try_for_each(|(name, change)| match *change {
            Change::ByNodes => Ok(()),
            Change::Set(value) => self.set(name, value.as_bytes()),
            Change::Replace { from, to } => match disk::read(&self.root.join(name))? {
                Some(now) if text(&now) == from => self.set(name, to.as_bytes()),
                _ => Ok(()),
            },
            Change::Raise(minimum) => {
                let now = disk::read(&self.root.join(name))?.and_then(|now| text(&now).parse::<u64>().ok());
                // Some containers must not raise it. The old limit is enough for a few nodes.
                if now.is_some_and(|now| now < minimum)
                    && let Err(error) = self.set(name, minimum.to_string().as_bytes())
                {
                    tracing::warn!("failed to raise `{name}`: {}", chain(&error));
                }
                Ok(())
            }
        })
    }

    /// Returns the old values if this cluster is the last one that needs the changes.
    pub(crate) fn to_restore(&self, cluster: &str) -> Result<BTreeMap<String, String>, LocalError> {
        let mut values = BTreeMap::new();
        if disk::names(&self.clusters())? == [cluster] {
            for (name, _) in &self.changes {
                values.extend(disk::read(&self.before(name))?.map(|before| (name.clone(), text(&before))));
            }
        }
        Ok(values)
    }

    /// Forgets the old values if no other cluster needs the changes, which then stay.
    pub(crate) fn abandon(&self, cluster: &str) -> Result<(), LocalError> {
        let Some(_lock) = self.lock()? else { return Ok(()) };
        if disk::names(&self.clusters())? == [cluster] { disk::remove(&self.directory) } else { Ok(()) }
    }

    pub(crate) fn directory(&self) -> &Utf8Path {
        &self.directory
    }

    /// Restores the old values if no other cluster needs the changes.
    pub(crate) fn release(&self, cluster: &str) -> Result<(), LocalError> {
        let Some(_lock) = self.lock()? else { return Ok(()) };
        disk::remove(&self.clusters().join(cluster))?;
        if !disk::names(&self.clusters())?.is_empty() {
            return Ok(());
        }
        for (name, _) in self.changes.iter().rev() {
            // The link of a sysctl may be gone.
            let exists = disk::read(&self.root.join(name))?.is_some();
            if let Some(before) = disk::read(&self.before(name))?.filter(|_| exists) {
                self.set(name, &before)?;
            }
        }
        disk::remove(&self.directory)
    }

    fn set(&self, name: &str, value: &[u8]) -> Result<(), LocalError> {
        let path = self.root.join(name);
        if fs_err::read(&path)?.trim_ascii() == value.trim_ascii() {
            return Ok(());
        }
        Ok(fs_err::write(&path, value)?)
    }

    fn before(&self, name: &str) -> Utf8PathBuf {
        self.directory.join(name.replace('/', "."))
    }

    /// The directory with an empty file per cluster that needs the changes.
    fn clusters(&self) -> Utf8PathBuf {
        self.directory.join("clusters")
    }

    fn is_used(&self) -> Result<bool, LocalError> {
        Ok(fs_err::exists(&self.directory)?)
    }

    /// Excludes other kayak processes until the file is closed. Returns `None` if the directory does not exist, or if the
    /// process that had the lock removed it.
    fn lock(&self) -> Result<Option<fs_err::File>, LocalError> {
        let Some(directory) = disk::present(fs_err::File::open(&self.directory))? else { return Ok(None) };
        directory.lock()?;
        Ok((directory.metadata()?.nlink() > 0).then_some(directory))
    }
}

fn forwarding_ipv6(root: &Utf8Path) -> Result<Vec<(String, Change)>, LocalError> {
    let links = disk::names(&root.join(IPV6_CONF))?;
    let links = || links.iter().filter(|link| *link != "all" && *link != "default");
    let accept_ra = Change::Replace { from: "1", to: "2" };
    let accept_ra = links().map(|link| (format!("{IPV6_CONF}/{link}/accept_ra"), accept_ra));
    let forwarding = links().map(|link| (format!("{IPV6_CONF}/{link}/forwarding"), Change::ByNodes));
    let default = (format!("{IPV6_CONF}/default/forwarding"), Change::ByNodes);
    let all = (FORWARDING_IPV6.to_owned(), Change::Set("1"));
    Ok(accept_ra.chain(forwarding).chain([default, all]).collect())
}

#[cfg(test)]
mod tests;
