//! Where a missing bundle comes from: a release pulls it, every other kayak builds it.

use std::sync::Arc;
use std::time::Instant;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_bundle::registry::{
    Access, Login, Reference, RegistryError, Transfer, TransferEvent, TransferListener, docker_config,
};
use kayak_bundle::{BuildError, Bundle, Catalog, Options, build};
use kayak_core::base::chain::chain;
use kayak_engine::driver::Cause;

use crate::host::invoking_user::InvokingUser;
use crate::output::{Progress, TransferBar};

/// The bundle of this release, by digest. `scripts/release` sets it.
pub const RELEASED: Option<&str> = option_env!("KAYAK_RELEASED_BUNDLE");

const IMPORT_HINT: &str =
    "or import the bundle of a release or of another machine: `kayak bundle import FILE`";

#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    #[error("failed to push the bundle to `{reference}`")]
    Push { reference: String, source: RegistryError },
    #[error("failed to pull the bundle `{reference}`")]
    Pull { reference: String, source: RegistryError },
}

/// The cache was copied from another machine, or is shared with one.
#[derive(Debug, thiserror::Error)]
#[error("the bundle in `{directory}` is for {architecture}, which is not this machine's architecture")]
pub struct ForeignBundle {
    directory: Utf8PathBuf,
    architecture: String,
}

impl ForeignBundle {
    pub fn hints() -> Vec<String> {
        vec!["nothing was changed; replace it with `kayak bundle build`".into(), IMPORT_HINT.into()]
    }
}

impl TransferError {
    pub fn hints(&self) -> Vec<String> {
        let (Self::Push { source, .. } | Self::Pull { source, .. }) = self;
        let mut hints = vec![if source.is_denied() {
            "check the name, and log in with `docker login REGISTRY`; `kayak bundle push` and `pull` also take `--authfile FILE`"
        } else if matches!(source, RegistryError::Request { .. } | RegistryError::Download { .. }) {
            "check the name and the network, and run the command again: it continues with the missing blobs; \
             `kayak bundle push` and `pull` take `--ca FILE` for a private CA"
        } else if matches!(source, RegistryError::DamagedBundle { .. }) {
            "`kayak bundle verify` removes damaged blobs, and says how to replace them"
        } else {
            "the bundle was not changed"
        }];
        if matches!(self, Self::Pull { .. }) {
            hints.extend([
                "instead of pulling it, build it with `kayak bundle build`, which needs Go",
                IMPORT_HINT,
            ]);
        }
        hints.into_iter().map(str::to_owned).collect()
    }
}

pub fn build_hints(error: &BuildError) -> Vec<String> {
    let mut packages = error.packages_to_install();
    if packages.is_empty() {
        return vec!["run `kayak bundle build` again: it continues with the failed component".into()];
    }
    let mut hints = Vec::new();
    if packages.remove("golang-go") {
        hints.push(
            "install Go 1.26 or newer from https://go.dev/dl; Debian's `golang-go` may be too old".into(),
        );
    }
    if !packages.is_empty() {
        let packages: Vec<_> = packages.into_iter().collect();
        hints.push(format!("install the missing packages: `apt-get install {}`", packages.join(" ")));
    }
    hints.push(format!("{IMPORT_HINT}; `kayak bundle pull REFERENCE` gets it from a registry"));
    hints
}

/// Returns a bundle with all `needed` images. `released` is [`RELEASED`].
pub fn obtain(
    released: Option<&str>,
    options: &Options,
    needed: &[String],
    progress: &Progress,
) -> Result<Bundle, Cause> {
    if let Some(bundle) = Bundle::complete(&options.bundle, needed)? {
        return match bundle.foreign_architecture() {
            Some(architecture) => {
                Err(ForeignBundle { directory: options.bundle.clone(), architecture }.into())
            }
            None => Ok(bundle),
        };
    }
    if let Some(reference) = released
        && release_has(&Catalog::embedded()?, needed)
    {
        let reference = reference.parse()?;
        pull(&reference, &Access { ca: None, login: optional_login(&reference) }, &options.bundle, progress)?;
        if let Some(bundle) = Bundle::complete(&options.bundle, needed)? {
            return Ok(bundle);
        }
    }
    Ok(build(options, |event| progress.build_event(&event))?)
}

/// The bundle of a release has the default Kubernetes and all add-ons.
fn release_has(catalog: &Catalog, needed: &[String]) -> bool {
    let released = catalog.references();
    needed.iter().all(|image| released.contains(image))
}

/// Finds what `docker login` has stored for this process's user, else for the user behind sudo.
pub fn stored_login(reference: &Reference) -> Result<Option<Login>, Cause> {
    if let Some(login) = docker_config().map(|file| Login::find(reference, &file)).transpose()?.flatten() {
        return Ok(Some(login));
    }
    let user = InvokingUser::of_process()?;
    let Some(home) = user.home().ok().filter(|_| user.is_elevated()) else { return Ok(None) };
    let file = home.join(".docker/config.json");
    // The file may name a program to run.
    Ok(user.run(|| if file.exists() { Login::find(reference, &file) } else { Ok(None) })??)
}

/// As [`stored_login`], for a pull: a public bundle needs none, so a broken credential helper must not prevent it.
pub fn optional_login(reference: &Reference) -> Option<Login> {
    stored_login(reference).unwrap_or_else(|error| {
        tracing::warn!("pulling without a login: {}", chain(error.as_ref()));
        None
    })
}

pub fn pull(
    reference: &Reference,
    access: &Access,
    directory: &Utf8Path,
    progress: &Progress,
) -> Result<Transfer, TransferError> {
    with_bar("pull the bundle", progress, |events| Bundle::pull(reference, access, directory, events))
        .map_err(|source| TransferError::Pull { reference: reference.to_string(), source })
}

/// Shows a progress bar during a transfer, and then how long it took.
pub fn with_bar(
    what: &'static str,
    progress: &Progress,
    transfer: impl FnOnce(&TransferListener) -> Result<Transfer, RegistryError>,
) -> Result<Transfer, RegistryError> {
    let (start, bar) = (Instant::now(), TransferBar::start(progress, what));
    let events: TransferListener = Arc::new({
        let bar = bar.clone();
        move |event: TransferEvent| bar.show(event)
    });
    let result = transfer(&events);
    bar.finish();
    result.inspect(|_| progress.done(what, start.elapsed().as_secs_f64()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::output::Output;

    #[test]
    fn release_has_all_add_ons_but_only_the_default_kubernetes() {
        let catalog = Catalog::embedded().unwrap();
        assert!(release_has(&catalog, &catalog.references()));
        assert!(!release_has(&catalog, &Catalog::with_kubernetes(Some("1.35")).unwrap().references()));
    }

    #[test]
    fn cached_bundle_of_another_architecture_is_refused() {
        let cache = tempfile::tempdir().unwrap();
        let options = Options::in_cache(Utf8Path::from_path(cache.path()).unwrap());
        let blobs = options.bundle.join("blobs/sha256");
        std::fs::create_dir_all(&blobs).unwrap();
        let add = |kind: &str, content: &str| {
            let digest = kayak_bundle::Digest::of(content.as_bytes());
            std::fs::write(blobs.join(digest.hex()), content).unwrap();
            json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "digest": digest, "size": content.len() })
        };
        let (config, layer) = (add("config.v1+json", "{}"), add("layer.v1.tar", ""));
        let manifest = json!({ "schemaVersion": 2, "mediaType": "", "config": config, "layers": [layer] });
        let mut image = add("manifest.v1+json", &manifest.to_string());
        image["annotations"] = json!({ "io.containerd.image.name": "kayak.local/node:v1" });
        image["platform"] = json!({ "os": "linux", "architecture": "s390x" });
        let index = json!({ "schemaVersion": 2, "mediaType": "", "manifests": [image] });
        std::fs::write(options.bundle.join("index.json"), index.to_string()).unwrap();

        Bundle::open(&options.bundle).unwrap();
        let needed = ["kayak.local/node:v1".to_owned()];
        let error = obtain(None, &options, &needed, &Progress::new(Output::Json)).unwrap_err();
        assert!(error.is::<ForeignBundle>() && error.to_string().contains("s390x"), "{error}");
    }

    /// The control loop asks for the bundle from inside the runtime.
    #[tokio::test(flavor = "multi_thread")]
    async fn release_that_cannot_pull_explains_build_and_import() {
        let cache = tempfile::tempdir().unwrap();
        let options = Options::in_cache(Utf8Path::from_path(cache.path()).unwrap());
        let needed = Catalog::embedded().unwrap().references();
        let released = Some("127.0.0.1:1/kayak/bundle:v1");
        let error = obtain(released, &options, &needed, &Progress::new(Output::Json)).unwrap_err();
        let hints = error.downcast_ref::<TransferError>().unwrap().hints().concat();
        assert!(hints.contains("kayak bundle build") && hints.contains("kayak bundle import"), "{hints}");
    }
}
