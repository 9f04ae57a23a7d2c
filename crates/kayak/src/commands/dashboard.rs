use std::io::Write as _;
use std::net::{IpAddr, SocketAddr};
use std::process::{Command, ExitCode, Stdio};

use camino::Utf8PathBuf;
use kayak_engine::cluster::ClusterHandle;
use kube::config::{AuthInfo, KubeConfigOptions, Kubeconfig, KubeconfigError};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::json;
use tempfile::NamedTempFile;
use tokio::net::TcpListener;

use crate::context::{Context, block_on};
use crate::dashboard::{Dashboard, Viewer};
use crate::error::CommandError;
use crate::host::invoking_user::InvokingUser;
use crate::output::{self, Output};

/// Show the cluster in a browser: nodes, problems, workloads, logs and events
///
/// The page shows what your kubeconfig may read, and changes nothing. Each link works once; then the next one is printed.
/// With `sudo` on a machine of the cluster, viewers of all namespaces also see what `kayak status` knows.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  sudo kayak kubeconfig && sudo kayak dashboard
  kayak dashboard --kubeconfig anna.kubeconfig --listen 10.8.0.1:8001")]
pub struct DashboardArgs {
    /// The address, with a port or without. The page is plain HTTP: use only loopback or a VPN
    #[arg(long, default_value = "127.0.0.1", value_name = "ADDRESS", value_parser = address)]
    listen: SocketAddr,
    /// The viewer's kubeconfig [default: yours]
    #[arg(long, value_name = "FILE")]
    kubeconfig: Option<Utf8PathBuf>,
    /// Only print the link
    #[arg(long)]
    no_open: bool,
}

fn address(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse().or_else(|_| text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, 0)));
    address
        .ok()
        .filter(|it| !it.ip().is_unspecified())
        .ok_or("name one address of this machine, such as 10.8.0.1:8001")
}

/// Skips missing files, as kubectl does, unless all are missing.
fn merged(paths: &[Utf8PathBuf]) -> Result<Kubeconfig, KubeconfigError> {
    let has_any = paths.iter().any(|path| path.exists());
    let mut paths = paths.iter().filter(|path| !has_any || path.exists());
    paths.try_fold(Kubeconfig::default(), |all, path| all.merge(Kubeconfig::read_from(path)?))
}

pub fn run(cx: &Context, args: &DashboardArgs) -> Result<ExitCode, CommandError> {
    let user = InvokingUser::of_process()?;
    let paths = match &args.kubeconfig {
        Some(path) => vec![path.clone()],
        None => user.kubeconfigs()?.paths,
    };
    let kubeconfig = user.run(|| merged(&paths))?.map_err(|error| {
        CommandError::from(error)
            .of_usage()
            .hint("`kayak kubeconfig` writes yours, and with `--for NAME` one with fewer rights")
    })?;
    let context =
        cx.cluster.as_ref().map(|name| format!("kayak-{name}")).filter(|_| args.kubeconfig.is_none());
    let title = context.clone().or_else(|| kubeconfig.current_context.clone()).unwrap_or_default();
    block_on(async {
        let config = kube::Config::from_custom_kubeconfig(
            kubeconfig,
            &KubeConfigOptions { context, ..Default::default() },
        )
        .await?;
        if user.is_elevated() {
            require_self_contained(&config.auth_info)?;
        }
        let own = own_cluster(cx, &config).await?;
        let listener = TcpListener::bind(args.listen).await.map_err(|error| {
            CommandError::usage(format!("failed to listen at {}: {error}", args.listen))
                .hint("choose another `--listen`")
        })?;
        let dashboard = Dashboard::new(title, Viewer::new(config)?, listener.local_addr()?)?;
        let print = |link: &str| match cx.output {
            Output::Json => output::data(&json!({ "url": link }).to_string()),
            Output::Text => output::data(link),
        };
        output::note("open this link, which works once; Ctrl-C ends the dashboard");
        let link = dashboard.link();
        print(&link);
        let _redirect = if args.no_open {
            None
        } else {
            user.run(|| open(&link))?
                .inspect_err(|error| tracing::info!("no browser was opened: {error}"))
                .ok()
        };
        tokio::select! {
            served = Box::pin(dashboard.serve(listener, own.as_ref(), &print)) => served?,
            ended = tokio::signal::ctrl_c() => ended?,
        }
        Ok(ExitCode::SUCCESS)
    })
}

/// Root would run the commands of a kubeconfig, and send the files that it names to its server.
fn require_self_contained(login: &AuthInfo) -> Result<(), CommandError> {
    let files = [&login.token_file, &login.client_key, &login.client_certificate];
    if login.exec.is_some() || login.auth_provider.is_some() || files.iter().any(|file| file.is_some()) {
        return Err(CommandError::usage("the kubeconfig names commands or files, which root must not use")
            .hint("run this without `sudo`"));
    }
    Ok(())
}

/// Finds the viewer's cluster among those of this machine, by its CA. Only root can open them.
async fn own_cluster(cx: &Context, viewer: &kube::Config) -> Result<Option<ClusterHandle>, CommandError> {
    for name in cx.dirs.clusters() {
        let Ok(ca) = CertificateDer::from_pem_file(cx.dirs.assets(&name).join("tls/ca.crt")) else {
            continue;
        };
        if viewer.root_cert.iter().flatten().any(|trusted| **trusted == *ca) {
            return cx.open(&name).await.map(Some);
        }
    }
    Ok(None)
}

/// Opens a link through a private file: all users of the machine can read the arguments of a browser.
fn open(link: &str) -> std::io::Result<NamedTempFile> {
    let mut file = NamedTempFile::with_suffix(".html")?;
    write!(file, r#"<!doctype html><meta http-equiv="refresh" content="0;url={link}">"#)?;
    let mut browser = Command::new("xdg-open");
    browser.arg(file.path()).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?;
    Ok(file)
}
