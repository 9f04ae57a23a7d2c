//! Downloads an artifact, and makes it the bundle.

use std::collections::BTreeSet;
use std::io::{self, Read as _, Seek as _};

use camino::{Utf8Path, Utf8PathBuf};
use oci_client::RegistryOperation;

use super::client::Client;
use super::{
    Access, BLOB_DIGEST, BLOB_SIZE, CONFIG_TYPE, LAYER_TYPE, Reference, RegistryError, Transfer,
    TransferEvent, TransferListener,
};
use crate::architecture;
use crate::bundle::Bundle;
use crate::digest::{Digest, Hashing};
use crate::files::{self, FileError, Lock};
use crate::layout::{Descriptor, Index, Layout, Manifest};
use crate::previous;

/// A layer of the artifact, with the digest and the size of the blob that it decompresses to.
struct Layer {
    compressed: Descriptor,
    digest: Digest,
    size: u64,
}

impl Bundle {
    /// Replaces the bundle in a directory with one from a registry, as a whole and only if every digest is right. Downloads
    /// only the blobs that are neither in that bundle, nor in the one before, nor left from an interrupted pull.
    pub fn pull(
        source: &Reference,
        access: &Access,
        directory: &Utf8Path,
        events: &TransferListener,
    ) -> Result<Transfer, RegistryError> {
        let _lock = Lock::beside(directory, || events(TransferEvent::Waiting))?;
        let client = &Client::log_in(source, access, RegistryOperation::Pull)?;
        let manifest = client.manifest()?;
        let (config, layers) = parse(&manifest)?;
        let index = download_index(client, &config)?;

        let partial = Utf8PathBuf::from(format!("{directory}.partial"));
        let layout = Layout::at(&partial);
        layout.create()?;
        let missing = link_present(&layers, &layout, directory)?;
        let bytes = missing.iter().map(|layer| layer.compressed.size).fold(0, u64::saturating_add);
        events(TransferEvent::Started { bytes });
        for layer in missing {
            download_layer(client, layer, &partial, events)?;
        }

        layout.commit(&index)?;
        layout.remove_blobs_except(&used_blobs(&partial, &layers)?)?;
        previous::keep(directory, &index.manifests)?;
        files::commit_directory(&partial, directory)?;
        Ok(Transfer { reference: source.with_digest(&Digest::of(&manifest)), bytes })
    }
}

fn foreign(problem: String) -> RegistryError {
    RegistryError::Foreign { problem }
}

/// Returns the config and the layers of a manifest.
fn parse(manifest: &[u8]) -> Result<(Descriptor, Vec<Layer>), RegistryError> {
    let Manifest { config, layers, .. } = serde_json::from_slice(manifest)
        .map_err(|error| foreign(format!("its manifest is invalid: {error}")))?;
    if config.media_type != CONFIG_TYPE {
        return Err(foreign(format!("its type is `{}`", config.media_type)));
    }
    let layer = |compressed: Descriptor| {
        let annotation = |name: &str| compressed.annotations.get(name);
        let digest = annotation(BLOB_DIGEST).and_then(|text| Digest::try_from(text.clone()).ok());
        match (digest, annotation(BLOB_SIZE).and_then(|text| text.parse().ok())) {
            (Some(digest), Some(size)) if compressed.media_type == LAYER_TYPE => {
                Ok(Layer { compressed, digest, size })
            }
            _ => Err(foreign(format!("layer `{}` is not a compressed blob", compressed.digest))),
        }
    };
    Ok((config, layers.into_iter().map(layer).collect::<Result<_, _>>()?))
}

fn download_index(client: &Client, config: &Descriptor) -> Result<Index, RegistryError> {
    let mut content = Vec::new();
    client.download(config, &mut content, |_| ())?;
    let index: Index = serde_json::from_slice(&content)
        .map_err(|error| foreign(format!("its index is invalid: {error}")))?;
    match architecture::foreign(&index.manifests) {
        Some(architecture) => Err(RegistryError::Architecture { architecture }),
        None => Ok(index),
    }
}

/// Links the intact blobs of this machine into `layout`, and returns the layers of the other ones.
fn link_present<'a>(
    layers: &'a [Layer],
    layout: &Layout,
    bundle: &Utf8Path,
) -> Result<Vec<&'a Layer>, FileError> {
    let sources = [Layout::at(bundle), Layout::at(&previous::place(bundle))];
    let mut missing = Vec::new();
    'layers: for layer in layers {
        let path = layout.blob_path(&layer.digest);
        if is_intact(&path, layer)? {
            continue;
        }
        files::remove(&path)?;
        for source in sources.iter().map(|source| source.blob_path(&layer.digest)) {
            if is_intact(&source, layer)? {
                previous::link(&source, &path)?;
                continue 'layers;
            }
        }
        missing.push(layer);
    }
    Ok(missing)
}

fn is_intact(path: &Utf8Path, layer: &Layer) -> Result<bool, FileError> {
    if !path.exists() {
        return Ok(false);
    }
    let mut content = Hashing::new(files::open(path)?);
    io::copy(&mut content, &mut io::sink())
        .map_err(|source| FileError::Read { path: path.to_owned(), source })?;
    Ok(content.finish() == (layer.digest.clone(), layer.size))
}

fn download_layer(
    client: &Client,
    layer: &Layer,
    directory: &Utf8Path,
    events: &TransferListener,
) -> Result<(), RegistryError> {
    // Only verified bytes reach the decompressor.
    let mut compressed = tempfile::tempfile_in(directory)
        .map_err(|source| FileError::Write { path: directory.to_owned(), source })?;
    client.download(&layer.compressed, &compressed, |bytes| events(TransferEvent::Advanced { bytes }))?;
    let blob = Layout::at(directory).add_with("", |out| {
        compressed.rewind()?;
        io::copy(&mut zstd::Decoder::new(&compressed)?.take(layer.size), out).map(drop)
    })?;
    if (&blob.digest, blob.size) == (&layer.digest, layer.size) {
        Ok(())
    } else {
        Err(RegistryError::DamagedArtifact { blob: layer.compressed.digest.clone() })
    }
}

/// Returns the blobs of the bundle in a directory. Fails unless each is one of the layers, which were verified.
fn used_blobs(directory: &Utf8Path, layers: &[Layer]) -> Result<BTreeSet<Digest>, RegistryError> {
    let bundle = Bundle::open(directory).map_err(RegistryError::Open)?;
    let verified = |blob: &Descriptor| {
        if layers.iter().any(|layer| (&layer.digest, layer.size) == (&blob.digest, blob.size)) {
            Ok(blob.digest.clone())
        } else {
            Err(foreign(format!("it lacks blob `{}`", blob.digest)))
        }
    };
    bundle.blobs().map(verified).collect()
}
