//! The checkpoint of one pod: encrypted on the disk, and decrypted in `/run` while the kubelet runs it.
//!
//! ```text
//! /var/lib/kayak/checkpoints/pods/NAME-DIGEST/000001-9c…/sealed     encrypted
//! /run/kayak/kept/NAME-DIGEST/pod.json, files/VOLUME/…              while the checkpoint is active
//! /etc/kubernetes/manifests/checkpoint-NAME-DIGEST.json             link to that pod.json
//! ```

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use fs_err::os::unix::fs::chown;
use kayak_core::node::checkpoint::generation::Origin;
use kayak_core::node::checkpoint::pod::{File, Resolved};
use kayak_core::node::checkpoint::user_pods::{Identity, SEALED, manifest};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::super::store::{self, Content, Generation, Generations, Store};
use super::node_key::NodeKey;
use crate::system::files;

/// Permissions of files in a pod with `fsGroup`, as the kubelet sets them in read-only volumes.
const GROUP_READABLE: u32 = 0o440;

#[derive(Debug, Clone)]
pub(super) struct Directories {
    /// For encrypted generations.
    pub(super) checkpoints: PathBuf,
    /// For decrypted pods and volumes. It does not survive a restart of the node.
    pub(super) run: PathBuf,
    pub(super) manifests: PathBuf,
}

/// The decrypted content of a generation. It has secrets, and so no `Debug`.
#[derive(Serialize, Deserialize, PartialEq)]
pub(super) struct Decrypted {
    pub(super) identity: Identity,
    pod: Value,
    files: BTreeMap<String, EncodedFile>,
}

#[derive(Serialize, Deserialize, PartialEq)]
struct EncodedFile {
    mode: u32,
    /// In base64.
    content: String,
}

impl Decrypted {
    fn new(identity: &Identity, resolved: &Resolved) -> Self {
        let encode = |file: &File| EncodedFile { mode: file.mode, content: BASE64.encode(&file.content) };
        let files = resolved.files.iter().map(|(path, file)| (path.clone(), encode(file))).collect();
        Self { identity: identity.clone(), pod: resolved.pod.clone(), files }
    }

    pub(super) fn parse(text: &[u8]) -> Result<Self, serde_json::Error> {
        serde_json::from_slice(text)
    }
}

pub(super) struct SavedPod {
    pub(super) identity: Identity,
    /// Newest first.
    pub(super) generations: Vec<Generation>,
    store: Store,
    directory: PathBuf,
    manifest: PathBuf,
    node: String,
}

impl SavedPod {
    pub(super) fn new(directories: &Directories, identity: Identity, node: &str) -> Self {
        let key = identity.key();
        Self {
            store: Store::of_user_pod(directories.checkpoints.join(&key)),
            directory: directories.run.join(&key),
            manifest: directories.manifests.join(manifest(&identity)),
            generations: Vec::new(),
            identity,
            node: node.into(),
        }
    }

    /// Loads all pods that have a valid generation.
    pub(super) fn load_all(directories: &Directories, node: &str, key: &NodeKey) -> io::Result<Vec<Self>> {
        let mut all = Vec::new();
        for name in store::file_names(&directories.checkpoints)? {
            let store = Store::of_user_pod(directories.checkpoints.join(&name));
            let found = store.generations()?;
            let decrypt = |generation: &Generation| decrypt(&store, key, node, &name, generation).ok();
            let Some(decrypted) = found.valid.iter().find_map(decrypt) else {
                tracing::warn!(name, errors = ?found.errors, "ignoring a pod without a valid checkpoint");
                continue;
            };
            let mut saved = Self::new(directories, decrypted.identity, node);
            saved.refresh(key)?;
            all.push(saved);
        }
        Ok(all)
    }

    /// The directory of the pod's volumes while its checkpoint is active.
    pub(super) fn directory(&self) -> String {
        self.directory.display().to_string()
    }

    /// Whether the kubelet has the checkpoint. The link is broken after a restart of the node.
    pub(super) fn is_active(&self) -> bool {
        self.manifest.exists()
    }

    fn refresh(&mut self, key: &NodeKey) -> io::Result<()> {
        let Generations { valid, mut errors } = self.store.generations()?;
        self.generations.clear();
        for generation in valid {
            match self.decrypt(key, &generation) {
                Ok(_) => self.generations.push(generation),
                Err(error) => errors.push(error),
            }
        }
        for error in errors {
            tracing::warn!(pod = %self.identity, "ignoring a damaged checkpoint: {error}");
        }
        Ok(())
    }

    fn decrypt(&self, key: &NodeKey, generation: &Generation) -> Result<Decrypted, String> {
        let decrypted = decrypt(&self.store, key, &self.node, &self.identity.key(), generation)?;
        if decrypted.identity == self.identity {
            Ok(decrypted)
        } else {
            Err(format!("{}: it belongs to {}", generation.name, decrypted.identity))
        }
    }

    /// Saves a pod, unless the newest generation has the same content. Returns the name of a new generation.
    pub(super) fn save(
        &mut self,
        key: &NodeKey,
        of: &Origin,
        resolved: &Resolved,
    ) -> io::Result<Option<String>> {
        let decrypted = Decrypted::new(&self.identity, resolved);
        let newest = self.generations.first().and_then(|newest| self.decrypt(key, newest).ok());
        if newest.as_ref() == Some(&decrypted) {
            return Ok(None);
        }
        let text = serde_json::to_vec(&decrypted)?;
        let encrypted = key.encrypt(&context(&self.node, &self.identity.key(), of), text)?;
        let files = Content::from([(SEALED.to_owned(), File { content: encrypted, mode: 0o600 })]);
        let name = self.store.save(of, &files, None)?;
        self.refresh(key)?;
        Ok(Some(name))
    }

    /// Gives the newest valid generation to the kubelet. Returns its name.
    pub(super) fn place(&mut self, key: &NodeKey) -> io::Result<String> {
        self.refresh(key)?;
        let newest = self.generations.first();
        let newest =
            newest.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "no checkpoint is valid"))?;
        let Decrypted { pod, files: volumes, .. } = self.decrypt(key, newest).map_err(io::Error::other)?;

        let group = pod.pointer("/spec/securityContext/fsGroup").and_then(Value::as_u64);
        let group = group.and_then(|group| u32::try_from(group).ok());
        files::remove(&self.directory)?;
        store::create_private_directory(&self.directory)?;
        for (path, file) in &volumes {
            let path = self.directory.join(path);
            let content = BASE64.decode(&file.content).map_err(io::Error::other)?;
            store::create_file(&path, &content, file.mode | group.map_or(0, |_| GROUP_READABLE))?;
            if group.is_some() {
                chown(&path, None, group)?;
            }
        }
        let manifest = self.directory.join("pod.json");
        files::write_private(&manifest, &serde_json::to_vec(&pod)?)?;
        // Last, since the kubelet starts the pod at once.
        files::link(&self.manifest, &manifest)?;
        Ok(newest.name.clone())
    }

    /// Takes the checkpoint from the kubelet.
    pub(super) fn withdraw(&self) -> io::Result<()> {
        files::remove(&self.manifest)
    }

    /// Removes the decrypted files. The checkpoint's containers must have ended.
    pub(super) fn remove_decrypted(&self) -> io::Result<()> {
        files::remove(&self.directory)
    }

    pub(super) fn remove(&mut self) -> io::Result<()> {
        self.withdraw()?;
        self.generations.clear();
        self.store.remove()
    }
}

/// Returns what a generation belongs to, so that it cannot replace that of another pod, node or time.
fn context(node: &str, key: &str, of: &Origin) -> Vec<u8> {
    format!("kayak checkpoint\n{node}\n{key}\n{}\n{}\n{}", of.pod, of.uid, of.created_at).into_bytes()
}

fn decrypt(
    store: &Store,
    key: &NodeKey,
    node: &str,
    directory: &str,
    generation: &Generation,
) -> Result<Decrypted, String> {
    let name = &generation.name;
    let encrypted = store.read(name).map_err(|error| format!("{name}: {error}"))?;
    let text = key.decrypt(&context(node, directory, &generation.of), &encrypted);
    let text = text.ok_or_else(|| format!("{name}: it was not encrypted with this node's key"))?;
    Decrypted::parse(&text).map_err(|error| format!("{name}: {error}"))
}

/// Removes links to checkpoints that were active before the node restarted.
pub(super) fn remove_broken_links(manifests: &Path) -> io::Result<()> {
    for name in store::file_names(manifests)? {
        let path = manifests.join(name);
        if path.is_symlink() && !path.exists() {
            files::remove(&path)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
