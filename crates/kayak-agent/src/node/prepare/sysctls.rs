//! Sets the kernel's parameters.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use fs_err as fs;

use super::failed_to;

pub(super) fn prepare(sysctls: &BTreeMap<String, String>) -> io::Result<()> {
    for (name, value) in sysctls {
        set(&path(name), value).map_err(failed_to(format!("set `{name}` to `{value}`")))?;
    }
    Ok(())
}

/// Writes only a changed value: the container may have no right to write, while the machine has the value already.
fn set(path: &Path, value: &str) -> io::Result<()> {
    let current = fs::read_to_string(path)?;
    if current.split_whitespace().eq(value.split_whitespace()) { Ok(()) } else { fs::write(path, value) }
}

/// Takes names with dots or slashes, as sysctl(8) does: names of interfaces may have dots.
fn path(name: &str) -> PathBuf {
    let relative = if name.contains('/') { name.to_owned() } else { name.replace('.', "/") };
    Path::new("/proc/sys").join(relative)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_have_dots_or_slashes() {
        assert_eq!(path("net.ipv4.ip_forward"), Path::new("/proc/sys/net/ipv4/ip_forward"));
        assert_eq!(
            path("net/ipv4/conf/eth0.5/forwarding"),
            Path::new("/proc/sys/net/ipv4/conf/eth0.5/forwarding")
        );
    }

    #[test]
    fn existing_value_needs_no_write_permission() {
        let ranges = fs::read_to_string("/proc/sys/kernel/ostype").unwrap();
        set(Path::new("/proc/sys/kernel/ostype"), ranges.trim()).unwrap();
        set(Path::new("/proc/sys/kernel/ostype"), "other").unwrap_err();
    }
}
