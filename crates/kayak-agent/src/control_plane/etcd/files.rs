//! The files of the node's etcd member.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs::Permissions;
use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use fs_err as fs;
use kayak_core::base::paths::{
    ETCD_BOOTSTRAP_FILE, ETCD_DATA_DIR, ETCD_JOINED_FILE, ETCD_MEMBERS_FILE, ETCD_ORDER_FILE,
    ETCD_REMOTE_MEMBERS_FILE, ETCD_SNAPSHOT_FILE,
};

use crate::system::files;

/// The addresses of the cluster's controllers, by node name.
pub(crate) type Controllers = BTreeMap<String, IpAddr>;

#[derive(Debug, Clone)]
pub struct MemberFiles {
    pub(crate) data_dir: PathBuf,
    pub(crate) bootstrap: PathBuf,
    pub(crate) joined: PathBuf,
    /// The controllers in the cluster's configuration.
    pub(crate) controllers: PathBuf,
    /// The controllers that joined from other machines.
    pub(crate) remote_controllers: PathBuf,
    pub(crate) order: PathBuf,
    pub(crate) snapshot: PathBuf,
}

/// Decides, with the recovery order, how etcd starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DiskState {
    /// Whether there is a write-ahead log, so that the member belonged to a cluster before.
    pub(crate) has_data: bool,
    pub(crate) may_bootstrap: bool,
}

impl MemberFiles {
    pub fn of_node() -> Self {
        Self {
            data_dir: ETCD_DATA_DIR.into(),
            bootstrap: ETCD_BOOTSTRAP_FILE.into(),
            joined: ETCD_JOINED_FILE.into(),
            controllers: ETCD_MEMBERS_FILE.into(),
            remote_controllers: ETCD_REMOTE_MEMBERS_FILE.into(),
            order: ETCD_ORDER_FILE.into(),
            snapshot: ETCD_SNAPSHOT_FILE.into(),
        }
    }

    /// Lets only root read the data. The kubelet creates the directory with permissions for all users.
    pub(crate) fn protect(&self) -> io::Result<()> {
        fs::set_permissions(&self.data_dir, Permissions::from_mode(0o700))
    }

    /// Fails if the state cannot be read: etcd must not begin another cluster beside unreadable data.
    pub(crate) fn state(&self) -> io::Result<DiskState> {
        Ok(DiskState {
            has_data: has_log(&self.member().join("wal"))?,
            may_bootstrap: fs::exists(&self.bootstrap)?,
        })
    }

    /// Returns the known controllers. The configuration wins over addresses that the API reported.
    pub(crate) fn controllers(&self) -> io::Result<Controllers> {
        let mut controllers: Controllers = files::read_json(&self.remote_controllers)?.unwrap_or_default();
        controllers.extend(files::read_json::<Controllers>(&self.controllers)?.unwrap_or_default());
        Ok(controllers)
    }

    /// Records that the member belongs to a cluster, or is about to.
    pub(crate) fn set_joined(&self) -> io::Result<()> {
        if fs::exists(&self.joined)? { Ok(()) } else { files::write(&self.joined, b"") }
    }

    pub(crate) fn forbid_bootstrap(&self) -> io::Result<()> {
        files::remove(&self.bootstrap)
    }

    /// Removes data that have no log. A new member would take the database of the old one for its own.
    pub(crate) fn clear(&self) -> io::Result<()> {
        files::remove(&self.member())
    }

    pub(super) fn member(&self) -> PathBuf {
        self.data_dir.join("member")
    }
}

/// Decides as etcd does (`wal.Exist`).
fn has_log(directory: &Path) -> io::Result<bool> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        entries => entries?,
    };
    for entry in entries {
        if Path::new(&entry?.file_name()).extension() == Some(OsStr::new("wal")) {
            return Ok(true);
        }
    }
    Ok(false)
}

#[cfg(test)]
impl MemberFiles {
    pub(crate) fn below(root: &Path) -> Self {
        let data_dir = root.join("data");
        fs::create_dir_all(&data_dir).unwrap();
        let file = |name| data_dir.join(name);
        Self {
            bootstrap: file("bootstrap"),
            joined: file("joined"),
            controllers: root.join("members.json"),
            remote_controllers: root.join("remote.json"),
            order: file("order"),
            snapshot: file("given.db"),
            data_dir,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_log_counts_as_data() {
        let root = tempfile::tempdir().unwrap();
        let files = MemberFiles::below(root.path());
        let state = || {
            let DiskState { has_data, may_bootstrap } = files.state().unwrap();
            (has_data, may_bootstrap)
        };
        assert_eq!(state(), (false, false));
        fs::write(&files.bootstrap, "").unwrap();
        fs::create_dir_all(files.member().join("wal")).unwrap();
        fs::create_dir_all(files.member().join("snap")).unwrap();
        fs::write(files.member().join("snap/db"), "old").unwrap();
        assert_eq!(state(), (false, true));
        fs::write(files.member().join("wal/0000000000000000-0000000000000000.wal"), "").unwrap();
        assert_eq!(state(), (true, true));
        for _ in 0..2 {
            files.forbid_bootstrap().unwrap();
            files.set_joined().unwrap();
            files.clear().unwrap();
        }
        assert_eq!(state(), (false, false));
        assert!(files.joined.exists());
    }

    #[test]
    fn unreadable_data_are_an_error() {
        let root = tempfile::tempdir().unwrap();
        let files = MemberFiles::below(root.path());
        fs::write(files.member(), "not a directory").unwrap();
        assert!(files.state().is_err());
    }

    #[test]
    fn only_root_may_read_the_data() {
        let root = tempfile::tempdir().unwrap();
        let files = MemberFiles::below(root.path());
        fs::set_permissions(&files.data_dir, Permissions::from_mode(0o755)).unwrap();
        files.protect().unwrap();
        assert_eq!(fs::metadata(&files.data_dir).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn configured_controllers_win_over_reported_ones() {
        let root = tempfile::tempdir().unwrap();
        let files = MemberFiles::below(root.path());
        assert_eq!(files.controllers().unwrap(), Controllers::new());
        fs::write(&files.controllers, r#"{ "controller-0": "10.254.0.2", "controller-1": "10.254.0.3" }"#)
            .unwrap();
        fs::write(&files.remote_controllers, r#"{ "controller-0": "192.0.2.1", "remote": "192.0.2.2" }"#)
            .unwrap();
        let all = files.controllers().unwrap();
        assert_eq!(all.keys().collect::<Vec<_>>(), ["controller-0", "controller-1", "remote"]);
        assert_eq!(all["controller-0"], IpAddr::from([10, 254, 0, 2]));
        fs::write(&files.controllers, "{").unwrap();
        assert!(files.controllers().is_err());
    }
}
