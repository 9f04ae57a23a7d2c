use std::path::PathBuf;

use kayak_agent::control_plane::etcd::{Client, Source};
use kayak_agent::entry::member::Identity;
use kayak_core::operations::adopt::ARCHIVE;
use kayak_engine::api::pause::without_controllers;
use kayak_engine::store::keystore::encrypt_again;

use crate::context::{Context, block_on, etcd};
use crate::error::CommandError;
use crate::output::{self, Progress};
use crate::session::{confirm, require_own, running_cluster};

/// Import all keys of another etcd, such as the objects of a former cluster
///
/// Stop the clients of the other etcd first; it is only read. Nothing in this cluster is replaced. Keys that it has already,
/// and the nodes, webhooks and `kube-system` of the former cluster, are stored below `/adopted` instead.
#[derive(clap::Args)]
pub struct AdoptArgs {
    /// A member of the other etcd: `http://HOST:2379` or `https://HOST:2379`
    endpoint: String,

    /// The CA that signed its certificate
    #[arg(long, value_name = "FILE")]
    cacert: Option<PathBuf>,

    /// The client certificate to show to it
    #[arg(long, value_name = "FILE", requires_all = ["key", "cacert"])]
    cert: Option<PathBuf>,

    /// The client certificate's key
    #[arg(long, value_name = "FILE", requires = "cert")]
    key: Option<PathBuf>,

    /// Do not ask
    #[arg(short, long)]
    yes: bool,
}

impl AdoptArgs {
    async fn client(&self) -> Result<Client, CommandError> {
        let invalid = || {
            CommandError::usage(format!("`{}` cannot be used", self.endpoint))
                .hint("name `http://HOST:PORT`, or `https://HOST:PORT` with `--cacert FILE`")
        };
        let (server, ca) = match (self.endpoint.trim_end_matches('/').split_once("://"), &self.cacert) {
            (Some(("http", _)), None) => return Ok(Client::without_tls(&self.endpoint)?),
            (Some(("https", server)), Some(ca)) => (server, ca),
            _ => return Err(invalid()),
        };
        let host = server.rsplit_once(':').ok_or_else(invalid)?.0.trim_matches(['[', ']']);
        // A name may have addresses at which etcd does not listen.
        let address = kayak_resolver::connect(server).await.and_then(|stream| stream.peer_addr());
        let address = address
            .map_err(|error| CommandError::failed(format!("failed to connect to `{server}`: {error}")))?;
        let identity = self.cert.clone().zip(self.key.clone()).map(|(cert, key)| Identity { cert, key });
        Ok(Client::with_tls(address, host, ca.clone(), identity))
    }
}

pub fn run(cx: &Context, args: &AdoptArgs) -> Result<(), CommandError> {
    let name = running_cluster(cx)?;
    require_own(cx, &name)?;
    let (_lock, progress) = (cx.lock(&name)?, Progress::new(cx.output));
    let adopted = block_on(async {
        let (cluster, members) = (cx.open(&name).await?, etcd::members(cx, &name).await?);
        let (_, target) = members.most_advanced().await?;
        let source =
            progress.step("read the other etcd", Source::inspect(args.client().await?, target)).await?;
        let question = format!(
            "Import {} keys into cluster `{name}`, among them {} objects of Kubernetes?",
            source.keys, source.objects
        );
        progress.hidden(|| confirm(args.yes, &question))?;
        let copy = progress.step("copy its keys", source.copy_to(target));
        if source.objects == 0 {
            return Ok(copy.await?);
        }
        // They would delete objects whose owners are not copied yet, and release volumes whose claims are not.
        progress.now("pause the controllers");
        let adopted = Box::pin(without_controllers(cluster.client(), copy)).await??;
        progress.step("encrypt the Secrets", encrypt_again(cluster.client())).await?;
        Ok(adopted)
    })?;
    progress.finish();
    let message = format!(
        "{} keys are imported, and {} are kept below `{ARCHIVE}`: `kayak etcd ctl -- get {ARCHIVE} --prefix --keys-only`",
        adopted.imported,
        adopted.archived.len()
    );
    Ok(output::result(cx.output, &adopted, &message)?)
}
