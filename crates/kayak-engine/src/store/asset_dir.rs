//! Asset directories: what `kayak render` writes and `kayak start` reads, hand edits included.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Write as _};

use fs_err as fs;
use fs_err::os::unix::fs::{OpenOptionsExt as _, symlink};

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::cluster::Cluster;
use kayak_core::pki::{KeyStore, Pair, RegistryKeys, S3_CREDENTIALS, Secret};
use kayak_core::render::assets::{
    Assets, AssetsError, CLUSTER_FILE, Content, Edited, KUBECONFIG, RENDERED, Rendered, SUPER_KUBECONFIG,
    is_secret,
};
use kayak_system::durable::sync_directory;

/// The name of every file until it is complete. It is in the top directory, where no asset or edit is expected, and always
/// the same, so that the next run replaces it.
const UNFINISHED: &str = ".unfinished";

#[derive(Debug, thiserror::Error)]
pub enum AssetDirError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("`{path}` is no asset directory")]
    Assets { path: Utf8PathBuf, source: AssetsError },
}

/// One change of an asset directory.
pub struct Write {
    /// Below the directory.
    pub path: String,
    /// `None` removes the file.
    pub content: Option<Content>,
}

impl Write {
    /// Makes the change atomically.
    pub fn carry_out(&self, dir: &Utf8Path) -> io::Result<()> {
        let path = dir.join(&self.path);
        let parent = path.parent().unwrap_or(dir);
        create_private(parent)?;
        match &self.content {
            Some(content) => write_content(dir, &path, content, is_secret(&self.path))?,
            None => fs::remove_file(&path)?,
        }
        // The order of the changes must hold after a power loss, too.
        sync_directory(parent.as_ref())
    }
}

/// Writes all missing and changed assets; directories have the mode 0700, secrets 0600. Removes files of an earlier
/// rendering that are no longer rendered.
pub fn write(dir: &Utf8Path, assets: &Assets) -> Result<(), AssetDirError> {
    create_private(dir)?;
    Ok(writes(dir, assets)?.iter().try_for_each(|write| write.carry_out(dir))?)
}

/// Returns the changes that [`write`] makes, in order. An interruption between any two leaves no file that looks like an
/// edit: until the last change, the digests of both renderings are recorded.
pub fn writes(dir: &Utf8Path, assets: &Assets) -> Result<Vec<Write>, AssetDirError> {
    let there = read_files(dir)?;
    let stale = stale_among(&there, assets);
    let mut writes = Vec::new();
    if stale.iter().any(|path| path != RENDERED) {
        let either = rendered(&there).or(&assets.rendered());
        let either = Content::File(serde_json::to_vec_pretty(&either).unwrap_or_default());
        writes.push(Write { path: RENDERED.into(), content: Some(either) });
    }
    let desired = |path: &str| assets.files.get(path).cloned();
    let mut others: Vec<_> = stale.iter().filter(|path| *path != RENDERED).collect();
    // A machine that takes a cluster over counts as joined until it has all keys.
    others.sort_by_key(|path| *path == CLUSTER_FILE && there.contains_key(CLUSTER_FILE));
    writes.extend(others.into_iter().map(|path| Write { path: path.clone(), content: desired(path) }));
    if let Some(content) = desired(RENDERED).filter(|_| !stale.is_empty()) {
        writes.push(Write { path: RENDERED.into(), content: Some(content) });
    }
    Ok(writes)
}

/// Returns the files that [`write`] would write or remove.
pub fn stale(dir: &Utf8Path, assets: &Assets) -> Result<Vec<String>, AssetDirError> {
    Ok(stale_among(&read_files(dir)?, assets))
}

fn stale_among(there: &BTreeMap<String, Content>, assets: &Assets) -> Vec<String> {
    let obsolete = there.keys().filter(|path| is_ours(path) && !assets.files.contains_key(*path));
    let differ = assets.files.iter().filter(|(path, content)| there.get(*path) != Some(*content));
    differ.map(|(path, _)| path).chain(obsolete).cloned().collect()
}

/// Returns the manual edits of an asset directory.
pub fn edited(dir: &Utf8Path) -> Result<Edited, AssetDirError> {
    let there = read_files(dir)?;
    // Without recorded digests, edits cannot be recognised.
    Ok(if there.contains_key(RENDERED) { rendered(&there).edited(&there) } else { Edited::new() })
}

fn rendered(there: &BTreeMap<String, Content>) -> Rendered {
    match there.get(RENDERED) {
        Some(Content::File(bytes)) => serde_json::from_slice(bytes).unwrap_or_default(),
        Some(Content::Link(_)) | None => Rendered::default(),
    }
}

/// Returns whether a directory is absent, empty or an earlier rendering.
pub fn is_free(dir: &Utf8Path) -> Result<bool, AssetDirError> {
    let files = read_files(dir)?;
    Ok(files.is_empty() || files.contains_key(CLUSTER_FILE))
}

/// Whether a rendering may replace the file. All others are the user's.
fn is_ours(path: &str) -> bool {
    ["auth/", "bootstrap-manifests/", "bootstrap-secrets/", "manifests/", "nodes/", "registries/", "tls/"]
        .iter()
        .any(|dir| path.starts_with(dir))
}

fn create_private(dir: &Utf8Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    let created = std::fs::DirBuilder::new().recursive(true).mode(0o700).create(dir);
    created
        .map_err(|error| io::Error::new(error.kind(), format!("failed to create directory `{dir}`: {error}")))
}

/// Replaces a file atomically.
fn write_content(dir: &Utf8Path, path: &Utf8Path, content: &Content, secret: bool) -> io::Result<()> {
    let temporary = dir.join(UNFINISHED);
    match fs::remove_file(&temporary) {
        Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    match content {
        Content::File(bytes) => {
            let mode = if secret { 0o600 } else { 0o644 };
            let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(&temporary)?;
            file.write_all(bytes)?;
            file.sync_all()?;
        }
        Content::Link(target) => symlink(target, &temporary)?,
    }
    fs::rename(&temporary, path)
}

/// Returns the path of kayak's own kubeconfig, see [`Assets::kubeconfig`].
pub fn kubeconfig(dir: &Utf8Path) -> Utf8PathBuf {
    let own = dir.join(SUPER_KUBECONFIG);
    if own.exists() { own } else { dir.join(KUBECONFIG) }
}

pub fn read(dir: &Utf8Path) -> Result<Assets, AssetDirError> {
    Assets::from_files(read_files(dir)?)
        .map_err(|source| AssetDirError::Assets { path: dir.to_owned(), source })
}

/// Reads the cluster of an asset directory. An interrupted rendering may have none.
pub fn read_cluster(dir: &Utf8Path) -> Result<Option<Cluster>, AssetDirError> {
    let path = dir.join(CLUSTER_FILE);
    let facts = match fs::read(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        facts => facts?,
    };
    let cluster = kayak_core::base::format::read(&facts).map_err(AssetsError::Cluster);
    cluster.map(Some).map_err(|source| AssetDirError::Assets { path: dir.to_owned(), source })
}

/// Reads the keys and certificates of an asset directory; an absent one holds none.
pub fn read_keys(dir: &Utf8Path) -> Result<KeyStore, AssetDirError> {
    let credentials = dir.join(S3_CREDENTIALS);
    Ok(KeyStore {
        registries: read_registries(dir)?,
        s3_credentials: credentials
            .exists()
            .then(|| fs::read_to_string(&credentials))
            .transpose()?
            .map(Secret::new),
        ..read_tls(&dir.join("tls"))?
    })
}

/// Reads the directory `tls` of assets, or a controller's copy of the CAs and shared keys.
pub fn read_tls(dir: &Utf8Path) -> Result<KeyStore, AssetDirError> {
    read_texts(dir).map(keys_of)
}

/// Makes a key store of the texts of files in `tls`, by their names.
pub fn keys_of(mut texts: BTreeMap<String, String>) -> KeyStore {
    let mut take = |name: &str| texts.remove(name);
    let account = take("service-account.pub").zip(take("service-account.key"));
    let mut store = KeyStore {
        encryption_key: take("encryption.key").map(Secret::new),
        service_account: account.map(|(certificate, key)| Pair { certificate, key: Secret::new(key) }),
        ..KeyStore::default()
    };
    for (name, key) in &texts {
        let Some(id) = name.strip_suffix(".key") else { continue };
        if let Some(certificate) = texts.get(&format!("{id}.crt")) {
            let pair = Pair { certificate: certificate.clone(), key: Secret::new(key.clone()) };
            store.pairs.insert(id.to_owned(), pair);
        }
    }
    store
}

/// Reads the CAs and passwords of registries.
fn read_registries(dir: &Utf8Path) -> Result<BTreeMap<String, RegistryKeys>, AssetDirError> {
    let mut registries: BTreeMap<String, RegistryKeys> = BTreeMap::new();
    for (file, text) in read_texts(&dir.join("registries"))? {
        if let Some(name) = file.strip_suffix(".crt") {
            registries.entry(name.to_owned()).or_default().ca = Some(text);
        } else if let Some(name) = file.strip_suffix(".key") {
            registries.entry(name.to_owned()).or_default().password = Some(Secret::new(text));
        }
    }
    Ok(registries)
}

fn read_texts(dir: &Utf8Path) -> Result<BTreeMap<String, String>, AssetDirError> {
    let texts = read_files(dir)?.into_iter().filter_map(|(name, content)| match content {
        Content::File(bytes) => Some((name, String::from_utf8_lossy(&bytes).into_owned())),
        Content::Link(_) => None,
    });
    Ok(texts.collect())
}

pub(crate) fn read_files(dir: &Utf8Path) -> io::Result<BTreeMap<String, Content>> {
    let mut files = BTreeMap::new();
    let mut pending = vec![dir.to_owned()];
    while let Some(current) = pending.pop() {
        let entries = match current.read_dir_utf8() {
            Err(error) if error.kind() == ErrorKind::NotFound && current == dir => return Ok(files),
            Err(error) => {
                return Err(io::Error::new(error.kind(), format!("failed to read `{current}`: {error}")));
            }
            Ok(entries) => entries,
        };
        for entry in entries {
            let entry = entry?;
            if entry.file_name() == UNFINISHED {
                continue;
            }
            let (path, kind) = (entry.path().to_owned(), entry.file_type()?);
            let content = if kind.is_dir() {
                pending.push(path);
                continue;
            } else if kind.is_symlink() {
                Content::Link(path.read_link_utf8()?.into_string())
            } else {
                Content::File(fs::read(&path)?)
            };
            let name = path.strip_prefix(dir).unwrap_or(&path).to_string();
            files.insert(name, content);
        }
    }
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_files_are_ignored_and_replaced() {
        let scratch = tempfile::tempdir().unwrap();
        let dir = Utf8Path::from_path(scratch.path()).unwrap();
        let write = |path: &str| Write { path: path.into(), content: Some(Content::File(b"whole".to_vec())) };
        write("manifests/a.yaml").carry_out(dir).unwrap();
        fs::write(dir.join(UNFINISHED), "hal").unwrap();
        assert_eq!(read_files(dir).unwrap().into_keys().collect::<Vec<_>>(), ["manifests/a.yaml"]);
        write("manifests/b.yaml").carry_out(dir).unwrap();
        assert_eq!(read_files(dir).unwrap().len(), 2);
        assert!(!dir.join(UNFINISHED).exists());
    }
}
