use std::process::ExitCode;
use std::time::Instant;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_bundle::registry::{Access, Artifact, Login, Reference, RegistryError, Transfer};
use kayak_bundle::{Bundle, Catalog, Options, architecture, build};
use kayak_core::config::{Config, add_on_names};
use kayak_engine::driver::Cause;
use serde_json::json;

use crate::bundle::{self, RELEASED, TransferError};
use crate::context::Context;
use crate::error::CommandError;
use crate::output::{self, Output, Progress};

#[derive(clap::Subcommand)]
pub enum BundleCommand {
    /// Build missing and changed components from pinned upstream sources
    Build {
        /// How many components to build in parallel
        #[arg(long, default_value_t = 1, value_name = "N")]
        jobs: usize,

        /// The minor version of Kubernetes, such as `1.35`, if not the default one
        #[arg(long, value_name = "MINOR")]
        kubernetes: Option<String>,
        /// The add-ons to build; without a value none. `kayak up` builds those that a cluster needs
        #[arg(long, value_name = "NAME", num_args = 0.., value_delimiter = ',', value_parser = add_on_names(), default_values = Config::default().add_ons())]
        add_ons: Vec<String>,
        /// Build all add-ons
        #[arg(long, conflicts_with = "add_ons")]
        all_add_ons: bool,
        /// Build for machines of this architecture, and export the bundle for `kayak bundle import` there
        ///
        /// Needs Debian's cross compiler, and a static libseccomp of that architecture where `pkg-config` finds it. This machine's
        /// bundle stays as it is.
        #[arg(long, value_name = "NAME", requires = "to", value_parser = architecture::ALL.map(|(name, _)| name))]
        architecture: Option<String>,
        /// With `--architecture`: the new file
        #[arg(long, value_name = "FILE", requires = "architecture")]
        to: Option<Utf8PathBuf>,
    },
    /// List the images
    Ls {
        /// Show the licence of each component instead
        #[arg(long)]
        licenses: bool,
    },
    /// Verify the digests of all files
    Verify,
    /// Write the bundle to a compressed file
    Export {
        /// The new file
        file: Utf8PathBuf,
    },
    /// Read the bundle from an exported file
    Import {
        /// The exported file
        file: Utf8PathBuf,
    },
    /// Upload the bundle to a registry, as an OCI artifact
    ///
    /// Uploads only the blobs that the repository lacks, and prints the reference by digest.
    Push {
        /// `REGISTRY/NAME:TAG`; with `@sha256:DIGEST`, a bundle that has another digest is refused
        reference: Reference,
        /// Only print the reference by digest; do not connect to the registry
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        registry: RegistryArgs,
    },
    /// Replace the bundle with one from a registry
    ///
    /// Downloads only the blobs that this machine lacks, and verifies every digest. Continues after an interruption.
    Pull {
        /// `REGISTRY/NAME:TAG` or `REGISTRY/NAME@sha256:DIGEST`; a released kayak knows its own
        #[arg(default_value = RELEASED, required = RELEASED.is_none())]
        reference: Reference,
        #[command(flatten)]
        registry: RegistryArgs,
    },
}

#[derive(clap::Args)]
pub struct RegistryArgs {
    /// Trust the CA certificates in this PEM file instead of the machine's
    #[arg(long, value_name = "FILE")]
    ca: Option<Utf8PathBuf>,
    /// Read credentials from this file instead of Docker's `config.json`; it has the same format
    #[arg(long, value_name = "FILE")]
    authfile: Option<Utf8PathBuf>,
}

impl RegistryArgs {
    /// `stored` finds the login unless a file is named.
    fn access(
        self,
        reference: &Reference,
        stored: impl FnOnce(&Reference) -> Result<Option<Login>, Cause>,
    ) -> Result<Access, CommandError> {
        let login = match &self.authfile {
            Some(file) => Login::find(reference, file)?,
            None => stored(reference).map_err(CommandError::from_cause)?,
        };
        Ok(Access { ca: self.ca, login })
    }
}

pub fn run(cx: &Context, command: BundleCommand) -> Result<ExitCode, CommandError> {
    let directory = Options::in_cache(&cx.dirs.cache).bundle;
    match command {
        BundleCommand::Build { jobs, kubernetes, add_ons, all_add_ons, architecture, to } => {
            let add_ons = if all_add_ons { add_on_names().map(str::to_owned).into() } else { add_ons };
            let (start, progress) = (Instant::now(), Progress::new(cx.output));
            let place = match architecture {
                Some(architecture) => {
                    let cache = cx.dirs.cache.join(&architecture);
                    Options { architecture, ..Options::in_cache(&cache) }
                }
                None => Options::in_cache(&cx.dirs.cache),
            };
            let options = Options { jobs, kubernetes, add_ons, ..place };
            let bundle = build(&options, |event| progress.build_event(&event))?;
            if let Some(file) = to {
                bundle.export(&file)?;
            }
            progress.finish();
            let (images, seconds) = (bundle.images().len(), start.elapsed().as_secs_f64());
            let json = json!({ "images": images, "bytes": bundle.size(), "seconds": seconds });
            let megabytes = bundle.size() / 1_000_000;
            let text = format!("the bundle is up to date: {images} images, {megabytes} MB ({seconds:.1} s)");
            output::result(cx.output, &json, &text)?;
        }
        BundleCommand::Ls { licenses: true } => list_licenses(cx)?,
        BundleCommand::Ls { licenses: false } => list_images(cx, &Bundle::open(&directory)?)?,
        BundleCommand::Verify => return verify(cx, &Bundle::open(&directory)?),
        BundleCommand::Export { file } => {
            Bundle::open(&directory)?.export(&file)?;
            output::result(cx.output, &json!({ "file": file }), &format!("wrote {file}"))?;
        }
        BundleCommand::Import { file } => {
            let bundle = Bundle::import(&file, &directory)?;
            let images = bundle.images().len();
            output::result(
                cx.output,
                &json!({ "images": images }),
                &format!("imported {images} images from {file}"),
            )?;
        }
        BundleCommand::Push { reference, dry_run, registry } => {
            let access = if dry_run {
                Access::default()
            } else {
                registry.access(&reference, bundle::stored_login)?
            };
            push(cx, &directory, &reference, &access, dry_run)?;
        }
        BundleCommand::Pull { reference, registry } => {
            let access = registry.access(&reference, |reference| Ok(bundle::optional_login(reference)))?;
            let progress = Progress::new(cx.output);
            let transfer = bundle::pull(&reference, &access, &directory, &progress)?;
            progress.finish();
            print_transfer(cx, &transfer)?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn push(
    cx: &Context,
    directory: &Utf8Path,
    reference: &Reference,
    access: &Access,
    dry_run: bool,
) -> Result<(), CommandError> {
    let failed = |source: RegistryError| TransferError::Push { reference: reference.to_string(), source };
    let (start, progress) = (Instant::now(), Progress::new(cx.output));
    progress.now("compress the bundle");
    let artifact = Artifact::of(&Bundle::open(directory)?).map_err(failed)?;
    progress.done("compress the bundle", start.elapsed().as_secs_f64());
    let transfer = if dry_run {
        artifact.reference(reference).map(|reference| Transfer { reference, bytes: 0 })
    } else {
        bundle::with_bar("push the bundle", &progress, |events| artifact.push(reference, access, events))
    };
    progress.finish();
    print_transfer(cx, &transfer.map_err(failed)?)
}

fn print_transfer(cx: &Context, transfer: &Transfer) -> Result<(), CommandError> {
    let reference = transfer.reference.to_string();
    match cx.output {
        Output::Json => output::json(&json!({ "reference": reference, "bytes": transfer.bytes }))?,
        Output::Text => output::data(&reference),
    }
    Ok(())
}

fn list_images(cx: &Context, bundle: &Bundle) -> Result<(), CommandError> {
    if cx.output == Output::Json {
        let images: Vec<_> = bundle
            .images()
            .iter()
            .map(|i| json!({ "reference": i.reference(), "digest": i.digest().to_string(), "bytes": i.size(), "licenses": i.licenses() }))
            .collect();
        return Ok(output::json(&images)?);
    }
    let rows = bundle.images().iter().map(|image| {
        let size = format!("{} MB", image.size() / 1_000_000);
        [image.reference().to_owned(), size, image.digest().to_string()]
    });
    output::table(["IMAGE", "SIZE", "DIGEST"], rows);
    Ok(())
}

fn list_licenses(cx: &Context) -> Result<(), CommandError> {
    let catalog = Catalog::embedded()?;
    let rows =
        catalog.components().iter().map(|c| [c.name.clone(), c.version.to_string(), c.license.clone()]);
    if cx.output == Output::Json {
        let object = |[name, version, license]: [String; 3]| json!({ "component": name, "version": version, "license": license });
        return Ok(output::json(&rows.map(object).collect::<Vec<_>>())?);
    }
    output::table(["COMPONENT", "VERSION", "LICENCE"], rows);
    Ok(())
}

fn verify(cx: &Context, bundle: &Bundle) -> Result<ExitCode, CommandError> {
    let damage = bundle.verify()?;
    if cx.output == Output::Json {
        output::json(&damage.iter().map(ToString::to_string).collect::<Vec<_>>())?;
    } else if damage.is_empty() {
        output::note(&format!("{} images are intact", bundle.images().len()));
    } else {
        // Otherwise the next build would keep the damaged files.
        bundle.discard(&damage)?;
        let lines: Vec<_> = damage.iter().map(|d| format!("\n  {d}")).collect();
        return Err(CommandError::failed(format!("the bundle is damaged:{}", lines.concat()))
            .hint("repair it with `kayak bundle build`, or import or pull it again"));
    }
    Ok(if damage.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
