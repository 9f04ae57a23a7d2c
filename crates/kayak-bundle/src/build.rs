//! Building a bundle: each component and userland on its own, then the images.
//! What is up to date is not built again, and what a failed build finished stays.

mod command;
mod debian;
mod host;
mod image;
mod unit;

use std::collections::{BTreeSet, VecDeque};
use std::panic::resume_unwind;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use camino::{Utf8Path, Utf8PathBuf};

pub use self::command::CommandError;
pub use self::host::Missing;
pub use self::image::ImageError;
pub use self::unit::UnitError;

use self::host::Host;
use self::image::Assembly;
use self::unit::Unit;
use crate::bundle::{Bundle, OpenError};
use crate::catalog::{Catalog, CatalogError, Component};
use crate::digest::Digest;
use crate::files::{self, FileError, Lock};
use crate::layout::{Descriptor, Index, KEY, Layout, NAME};
use crate::previous;

/// Where to build, and how much at a time.
#[derive(Clone, Debug)]
pub struct Options {
    /// The bundle, an OCI image layout.
    pub bundle: Utf8PathBuf,
    /// What is needed only for building it again faster.
    pub build: Utf8PathBuf,
    /// How many components are built at a time; each uses all processors, and builds that run at the same time both
    /// compile the packages that they share.
    pub jobs: usize,
    /// The minor version of Kubernetes, such as `1.35`, if not the default one.
    pub kubernetes: Option<String>,
    /// The add-ons to build, by name. Those that the bundle has stay in it: other clusters may need them.
    pub add_ons: Vec<String>,
    /// The architecture of the machines that will run the bundle, as Go and OCI call it.
    pub architecture: String,
}

impl Options {
    /// Returns the usual places below kayak's cache directory.
    pub fn in_cache(cache: &Utf8Path) -> Self {
        Self {
            bundle: cache.join("bundle"),
            build: cache.join("build"),
            jobs: 1,
            kubernetes: None,
            add_ons: Vec::new(),
            architecture: crate::architecture().to_owned(),
        }
    }
}

/// What happens during a build.
#[derive(Clone, Debug)]
pub enum BuildEvent<'a> {
    /// Another process builds or imports; this one goes on when that is done.
    Waiting,
    /// Something is being built.
    Started {
        /// The name of a component or userland, or the reference of an image.
        what: &'a str,
    },
    /// Something is up to date.
    Cached { what: &'a str },
    /// Something is done.
    Finished { what: &'a str, took: Duration },
    /// Something failed. What runs beside it goes on, and nothing more is started.
    Failed { what: &'a str, took: Duration },
}

/// Why there is no bundle.
#[derive(Debug, thiserror::Error)]
pub enum BuildError {
    #[error("failed to find what building needs: {}", join(missing, ", "))]
    MissingTools { missing: Vec<Missing> },
    #[error("failed to build {}", join(failures, "\n"))]
    Units { failures: Vec<UnitFailure> },
    #[error("the description of image `{image}` names what no component builds")]
    Unknown { image: String },
    #[error("failed to read the descriptions of components")]
    Catalog(#[source] CatalogError),
    #[error(transparent)]
    Image(#[from] ImageError),
    #[error(transparent)]
    File(#[from] FileError),
    #[error("failed to open the bundle just built")]
    Open(#[source] OpenError),
}

/// A component or userland that could not be built.
#[derive(Debug, thiserror::Error)]
#[error("`{name}`: {error}")]
pub struct UnitFailure {
    pub name: String,
    pub error: UnitError,
}

impl BuildError {
    /// Returns the Debian packages whose installation would let the build begin.
    pub fn packages_to_install(&self) -> BTreeSet<&str> {
        match self {
            Self::MissingTools { missing } => missing.iter().map(|found| found.package.as_str()).collect(),
            _ => BTreeSet::new(),
        }
    }
}

fn join<T: ToString>(values: &[T], separator: &str) -> String {
    values.iter().map(ToString::to_string).collect::<Vec<_>>().join(separator)
}

type Listener<'a> = &'a (dyn Fn(BuildEvent<'_>) + Sync);

/// Brings the bundle up to date with what this binary describes.
pub fn build(options: &Options, events: impl Fn(BuildEvent<'_>) + Sync) -> Result<Bundle, BuildError> {
    let events: Listener<'_> = &events;
    // Commands run in other directories, where a relative path would be wrong.
    let options = &Options {
        bundle: files::absolute(&options.bundle)?,
        build: files::absolute(&options.build)?,
        ..options.clone()
    };
    let _lock = Lock::beside(&options.bundle, || events(BuildEvent::Waiting))?;
    let catalog = Catalog::with_kubernetes(options.kubernetes.as_deref()).map_err(BuildError::Catalog)?;
    let finished = Finished::in_bundle(&options.bundle);
    let catalog = catalog.with_add_ons(|it| options.add_ons.contains(&it.name) || finished.has_image_of(it));
    let host = Host::probe(&options.architecture);
    let units = unit::units(&catalog, &host, &options.build);
    let images = assemblies(&catalog, &units, &host)?;

    let outdated: BTreeSet<_> = images
        .iter()
        .filter(|image| finished.get(image).is_none())
        .flat_map(|image| image.units().map(|unit| unit.name.as_str()))
        .collect();
    let (cached, due): (Vec<_>, Vec<_>) =
        units.iter().partition(|unit| unit.is_built() || !outdated.contains(unit.name.as_str()));
    for unit in cached {
        events(BuildEvent::Cached { what: &unit.name });
    }
    refuse_if_missing(&due)?;
    build_units(&due, options.jobs, events)?;
    write_images(options, &images, &finished, events)?;
    Bundle::open(&options.bundle).map_err(BuildError::Open)
}

fn assemblies<'a>(
    catalog: &'a Catalog,
    units: &'a [Unit<'a>],
    host: &Host,
) -> Result<Vec<Assembly<'a>>, BuildError> {
    catalog
        .images()
        .map(|(owner, image)| {
            Assembly::of(catalog, (owner, image), units, host)
                .ok_or_else(|| BuildError::Unknown { image: owner.reference(image) })
        })
        .collect()
}

/// The images of the bundle that is already there.
struct Finished {
    images: Vec<Descriptor>,
}

impl Finished {
    /// Reads them; a bundle that cannot be opened, or an image that is not whole, counts as absent
    /// and is made again.
    fn in_bundle(directory: &Utf8Path) -> Self {
        let images = Bundle::open(directory).map(Bundle::into_whole_images).unwrap_or_default();
        Self { images }
    }

    fn has_image_of(&self, component: &Component) -> bool {
        let mut names = self.images.iter().filter_map(|found| found.annotations.get(NAME));
        names.any(|name| component.images.iter().any(|image| component.reference(image) == *name))
    }

    /// Returns the entry of an image, if it was made from the same inputs.
    fn get(&self, image: &Assembly<'_>) -> Option<&Descriptor> {
        let key = image.key.to_string();
        self.images.iter().find(|found| {
            found.annotations.get(NAME) == Some(&image.reference) && found.annotations.get(KEY) == Some(&key)
        })
    }
}

fn refuse_if_missing(due: &[&Unit<'_>]) -> Result<(), BuildError> {
    let missing: BTreeSet<_> = due.iter().flat_map(|unit| unit.missing()).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(BuildError::MissingTools { missing: missing.into_iter().collect() })
}

fn build_units(due: &[&Unit<'_>], jobs: usize, events: Listener<'_>) -> Result<(), BuildError> {
    let queue = Mutex::new(due.iter().copied().collect::<VecDeque<_>>());
    // A panic cannot leave the queue half changed, so a poisoned lock is fine.
    let next = || queue.lock().unwrap_or_else(std::sync::PoisonError::into_inner).pop_front();
    let stop = || {
        queue.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clear();
    };
    let worker = || {
        let mut failures = Vec::new();
        while let Some(unit) = next() {
            if let Err(error) = timed(&unit.name, events, || unit.build()) {
                failures.push(UnitFailure { name: unit.name.clone(), error });
                stop();
            }
        }
        failures
    };
    let failures: Vec<_> = thread::scope(|scope| {
        let workers: Vec<_> = (0..jobs.max(1)).map(|_| scope.spawn(worker)).collect();
        workers
            .into_iter()
            .flat_map(|worker| worker.join().unwrap_or_else(|panic| resume_unwind(panic)))
            .collect()
    });
    if failures.is_empty() { Ok(()) } else { Err(BuildError::Units { failures }) }
}

fn write_images(
    options: &Options,
    images: &[Assembly<'_>],
    finished: &Finished,
    events: Listener<'_>,
) -> Result<(), BuildError> {
    let layout = Layout::at(&options.bundle);
    let mut manifests = Vec::new();
    for image in images {
        if let Some(descriptor) = finished.get(image) {
            events(BuildEvent::Cached { what: &image.reference });
            manifests.push(descriptor.clone());
            continue;
        }
        layout.create()?;
        manifests.push(timed(&image.reference, events, || image.write(&layout))?);
    }
    if manifests != finished.images {
        previous::keep(&options.bundle, &manifests)?;
        layout.commit(&Index::new(manifests))?;
        remove_unused(options)?;
    }
    Ok(())
}

/// Removes blobs that no image refers to any more.
fn remove_unused(options: &Options) -> Result<(), BuildError> {
    let bundle = Bundle::open(&options.bundle).map_err(BuildError::Open)?;
    let used: BTreeSet<Digest> = bundle.blobs().map(|blob| blob.digest.clone()).collect();
    Ok(Layout::at(&options.bundle).remove_blobs_except(&used)?)
}

/// Runs `act` and reports its start, its end and its duration.
fn timed<T, E>(what: &str, events: Listener<'_>, act: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    events(BuildEvent::Started { what });
    let begin = Instant::now();
    let result = act();
    let took = begin.elapsed();
    events(match result {
        Ok(_) => BuildEvent::Finished { what, took },
        Err(_) => BuildEvent::Failed { what, took },
    });
    result
}
