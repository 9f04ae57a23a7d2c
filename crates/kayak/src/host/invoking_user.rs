//! The user who ran the command, also through sudo and doas. kayak writes files in their name.

mod sudo;

use std::fs;
use std::io;
use std::process::Command;
use std::thread;

use camino::{Utf8Path, Utf8PathBuf};
use rustix::fs::{Gid, Uid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

#[derive(Debug, PartialEq, Eq)]
pub struct InvokingUser {
    home: Option<Utf8PathBuf>,
    /// `None` if this process already runs as the user.
    ids: Option<Ids>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Ids {
    user: u32,
    group: u32,
}

/// The files that the user's kubectl merges. There is at least one.
pub struct Kubeconfigs {
    pub paths: Vec<Utf8PathBuf>,
    /// `false` if the user may have a `KUBECONFIG` that this process cannot see.
    pub are_known: bool,
}

#[derive(Debug, thiserror::Error)]
pub enum InvokingUserError {
    #[error("failed to read `/etc/passwd`")]
    Passwd(#[source] io::Error),
    #[error("there is no user `{0}`")]
    Unknown(String),
    #[error("the invoking user has no home directory")]
    NoHome,
    #[error("failed to switch to user {user}")]
    Become { user: u32, source: io::Error },
    #[error("the thread of user {0} panicked")]
    Panicked(u32),
}

impl InvokingUser {
    /// Reads `SUDO_UID` and `SUDO_GID`, or `DOAS_USER`. `HOME` is reliable only without sudo and doas: depending on their
    /// configuration, it is root's.
    pub fn of_process() -> Result<Self, InvokingUserError> {
        let passwd = fs::read_to_string("/etc/passwd").map_err(InvokingUserError::Passwd)?;
        let own = rustix::process::geteuid().as_raw();
        let var = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let found = Self::find(own, &passwd, var);
        if found.as_ref().is_ok_and(|user| user.home.is_some()) {
            return found;
        }
        // Users of LDAP and SSSD are not in the file.
        let Some(user) = var("SUDO_UID").or_else(|| var("DOAS_USER")) else { return found };
        match Command::new("getent").args(["passwd", "--", &user]).output() {
            Ok(output) if output.status.success() => {
                Self::find(own, &String::from_utf8_lossy(&output.stdout), var)
            }
            Ok(_) | Err(_) => found,
        }
    }

    fn find(own: u32, passwd: &str, var: impl Fn(&str) -> Option<String>) -> Result<Self, InvokingUserError> {
        let entry = |field: usize, value: &str| {
            let mut users = passwd.lines().map(|line| line.split(':').collect::<Vec<_>>());
            users.find(|user| user.get(field) == Some(&value))
        };
        let home = |user: u32| {
            let entry = entry(2, &user.to_string());
            entry.and_then(|user| user.get(5).map(Utf8PathBuf::from)).filter(|home| !home.as_str().is_empty())
        };
        let number = |name| var(name).and_then(|value| value.parse::<u32>().ok());
        let sudo = number("SUDO_UID").zip(number("SUDO_GID")).map(|(user, group)| Ids { user, group });
        let ids = match (sudo, var("DOAS_USER")) {
            (Some(ids), _) => Some(ids),
            (None, Some(name)) => {
                let user = entry(0, &name);
                let id =
                    |at: usize| user.as_ref().and_then(|user| user.get(at)).and_then(|id| id.parse().ok());
                let ids = id(2).zip(id(3)).map(|(user, group)| Ids { user, group });
                Some(ids.ok_or(InvokingUserError::Unknown(name))?)
            }
            (None, None) => None,
        };
        // Without root, the variables do not come from sudo or doas.
        match ids.filter(|ids| own == 0 && ids.user != 0) {
            Some(ids) => Ok(Self { home: home(ids.user), ids: Some(ids) }),
            None => Ok(Self { home: var("HOME").map(Into::into).or_else(|| home(own)), ids: None }),
        }
    }

    /// Whether this process has more rights than the user.
    pub fn is_elevated(&self) -> bool {
        self.ids.is_some()
    }

    pub fn home(&self) -> Result<&Utf8Path, InvokingUserError> {
        self.home.as_deref().ok_or(InvokingUserError::NoHome)
    }

    pub fn kubeconfigs(&self) -> Result<Kubeconfigs, InvokingUserError> {
        const NAME: &str = "KUBECONFIG";
        let listed = match std::env::var(NAME) {
            Err(_) if self.is_elevated() => sudo::variable("/proc".into(), "self".into(), NAME),
            own => Some(own.unwrap_or_default()),
        };
        let paths = listed.iter().flat_map(|listed| listed.split(':')).filter(|path| !path.is_empty());
        let mut paths: Vec<_> = paths.map(Utf8PathBuf::from).collect();
        if paths.is_empty() {
            paths.push(self.home()?.join(".kube/config"));
        }
        Ok(Kubeconfigs { paths, are_known: listed.is_some() })
    }

    /// Runs a closure as the user: new files belong to them, and symbolic links in their directories cannot give access to
    /// files of others.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T, InvokingUserError> {
        let Some(ids) = self.ids else { return Ok(work()) };
        // In Linux, credentials belong to threads. This thread ends with the user's.
        let thread = move || become_user(ids).map(|()| work());
        let done = thread::scope(|scope| scope.spawn(thread).join());
        done.map_err(|_| InvokingUserError::Panicked(ids.user))?
    }
}

fn become_user(Ids { user, group }: Ids) -> Result<(), InvokingUserError> {
    let failed = |error: rustix::io::Errno| InvokingUserError::Become { user, source: error.into() };
    let (uid, gid) = (Uid::from_raw(user), Gid::from_raw(group));
    set_thread_groups(&[gid]).map_err(failed)?;
    set_thread_res_gid(gid, gid, gid).map_err(failed)?;
    set_thread_res_uid(uid, uid, uid).map_err(failed)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    const PASSWD: &str = "root:x:0:0:root:/root:/bin/bash\nanna:x:1000:1001:Anna,,,:/home/anna:/bin/sh\n";
    const ANNA: Ids = Ids { user: 1000, group: 1001 };

    fn find(own: u32, vars: &[(&str, &str)]) -> Result<InvokingUser, InvokingUserError> {
        let vars = vars.to_vec();
        InvokingUser::find(own, PASSWD, |name| {
            vars.iter().find(|(known, _)| *known == name).map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn user_behind_sudo_or_doas_is_found() {
        let sudo = [("HOME", "/root"), ("SUDO_UID", "1000"), ("SUDO_GID", "1001"), ("SUDO_USER", "anna")];
        let anna = InvokingUser { home: Some("/home/anna".into()), ids: Some(ANNA) };
        assert_eq!(find(0, &sudo).unwrap(), anna);
        assert_eq!(find(0, &[("HOME", "/root"), ("DOAS_USER", "anna")]).unwrap(), anna);
    }

    #[test]
    fn user_of_the_process_is_the_default() {
        let root = |home: &str| InvokingUser { home: Some(home.into()), ids: None };
        assert_eq!(find(0, &[("HOME", "/h")]).unwrap(), root("/h"));
        assert_eq!(find(0, &[]).unwrap(), root("/root"));
        assert_eq!(find(0, &[("HOME", "/root"), ("DOAS_USER", "root")]).unwrap(), root("/root"));
        // sudo as root, and variables without root.
        let sudo = [("HOME", "/root"), ("SUDO_UID", "0"), ("SUDO_GID", "0")];
        assert_eq!(find(0, &sudo).unwrap(), root("/root"));
        assert_eq!(find(1000, &[("HOME", "/h"), ("SUDO_UID", "5"), ("SUDO_GID", "5")]).unwrap(), root("/h"));
    }

    #[test]
    fn missing_home_is_an_error_only_when_needed() {
        let user = find(0, &[("HOME", "/root"), ("SUDO_UID", "7"), ("SUDO_GID", "7")]).unwrap();
        assert!(matches!(user.home(), Err(InvokingUserError::NoHome)));
        assert!(matches!(find(0, &[("DOAS_USER", "otto")]), Err(InvokingUserError::Unknown(_))));
    }

    #[test]
    fn closure_runs_with_the_users_rights() {
        let scratch = tempfile::tempdir().unwrap();
        let path = |name: &str| scratch.path().join(name);
        fs::create_dir(path("theirs")).unwrap();
        std::os::unix::fs::chown(path("theirs"), Some(1000), Some(1001)).unwrap();
        std::os::unix::fs::chown(scratch.path(), Some(1000), None).unwrap();
        fs::write(path("secret"), "root's").unwrap();
        fs::set_permissions(path("secret"), std::os::unix::fs::PermissionsExt::from_mode(0o600)).unwrap();
        let anna = InvokingUser { home: None, ids: Some(ANNA) };
        anna.run(|| fs::write(path("theirs/file"), "x")).unwrap().unwrap();
        let made = fs::metadata(path("theirs/file")).unwrap();
        assert_eq!((made.uid(), made.gid()), (1000, 1001));
        let read = anna.run(|| fs::read(path("secret"))).unwrap();
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::PermissionDenied);
        assert!(fs::read(path("secret")).is_ok(), "this thread still runs as root");
    }
}
