mod take_over;

use std::io::Read as _;
use std::process::ExitCode;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_backup::{BackupError, Encrypted, Recipients};
use kayak_core::base::format;
use kayak_engine::driver::machines::{CHECKOUT, Record};
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::context::Context;
use crate::context::passphrase::ask_passphrase;
use crate::context::preflight::require_root;
use crate::error::CommandError;
use crate::host::atomic_write;
use crate::output;
use crate::session::backup::{new_passphrase, read_secret};
use crate::session::require_own;

#[derive(clap::Subcommand)]
pub enum AdminCommand {
    /// Write the configuration and all keys of a cluster to an encrypted file
    ///
    /// Its controllers have the same. The file has no objects and no volumes: `kayak backup` saves those.
    Export(FileArgs),
    /// Manage the cluster of such a file from this machine
    ///
    /// With `machines`, an old file is enough as long as one of its machines with a controller still has one. Other clusters are
    /// managed where their nodes are: there it replaces a lost asset directory.
    Import(FileArgs),
    TakeOver(take_over::TakeOverArgs),
}

#[derive(clap::Args)]
pub struct FileArgs {
    /// The file, in the format of `age`
    file: Utf8PathBuf,

    /// A file with the passphrase, instead of a prompt
    #[arg(long, value_name = "FILE")]
    passphrase_file: Option<Utf8PathBuf>,
}

pub fn run(cx: &Context, command: &AdminCommand) -> Result<ExitCode, CommandError> {
    let (cluster, message) = match command {
        AdminCommand::Export(args) => (export(cx, &args.file, args.passphrase_file.as_deref())?, "exported"),
        AdminCommand::Import(args) => (import(cx, &args.file, args.passphrase_file.as_deref())?, "imported"),
        AdminCommand::TakeOver(args) => return take_over::run(cx, args),
    };
    output::result(cx.output, &json!({ "cluster": cluster }), &format!("{message} cluster `{cluster}`"))?;
    Ok(ExitCode::SUCCESS)
}

fn checkout(cx: &Context, cluster: &str) -> Result<Option<Record>, CommandError> {
    Record::read(&cx.dirs.cluster(cluster).join(CHECKOUT)).map_err(CommandError::from_cause)
}

fn export(cx: &Context, file: &Utf8Path, passphrase: Option<&Utf8Path>) -> Result<String, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    require_own(cx, &name)?;
    let assets = cx.dirs.assets(&name);
    let machines = asset_dir::read(&assets)?.cluster.machines;
    let record = match checkout(cx, &name)? {
        Some(record) => record,
        None if machines.is_empty() => {
            Record::default().with_assets(&assets).map_err(CommandError::from_cause)?
        }
        None => {
            return Err(
                CommandError::usage(format!("no machine has cluster `{name}` yet")).hint("run `kayak up`")
            );
        }
    };
    if file.exists() {
        return Err(BackupError::Exists(file.to_string()).into());
    }
    let recipients = Recipients::passphrase(&new_passphrase(passphrase)?);
    atomic_write::write(file, &recipients.encrypt(format::write(&record)?.as_bytes())?)?;
    Ok(name)
}

fn import(cx: &Context, file: &Utf8Path, passphrase: Option<&Utf8Path>) -> Result<String, CommandError> {
    let encrypted =
        Encrypted::new(fs_err::File::open(file).map_err(|it| CommandError::from(it).of_usage())?)?;
    let passphrase = passphrase.map_or_else(|| ask_passphrase("Passphrase: "), read_secret)?;
    let mut json = Vec::new();
    let refused = || CommandError::usage(format!("`{file}` is damaged, or not from `kayak admin export`"));
    encrypted.decrypt(&passphrase)?.read_to_end(&mut json).map_err(|_| refused())?;
    let record: Record = format::read(&json).map_err(|error| refused().hint(error.to_string()))?;
    let name = record.cluster().map_err(CommandError::from_cause)?.ok_or_else(refused)?.config.name;
    if record.machines.is_empty() {
        require_root()?;
        // On another machine, `kayak up` would start a second cluster with the same keys.
        if !cx.dirs.cluster(&name).exists() {
            return Err(CommandError::usage(format!(
                "cluster `{name}` has no `machines`, and no nodes on this machine"
            ))
            .hint("`kayak restore` moves it here from a backup; nothing was changed"));
        }
    }
    match checkout(cx, &name)? {
        Some(present) if present.id == record.id => {}
        None if !cx.dirs.assets(&name).exists() => {
            record.check_out(&cx.dirs.cluster(&name), None).map_err(CommandError::from_cause)?;
        }
        Some(_) | None => {
            return Err(CommandError::usage(format!("this machine already has a cluster `{name}`"))
                .hint(format!("if `{}` is damaged, move it away; for another cluster, use another `KAYAK_STATE_DIR`; nothing was changed", cx.dirs.assets(&name))));
        }
    }
    Ok(name)
}
