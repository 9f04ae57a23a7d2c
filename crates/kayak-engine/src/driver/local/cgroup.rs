//! Finds and kills the processes of control groups, and removes the groups.
//!
//! A node's control group identifies its processes even if all records are lost. Only groups below
//! [`super::paths::CGROUP`] are changed.

use std::fs;
use std::io::{self, ErrorKind, Write as _};
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Duration;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err::OpenOptions;
use kayak_system::pace;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::Errno;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use tokio::time::{Instant, sleep};

use super::disk;
use super::error::LocalError;

/// How long processes may take to exit after SIGKILL.
pub(crate) const KILL: Duration = Duration::from_secs(10);

/// The files with a group's memory limit, and the value for none: of cgroup v2 and v1.
const MEMORY_LIMITS: [(&str, &str); 2] = [("memory.max", "max"), ("memory.limit_in_bytes", "-1")];

/// The mounted hierarchies: one with cgroup v2, one per controller with v1, and both in hybrid mode.
#[derive(Debug, Clone)]
pub(crate) struct Hierarchies {
    roots: Vec<Utf8PathBuf>,
}

impl Hierarchies {
    pub(crate) fn find() -> Result<Self, LocalError> {
        Ok(Self::parse(&fs_err::read_to_string("/proc/self/mountinfo")?))
    }

    fn parse(mounts: &str) -> Self {
        let cgroups = disk::mounts(mounts).filter(|(_, kind, _)| kind == "cgroup" || kind == "cgroup2");
        Self { roots: cgroups.map(|(point, ..)| point).collect() }
    }

    /// Returns the mount points.
    pub(crate) fn roots(&self) -> &[Utf8PathBuf] {
        &self.roots
    }

    /// Returns the names of a group's children in all hierarchies.
    pub(crate) fn children(&self, group: &str) -> Result<Vec<String>, LocalError> {
        let mut children = Vec::new();
        for directory in self.directories(group) {
            children.extend(
                subdirectories(&directory)?.iter().filter_map(|child| child.file_name()).map(str::to_owned),
            );
        }
        children.sort();
        children.dedup();
        Ok(children)
    }

    /// Kills all processes in a group and its descendants, and waits until they have exited.
    pub(crate) async fn kill(&self, group: &str) -> Result<(), LocalError> {
        self.lift_memory_limit(group);
        kill_all(group, || self.processes(group)).await
    }

    /// At the limit, killed processes wait for memory before they exit.
    fn lift_memory_limit(&self, group: &str) {
        for directory in self.directories(group) {
            for (file, unlimited) in MEMORY_LIMITS {
                // `fs::write` would try to create the file, which fails with other errors than for a missing one.
                let file = OpenOptions::new().write(true).open(directory.join(file));
                let lifted = disk::present(file.and_then(|mut file| file.write_all(unlimited.as_bytes())));
                if let Err(error) = lifted {
                    tracing::info!("killing processes at their memory limit: {error}");
                }
            }
        }
    }

    /// Moves a process into a group, which is created if necessary.
    pub(crate) fn enter(&self, group: &str, pid: u32) -> Result<(), LocalError> {
        // A new group of cgroup v1's cpuset has no processors, and takes no process.
        for root in self.roots.iter().filter(|root| !root.join("cpuset.mem_exclusive").exists()) {
            let directory = root.join(group);
            fs_err::create_dir_all(&directory)?;
            fs_err::write(directory.join("cgroup.procs"), pid.to_string())?;
        }
        Ok(())
    }

    pub(crate) fn processes(&self, group: &str) -> Result<Vec<u32>, LocalError> {
        let mut pids = Vec::new();
        for directory in self.directories(group) {
            collect_processes(&directory, &mut pids)?;
        }
        pids.sort_unstable();
        pids.dedup();
        Ok(pids)
    }

    /// Removes a group and its descendants, which must have no processes.
    pub(crate) async fn remove(&self, group: &str) -> Result<(), LocalError> {
        for directory in self.directories(group) {
            let mut groups = vec![directory];
            let mut next = 0;
            while next < groups.len() {
                groups.extend(subdirectories(&groups[next])?);
                next += 1;
            }
            for group in groups.iter().rev() {
                remove_directory(group).await?;
            }
        }
        Ok(())
    }

    /// Removes a group if it has no children.
    pub(crate) fn remove_if_empty(&self, group: &str) -> Result<(), LocalError> {
        for directory in self.directories(group).filter(|directory| directory.exists()) {
            if subdirectories(&directory)?.is_empty() {
                disk::present(fs_err::remove_dir(&directory))?;
            }
        }
        Ok(())
    }

    fn directories(&self, group: &str) -> impl Iterator<Item = Utf8PathBuf> {
        self.roots.iter().map(move |root| root.join(group))
    }
}

async fn remove_directory(group: &Utf8Path) -> Result<(), LocalError> {
    let deadline = Instant::now() + pace::scaled(KILL);
    loop {
        match fs_err::remove_dir(group) {
            // The kernel removes an exited process from its group with a short delay, and without an event.
            Err(error) if error.kind() == ErrorKind::ResourceBusy && Instant::now() < deadline => {
                sleep(Duration::from_millis(5)).await;
            }
            removed => return Ok(disk::present(removed).map(drop)?),
        }
    }
}

fn subdirectories(group: &Utf8Path) -> Result<Vec<Utf8PathBuf>, LocalError> {
    let paths = disk::names(group)?.into_iter().map(|name| group.join(name));
    Ok(paths.filter(|path| path.is_dir()).collect())
}

fn collect_processes(group: &Utf8Path, pids: &mut Vec<u32>) -> Result<(), LocalError> {
    let path = group.join("cgroup.procs");
    match disk::present(fs::read_to_string(&path)) {
        // Processes of other PID namespaces are listed as 0.
        Ok(Some(text)) => {
            pids.extend(text.lines().filter_map(|line| line.parse::<u32>().ok()).filter(|pid| *pid != 0));
        }
        Ok(None) => return Ok(()),
        // `OPNOTSUPP`: a threaded group, whose processes are listed by an ancestor. `NODEV`: the group was just removed.
        Err(error) if matches!(Errno::from_io_error(&error), Some(Errno::OPNOTSUPP | Errno::NODEV)) => {}
        Err(source) => return Err(LocalError::Read { path, source }),
    }
    subdirectories(group)?.iter().try_for_each(|child| collect_processes(child, pids))
}

/// Kills the processes that `find` returns, and waits until they have exited, until it finds none. `group` is for the error.
pub(crate) async fn kill_all(
    group: &str,
    find: impl Fn() -> Result<Vec<u32>, LocalError>,
) -> Result<(), LocalError> {
    let deadline = Instant::now() + pace::scaled(KILL);
    loop {
        let mut processes = Vec::new();
        for pid in find()? {
            processes.extend(Process::open(pid)?);
        }
        // PIDs may have been reused before their processes were opened.
        let pids = find()?;
        processes.retain(|process| pids.contains(&process.pid));
        if pids.is_empty() {
            return Ok(());
        }
        // All before waiting for the first: at a memory limit each needs a while to exit.
        processes.iter().try_for_each(|process| process.signal(Signal::KILL))?;
        for process in &processes {
            if !process.gone_by(deadline).await? {
                return Err(LocalError::Survivors { group: group.to_owned(), pids });
            }
        }
    }
}

/// A process descriptor, which stays valid if the PID is reused.
pub(crate) struct Process {
    pid: u32,
    fd: Arc<OwnedFd>,
}

impl Process {
    /// Returns `None` if the process has exited.
    pub(crate) fn open(pid: u32) -> Result<Option<Self>, LocalError> {
        let Some(number) = i32::try_from(pid).ok().and_then(Pid::from_raw) else { return Ok(None) };
        match pidfd_open(number, PidfdFlags::empty()) {
            Ok(fd) => Ok(Some(Self { pid, fd: Arc::new(fd) })),
            Err(Errno::SRCH) => Ok(None),
            Err(error) => Err(LocalError::Signal { pid, source: error.into() }),
        }
    }

    /// Does nothing if the process has exited.
    pub(crate) fn signal(&self, signal: Signal) -> Result<(), LocalError> {
        match pidfd_send_signal(&self.fd, signal) {
            Ok(()) | Err(Errno::SRCH) => Ok(()),
            Err(error) => Err(LocalError::Signal { pid: self.pid, source: error.into() }),
        }
    }

    /// Waits until the process exits. Returns whether it did so before the deadline.
    pub(crate) async fn gone_by(&self, deadline: Instant) -> Result<bool, LocalError> {
        let fd = Arc::clone(&self.fd);
        let wait = move || -> io::Result<bool> {
            loop {
                let left = deadline.saturating_duration_since(Instant::now());
                let left = Timespec::try_from(left).map_err(io::Error::other)?;
                // A process descriptor becomes readable when the process exits.
                match poll(&mut [PollFd::new(&fd, PollFlags::IN)], Some(&left)) {
                    Err(Errno::INTR) => {}
                    ready => return Ok(ready? > 0),
                }
            }
        };
        let gone = tokio::task::spawn_blocking(wait).await.map_err(LocalError::Task)?;
        gone.map_err(|source| LocalError::Signal { pid: self.pid, source })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HYBRID: &str = "\
25 1 254:0 / / rw,relatime - ext4 /dev/vda rw
30 25 0:26 / /sys/fs/cgroup rw,relatime - tmpfs tmpfs rw,mode=755
31 30 0:27 / /sys/fs/cgroup/cpu rw,relatime shared:4 - cgroup cgroup rw,cpu
39 30 0:36 / /sys/fs/cgroup/unified rw,relatime - cgroup2 cgroup2 rw
";

    #[test]
    fn hierarchies_of_both_versions_are_found() {
        let found = Hierarchies::parse(HYBRID);
        assert_eq!(found.roots, ["/sys/fs/cgroup/cpu", "/sys/fs/cgroup/unified"]);
    }

    #[test]
    fn children_of_all_hierarchies_are_listed_once() {
        let scratch = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let one = Hierarchies { roots: vec![root.join("cpu"), root.join("memory")] };
        fs::create_dir_all(root.join("cpu/kayak/c/one")).unwrap();
        fs::create_dir_all(root.join("memory/kayak/c/two/pods")).unwrap();
        assert_eq!(one.children("kayak/c").unwrap(), ["one", "two"]);
        assert!(one.children("kayak/d").unwrap().is_empty());
    }

    #[tokio::test]
    async fn group_is_removed_with_its_descendants() {
        let scratch = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let one = Hierarchies { roots: vec![root.to_owned()] };
        fs::create_dir_all(root.join("kayak/c/n/pods/a")).unwrap();
        fs::create_dir_all(root.join("kayak/c/other")).unwrap();
        one.remove("kayak/c/n").await.unwrap();
        one.remove_if_empty("kayak/c").unwrap();
        assert_eq!(one.children("kayak/c").unwrap(), ["other"]);
    }

    #[tokio::test]
    async fn memory_limit_is_lifted_before_processes_are_killed() {
        let scratch = tempfile::tempdir().unwrap();
        let root = Utf8Path::from_path(scratch.path()).unwrap();
        let one = Hierarchies { roots: vec![root.join("memory"), root.join("unified")] };
        let limits = [root.join("memory/n/memory.limit_in_bytes"), root.join("unified/n/memory.max")];
        for limit in &limits {
            fs::create_dir_all(limit.parent().unwrap()).unwrap();
            fs::write(limit, "9").unwrap();
        }
        one.kill("n").await.unwrap();
        assert_eq!(limits.map(|limit| fs::read_to_string(limit).unwrap()), ["-1", "max"]);
        assert_eq!(fs::read_dir(root.join("memory/n")).unwrap().count(), 1);
    }

    #[tokio::test]
    async fn process_is_killed_and_awaited() {
        let mut child = tokio::process::Command::new("sleep").arg("60").spawn().unwrap();
        let process = Process::open(child.id().unwrap()).unwrap().unwrap();
        assert!(!process.gone_by(Instant::now()).await.unwrap());
        process.signal(Signal::KILL).unwrap();
        assert!(process.gone_by(Instant::now() + KILL).await.unwrap());
        child.wait().await.unwrap();
        process.signal(Signal::KILL).unwrap();
    }
}
