use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::config::{Config, add_on_names};

/// The cluster's image references.
///
/// If every node has the same image, pods reference it by digest too: `kayak.local/NAME:VERSION@sha256:DIGEST`.
/// containerd then runs exactly this image, even if the tag is changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Images {
    /// For example `v1.36.3`.
    pub kubernetes_version: String,
    /// The root file system of nodes. No container runtime resolves it, so it has no digest.
    pub node: String,
    /// API server, controller manager, scheduler, kube-proxy.
    pub kubernetes: String,
    pub etcd: String,
    pub coredns: String,
    pub flannel: String,
    pub pause: String,
    /// By name.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub add_ons: BTreeMap<String, String>,
}

impl Images {
    /// Builds the references with a function from an image's name.
    pub fn of<E>(
        kubernetes_version: &str,
        image: impl Fn(&'static str) -> Result<String, E>,
    ) -> Result<Self, E> {
        Ok(Self {
            kubernetes_version: kubernetes_version.into(),
            node: image("node")?,
            kubernetes: image("kubernetes")?,
            etcd: image("etcd")?,
            coredns: image("coredns")?,
            flannel: image("flannel")?,
            pause: image("pause")?,
            add_ons: add_on_names()
                .into_iter()
                .map(|name| Ok((name.into(), image(name)?)))
                .collect::<Result<_, E>>()?,
        })
    }

    /// Leaves out the add-ons that are disabled.
    #[must_use]
    pub fn used_by(mut self, config: &Config) -> Self {
        self.add_ons.retain(|name, _| config.add_ons().contains(&name.as_str()));
        self
    }

    /// Adds digests to the tags of pods' images. `digest` looks up a tag in this machine's bundle, and `kept` has the
    /// cluster's current references.
    #[must_use]
    pub fn with_digests(mut self, kept: Option<&Self>, digest: impl Fn(&str) -> Option<String>) -> Self {
        let add = |tag: &mut String, kept: Option<&String>| {
            let digest = digest(tag);
            *tag = reference(tag, kept.map(String::as_str), digest.as_deref());
        };
        add(&mut self.kubernetes, kept.map(|kept| &kept.kubernetes));
        add(&mut self.etcd, kept.map(|kept| &kept.etcd));
        add(&mut self.coredns, kept.map(|kept| &kept.coredns));
        add(&mut self.flannel, kept.map(|kept| &kept.flannel));
        add(&mut self.pause, kept.map(|kept| &kept.pause));
        for (name, tag) in &mut self.add_ons {
            add(tag, kept.and_then(|kept| kept.add_ons.get(name)));
        }
        self
    }

    /// Returns the images of pods that are not among those of a node. containerd's names have either a tag or a digest.
    pub fn missing(&self, present: &BTreeSet<String>) -> Vec<String> {
        let is_present = |image: &&String| match image.split_once('@') {
            Some((tag, digest)) => {
                let name = tag.rsplit_once(':').map_or(tag, |(name, _)| name);
                present.contains(&format!("{name}@{digest}"))
            }
            None => present.contains(*image),
        };
        self.of_pods().filter(|image| !is_present(image)).cloned().collect()
    }

    /// Whether both are of the same version, built from the same sources or not.
    pub fn has_tags_of(&self, other: &Self) -> bool {
        self.tags() == other.tags()
    }

    /// Returns all references without digests.
    pub fn tags(&self) -> Vec<String> {
        [&self.node].into_iter().chain(self.of_pods()).map(|image| tag(image).to_owned()).collect()
    }

    fn of_pods(&self) -> impl Iterator<Item = &String> {
        [&self.kubernetes, &self.etcd, &self.coredns, &self.flannel, &self.pause]
            .into_iter()
            .chain(self.add_ons.values())
    }
}

/// Without a bundle on this machine, the reference stays the same while the version does.
fn reference(tag: &str, kept: Option<&str>, digest: Option<&str>) -> String {
    let kept = kept.and_then(|kept| kept.split_once('@')).filter(|(kept, _)| *kept == tag);
    let digest = digest.or(kept.map(|(_, digest)| digest));
    digest.map_or_else(|| tag.to_owned(), |digest| format!("{tag}@{digest}"))
}

fn tag(reference: &str) -> &str {
    reference.split('@').next().unwrap_or(reference)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn images(digest: Option<&str>) -> Images {
        let images = Images::of("v1", |name| Ok::<_, ()>(format!("kayak.local/{name}:v1"))).unwrap();
        images.with_digests(None, |_| digest.map(str::to_owned))
    }

    #[test]
    fn reference_has_the_bundles_digest_or_stays() {
        let (tag, a, b) = ("x:v1", "x:v1@sha256:a", "x:v1@sha256:b");
        for (kept, digest, expected) in [
            (None, Some("sha256:a"), a),
            (None, None, tag),
            (Some(a), None, a),
            (Some(b), Some("sha256:a"), a),
            (Some(tag), Some("sha256:a"), a),
            (Some("x:v0@sha256:b"), None, tag),
            (Some("x:v10@sha256:b"), None, tag),
        ] {
            assert_eq!(reference(tag, kept, digest), expected, "{kept:?} {digest:?}");
        }
    }

    #[test]
    fn only_pods_images_have_digests() {
        let images = images(Some("sha256:a"));
        assert_eq!(images.node, "kayak.local/node:v1");
        assert_eq!(images.pause, "kayak.local/pause:v1@sha256:a");
    }

    #[test]
    fn image_of_another_build_is_missing() {
        let (tags, a, b) = (images(None), images(Some("sha256:a")), images(Some("sha256:b")));
        let names = |name: &str| [format!("kayak.local/{name}:v1"), format!("kayak.local/{name}@sha256:a")];
        let present = ["kubernetes", "etcd", "coredns", "flannel", "pause"]
            .iter()
            .chain(&add_on_names())
            .flat_map(|it| names(it))
            .collect();
        assert_eq!(b.missing(&present).len(), 8);
        assert!(a.missing(&present).is_empty() && tags.missing(&present).is_empty());
        assert!(a.has_tags_of(&b) && a.has_tags_of(&tags));
    }
}
