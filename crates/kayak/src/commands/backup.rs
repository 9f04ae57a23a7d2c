mod create;
mod read;

use std::io::Write as _;
use std::process::ExitCode;

use camino::{Utf8Path, Utf8PathBuf};
use fs_err::os::unix::fs::OpenOptionsExt as _;
use serde_json::json;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::{self, Output};
use crate::session::backup::{S3Args, SourceArgs};

/// Save all objects, the configuration and the keys in one encrypted file
///
/// The cluster keeps running. The file is read back before the command succeeds. For backups that the cluster makes by
/// itself, set `backup` in the configuration.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  kayak backup home.age                       # asks for a passphrase
  kayak backup /mnt/backups --keep 7 --with-volumes --passphrase-file FILE
  kayak backup s3://backups/home --recipient age1… --s3-credentials-file FILE
  kayak backup get home.age deployment/web -n web | kayak kubectl apply -f -")]
pub struct BackupArgs {
    #[command(subcommand)]
    command: Option<BackupCommand>,

    #[command(flatten)]
    create: create::CreateArgs,
}

#[derive(clap::Subcommand)]
enum BackupCommand {
    /// List the backups in a directory or bucket, the oldest first
    List {
        /// A directory or `s3://BUCKET/PREFIX`
        location: String,

        #[command(flatten)]
        s3: S3Args,
    },
    /// Check a backup, and show what it contains; needs no cluster
    Show(SourceArgs),
    Get(read::GetArgs),
    /// Create a private key for backups, and print its public key
    Keygen {
        /// The new file for the private key
        file: Utf8PathBuf,
    },
}

pub fn run(cx: &Context, args: &BackupArgs) -> Result<ExitCode, CommandError> {
    match &args.command {
        None => create::run(cx, &args.create)?,
        Some(BackupCommand::List { location, s3 }) => block_on(list(cx, location, s3))?,
        Some(BackupCommand::Show(source)) => block_on(read::show(cx, source))?,
        Some(BackupCommand::Get(args)) => return block_on(read::get(cx, args)),
        Some(BackupCommand::Keygen { file }) => keygen(cx, file)?,
    }
    Ok(ExitCode::SUCCESS)
}

async fn list(cx: &Context, location: &str, s3: &S3Args) -> Result<(), CommandError> {
    let store = s3.store(cx, location)?;
    if store.is_one_file() {
        return Err(CommandError::usage(format!("`{location}` is one file"))
            .hint("`kayak backup show` shows what it contains"));
    }
    let locations: Vec<_> = store.list().await?.iter().map(|name| store.location(name)).collect();
    match cx.output {
        Output::Json => output::json(&locations)?,
        Output::Text => output::all(&locations),
    }
    Ok(())
}

fn keygen(cx: &Context, path: &Utf8Path) -> Result<(), CommandError> {
    let (public, identity) = kayak_backup::generate_key();
    let mut file = fs_err::OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(identity.expose().as_bytes())?;
    file.sync_all()?;
    match cx.output {
        Output::Json => output::json(&json!({ "recipient": public }))?,
        Output::Text => output::data(&public),
    }
    output::hint(&format!("keep `{path}` on another machine: without it, the backups cannot be opened"));
    Ok(())
}
