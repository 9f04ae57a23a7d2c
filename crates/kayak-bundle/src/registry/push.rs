//! Makes the artifact of a bundle, and uploads it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write as _};

use oci_client::RegistryOperation;

use super::client::Client;
use super::{
    Access, BLOB_DIGEST, BLOB_SIZE, CONFIG_TYPE, LAYER_TYPE, Reference, RegistryError, Transfer,
    TransferEvent, TransferListener,
};
use crate::archive;
use crate::bundle::Bundle;
use crate::digest::{Digest, Hashing};
use crate::files::{self, FileError};
use crate::layout::{Descriptor, Index, MANIFEST_TYPE, Manifest};

/// A compressed bundle in temporary files. One kayak always makes the same artifact of a bundle, so a release knows the digest
/// before anything is pushed.
#[derive(Debug)]
pub struct Artifact {
    manifest: Vec<u8>,
    blobs: Vec<(Descriptor, File)>,
}

impl Artifact {
    /// Compresses a bundle, and verifies it on the way.
    pub fn of(bundle: &Bundle) -> Result<Self, RegistryError> {
        let index = Index::new(bundle.images().iter().map(|image| image.descriptor.clone()).collect());
        let index = serde_json::to_vec(&index).map_err(RegistryError::Describe)?;
        let config = temporary_blob(bundle, CONFIG_TYPE, |out| out.write_all(&index))
            .map_err(|source| FileError::Write { path: bundle.directory().to_owned(), source })?;
        let distinct: BTreeMap<_, _> = bundle.blobs().map(|blob| (&blob.digest, blob)).collect();
        let mut blobs =
            distinct.into_values().map(|blob| compress(bundle, blob)).collect::<Result<Vec<_>, _>>()?;
        let manifest = Manifest {
            schema_version: 2,
            media_type: MANIFEST_TYPE.to_owned(),
            config: config.0.clone(),
            layers: blobs.iter().map(|(layer, _)| layer.clone()).collect(),
            annotations: BTreeMap::new(),
        };
        blobs.push(config);
        Ok(Self { manifest: serde_json::to_vec(&manifest).map_err(RegistryError::Describe)?, blobs })
    }

    /// Returns the reference by digest that the artifact has after a push. Fails if `target` names another digest.
    pub fn reference(&self, target: &Reference) -> Result<Reference, RegistryError> {
        let found = Digest::of(&self.manifest);
        match target.0.digest() {
            Some(expected) if expected != found.to_string() => {
                Err(RegistryError::OtherDigest { expected: expected.to_owned(), found })
            }
            _ => Ok(target.with_digest(&found)),
        }
    }

    /// Uploads the blobs that the repository lacks, and then the manifest.
    pub fn push(
        self,
        target: &Reference,
        access: &Access,
        events: &TransferListener,
    ) -> Result<Transfer, RegistryError> {
        let reference = self.reference(target)?;
        let Self { manifest, blobs } = self;
        let client = Client::log_in(target, access, RegistryOperation::Push)?;
        let mut missing = Vec::new();
        for (blob, content) in blobs {
            if !client.has(&blob.digest)? {
                missing.push((blob, content));
            }
        }
        let bytes = missing.iter().map(|(blob, _)| blob.size).sum();
        events(TransferEvent::Started { bytes });
        for (blob, content) in missing {
            client.upload(&blob, content, events)?;
        }
        client.put_manifest(&manifest)?;
        Ok(Transfer { reference, bytes })
    }
}

fn compress(bundle: &Bundle, blob: &Descriptor) -> Result<(Descriptor, File), RegistryError> {
    let mut content = Hashing::new(files::open(&bundle.layout.blob_path(&blob.digest))?);
    let (mut layer, file) = temporary_blob(bundle, LAYER_TYPE, |out| {
        let mut encoder = archive::encoder(out)?;
        io::copy(&mut content, &mut encoder)?;
        encoder.finish().map(drop)
    })
    .map_err(|source| RegistryError::Compress { blob: blob.digest.clone(), source })?;
    if content.finish() != (blob.digest.clone(), blob.size) {
        return Err(RegistryError::DamagedBundle { blob: blob.digest.clone() });
    }
    layer.annotations =
        [(BLOB_DIGEST.to_owned(), blob.digest.to_string()), (BLOB_SIZE.to_owned(), blob.size.to_string())]
            .into();
    Ok((layer, file))
}

/// Returns a file without a name, ready to be read. It is next to the bundle, because `/tmp` may be in memory.
fn temporary_blob(
    bundle: &Bundle,
    media_type: &str,
    write: impl FnOnce(&mut Hashing<&File>) -> io::Result<()>,
) -> io::Result<(Descriptor, File)> {
    let mut file = tempfile::tempfile_in(bundle.directory())?;
    let mut out = Hashing::new(&file);
    write(&mut out)?;
    let (digest, size) = out.finish();
    file.rewind()?;
    let media_type = media_type.to_owned();
    Ok((Descriptor { media_type, digest, size, annotations: BTreeMap::new(), platform: None }, file))
}
