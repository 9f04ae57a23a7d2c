use std::process::{Command, ExitCode};

use kayak_core::backup::{Origin, count_by_resource};
use kayak_core::config::{Config, Network};
use serde_json::json;

use crate::context::Context;
use crate::context::configuration::Configuration;
use crate::context::preflight::require_root;
use crate::error::CommandError;
use crate::output::status::time_and_age;
use crate::output::{self, Output, Progress};
use crate::session::backup::SourceArgs;

/// Print objects of a backup as YAML; needs no cluster
#[derive(clap::Args)]
pub struct GetArgs {
    #[command(flatten)]
    source: SourceArgs,

    /// As for `kubectl get`: `deployment/web`, or `secrets,configmaps`
    #[arg(required = true, value_name = "OBJECT")]
    objects: Vec<String>,

    /// The namespace of the objects
    #[arg(short, long, default_value = "default")]
    namespace: String,

    /// Look in all namespaces
    #[arg(short = 'A', long)]
    all_namespaces: bool,
}

pub async fn show(cx: &Context, source: &SourceArgs) -> Result<(), CommandError> {
    require_root()?;
    let mut backup = source.open(cx, false).await?;
    let (progress, origin) = (Progress::new(cx.output), backup.manifest.origin.clone());
    let bundle = cx.bundle(&progress, origin.minor_version().as_deref())?;
    let objects = count_by_resource(&progress.step("list the objects", backup.index(&bundle)).await?);
    progress.finish();
    backup.sandbox.remove().await?;
    let volumes: Vec<_> = backup.volumes.into_keys().collect();
    if cx.output == Output::Json {
        return Ok(output::json(
            &json!({ "location": backup.location, "manifest": backup.manifest, "volumes": volumes, "objects": objects }),
        )?);
    }
    output::all(&[
        format!("backup:      {}", backup.location),
        format!("made:        {}", time_and_age(backup.manifest.time)),
        format!("cluster:     {} (Kubernetes {})", origin.cluster, origin.kubernetes),
        format!("nodes:       {}", origin.nodes.join(", ")),
        format!("volumes of:  {}\n", if volumes.is_empty() { "no node".into() } else { volumes.join(", ") }),
    ]);
    output::table(
        ["RESOURCE", "OBJECTS"],
        objects.into_iter().map(|(name, count)| [name, count.to_string()]),
    );
    output::data(&format!("\ncluster.yaml:\n{}", origin.configuration.trim_end()));
    Ok(())
}

/// Objects are stored in a binary format, and Secrets encrypted, so a real API server reads them.
pub async fn get(cx: &Context, args: &GetArgs) -> Result<ExitCode, CommandError> {
    require_root()?;
    let backup = args.source.open(cx, false).await?;
    let (progress, mut sandbox) = (Progress::new(cx.output), backup.sandbox);
    let configuration = reader(&backup.manifest.origin);
    let bundle = cx.bundle(&progress, configuration.config.kubernetes.as_deref())?;
    let assets = configuration.render_with(cx, backup.keys).await?.assets;
    let started = async {
        sandbox.start_etcd(&bundle, &assets.cluster.images.etcd).await?;
        sandbox.start_api_server(&bundle, &assets).await
    };
    let (url, _) = progress.step("start an API server on the backup", started).await?;
    progress.finish();

    fs_err::write(sandbox.directory().join("kubeconfig"), assets.kubeconfig())?;
    let mut kubectl = Command::new(sandbox.install(&bundle, &assets.cluster.images.node, "kubectl")?);
    kubectl.current_dir(sandbox.directory()).args([
        "--kubeconfig=kubeconfig",
        "--cache-dir=cache",
        "--server",
        &url,
    ]);
    kubectl.args([
        "get",
        "--namespace",
        &args.namespace,
        "--output",
        if cx.output == Output::Json { "json" } else { "yaml" },
    ]);
    let status =
        kubectl.args(args.all_namespaces.then_some("--all-namespaces")).args(&args.objects).status()?;
    sandbox.remove().await?;
    Ok(if status.success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Returns a configuration that fits the backup's objects on any machine. It takes no flags or paths from the backup.
fn reader(origin: &Origin) -> Configuration {
    let Network { nodes, pods, services, .. } =
        Config::parse(&origin.configuration).unwrap_or_default().network;
    let network = Network { nodes, pods, services, ..Network::default() };
    let config = Config { kubernetes: origin.minor_version(), network, ..Config::default() };
    Configuration { config, source: String::new(), given: false, is_from_file: false }
}
