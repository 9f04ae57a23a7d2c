//! Everything that is needed to manage a cluster with `machines`, in one file: configuration, keys, and where the nodes are.

use std::collections::BTreeMap;

use camino::Utf8Path;
use kayak_core::base::format;
use kayak_core::cluster::{Cluster, Placement};
use kayak_core::render::assets::{CLUSTER_FILE, Content};
use kayak_system::durable;
use serde::{Deserialize, Serialize};

use crate::driver::local::disk;
use crate::driver::{Base64, Cause};
use crate::store::asset_dir::{self, Write};

/// A machine's copy, in the cluster's directory.
pub const REPLICA: &str = "admin.json";
/// The revision that the asset directory beside it was last written from, or sent as.
pub const CHECKOUT: &str = "checkout.json";

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// Random. It distinguishes clusters of the same name, and survives new keys.
    pub id: String,
    /// Rises with every change. 0 was never written.
    pub revision: u64,
    /// Also those that are no longer configured, until they are removed.
    pub machines: Vec<Placement>,
    /// Whether machines start their nodes at boot, also those that come later.
    pub(super) is_enabled: bool,
    /// The machine that has this copy.
    pub(super) holder: Option<String>,
    /// The asset directory. Machines without controllers have none.
    pub(super) files: BTreeMap<String, File>,
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum File {
    Bytes(Base64),
    Link(String),
}

/// What a machine has of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Summary {
    Nothing,
    /// Nodes of a cluster without `machines`.
    LocalCluster,
    Replica {
        id: String,
        revision: u64,
        holder: Option<String>,
        has_files: bool,
    },
}

impl Summary {
    pub(super) fn of(record: Option<Record>, has_nodes: bool) -> Self {
        match record {
            Some(Record { id, revision, holder, files, .. }) => {
                Self::Replica { id, revision, holder, has_files: !files.is_empty() }
            }
            None if has_nodes => Self::LocalCluster,
            None => Self::Nothing,
        }
    }
}

impl Record {
    /// Returns the newest record in a cluster's directory, and the one that its assets belong to.
    pub(super) fn find(directory: &Utf8Path) -> Result<(Option<Self>, Option<Self>), Cause> {
        let (checkout, replica) =
            (Self::read(&directory.join(CHECKOUT))?, Self::read(&directory.join(REPLICA))?);
        let mut newest = checkout.clone().into_iter().chain(replica).max_by_key(|record| record.revision);
        // The first run was interrupted before it wrote one. Damaged assets must not keep a local cluster from being removed.
        let assets = directory.join("assets");
        if newest.is_none()
            && let Ok(Some(Cluster { machines, .. })) = asset_dir::read_cluster(&assets)
            && !machines.is_empty()
        {
            newest = Some(Self { machines, ..Self::default() }.with_assets(&assets)?);
            return Ok((newest.clone(), newest));
        }
        Ok((newest, checkout))
    }

    pub fn read(path: &Utf8Path) -> Result<Option<Self>, Cause> {
        let record = disk::read(path)?.map(|json| format::read(&json));
        Ok(record.transpose().map_err(|error| format!("failed to read `{path}`: {error}"))?)
    }

    /// Writes the file atomically, with the mode 0600.
    pub fn write(&self, path: &Utf8Path) -> Result<(), Cause> {
        let directory = path.parent().unwrap_or(path);
        disk::create_directory(directory, 0o700)?;
        Ok(durable::write(path.as_ref(), format::write(self)?.as_bytes(), 0o600)?)
    }

    /// Replaces the files by those of an asset directory.
    pub fn with_assets(self, directory: &Utf8Path) -> Result<Self, Cause> {
        let file = |content| match content {
            Content::File(bytes) => File::Bytes(Base64(bytes)),
            Content::Link(target) => File::Link(target),
        };
        let files =
            asset_dir::read_files(directory)?.into_iter().map(|(path, content)| (path, file(content)));
        Ok(Self { files: files.collect(), ..self })
    }

    /// Returns the cluster as it was last rendered; `None` without files.
    pub fn cluster(&self) -> Result<Option<Cluster>, Cause> {
        let Some(File::Bytes(Base64(json))) = self.files.get(CLUSTER_FILE) else { return Ok(None) };
        let cluster: Cluster = format::read(json)?;
        cluster.config.clone().validated()?;
        Ok(Some(cluster))
    }

    /// Returns the copy for a machine.
    pub(super) fn for_machine(&self, name: &str, with_files: bool) -> Self {
        let files = if with_files { self.files.clone() } else { BTreeMap::new() };
        Self { holder: Some(name.to_owned()), files, ..self.clone() }
    }

    /// Writes the files into a cluster's asset directory, then [`CHECKOUT`] if it has machines. Edits that were made by hand since
    /// `base` stay.
    pub fn check_out(&self, cluster_directory: &Utf8Path, base: Option<&Self>) -> Result<(), Cause> {
        self.check_files()?;
        let directory = cluster_directory.join("assets");
        let (present, edited) =
            (Self::default().with_assets(&directory)?.files, asset_dir::edited(&directory)?);
        let is_new_edit = |path: &String| {
            edited.contains_key(path) && base.is_some_and(|base| base.files.get(path) != present.get(path))
        };
        let removed = present.keys().filter(|path| !self.files.contains_key(*path));
        for path in removed.chain(self.files.keys()) {
            if present.get(path) != self.files.get(path) && !is_new_edit(path) {
                let content = self.files.get(path).map(|file| match file.clone() {
                    File::Bytes(Base64(bytes)) => Content::File(bytes),
                    File::Link(target) => Content::Link(target),
                });
                Write { path: path.clone(), content }.carry_out(&directory)?;
            }
        }
        if self.id.is_empty() && self.machines.is_empty() {
            return Ok(());
        }
        self.write(&cluster_directory.join(CHECKOUT))
    }

    /// The record comes from another machine, which must neither reach files of this one nor run programs here.
    fn check_files(&self) -> Result<(), Cause> {
        for (path, file) in &self.files {
            // The texts of paths are compared, so each path must have one spelling only.
            let is_inside = path.split('/').all(|part| !["", ".", ".."].contains(&part));
            let is_below_file =
                Utf8Path::new(path).ancestors().skip(1).any(|it| self.files.contains_key(it.as_str()));
            let is_harmless = match file {
                // kayak sends these to nodes, and does not follow them. No directory of the assets has such a name.
                File::Link(_) => path.starts_with("nodes/") && Utf8Path::new(path).extension() == Some("pem"),
                File::Bytes(Base64(text)) => !path.starts_with("auth/") || is_self_contained(text),
            };
            if !is_inside || is_below_file || !is_harmless {
                return Err(
                    format!("refused to take `{}` of the cluster's assets", path.escape_debug()).into()
                );
            }
        }
        Ok(())
    }
}

/// Whether a kubeconfig has only keys that kayak writes. Others run programs or read files.
fn is_self_contained(kubeconfig: &[u8]) -> bool {
    const KEYS: [&str; 5] = [
        "server",
        "certificate-authority-data",
        "tls-server-name",
        "client-certificate-data",
        "client-key-data",
    ];
    let parsed = kube::config::Kubeconfig::from_yaml(&String::from_utf8_lossy(kubeconfig));
    let Some(config) = parsed.ok().and_then(|config| serde_json::to_value(config).ok()) else { return false };
    [("users", "user"), ("clusters", "cluster")].iter().all(|(list, field)| {
        let entries = kayak_core::object::list(&config[list]).filter_map(|entry| entry[field].as_object());
        entries.flatten().all(|(key, value)| value.is_null() || KEYS.contains(&key.as_str()))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> File {
        File::Bytes(Base64(text.into()))
    }

    fn record<const N: usize>(files: [(&str, File); N]) -> Record {
        let files = files.map(|(path, file)| (path.to_owned(), file)).into();
        Record { id: "1".into(), files, ..Record::default() }
    }

    #[test]
    fn checkout_replaces_the_asset_directory() {
        let scratch = tempfile::tempdir().unwrap();
        let directory = Utf8Path::from_path(scratch.path()).unwrap();
        let old = record([("tls/old.key", text("1")), ("tls/ca.key", text("1"))]);
        let new = record([("tls/ca.key", text("2")), ("nodes/a/link.pem", File::Link("/var/x".into()))]);
        old.check_out(directory, None).unwrap();
        new.check_out(directory, Some(&old)).unwrap();
        assert!(record([]).with_assets(&directory.join("assets")).unwrap() == new);
        assert!(Record::read(&directory.join(CHECKOUT)).unwrap() == Some(new));
    }

    #[test]
    fn records_cannot_reach_other_files_or_run_programs() {
        let user = |user: &str| text(&format!("users: [{{ name: a, user: {{ {user} }} }}]"));
        assert!(record([("auth/kubeconfig", user("client-key-data: YQ=="))]).check_files().is_ok());
        for hostile in [
            record([("../x", text(""))]),
            record([("/etc/x", text(""))]),
            record([("tls/ca.key", File::Link("/root/.ssh/id".into()))]),
            record([("nodes/a.pem", File::Link("/etc".into())), ("nodes/a.pem/passwd", text(""))]),
            record([("nodes/./a.pem", File::Link("/etc".into())), ("nodes/a.pem/passwd", text(""))]),
            record([("nodes/a/etc", File::Link("/etc".into()))]),
            record([("auth/kubeconfig", user("exec: { command: sh }"))]),
            record([("auth/kubeconfig", user("tokenFile: /etc/shadow"))]),
        ] {
            assert!(hostile.check_files().is_err(), "{:?}", hostile.files.keys());
        }
    }
}
