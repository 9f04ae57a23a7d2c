//! Shows the node's memory limit in `/proc/meminfo`, which otherwise shows the machine's memory.
//!
//! The kubelet reports `MemTotal` as the node's capacity. The scheduler would place more pods than the limit allows, and the
//! kernel would kill them.

use std::io;

use fs_err as fs;
use rustix::mount::{MountFlags, mount, mount_bind};

use super::failed_to;
use crate::system::files;

const MEMINFO: &str = "/proc/meminfo";
const LIMITED_MEMINFO: &str = "/run/kayak/meminfo";
const COMPLETE_PROC: &str = "/run/kayak/proc";
/// The limit in bytes, of cgroup v1 and v2. The node's cgroup is the root of its cgroup namespace.
const LIMIT_FILES: [&str; 2] = ["/sys/fs/cgroup/memory/memory.limit_in_bytes", "/sys/fs/cgroup/memory.max"];

pub(super) fn prepare() -> io::Result<()> {
    let Some(limit) = limit()? else { return Ok(()) };
    let meminfo = fs::read_to_string(MEMINFO)?;
    let limited = limited(&meminfo, limit / 1024);
    // Also if an earlier agent has mounted the file.
    if limited == meminfo {
        return Ok(());
    }
    // The kernel refuses to mount `/proc` in pods with a user namespace unless the node has one without mounts over its files.
    fs::create_dir_all(COMPLETE_PROC)?;
    mount("proc", COMPLETE_PROC, "proc", MountFlags::empty(), None)
        .map_err(failed_to(format!("mount `{COMPLETE_PROC}`")))?;
    fs::write(LIMITED_MEMINFO, limited)?;
    mount_bind(LIMITED_MEMINFO, MEMINFO).map_err(failed_to(format!("mount a file over `{MEMINFO}`")))
}

/// Returns `None` without a limit.
fn limit() -> io::Result<Option<u64>> {
    for path in LIMIT_FILES {
        if let Some(text) = files::read_if_exists(path.as_ref())? {
            // v2 has the word `max`, and v1 a huge number.
            return Ok(String::from_utf8_lossy(&text).trim().parse().ok());
        }
    }
    Ok(None)
}

/// Replaces greater sizes by the limit, in KiB.
fn limited(meminfo: &str, limit: u64) -> String {
    let line = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [name @ ("MemTotal:" | "MemFree:" | "MemAvailable:"), size, "kB"]
            if size.parse().is_ok_and(|size: u64| size > limit) =>
        {
            format!("{name} {limit} kB\n")
        }
        _ => format!("{line}\n"),
    };
    meminfo.lines().map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_at_most_the_limit() {
        let machine = "MemTotal:       24576000 kB\nMemFree:         1000000 kB\nMemAvailable:   20000000 kB\n\
                       Cached:         19000000 kB\nHugePages_Total:       0\n";
        let node = "MemTotal: 2097152 kB\nMemFree:         1000000 kB\nMemAvailable: 2097152 kB\n\
                    Cached:         19000000 kB\nHugePages_Total:       0\n";
        assert_eq!(limited(machine, 2 << 20), node);
        assert_eq!(limited(node, 2 << 20), node, "another agent mounts nothing");
        assert_eq!(limited(machine, u64::MAX), machine);
    }
}
