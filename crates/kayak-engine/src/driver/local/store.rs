//! A containerd root with the bundle's images, unpacked once and hard-linked into each node.
//!
//! Unpacking takes seconds per node, and the result is always the same: blobs are named by their digest, and a committed
//! snapshot is only ever a lower layer. So nodes share these files, in the page cache too. containerd's two databases
//! are copied; they contain no absolute paths.

mod running;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::process::Stdio;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_bundle::{ArchiveError, Bundle, Image};
use kayak_core::base::paths::CONTAINERD_DATABASES;
use rustix::fs::FlockOperation;
use serde_json::Value;

use super::cgroup::Hierarchies;
use super::command::{self, CommandError};
use super::container::{Overlay, Runc};
use super::{LocalError, disk, image, oci, paths};

/// The shared parts of containerd's root. All else belongs to one node, such as containerd's own UUID.
const PARTS: [&str; 3] = [
    "io.containerd.content.v1.content",
    "io.containerd.metadata.v1.bolt",
    "io.containerd.snapshotter.v1.overlayfs",
];

/// The file in a node's store with the bundle's images, by tag and digest, one per line.
const IMAGES: &str = "kayak-images";

/// Raise this when [`IMPORT`] gives images other names or labels: existing stores are prepared again.
const FORM: &str = "2";

/// The script that runs in the container.
const IMPORT: &str = include_str!("store/import.sh");

/// The parent control group of the containers that prepare stores.
const GROUP: &str = "kayak/.store";

#[derive(Debug, thiserror::Error)]
pub(super) enum StoreError {
    #[error(transparent)]
    Local(#[from] LocalError),
    #[error("the bundle has no node image")]
    NoNodeImage,
    #[error("failed to read the ID of image `{image}`")]
    Id { image: String, source: io::Error },
    #[error("failed to import the images into a store")]
    Import(#[source] CommandError),
    #[error("failed to pass the images to containerd: {output}")]
    Send { output: String, source: ArchiveError },
    #[error("containerd fails: {0}")]
    Rejected(String),
}

#[derive(Debug, Clone)]
pub(super) struct Store {
    directory: Utf8PathBuf,
    /// All images, by tag and digest.
    images: BTreeSet<String>,
}

impl Store {
    /// Prepares the store of a bundle, unless the cache has it. Stores of other bundles are deleted.
    pub(super) async fn prepare(bundle: Bundle, cache: &Utf8Path) -> Result<Self, StoreError> {
        let cache = cache.to_owned();
        let begun = tokio::task::spawn_blocking(move || Preparation::begin(bundle, &cache));
        match begun.await.map_err(LocalError::Task)?? {
            Begun::Ready(store) => Ok(store),
            Begun::Missing(preparation) => {
                with_cgroup(preparation.import.cgroup.clone(), move || preparation.finish()).await
            }
        }
    }

    /// Links the store into a node's `/var`, unless the node has its own. Returns whether the node has all images then.
    pub(super) async fn link_into(&self, var: Utf8PathBuf) -> Result<bool, LocalError> {
        let store = self.clone();
        tokio::task::spawn_blocking(move || store.link(&var)).await.map_err(LocalError::Task)?
    }

    /// Adds the images of the bundle to a node's own store. The node must not run.
    pub(super) async fn import_into(
        &self,
        bundle: Bundle,
        cache: &Utf8Path,
        var: Utf8PathBuf,
    ) -> Result<(), StoreError> {
        let import = Import::new(bundle, cache, var.with_extension("import"))?;
        let images = self.images.clone();
        with_cgroup(import.cgroup.clone(), move || {
            let place = var.join("lib/containerd");
            disk::empty_directory(&import.scratch)?;
            import.run(&place)?;
            disk::remove(&import.scratch)?;
            Ok(write_images(&place, &images)?)
        })
        .await
    }

    fn link(&self, var: &Utf8Path) -> Result<bool, LocalError> {
        let place = var.join("lib/containerd");
        if place.exists() {
            return Ok(self.images.is_subset(&read_images(&place)?));
        }
        let partial = var.join("lib/containerd.partial");
        disk::remove(&partial)?;
        disk::create_directory(&var.join("lib"), 0o755)?;
        {
            let _lock = lock(&self.directory, FlockOperation::LockShared)?;
            disk::link_tree(&self.directory, &partial)?;
            for database in CONTAINERD_DATABASES {
                let own = partial.join(database);
                disk::remove(&own)?;
                fs::copy(self.directory.join(database), &own).map_err(LocalError::write(&own))?;
                sync(&own)?;
            }
        }
        write_images(&partial, &self.images)?;
        fs_err::rename(&partial, &place).map_err(LocalError::File)?;
        Ok(true)
    }
}

fn read_images(store: &Utf8Path) -> Result<BTreeSet<String>, LocalError> {
    let list = disk::read(&store.join(IMAGES))?.unwrap_or_default();
    Ok(String::from_utf8_lossy(&list).lines().map(str::to_owned).collect())
}

fn write_images(store: &Utf8Path, images: &BTreeSet<String>) -> Result<(), LocalError> {
    let list: Vec<_> = images.iter().map(String::as_str).collect();
    disk::write(&store.join(IMAGES), list.join("\n").as_bytes())
}

/// Runs blocking work whose container is in a control group, and removes the group. The container of a killed run may still
/// be ending in it.
async fn with_cgroup<T: Send + 'static>(
    group: String,
    work: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
) -> Result<T, StoreError> {
    let groups = Hierarchies::find()?;
    groups.kill(&group).await?;
    groups.remove(&group).await?;
    let done = tokio::task::spawn_blocking(work).await.map_err(LocalError::Task)?;
    groups.remove(&group).await?;
    groups.remove_if_empty(GROUP)?;
    groups.remove_if_empty(paths::CGROUP)?;
    done
}

fn sync(path: &Utf8Path) -> Result<(), LocalError> {
    File::open(path).and_then(|file| file.sync_all()).map_err(LocalError::write(path))
}

/// Locks the directory of all stores until the file is closed.
fn lock(store: &Utf8Path, operation: FlockOperation) -> Result<File, LocalError> {
    let directory = store.parent().unwrap_or(store);
    let failed = |source| LocalError::Lock { path: directory.to_owned(), source };
    let file = File::open(directory).map_err(failed)?;
    rustix::fs::flock(&file, operation).map_err(|error| failed(error.into()))?;
    Ok(file)
}

/// Node containers run on this image; no pod does.
fn is_node_image(reference: &str) -> bool {
    reference.starts_with("kayak.local/node:")
}

fn pod_images(bundle: &Bundle) -> impl Iterator<Item = &Image> {
    bundle.images().iter().filter(|image| !is_node_image(image.reference()))
}

fn full_name(image: &Image) -> String {
    format!("{}@{}", image.reference(), image.digest())
}

/// Returns the command that imports images from its standard input.
fn import_command<'a>(
    bundle: &Bundle,
    images: impl IntoIterator<Item = &'a Image>,
) -> Result<Vec<String>, StoreError> {
    let all = pod_images(bundle).map(full_name).collect::<Vec<_>>().join(" ");
    let mut command = ["bash", "-c", IMPORT, "import", &all].map(str::to_owned).to_vec();
    for image in images {
        let name = image.reference();
        command.extend([name.to_owned(), id(bundle, image)?, name.to_owned(), image.reference_by_digest()]);
    }
    Ok(command)
}

/// Returns the digest of an image's configuration, which is the kubelet's ID of the image.
fn id(bundle: &Bundle, image: &Image) -> Result<String, StoreError> {
    let failed = |source| StoreError::Id { image: image.reference().to_owned(), source };
    let manifest = bundle.directory().join("blobs/sha256").join(image.digest().hex());
    let manifest = fs::read(manifest).map_err(failed)?;
    let manifest: Value = serde_json::from_slice(&manifest).map_err(|error| failed(error.into()))?;
    let id = manifest["config"]["digest"].as_str().map(str::to_owned);
    id.ok_or_else(|| failed(io::ErrorKind::NotFound.into()))
}

enum Begun {
    Ready(Store),
    Missing(Preparation),
}

struct Preparation {
    store: Store,
    import: Import,
    _lock: File,
}

impl Preparation {
    fn begin(bundle: Bundle, cache: &Utf8Path) -> Result<Begun, StoreError> {
        let stores = cache.join("store");
        let store = Store {
            directory: stores.join(format!("{}-{FORM}", bundle.digest().hex())),
            images: pod_images(&bundle).map(full_name).collect(),
        };
        disk::create_directory(&stores, 0o755)?;
        let lock = lock(&store.directory, FlockOperation::LockExclusive)?;
        if store.directory.is_dir() {
            return Ok(Begun::Ready(store));
        }
        let import = Import::new(bundle, cache, format!("{}.partial", store.directory).into())?;
        Ok(Begun::Missing(Self { store, import, _lock: lock }))
    }

    fn finish(self) -> Result<Store, StoreError> {
        let scratch = &self.import.scratch;
        let stores = scratch.parent().unwrap_or(scratch);
        for name in disk::names(stores)? {
            disk::remove(&stores.join(name))?;
        }
        let made = scratch.join("containerd");
        disk::create_directory(&made, 0o700)?;
        self.import.run(&made)?;
        for name in disk::names(&made)? {
            if !PARTS.contains(&name.as_str()) {
                disk::remove(&made.join(name))?;
            }
        }
        let place = &self.store.directory;
        fs_err::rename(&made, place).map_err(LocalError::File)?;
        disk::remove(scratch)?;
        Ok(self.store)
    }
}

/// Unpacks the images of a bundle: containerd does it, in a container of the node image that ends with its input.
struct Import {
    bundle: Bundle,
    /// The unpacked node image.
    root: Utf8PathBuf,
    scratch: Utf8PathBuf,
    cgroup: String,
}

impl Import {
    fn new(bundle: Bundle, cache: &Utf8Path, scratch: Utf8PathBuf) -> Result<Self, StoreError> {
        let mut images = bundle.images().iter().map(Image::reference);
        let node_image = images.rfind(|image| is_node_image(image)).ok_or(StoreError::NoNodeImage)?;
        let root = paths::unpacked(cache).join(image::unpack(&bundle, cache, node_image)?);
        // Several imports may run at the same time.
        let cgroup = format!("{GROUP}/{}", paths::tag(scratch.as_str()));
        Ok(Self { bundle, root, scratch, cgroup })
    }

    /// Imports the images into a containerd root.
    fn run(&self, containerd: &Utf8Path) -> Result<(), StoreError> {
        let images: Vec<_> = pod_images(&self.bundle).collect();
        let program = import_command(&self.bundle, images.iter().copied())?;
        let overlay = Overlay::new(self.root.clone(), self.scratch.join("root"));
        overlay.reset()?;
        let container = oci::Container {
            root: &overlay.root(),
            host_name: "store",
            command: &program,
            env: &[],
            cgroup: &self.cgroup,
            own_network: true,
            memory_limit: None,
            binds: vec![(containerd.to_string(), "/var/lib/containerd".into(), true)],
        };
        let config = oci::config(&container, &oci::Host::look()?);
        let runc = Runc::of_image(&self.root, self.scratch.join("runc"));
        let command = runc.run("store", &self.scratch.join("bundle"), &overlay, &config)?;
        self.send(command, &images.iter().map(|image| image.reference()).collect::<Vec<_>>())
    }

    /// Runs the import with the images as its input.
    fn send(&self, command: tokio::process::Command, images: &[&str]) -> Result<(), StoreError> {
        let line = command::describe(&command);
        let log = self.scratch.join("import.log");
        let output = File::create(&log).and_then(|output| Ok((output.try_clone()?, output)));
        let (stdout, stderr) = output.map_err(LocalError::write(&log))?;
        let mut command = command.into_std();
        command.stdin(Stdio::piped()).stdout(stdout).stderr(stderr);
        let failed = |source| StoreError::Import(CommandError::Start { command: line.clone(), source });
        let mut child = command.spawn().map_err(failed)?;
        let sent = child.stdin.take().map(|stdin| {
            let mut stdin = io::BufWriter::with_capacity(1 << 20, stdin);
            self.bundle.archive(&mut stdin, images)?;
            stdin.flush().map_err(|source| ArchiveError::Write { source })
        });
        let failed = |source| StoreError::Import(CommandError::Streams { command: line.clone(), source });
        let status = child.wait().map_err(failed)?;
        let output = command::tail(&disk::read(&log)?.unwrap_or_default());
        if !status.success() {
            let failed = CommandError::Failed { command: line, status, stderr: output };
            return Err(StoreError::Import(failed));
        }
        match sent {
            Some(Err(source)) => Err(StoreError::Send { output, source }),
            _ => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use super::*;

    fn store(scratch: &Utf8Path) -> Store {
        let store = Store { directory: scratch.join("store/abc"), images: ["etcd:1".to_owned()].into() };
        for part in PARTS {
            disk::create_directory(&store.directory.join(part), 0o700).unwrap();
        }
        for database in CONTAINERD_DATABASES {
            disk::write(&store.directory.join(database), b"names").unwrap();
        }
        disk::write(&store.directory.join(PARTS[0]).join("blob"), b"bytes").unwrap();
        store
    }

    #[test]
    fn nodes_share_everything_but_the_databases() {
        let scratch = tempfile::tempdir().unwrap();
        let scratch = Utf8Path::from_path(scratch.path()).unwrap();
        let store = store(scratch);
        assert!(store.link(&scratch.join("var")).unwrap());
        let inodes = |path: &str| {
            let node = scratch.join("var/lib/containerd").join(path);
            [store.directory.join(path), node].map(|path| path.metadata().unwrap().ino())
        };
        let [old, new] = inodes("io.containerd.content.v1.content/blob");
        assert_eq!(old, new);
        for database in CONTAINERD_DATABASES {
            let [old, new] = inodes(database);
            assert_ne!(old, new);
        }
    }

    #[test]
    fn a_nodes_own_store_is_kept() {
        let scratch = tempfile::tempdir().unwrap();
        let scratch = Utf8Path::from_path(scratch.path()).unwrap();
        let store = store(scratch);
        // Left by an interrupted run.
        disk::create_directory(&scratch.join("var/lib/containerd.partial/x"), 0o755).unwrap();
        assert!(store.link(&scratch.join("var")).unwrap());
        assert!(store.link(&scratch.join("var")).unwrap());
        let newer = Store { images: ["etcd:2".to_owned()].into(), ..store };
        assert!(!newer.link(&scratch.join("var")).unwrap(), "the node lacks an image");
    }
}
