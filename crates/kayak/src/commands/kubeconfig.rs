mod merge;
mod user;

use std::net::IpAddr;
use std::process::ExitCode;

use camino::Utf8PathBuf;
use kayak_core::base::ports::API_PORT;
use kayak_core::render::kubeconfig::entry::{Entry, EntryError};
use kayak_engine::store::keystore::server_names;
use serde_json::json;

use crate::context::Context;
use crate::error::CommandError;
use crate::output::{self, Output};

/// Add the cluster to your kubeconfig, or create a kubeconfig for another user
///
/// Without options, adds a cluster, user and context `kayak-NAME` to the first existing file of `$KUBECONFIG`, or to
/// `~/.kube/config`, also through sudo and doas. Replaces earlier entries with this name where they are, and keeps all others.
/// Switches the current context only if no file sets one.
#[derive(clap::Args)]
#[command(after_help = "\
Examples:
  sudo kayak kubeconfig --use
  kayak kubeconfig --server home.example --print
  kayak kubeconfig --for anna --role edit --namespace web -o anna.kubeconfig")]
#[group(skip)]
pub struct KubeconfigArgs {
    /// Switch to the cluster's context
    #[arg(long = "use", conflicts_with_all = ["print", "path", "remove", "user"])]
    switch: bool,

    /// Print a kubeconfig instead
    #[arg(long, conflicts_with_all = ["path", "remove", "user"])]
    print: bool,

    /// Print the path of the administrator's kubeconfig instead
    #[arg(long, conflicts_with_all = ["remove", "user", "server"])]
    path: bool,

    /// Remove the cluster from your kubeconfig, even if it no longer exists
    #[arg(long, conflicts_with_all = ["user", "server"])]
    remove: bool,

    /// Use this name or address of the API, which must be in its certificate
    #[arg(long, value_name = "NAME|ADDRESS")]
    server: Option<String>,

    #[command(flatten)]
    user: user::UserArgs,
}

#[derive(Debug, thiserror::Error)]
#[error("`{path}` is not a valid kubeconfig")]
struct KubeconfigError {
    path: Utf8PathBuf,
    source: EntryError,
}

pub fn run(cx: &Context, args: &KubeconfigArgs) -> Result<ExitCode, CommandError> {
    if args.remove {
        return merge::remove(cx, &entry_name(&cx.cluster_name_or("kayak")?));
    }
    cx.require_access()?;
    let cluster = cx.cluster_name()?;
    let path = cx.kubeconfig(&cluster)?;
    if args.path {
        match cx.output {
            Output::Text => output::data(path.as_str()),
            Output::Json => output::json(&json!({ "path": path }))?,
        }
        return Ok(ExitCode::SUCCESS);
    }
    let admin = fs_err::read_to_string(&path)?;
    let entry =
        Entry::new(entry_name(&cluster), &admin).map_err(|source| KubeconfigError { path, source })?;
    let entry = match &args.server {
        Some(server) => entry.with_server(&url(cx, &cluster, server)?),
        None => entry,
    };
    if args.server.is_none() && cx.machines().is_some() && cx.output == Output::Text {
        output::note(
            "only the cluster's machines reach this address; on others, use `--server 127.0.0.1` and `kayak forward`",
        );
    }
    if args.user.is_given() {
        return user::run(cx, &cluster, &admin, entry, &args.user);
    }
    if args.print {
        print(cx, &entry)?;
        return Ok(ExitCode::SUCCESS);
    }
    merge::add(cx, &entry_name(&cluster), &entry, args.switch)
}

/// The name of the cluster, user and context in the kubeconfig.
fn entry_name(cluster: &str) -> String {
    format!("kayak-{cluster}")
}

fn print(cx: &Context, entry: &Entry) -> Result<(), CommandError> {
    match cx.output {
        Output::Text => output::data(entry.to_kubeconfig().expose()),
        Output::Json => output::json(&json!({ "kubeconfig": entry.to_kubeconfig().expose() }))?,
    }
    Ok(())
}

/// Returns the API's URL. Refuses names and addresses that are missing in the API's certificate.
fn url(cx: &Context, cluster: &str, server: &str) -> Result<String, CommandError> {
    let certificate = fs_err::read_to_string(cx.admin_assets(cluster)?.join("tls/kube-apiserver.crt"))?;
    let names = server_names(&certificate);
    let address = server.parse::<IpAddr>().ok();
    // An address can be written in several ways.
    let name = address.map_or_else(|| server.to_lowercase(), |address| address.to_string());
    if !names.contains(&name) {
        let valid = names.join(", ");
        return Err(CommandError::usage(format!("the API's certificate is valid for {valid}, but not for `{server}`"))
            .hint("add it to `api.extraNames` or `api.extraAddresses` in the configuration, and run `kayak up`; nothing was changed"));
    }
    Ok(match address {
        Some(IpAddr::V6(address)) => format!("https://[{address}]:{API_PORT}"),
        _ => format!("https://{name}:{API_PORT}"),
    })
}
