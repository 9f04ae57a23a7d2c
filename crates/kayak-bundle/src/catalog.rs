//! What a bundle is made of, read from the descriptions embedded in the binary: no bundle has to
//! exist for it.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use camino::Utf8PathBuf;
use include_dir::{Dir, include_dir};
use serde::Deserialize;

use crate::version::Version;

/// The folder `components/`, so that an installed binary can build a bundle without a checkout.
static COMPONENTS: Dir<'_> = include_dir!("$CARGO_MANIFEST_DIR/../../components");

/// The file that describes a component.
const DESCRIPTION: &str = "component.yaml";

/// Each minor version of Kubernetes has a folder, and a bundle holds one of them. The folders of other versions only have
/// the files that differ from those of the default one.
const KUBERNETES: &str = "kubernetes-";
/// The minor version of clusters that name none. The other components share its modules.
const DEFAULT_MINOR: &str = "1.36";

/// The host part of every image reference. It names no registry: nodes are given all their images.
const REGISTRY: &str = "kayak.local";

/// Whether a reference is one of kayak's own images, in any spelling. Upper case, a port and a registry in front
/// are other names for containerd 2.2, but tools that write archives differ in how they normalize them.
pub fn is_own_image(reference: &str) -> bool {
    let mut parts: Vec<_> = reference.split('/').collect();
    // The last part is an image's name, not a registry's.
    parts.pop();
    parts.iter().any(|part| part.split(':').next().is_some_and(|host| host.eq_ignore_ascii_case(REGISTRY)))
}

/// Why there is no catalog. A test proves that the embedded descriptions make sense.
#[derive(Debug, thiserror::Error)]
pub enum CatalogError {
    #[error("there is no file `{file}` in components/")]
    Absent {
        /// Where it should be.
        file: Utf8PathBuf,
    },
    #[error("failed to read components/{file}")]
    Description { file: Utf8PathBuf, source: Box<serde_saphyr::Error> },
    #[error("this kayak has no Kubernetes {minor}")]
    NoKubernetes {
        minor: String,
        /// The minor versions that there are, newest first.
        known: Vec<String>,
    },
    #[error("component `{component}` must have either a module or a version")]
    Unversioned { component: String },
    #[error("go.mod of component `{component}` does not require `{module}` in a release version")]
    NotRequired {
        component: String,
        /// The module.
        module: String,
    },
}

/// Everything that a bundle can be made of.
#[derive(Debug)]
pub struct Catalog {
    components: Vec<Component>,
    userlands: Userlands,
}

/// An upstream project (or a few lines of our own), built from one Go module.
#[derive(Debug)]
pub struct Component {
    /// The name of its folder.
    pub name: String,
    /// The version of the upstream module that its `go.mod` requires.
    pub version: Version,
    /// Its licence, as an SPDX expression.
    pub license: String,
    /// The images that bear its version.
    pub images: Vec<ImageSpec>,
    /// Whether clusters can run without it. It is built only if one needs it.
    pub is_add_on: bool,
    pub(crate) go: GoBuild,
}

/// An image: which files make it up.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ImageSpec {
    /// The last part of its reference, without the version.
    pub name: String,
    /// The kind of Debian userland it stands on; without one it holds its files and little else.
    pub userland: Option<String>,
    /// Path in the image → what is there: a program of the same component, or `component/program`.
    pub files: BTreeMap<String, String>,
    /// Path in the image → where the symbolic link there points to.
    #[serde(default)]
    pub links: BTreeMap<String, String>,
    /// The default command of its containers.
    pub entrypoint: Vec<String>,
}

/// How a component's programs are built.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Description {
    module: Option<String>,
    version: Option<Version>,
    license: String,
    #[serde(default, rename = "add-on")]
    is_add_on: bool,
    packages: Vec<String>,
    #[serde(default)]
    tags: Vec<String>,
    #[serde(default)]
    cgo: bool,
    #[serde(default)]
    libraries: Vec<String>,
    #[serde(default)]
    ldflags: Vec<String>,
    #[serde(default)]
    images: Vec<ImageSpec>,
}

/// Arguments of `go build`.
#[derive(Debug)]
pub(crate) struct GoBuild {
    /// Packages, each of which becomes a program; `tool` means those that `go.mod` lists as tools.
    pub(crate) packages: Vec<String>,
    pub(crate) tags: Vec<String>,
    pub(crate) cgo: bool,
    /// C libraries by their pkg-config name.
    pub(crate) libraries: Vec<String>,
    pub(crate) ldflags: Vec<String>,
}

/// The Debian packages of each kind of userland.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Userlands {
    license: String,
    packages: BTreeMap<String, Vec<String>>,
}

impl Catalog {
    /// Reads the embedded descriptions, with the default Kubernetes.
    pub fn embedded() -> Result<Self, CatalogError> {
        Self::with_kubernetes(None)
    }

    /// Reads the embedded descriptions with a minor version of Kubernetes, such as `1.35`, or else the default one.
    pub fn with_kubernetes(minor: Option<&str>) -> Result<Self, CatalogError> {
        let known = minors();
        let minor = minor.unwrap_or(DEFAULT_MINOR);
        if !known.contains(&minor) {
            let known = known.into_iter().map(str::to_owned).collect();
            return Err(CatalogError::NoKubernetes { minor: minor.to_owned(), known });
        }
        let mut components = Vec::new();
        for folder in COMPONENTS.dirs() {
            let name = folder.path().to_string_lossy().into_owned();
            let is_chosen = name.strip_prefix(KUBERNETES).is_none_or(|other| other == minor);
            if is_chosen && folder.get_file(folder.path().join("go.mod")).is_some() {
                components.push(Component::read(name)?);
            }
        }
        Ok(Self { components, userlands: describe("base/userlands.yaml")? })
    }

    /// Leaves out the add-ons that are not `needed`.
    #[must_use]
    pub fn with_add_ons(mut self, needed: impl Fn(&Component) -> bool) -> Self {
        self.components.retain(|component| !component.is_add_on || needed(component));
        self
    }

    /// Returns every component, in the order of their names.
    pub fn components(&self) -> &[Component] {
        &self.components
    }

    /// Returns every image, with the component that gives it its version.
    pub fn images(&self) -> impl Iterator<Item = (&Component, &ImageSpec)> {
        self.components.iter().flat_map(|owner| owner.images.iter().map(move |image| (owner, image)))
    }

    /// Returns the reference of every image.
    pub fn references(&self) -> Vec<String> {
        self.images().map(|(owner, image)| owner.reference(image)).collect()
    }

    /// Returns the reference of an image by its name: in that version, or in the newest there is.
    pub fn reference(&self, name: &str, version: Option<&Version>) -> Option<String> {
        self.images()
            .filter(|(owner, image)| {
                image.name == name && version.is_none_or(|wanted| owner.version == *wanted)
            })
            .min_by_key(|(owner, _)| Reverse(&owner.version))
            .map(|(owner, image)| owner.reference(image))
    }

    /// Returns the licence of what Debian's packages hold.
    pub(crate) fn userland_license(&self) -> &str {
        &self.userlands.license
    }

    /// Returns the packages of each kind of userland.
    pub(crate) fn userlands(&self) -> &BTreeMap<String, Vec<String>> {
        &self.userlands.packages
    }
}

impl Component {
    fn read(name: String) -> Result<Self, CatalogError> {
        let description: Description = describe(&format!("{}/{DESCRIPTION}", base(&name)))?;
        let version = match (description.module, description.version) {
            (Some(module), None) => Version::required(text(&format!("{name}/go.mod"))?, &module)
                .ok_or_else(|| CatalogError::NotRequired { component: name.clone(), module })?,
            (None, Some(own)) => own,
            _ => return Err(CatalogError::Unversioned { component: name }),
        };
        Ok(Self {
            name,
            version,
            license: description.license,
            images: description.images,
            is_add_on: description.is_add_on,
            go: GoBuild {
                packages: description.packages,
                tags: description.tags,
                cgo: description.cgo,
                libraries: description.libraries,
                ldflags: description.ldflags,
            },
        })
    }

    /// Returns the full reference of one of its images.
    pub fn reference(&self, image: &ImageSpec) -> String {
        format!("{REGISTRY}/{}:{}", image.name, self.version)
    }

    /// Returns the path, relative to the component's folder, and the content of each file that `go build`
    /// reads.
    pub(crate) fn sources(&self) -> Vec<(Utf8PathBuf, &'static [u8])> {
        let mut files: BTreeMap<_, _> = files_below(&base(&self.name)).into_iter().collect();
        files.extend(files_below(&self.name));
        files.retain(|path, _| path != DESCRIPTION && !path.as_str().ends_with("_test.go"));
        files.into_iter().collect()
    }
}

/// Returns the minor versions of Kubernetes, newest first.
pub fn minors() -> Vec<&'static str> {
    let folders = COMPONENTS.dirs().filter_map(|folder| folder.path().to_str());
    let mut minors: Vec<_> = folders.filter_map(|name| name.strip_prefix(KUBERNETES)).collect();
    minors.sort_by_key(|minor| Reverse(format!("v{minor}.0").parse::<Version>().ok()));
    minors
}

/// Returns the folder with the files that a component's own folder lacks.
fn base(name: &str) -> String {
    if name.starts_with(KUBERNETES) { format!("{KUBERNETES}{DEFAULT_MINOR}") } else { name.to_owned() }
}

/// Returns the files that every image holds, by their path in it.
pub(crate) fn common_files() -> Vec<(Utf8PathBuf, &'static [u8])> {
    files_below("base/files")
}

fn files_below(folder: &str) -> Vec<(Utf8PathBuf, &'static [u8])> {
    let mut files = Vec::new();
    let mut folders: Vec<_> = COMPONENTS.get_dir(folder).into_iter().collect();
    while let Some(next) = folders.pop() {
        folders.extend(next.dirs());
        files.extend(next.files().filter_map(|file| {
            let path = file.path().strip_prefix(folder).ok()?.to_str()?;
            Some((Utf8PathBuf::from(path), file.contents()))
        }));
    }
    files.sort();
    files
}

fn text(file: &str) -> Result<&'static str, CatalogError> {
    COMPONENTS
        .get_file(file)
        .and_then(|found| found.contents_utf8())
        .ok_or_else(|| CatalogError::Absent { file: file.into() })
}

fn describe<T: serde::de::DeserializeOwned>(file: &str) -> Result<T, CatalogError> {
    serde_saphyr::from_str(text(file)?)
        .map_err(|source| CatalogError::Description { file: file.into(), source: Box::new(source) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tests_are_no_sources() {
        let skipper = Component::read("skipper".into()).unwrap();
        let has = |name: &str| skipper.sources().iter().any(|(path, _)| path == name);
        assert!(COMPONENTS.contains("skipper/routes_test.go") && has("routes.go") && !has("routes_test.go"));
    }

    #[test]
    fn the_embedded_descriptions_are_complete() {
        let catalog = Catalog::embedded().unwrap();
        let programs: Vec<_> = catalog.components().iter().map(|found| found.name.as_str()).collect();
        for (owner, image) in catalog.images() {
            assert!(!image.entrypoint.is_empty(), "{}: a sandbox needs an entrypoint", image.name);
            for program in image.files.values() {
                let component = program.split_once('/').map_or(owner.name.as_str(), |(name, _)| name);
                assert!(programs.contains(&component), "{}: no component {component}", image.name);
            }
            if let Some(userland) = &image.userland {
                assert!(catalog.userlands().contains_key(userland), "{}: {userland}", image.name);
            }
        }
    }

    /// Go compiles a package again for each version of it or of what it imports: 4,960 packages instead of 3,530.
    #[test]
    fn components_share_the_versions_of_their_dependencies() {
        let mut versions = BTreeMap::new();
        for component in Catalog::embedded().unwrap().components() {
            let go_mod = text(&format!("{}/go.mod", component.name)).unwrap();
            for line in go_mod
                .lines()
                .take_while(|line| !line.starts_with("exclude"))
                .filter(|line| !line.contains("=>"))
            {
                let mut words = line.split_whitespace().skip_while(|word| *word == "require");
                let (Some(module), Some(version)) = (words.next(), words.next()) else { continue };
                if version.starts_with('v') {
                    let known = *versions.entry(module).or_insert(version);
                    assert_eq!(known, version, "{module}: run `go work sync`, see CONTRIBUTING.md");
                }
            }
        }
    }

    #[test]
    fn every_image_of_a_cluster_is_there() {
        let catalog = Catalog::embedded().unwrap();
        for name in ["coredns", "etcd", "flannel", "kubernetes", "node", "pause"] {
            let reference = catalog.reference(name, None).unwrap();
            assert!(reference.starts_with(&format!("kayak.local/{name}:v")), "{reference}");
        }
        assert_eq!(catalog.reference("kubernetes", Some(&"v1.0.0".parse().unwrap())), None);
    }

    #[test]
    fn a_catalog_has_one_kubernetes() {
        let known = minors();
        assert_eq!(known, ["1.37", "1.36", "1.35"]);
        for minor in &known {
            let catalog = Catalog::with_kubernetes(Some(minor)).unwrap();
            let versions = catalog.components().iter().filter(|found| found.name.starts_with(KUBERNETES));
            let versions: Vec<_> = versions.map(|found| found.version.to_string()).collect();
            assert!(
                matches!(versions.as_slice(), [only] if only.starts_with(&format!("v{minor}."))),
                "{versions:?}"
            );
        }
        let older = Component::read("kubernetes-1.35".into()).unwrap().sources();
        assert_eq!(
            older.iter().map(|(path, _)| path.as_str()).collect::<Vec<_>>(),
            ["go.mod", "go.sum", "main.go"]
        );
        assert!(matches!(Catalog::with_kubernetes(Some("1.2")), Err(CatalogError::NoKubernetes { .. })));
    }

    #[test]
    fn own_images_are_recognized_in_every_spelling() {
        for own in [
            "kayak.local/kubernetes:v1.36.7",
            "kayak.local/kubernetes",
            "kayak.local/kubernetes@sha256:00",
            "KAYAK.local/pause:v1",
            "kayak.local:443/etcd:v3",
            "docker.io/kayak.local/etcd:v3",
            "index.docker.io/library/kayak.local/etcd",
        ] {
            assert!(is_own_image(own), "{own}");
        }
        for other in
            ["docker.io/example/web:1", "web", "kayak.local", "e2e.local/kayak.local:v1", "v1.36.3", ""]
        {
            assert!(!is_own_image(other), "{other}");
        }
    }

    #[test]
    fn every_image_holds_the_files_that_a_sandbox_needs() {
        let paths: Vec<_> = common_files().into_iter().map(|(path, _)| path).collect();
        for needed in ["etc/group", "etc/hosts", "etc/passwd"] {
            assert!(paths.iter().any(|path| path == needed), "{needed}");
        }
    }
}
