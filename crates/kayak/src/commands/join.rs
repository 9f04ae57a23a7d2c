use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpStream};
use std::process::ExitCode;
use std::time::Duration;

use camino::Utf8PathBuf;
use kayak_core::base::ports::API_PORT;
use kayak_core::cluster::{Cluster, InterfaceAddress, MachineFacts, Node};
use kayak_core::config::{Config, Taint, TaintEffect};
use kayak_core::join::{CaHash, Token, node_name};
use kayak_core::pki::{Authority, KeyStore, Pair, RegistryKeys, Secret};
use kayak_core::plan::Named;
use kayak_core::render::assets::{Assets, CLUSTER_FILE, Content};
use kayak_core::render::invitation::{JoiningNode, MachineSettings};
use kayak_core::render::reserved::node_address;
use kayak_engine::operations::join::JoinClient;
use kayak_engine::store::asset_dir;

use crate::args::RunArgs;
use crate::context::configuration::{Configuration, Rendering, read};
use crate::context::preflight::require_root;
use crate::context::{Context, block_on, images};
use crate::error::CommandError;
use crate::output::Progress;
use crate::session::Session;

/// Make this machine a node of another machine's cluster
///
/// `kayak token create` on the other machine prints the whole command. `--cluster NAME` gives the cluster another name
/// on this machine. A machine that joined before gets a new certificate, and keeps its settings and data. Afterwards, `stop`, `resume`, `enable` and `down` only affect this machine's node.
#[derive(clap::Args)]
pub struct JoinArgs {
    /// The address of the cluster's API, with `:PORT` if it is not 6443
    #[arg(value_name = "ADDRESS")]
    address: String,

    /// The token that `kayak token create` printed; all users of this machine can see it while `join` runs
    #[arg(
        long,
        value_name = "TOKEN",
        env = "KAYAK_TOKEN",
        hide_env_values = true,
        value_parser = token,
        required_unless_present = "token_file"
    )]
    token: Option<Token>,

    /// A file with the token; `-` for standard input
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    token_file: Option<Utf8PathBuf>,

    /// The hash of the cluster's CA, which authenticates the API
    #[arg(long, value_name = "sha256:HASH")]
    ca_hash: CaHash,

    /// Allow the cluster to make this node a controller later; needs a token for controllers
    #[arg(long)]
    controller: bool,

    /// The node's name; the machine's host name by default
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// The interface through which other nodes reach this one; by default the one with the route to ADDRESS
    #[arg(long, value_name = "INTERFACE")]
    interface: Option<String>,

    /// A label of the node; repeatable
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = label)]
    labels: Vec<String>,

    /// A taint of the node; repeatable
    #[arg(long = "taint", value_name = "KEY[=VALUE]:EFFECT", value_parser = taint)]
    taints: Vec<Taint>,

    /// Settings of this machine's node, as in a `cluster.yaml`: `registries`, `network.proxy`, `pki.trustMachine`, `storage.path`, and
    /// mounts, devices and memory of `controller-0` below `nodes`
    #[arg(long, value_name = "FILE")]
    config: Option<Utf8PathBuf>,

    #[command(flatten)]
    run: RunArgs,
}

/// Reads the settings of this machine's node.
fn own(args: &JoinArgs) -> Result<MachineSettings, CommandError> {
    let Some(path) = &args.config else { return Ok(MachineSettings::default()) };
    let text = read(path).map_err(CommandError::of_usage)?;
    let config = Config::parse(&text).map_err(|error| error.in_file(path.as_str()))?;
    MachineSettings::of(config).map_err(|error| {
        CommandError::usage(format!("`{path}` cannot be used: {error}"))
            .hint("`kayak join --help` lists the settings; labels and taints are flags; nothing was changed")
    })
}

fn token(text: &str) -> Result<Token, String> {
    text.parse().map_err(|error: kayak_core::join::InvalidToken| error.to_string())
}

fn given_token(args: &JoinArgs) -> Result<Token, CommandError> {
    let text = match (&args.token, &args.token_file) {
        (Some(token), _) => return Ok(token.clone()),
        (None, Some(path)) if path == "-" => std::io::read_to_string(std::io::stdin())?,
        (None, Some(path)) => read(path).map_err(CommandError::of_usage)?,
        (None, None) => return Err(CommandError::usage("which token? Give `--token-file FILE`")),
    };
    token(text.trim()).map_err(|refused| CommandError::usage(refused).hint("nothing was changed"))
}

fn label(text: &str) -> Result<String, String> {
    let (key, value) = text.split_once('=').ok_or("a label is `KEY=VALUE`")?;
    // The kubelet does not start with labels that nodes may not give themselves.
    let (prefix, _) = key.split_once('/').unwrap_or_default();
    if ["kubernetes.io", "k8s.io"].iter().any(|own| prefix == *own || prefix.ends_with(&format!(".{own}"))) {
        return Err(format!(
            "`{key}` is reserved by Kubernetes: set it in the cluster, with `kubectl label node`"
        ));
    }
    kayak_core::config::label(key, value)?;
    Ok(text.into())
}

fn taint(text: &str) -> Result<Taint, String> {
    let refused = || "a taint is `KEY=VALUE:EFFECT` or `KEY:EFFECT`".to_owned();
    let (label, effect) = text.rsplit_once(':').ok_or_else(refused)?;
    let (key, value) = label.split_once('=').unwrap_or((label, ""));
    let effect = match effect {
        "NoSchedule" => TaintEffect::NoSchedule,
        "PreferNoSchedule" => TaintEffect::PreferNoSchedule,
        "NoExecute" => TaintEffect::NoExecute,
        _ => return Err("an effect is `NoSchedule`, `PreferNoSchedule` or `NoExecute`".into()),
    };
    kayak_core::config::label(key, value)?;
    Ok(Taint { key: key.into(), value: value.into(), effect })
}

pub fn run(cx: &Context, args: &JoinArgs) -> Result<ExitCode, CommandError> {
    require_root()?;
    let address = address(&args.address)?;
    let (name, own) = (name(args)?, own(args)?);
    let token = given_token(args)?;
    let (join_client, facts) = block_on(async {
        let client = JoinClient::open(address, &token, &args.ca_hash, args.controller).await?;
        Ok((client, cx.driver().facts().await?))
    })?;
    let minor = join_client.invitation.config.kubernetes.as_deref();
    let images = images(minor)?;
    join_client.check_kubelet(&images.kubernetes_version)?;
    let joining = JoiningNode {
        cluster: cx.cluster.clone().unwrap_or_else(|| join_client.invitation.config.name.clone()),
        interface: interface(args, &facts, join_client.own_address)?,
        node: name,
        labels: args.labels.clone(),
        taints: args.taints.clone(),
        may_control: args.controller,
        settings: own,
    };
    let kept = joined_before(cx, &joining.cluster, &join_client)?;
    let controller = &join_client.invitation.config.controller_label.name;
    if args.labels.iter().any(|label| label.split('=').next() == Some(controller)) {
        return Err(CommandError::usage(format!(
            "the label `{controller}` makes a node a controller, and nodes may not set it themselves"
        ))
        .hint("join with `--controller` instead, then set the label in the cluster: `kubectl label node`; nothing was changed"));
    }
    let progress = Progress::new(cx.output);
    cx.bundle_for(&progress, &join_client.invitation.config)?;
    progress.finish();
    let images = cx.images_by_digest(images, None);
    if let Some(kept) = kept {
        let mut cluster = Cluster { images, ..kept.at_current_addresses(&facts)? };
        cluster.config.kubernetes.clone_from(&join_client.invitation.config.kubernetes);
        return join_again(cx, args, &join_client, &cluster);
    }
    let config = join_client.invitation.configure(&joining).validated()?;
    let source = serde_json::to_string_pretty(&config)?;
    let configuration = Configuration { config, source, given: true, is_from_file: true };
    let registries = configuration.registries(&BTreeMap::new())?;
    let cluster = Cluster::resolve(configuration.config, &configuration.source, images, &facts)?;
    let cluster = join_client.invitation.join(cluster, &joining);
    block_on(async { Ok(join_client.is_free(&joining.node).await?) })?;
    check_name(&join_client, &cluster, &joining)?;
    let session = Session::begin(cx, &cluster, &args.run)?;
    let rendering = match block_on(render(&join_client, &cluster, &joining.node, registries)) {
        Ok(rendering) => rendering,
        Err(refused) => {
            // Only the lock has written anything yet.
            block_on(async { Ok(cx.driver().teardown(&joining.cluster).await?) })?;
            return Err(refused);
        }
    };
    session.bring_up(rendering, &Named::default(), None)
}

/// Requests another certificate for a node that joined before. It keeps its name, settings and data, and gets the images of
/// this kayak.
fn join_again(
    cx: &Context,
    args: &JoinArgs,
    join_client: &JoinClient,
    cluster: &Cluster,
) -> Result<ExitCode, CommandError> {
    let name = cluster.nodes.first().map(|node| node.name.clone()).unwrap_or_default();
    let cluster = join_client.invitation.update(cluster);
    block_on(async { Ok(join_client.is_free(&name).await?) })?;
    let session = Session::begin(cx, &cluster, &args.run)?;
    let directory = cx.dirs.assets(cluster.name());
    let registries = asset_dir::read_keys(&directory)?.registries;
    let mut rendering = block_on(render(join_client, &cluster, &name, registries))?;
    rendering.assets.keep(&asset_dir::edited(&directory)?);
    session.bring_up(rendering, &Named::default(), None)
}

/// Refuses names and addresses that are known to be taken. The agent that approves the node checks all of them.
fn check_name(
    join_client: &JoinClient,
    cluster: &Cluster,
    joining: &JoiningNode,
) -> Result<(), CommandError> {
    let addresses: Vec<_> = cluster.nodes.iter().flat_map(Node::addresses).collect();
    let all_reachable = addresses.iter().try_for_each(|&address| node_address(address).map(drop));
    let reserved = join_client.invitation.reserved(cluster);
    let checked = all_reachable.map_err(|error| error.to_string()).and_then(|()| {
        // Only the cluster knows which nodes are returning.
        reserved.check(&joining.node, addresses.into_iter(), joining.may_control, true)
    });
    checked.map_err(|reason| {
        CommandError::usage(format!("this machine cannot be the node `{}`: {reason}", joining.node))
            .hint("`--name NAME` and `--interface INTERFACE` say which node it is; nothing was changed")
    })
}

/// Requests the node's certificate, and renders the assets with it.
async fn render(
    join_client: &JoinClient,
    cluster: &Cluster,
    node: &str,
    registries: BTreeMap<String, RegistryKeys>,
) -> Result<Rendering, CommandError> {
    let own = cluster.nodes.first().ok_or_else(|| CommandError::failed("this machine has no node"))?;
    let kubelet = join_client.certificate(node, &own.addresses().collect::<Vec<_>>()).await?;
    let id = format!("{node}-kubelet");
    // This machine does not get the CA's key.
    let ca = Pair { certificate: join_client.ca.clone(), key: Secret::new(String::new()) };
    let pairs = [(Authority::Kubernetes.id().to_owned(), ca), (id.clone(), kubelet)];
    let keys = KeyStore { pairs: pairs.into(), registries, ..KeyStore::default() };
    let issued = BTreeMap::from([(id, "signed by the cluster".to_owned())]);
    Ok(Rendering { assets: Assets::render(cluster, &keys)?, issued })
}

fn address(text: &str) -> Result<SocketAddr, CommandError> {
    let bare = text.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, API_PORT));
    if let Some(address) = bare.or_else(|| text.parse().ok()) {
        return Ok(address);
    }
    let with_port = if text.contains(':') { text.to_owned() } else { format!("{text}:{API_PORT}") };
    let all = kayak_resolver::resolve_with_port_blocking(&with_port).unwrap_or_default();
    // A name may have addresses at which the API does not listen, such as those of the other family.
    let accepts = |address: &&SocketAddr| TcpStream::connect_timeout(address, Duration::from_secs(2)).is_ok();
    let found = all.iter().find(accepts).or(all.first()).copied();
    found.ok_or_else(|| {
        CommandError::usage(format!("`{text}` is neither an address nor a host name that can be resolved"))
            .hint("use an address such as `192.0.2.10` or `192.0.2.10:6443`; nothing was changed")
    })
}

fn name(args: &JoinArgs) -> Result<String, CommandError> {
    let host = || rustix::system::uname().nodename().to_string_lossy().to_lowercase();
    let name = args.name.clone().unwrap_or_else(host);
    node_name(&name).map_err(|error| {
        CommandError::from(error).of_usage().hint("name the node: `--name NAME`; nothing was changed")
    })
}

fn interface(args: &JoinArgs, facts: &MachineFacts, own: IpAddr) -> Result<String, CommandError> {
    let leads = |addresses: &[InterfaceAddress]| addresses.iter().any(|address| address.net.addr() == own);
    let found = facts.interfaces.iter().find(|(_, addresses)| leads(addresses)).map(|(name, _)| name.clone());
    args.interface.clone().or(found).ok_or_else(|| {
        CommandError::usage(format!(
            "no interface of this machine has {own}, from which it reaches the cluster"
        ))
        .hint("name the interface through which other nodes reach this machine: `--interface NAME`")
    })
}

/// Returns the cluster if this machine has joined it before, and its node does not run. Refuses if it is another one.
fn joined_before(
    cx: &Context,
    cluster: &str,
    join_client: &JoinClient,
) -> Result<Option<Cluster>, CommandError> {
    let directory = cx.dirs.assets(cluster);
    if !directory.join(CLUSTER_FILE).exists() {
        return Ok(None);
    }
    let Assets { cluster: kept, files } = block_on(cx.assets(&directory))?;
    let trusts = |ca: &Content| match ca {
        Content::File(trusted) => String::from_utf8_lossy(trusted).contains(&join_client.ca),
        Content::Link(_) => false,
    };
    let is_same = kept.joined.is_some() && files.get("tls/ca.crt").is_some_and(trusts);
    if is_same && cx.require_running(cluster).is_err() {
        return Ok(Some(kept));
    }
    Err(CommandError::usage(format!("this machine has a cluster `{cluster}` already"))
        .hint("if it is the cluster to join, `kayak resume` starts its node here")
        .hint("if the cluster got other CAs while this machine was off, remove its node here first: `kayak down`")
        .hint("otherwise give this one another name: `kayak --cluster NAME join …`; nothing was changed"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_default_to_the_port_of_the_api() {
        let read = |text| address(text).unwrap().to_string();
        assert_eq!(read("192.0.2.1"), "192.0.2.1:6443");
        assert_eq!(read("192.0.2.1:443"), "192.0.2.1:443");
        assert_eq!(read("2001:db8::1"), "[2001:db8::1]:6443");
        assert_eq!(read("[2001:db8::1]:443"), "[2001:db8::1]:443");
    }

    #[test]
    fn token_is_read_from_flag_or_file() {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: JoinArgs,
        }
        let (file, hash) = (tempfile::NamedTempFile::new().unwrap(), format!("sha256:{}", "0".repeat(64)));
        let path = file.path().to_str().unwrap();
        let given = |more: &[&str]| {
            let line = [&["join", "192.0.2.1", "--ca-hash", &hash], more].concat();
            let args = <Line as clap::Parser>::try_parse_from(line).map_err(|error| error.to_string())?.args;
            given_token(&args).map(|token| token.id().to_owned()).map_err(|error| error.line())
        };
        std::fs::write(path, "abcdef.0123456789abcdef\n").unwrap();
        assert_eq!(given(&["--token-file", path]).unwrap(), "abcdef");
        assert_eq!(given(&["--token", "ghijkl.0123456789abcdef"]).unwrap(), "ghijkl");
        assert!(given(&[]).unwrap_err().contains("--token"));
        std::fs::write(path, "abcdef").unwrap();
        assert!(given(&["--token-file", path]).is_err());
    }

    #[test]
    fn reserved_labels_are_refused() {
        assert!(label("disk=big").is_ok() && label("example.com/disk=big").is_ok());
        for own in ["node-role.kubernetes.io/control-plane=", "kubernetes.io/os=linux", "x.k8s.io/y=z"] {
            assert!(label(own).unwrap_err().contains("kubectl label node"), "{own}");
        }
        assert!(label("disk").is_err() && label("disk=a b").is_err());
        assert_eq!(taint("quiet=night:NoSchedule").unwrap().value, "night");
        assert_eq!(taint("quiet:NoExecute").unwrap().value, "");
        assert!(taint("quiet:Never").is_err() && taint("quiet").is_err());
    }
}
