//! kayak's directories on this machine.

use std::env;

use camino::Utf8PathBuf;

use crate::host::is_root;

/// The default state directory of root.
pub const STATE: &str = "/var/lib/kayak";
/// The cache of a machine that another one's kayak manages, below [`STATE`]. The scripts in `driver/machines` name it too.
pub(crate) const RECEIVED: &str = ".cache";
/// Runtime files of all clusters of all state directories. Emptied on reboot.
pub const RUN: &str = "/run/kayak";

#[derive(Debug, Clone)]
pub struct Dirs {
    /// Bundle, builds and prepared images, which can be re-created.
    pub cache: Utf8PathBuf,
    /// Clusters.
    pub state: Utf8PathBuf,
}

impl Dirs {
    /// Reads `KAYAK_CACHE_DIR`, `KAYAK_STATE_DIR`, `XDG_CACHE_HOME`, `XDG_STATE_HOME` and `HOME`.
    pub fn from_env() -> Self {
        let var = |name| env::var(name).ok().filter(|v| !v.is_empty()).map(Utf8PathBuf::from);
        let home = var("HOME").unwrap_or_else(|| "/root".into());
        let own = |name, default| var(name).unwrap_or_else(|| home.join(default)).join("kayak");
        // Other users can manage clusters on `machines` only.
        let state = if is_root() { STATE.into() } else { own("XDG_STATE_HOME", ".local/state") };
        let state = var("KAYAK_STATE_DIR").unwrap_or(state);
        // One of a cluster's `machines` has received a bundle.
        let (own, received) = (own("XDG_CACHE_HOME", ".cache"), state.join(RECEIVED));
        let has_bundle = |cache: &Utf8PathBuf| cache.join("bundle/index.json").exists();
        let cache = if !has_bundle(&own) && has_bundle(&received) { received } else { own };
        Self { cache: var("KAYAK_CACHE_DIR").unwrap_or(cache), state }
    }

    pub fn cluster(&self, name: &str) -> Utf8PathBuf {
        self.state.join(name)
    }

    pub fn assets(&self, name: &str) -> Utf8PathBuf {
        self.cluster(name).join("assets")
    }

    /// On a controller that joined: assets with the cluster's keys, which end with `kayak stop` or a reboot.
    pub fn admin_assets(&self, name: &str) -> Utf8PathBuf {
        Utf8PathBuf::from(RUN).join(name).join("admin")
    }

    /// The inventory of the machine before the cluster was created.
    pub fn before(&self, name: &str) -> Utf8PathBuf {
        self.cluster(name).join("before.json")
    }

    pub fn clusters(&self) -> Vec<String> {
        let entries = self.state.read_dir_utf8().into_iter().flatten().flatten();
        let mut names: Vec<_> = entries
            .filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
            .map(|entry| entry.file_name().to_owned())
            .filter(|name| !name.starts_with('.'))
            .collect();
        names.sort();
        names
    }
}
