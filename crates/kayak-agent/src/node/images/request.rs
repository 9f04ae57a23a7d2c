//! Finds what a client of a registry asks for among the images of containerd. Decides only: blobs are read by the caller.

use kayak_core::render::registry::LOADED;
use kayak_cri::containerd::{Descriptor, Image};
use serde::Deserialize;

/// An index, its manifests, and their layers; one more for indexes of indexes.
const LEVELS: usize = 4;

/// A manifest or another blob, as in `/v2/example/web/manifests/latest?ns=docker.io`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Wanted {
    /// With the registry, such as `docker.io/example/web`.
    repository: String,
    /// A tag or a digest.
    reference: String,
}

impl Wanted {
    pub(super) fn parse(path: &str, query: &str) -> Option<Self> {
        let mut parts = path.strip_prefix("/v2/")?.rsplitn(3, '/');
        let (reference, kind, name) = (parts.next()?, parts.next()?, parts.next()?);
        let registry = query.split('&').find_map(|pair| pair.strip_prefix("ns="))?;
        ["manifests", "blobs"].contains(&kind).then(|| Self {
            repository: format!("{}/{name}", registry.replace("%3A", ":")),
            reference: reference.to_owned(),
        })
    }

    /// Returns the blob if an image of this repository has it. Others with the same content do not count: guessing a
    /// digest reveals nothing.
    pub(super) fn find(
        &self,
        images: Vec<Image>,
        read: impl Fn(&Descriptor) -> Option<Vec<u8>>,
    ) -> Option<Descriptor> {
        let of_repository = images.into_iter().filter_map(|image| {
            let name = image.name.strip_prefix(LOADED).unwrap_or(&image.name);
            let reference = name.strip_prefix(&self.repository)?;
            let is_whole = reference.starts_with([':', '@']);
            Some((reference.get(1..)?.to_owned(), image.target?)).filter(|_| is_whole)
        });
        let mut targets = of_repository;
        if self.reference.starts_with("sha256:") {
            return targets.find_map(|(_, target)| search(target, &self.reference, &read, LEVELS));
        }
        targets.find(|(tag, _)| *tag == self.reference).map(|(_, target)| target)
    }
}

/// An index or a manifest.
#[derive(Default, Deserialize)]
struct Manifest {
    #[serde(default)]
    manifests: Vec<Part>,
    config: Option<Part>,
    #[serde(default)]
    layers: Vec<Part>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
struct Part {
    media_type: String,
    digest: String,
    size: i64,
}

fn search(
    blob: Descriptor,
    digest: &str,
    read: &impl Fn(&Descriptor) -> Option<Vec<u8>>,
    levels: usize,
) -> Option<Descriptor> {
    if blob.digest == digest {
        return Some(blob);
    }
    let has_parts = blob.media_type.contains("manifest") || blob.media_type.contains("index");
    // Only blobs for the node's own platform exist.
    let content = read(&blob).filter(|_| has_parts && levels > 0)?;
    let Manifest { manifests, config, layers } = serde_json::from_slice(&content).ok()?;
    manifests.into_iter().chain(config).chain(layers).find_map(|part| {
        let part = Descriptor { media_type: part.media_type, digest: part.digest, size: part.size };
        search(part, digest, read, levels - 1)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn descriptor(media_type: &str, digest: &str) -> Descriptor {
        Descriptor { media_type: media_type.into(), digest: format!("sha256:{digest}"), size: 7 }
    }

    fn images() -> Vec<Image> {
        let image = |name: &str, target| Image { name: name.into(), labels: [].into(), target: Some(target) };
        vec![
            image("docker.io/example/web:1", descriptor("application/vnd.oci.image.index.v1+json", "index")),
            image("docker.io/example/website:1", descriptor("layer", "other")),
            image("kayak.local/loaded/registry.example:5000/app:2", descriptor("layer", "app")),
        ]
    }

    /// The image `web` is an index of two platforms, of which one is here.
    fn read(blob: &Descriptor) -> Option<Vec<u8>> {
        let part = |kind: &str, digest: &str| {
            format!(r#"{{"mediaType":"{kind}","digest":"sha256:{digest}","size":7}}"#)
        };
        let manifest = "application/vnd.oci.image.manifest.v1+json";
        let text = match blob.digest.as_str() {
            "sha256:index" => {
                format!(r#"{{"manifests":[{},{}]}}"#, part(manifest, "arm"), part(manifest, "amd"))
            }
            "sha256:amd" => {
                format!(r#"{{"config":{},"layers":[{}]}}"#, part("config", "c"), part("layer", "l"))
            }
            _ => return None,
        };
        Some(text.into_bytes())
    }

    fn find(path: &str, registry: &str) -> Option<String> {
        let wanted = Wanted::parse(path, &format!("ns={registry}"))?;
        wanted.find(images(), read).map(|found| format!("{} {}", found.digest, found.media_type))
    }

    #[test]
    fn image_is_found_by_tag_and_its_parts_by_digest() {
        let web = |kind: &str, reference: &str| {
            find(&format!("/v2/example/web/{kind}/{reference}"), "docker.io").unwrap_or_default()
        };
        assert!(web("manifests", "1").starts_with("sha256:index application/vnd.oci.image.index"));
        assert!(web("manifests", "sha256:amd").ends_with("manifest.v1+json"));
        assert_eq!(web("blobs", "sha256:c"), "sha256:c config");
        assert_eq!(web("blobs", "sha256:l"), "sha256:l layer");
        assert_eq!(find("/v2/app/manifests/2", "registry.example%3A5000").unwrap(), "sha256:app layer");
    }

    #[test]
    fn nothing_else_is_found() {
        for (path, registry) in [
            ("/v2/example/web/manifests/2", "docker.io"),
            ("/v2/example/web/manifests/1", "quay.io"),
            ("/v2/example/web/blobs/sha256:other", "docker.io"),
            ("/v2/example/web/blobs/sha256:app", "docker.io"),
            ("/v2/example/we/manifests/b:1", "docker.io"),
            ("/v2/example/web/tags/list", "docker.io"),
            ("/v2/", "docker.io"),
            ("/", "docker.io"),
        ] {
            assert_eq!(find(path, registry), None, "{path}");
        }
        assert_eq!(Wanted::parse("/v2/example/web/manifests/1", ""), None);
    }
}
