//! Unpacks node images once into the cache, and hard-links them into the clusters. Also reads and writes the driver's
//! records.

use camino::Utf8Path;
use kayak_bundle::Bundle;
use kayak_core::base::chain::chain;
use kayak_core::base::format;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::error::LocalError;
use super::paths::Paths;
use super::{disk, paths as places};

/// Unpacks an image of the bundle into the cache. Returns the name of its directory.
pub(crate) fn unpack(bundle: &Bundle, cache: &Utf8Path, image: &str) -> Result<String, LocalError> {
    let Some(found) = bundle.image(image) else {
        let bundle = bundle.directory().to_owned();
        return Err(LocalError::NoImage { bundle, image: image.to_owned() });
    };
    let name = found.digest().hex().to_owned();
    let directory = places::unpacked(cache);
    disk::create_directory(&directory, 0o755)?;
    bundle
        .unpack(image, &directory.join(&name))
        .map_err(|source| LocalError::Unpack { image: image.to_owned(), source: source.into() })?;
    Ok(name)
}

/// Unpacks an image for a cluster, if necessary. Returns the name of its directory. `before` is the image's directory of
/// an earlier run, which is used if the bundle was deleted or is that of another kayak.
pub(crate) fn provide(
    paths: &Paths,
    cluster: &str,
    image: &str,
    before: Option<String>,
) -> Result<String, LocalError> {
    let bundle = match (Bundle::open(&paths.cache.join("bundle")), before) {
        (Ok(bundle), _) if bundle.image(image).is_some() => bundle,
        (_, Some(root)) if paths.roots(cluster).join(&root).is_dir() => return Ok(root),
        (Ok(bundle), _) => bundle,
        (Err(source), _) => return Err(LocalError::Bundle(source)),
    };
    let name = unpack(&bundle, &paths.cache, image)?;
    let roots = paths.roots(cluster);
    let linked = roots.join(&name);
    if !linked.is_dir() {
        disk::create_directory(&roots, 0o755)?;
        let partial = roots.join(format!("{name}.partial"));
        disk::remove(&partial)?;
        disk::link_tree(&places::unpacked(&paths.cache).join(&name), &partial)?;
        fs_err::rename(&partial, &linked)?;
    }
    Ok(name)
}

pub(crate) fn record(path: &Utf8Path, value: &impl Serialize) -> Result<(), LocalError> {
    let json = format::write(value)
        .map_err(|source| LocalError::Record { path: path.to_owned(), source: source.into() })?;
    disk::write(path, json.as_bytes())
}

pub(crate) fn recorded<T: DeserializeOwned>(path: &Utf8Path) -> Result<Option<T>, LocalError> {
    let Some(json) = disk::read(path)? else { return Ok(None) };
    format::read(&json).map(Some).map_err(|source| LocalError::Record { path: path.to_owned(), source })
}

/// As [`recorded`], but ignores records that are damaged or in an unknown format. For operations that must not fail then,
/// such as removing a cluster.
pub(crate) fn readable<T: DeserializeOwned>(path: &Utf8Path) -> Result<Option<T>, LocalError> {
    match recorded(path) {
        Err(error @ LocalError::Record { .. }) => {
            tracing::warn!("going on without `{path}`: {}", chain(&error));
            Ok(None)
        }
        read => read,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_keeps_its_image_if_the_cache_lacks_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name| Utf8Path::from_path(directory.path()).unwrap().join(name);
        let paths = Paths { state: path("state"), run: path("run"), cache: path("cache") };
        fs_err::create_dir_all(paths.roots("home").join("kept")).unwrap();
        let provided = |before: &str| provide(&paths, "home", "kayak.local/node:v1.0.0", Some(before.into()));
        assert_eq!(provided("kept").unwrap(), "kept");
        assert!(matches!(provided("deleted"), Err(LocalError::Bundle(_))));

        fs_err::create_dir_all(path("cache/bundle")).unwrap();
        let index =
            r#"{"schemaVersion":2,"mediaType":"application/vnd.oci.image.index.v1+json","manifests":[]}"#;
        fs_err::write(path("cache/bundle/index.json"), index).unwrap();
        assert_eq!(provided("kept").unwrap(), "kept");
        assert!(matches!(provided("deleted"), Err(LocalError::NoImage { .. })));
    }
}
