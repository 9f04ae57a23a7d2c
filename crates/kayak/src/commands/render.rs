use std::process::ExitCode;

use camino::Utf8PathBuf;
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::args::ConfigArgs;
use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};

/// Write every asset of a cluster into a directory, and change nothing else
///
/// Keys and certificates in the directory are kept, so that rendering again gives the same bytes. Edit what you like, then
/// run `kayak start --assets DIR`.
#[derive(clap::Args)]
pub struct RenderArgs {
    #[command(flatten)]
    config: ConfigArgs,

    /// The directory; created if absent
    #[arg(short = 'o', long = "assets", value_name = "DIR")]
    assets: Utf8PathBuf,
}

pub fn run(cx: &Context, args: &RenderArgs) -> Result<ExitCode, CommandError> {
    let configuration = block_on(args.config.load(cx))?;
    if !asset_dir::is_free(&args.assets)? {
        return Err(CommandError::usage(format!(
            "`{}` contains something else than a rendering",
            args.assets
        ))
        .hint("name an empty directory, or one that `kayak render` wrote; nothing was written"));
    }
    let assets = block_on(configuration.render(cx, &args.assets))?.assets;
    asset_dir::write(&args.assets, &assets)?;
    match cx.output {
        Output::Json => output::json(&json!({ "assets": args.assets, "files": assets.files.len() }))?,
        Output::Text => {
            output::note(&format!("wrote {} files to {}", assets.files.len(), args.assets));
            output::hint(&format!("edit what you like, then `kayak start --assets {}`", args.assets));
        }
    }
    Ok(ExitCode::SUCCESS)
}
