use std::process::ExitCode;
use std::time::Instant;

use camino::Utf8PathBuf;
use kayak_bundle::{Bundle, Catalog, Options, build};
use kayak_core::config::Config;
use kayak_core::names::ADD_ONS;
use serde_json::json;

use crate::context::Context;
use crate::error::CommandError;
use crate::report::{self, Output, Progress};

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
        #[arg(long, value_name = "NAME", num_args = 0.., value_delimiter = ',', value_parser = ADD_ONS, default_values = Config::default().add_ons())]
        add_ons: Vec<String>,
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
}

pub fn run(cx: &Context, command: BundleCommand) -> Result<ExitCode, CommandError> {
    let directory = Options::in_cache(&cx.dirs.cache).bundle;
    match command {
        BundleCommand::Build { jobs, kubernetes, add_ons } => {
            let (start, progress) = (Instant::now(), Progress::new(cx.output));
            let options = Options { jobs, kubernetes, add_ons, ..Options::in_cache(&cx.dirs.cache) };
            let bundle = build(&options, |event| progress.build_event(&event))?;
            progress.finish();
            let (images, seconds) = (bundle.images().len(), start.elapsed().as_secs_f64());
            let json = json!({ "images": images, "bytes": bundle.size(), "seconds": seconds });
            let megabytes = bundle.size() / 1_000_000;
            let text = format!("the bundle is up to date: {images} images, {megabytes} MB ({seconds:.1} s)");
            report::result(cx.output, &json, &text)?;
        }
        BundleCommand::Ls { licenses: true } => list_licenses(cx)?,
        BundleCommand::Ls { licenses: false } => list_images(cx, &Bundle::open(&directory)?)?,
        BundleCommand::Verify => return verify(cx, &Bundle::open(&directory)?),
        BundleCommand::Export { file } => {
            Bundle::open(&directory)?.export(&file)?;
            report::result(cx.output, &json!({ "file": file }), &format!("wrote {file}"))?;
        }
        BundleCommand::Import { file } => {
            let bundle = Bundle::import(&file, &directory)?;
            let images = bundle.images().len();
            report::result(
                cx.output,
                &json!({ "images": images }),
                &format!("imported {images} images from {file}"),
            )?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn list_images(cx: &Context, bundle: &Bundle) -> Result<(), CommandError> {
    if cx.output == Output::Json {
        let images: Vec<_> = bundle
            .images()
            .iter()
            .map(|i| json!({ "reference": i.reference(), "digest": i.digest().to_string(), "bytes": i.size(), "licenses": i.licenses() }))
            .collect();
        return Ok(report::json(&images)?);
    }
    let rows = bundle.images().iter().map(|image| {
        let size = format!("{} MB", image.size() / 1_000_000);
        [image.reference().to_owned(), size, image.digest().to_string()]
    });
    report::table(["IMAGE", "SIZE", "DIGEST"], rows);
    Ok(())
}

fn list_licenses(cx: &Context) -> Result<(), CommandError> {
    let catalog = Catalog::embedded()?;
    let rows =
        catalog.components().iter().map(|c| [c.name.clone(), c.version.to_string(), c.license.clone()]);
    if cx.output == Output::Json {
        let object = |[name, version, license]: [String; 3]| json!({ "component": name, "version": version, "license": license });
        return Ok(report::json(&rows.map(object).collect::<Vec<_>>())?);
    }
    report::table(["COMPONENT", "VERSION", "LICENCE"], rows);
    Ok(())
}

fn verify(cx: &Context, bundle: &Bundle) -> Result<ExitCode, CommandError> {
    let damage = bundle.verify()?;
    if cx.output == Output::Json {
        report::json(&damage.iter().map(ToString::to_string).collect::<Vec<_>>())?;
    } else if damage.is_empty() {
        report::note(&format!("{} images are intact", bundle.images().len()));
    } else {
        // Otherwise the next build would keep the damaged files.
        bundle.discard(&damage)?;
        let lines: Vec<_> = damage.iter().map(|d| format!("\n  {d}")).collect();
        return Err(CommandError::failed(format!("the bundle is damaged:{}", lines.concat()))
            .hint("repair it with `kayak bundle build`, or import it again"));
    }
    Ok(if damage.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}
