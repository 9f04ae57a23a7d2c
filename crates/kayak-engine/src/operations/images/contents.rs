//! The images in an archive: their names and their platforms.

mod strings;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use kayak_bundle::{architecture, is_own_image};
use kayak_core::config::image_name::{NotAnImageName, normalize};
use serde::Deserialize;
use serde_json::Value;

/// The files from which containerd reads names: the index of an OCI layout and the list of `docker save`. It ignores names
/// in nested indexes (`core/transfer/local/import.go`).
pub(super) const OCI_INDEX: &str = "index.json";
pub(super) const DOCKER_MANIFEST: &str = "manifest.json";
/// With this file, containerd reads [`OCI_INDEX`].
const OCI_LAYOUT: &str = "oci-layout";
const NAME: &str = "io.containerd.image.name";
/// A whole name or only a tag.
const OCI_NAME: &str = "org.opencontainers.image.ref.name";
/// How much JSON is searched for platforms.
const MOST_JSON: usize = 64 << 20;

/// Why images are refused.
#[derive(Debug, thiserror::Error)]
pub enum Unusable {
    #[error("it has an image named `{0}`, and `kayak.local` is for the cluster's own images")]
    Reserved(String),
    #[error(transparent)]
    Name(#[from] NotAnImageName),
    #[error("no image in it has a name")]
    Nameless,
    #[error("`{name}` is for {platforms}, and the nodes are linux/{}", architecture::own())]
    Platform { name: String, platforms: String },
    #[error("it is neither an OCI layout nor what `docker save` writes")]
    NoIndex,
    #[error("it is compressed with {0}")]
    Compression(&'static str),
    #[error("it has more than {0}")]
    TooLarge(String),
    #[error("it is truncated, damaged, or no image archive: {0}")]
    Malformed(String),
}

impl From<Unusable> for io::Error {
    fn from(reason: Unusable) -> Self {
        Self::other(reason)
    }
}

#[derive(Default)]
pub(super) struct Contents {
    is_layout: bool,
    oci_index: Option<Value>,
    docker_manifest: Option<Value>,
    blobs: BTreeMap<PathBuf, Blob>,
    json_bytes: usize,
}

/// An index, a manifest, or the configuration of an image.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Blob {
    manifests: Vec<Descriptor>,
    config: Descriptor,
    os: String,
    architecture: String,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Descriptor {
    digest: String,
}

/// An entry of an index: its names, and the file that describes it.
type Image = (Vec<String>, PathBuf);

impl Contents {
    pub(super) fn add(&mut self, path: &Path, content: &[u8]) -> Result<(), Unusable> {
        match path.to_str() {
            Some(OCI_LAYOUT) => self.is_layout = true,
            Some(OCI_INDEX) => self.oci_index = Some(parse_index(content)?),
            Some(DOCKER_MANIFEST) => self.docker_manifest = Some(parse_index(content)?),
            _ if self.json_bytes < MOST_JSON => {
                // Layers are no JSON.
                if let Ok(blob) = serde_json::from_slice(content) {
                    self.json_bytes += content.len();
                    self.blobs.insert(path.into(), blob);
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Returns path and content of the index that containerd will read, with normalized names. `given` names all images.
    pub(super) fn into_index(mut self, given: Option<&str>) -> Result<(&'static str, String), Unusable> {
        let (path, index) = if self.is_layout {
            (OCI_INDEX, self.oci_index.take())
        } else {
            (DOCKER_MANIFEST, self.docker_manifest.take())
        };
        let mut index = index.ok_or(Unusable::NoIndex)?;
        let entries = if self.is_layout { index.get_mut("manifests") } else { Some(&mut index) };
        let mut files_by_name = BTreeMap::<_, Vec<_>>::new();
        for entry in entries.and_then(Value::as_array_mut).ok_or(Unusable::NoIndex)? {
            let (names, file) = if self.is_layout { name_oci_image(entry) } else { docker_image(entry) }?;
            for name in names.into_iter().chain(given.map(str::to_owned)) {
                files_by_name.entry(name).or_default().push(file.clone());
            }
        }
        if files_by_name.is_empty() {
            return Err(Unusable::Nameless);
        }
        for (name, files) in files_by_name {
            if is_own_image(&name) {
                return Err(Unusable::Reserved(name));
            }
            // containerd would store such an image without unpacking it.
            let platforms = self.platforms(files);
            if !platforms.is_empty() && !platforms.iter().any(|platform| runs_here(platform)) {
                return Err(Unusable::Platform { name, platforms: Vec::from_iter(platforms).join(", ") });
            }
        }
        Ok((path, index.to_string()))
    }

    /// Returns the platforms of the images that the files lead to, as far as the archive has them.
    fn platforms(&self, mut files: Vec<PathBuf>) -> BTreeSet<String> {
        let (mut seen, mut platforms) = (BTreeSet::new(), BTreeSet::new());
        while let Some(file) = files.pop() {
            let Some(blob) = self.blobs.get(&file).filter(|_| seen.insert(file)) else { continue };
            // Attestations have the platform `unknown`.
            if !matches!(blob.architecture.as_str(), "" | "unknown") {
                let os = if blob.os.is_empty() { "linux" } else { &blob.os };
                platforms.insert(format!("{os}/{}", blob.architecture).escape_debug().to_string());
            }
            files.extend(blob.manifests.iter().chain([&blob.config]).map(|part| blob_path(&part.digest)));
        }
        platforms
    }
}

fn parse_index(content: &[u8]) -> Result<Value, Unusable> {
    let malformed = |error: serde_json::Error| Unusable::Malformed(format!("its index is invalid: {error}"));
    match strings::strings(content).map_err(malformed)?.into_iter().find(|text| is_own_image(text)) {
        Some(name) => Err(Unusable::Reserved(name)),
        None => serde_json::from_slice(content).map_err(malformed),
    }
}

/// containerd stores the names of a layout as they are, and puts `import-DATE:` before a tag.
fn name_oci_image(entry: &mut Value) -> Result<Image, Unusable> {
    let file = blob_path(entry["digest"].as_str().unwrap_or_default());
    let Some(annotations) = entry.get_mut("annotations").and_then(Value::as_object_mut) else {
        return Ok((Vec::new(), file));
    };
    let text = |key| annotations.get(key).and_then(Value::as_str).filter(|text| !text.is_empty());
    let name = text(NAME).or(text(OCI_NAME).filter(|name| name.contains(['/', ':', '@'])));
    let name = name.map(normalize).transpose()?;
    match &name {
        Some(name) => annotations.insert(NAME.into(), name.as_str().into()),
        None => annotations.remove(OCI_NAME),
    };
    Ok((name.into_iter().collect(), file))
}

/// containerd normalizes these names itself.
fn docker_image(entry: &Value) -> Result<Image, Unusable> {
    // Go ignores the case of keys.
    let field =
        |name: &str| Some(entry.as_object()?.iter().find(|(key, _)| key.eq_ignore_ascii_case(name))?.1);
    let tags = field("RepoTags").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_str);
    Ok((
        tags.map(normalize).collect::<Result<_, _>>()?,
        field("Config").and_then(Value::as_str).unwrap_or_default().into(),
    ))
}

fn blob_path(digest: &str) -> PathBuf {
    format!("blobs/{}", digest.replace(':', "/")).into()
}

/// As containerd decides it: 64-bit processors also run the programs of their 32-bit predecessors.
fn runs_here(platform: &str) -> bool {
    match (architecture::own(), platform.strip_prefix("linux/")) {
        ("amd64", Some("386" | "i386" | "x86_64" | "x86-64")) | ("arm64", Some("arm" | "aarch64")) => true,
        (own, other) => other == Some(own),
    }
}
