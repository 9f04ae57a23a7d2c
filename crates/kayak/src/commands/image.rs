use std::collections::BTreeMap;
use std::process::ExitCode;

use camino::Utf8PathBuf;
use kayak_core::base::paths::ACTING_FILE;
use kayak_core::config::image_name::normalize;
use kayak_core::plan::ContainerState;
use kayak_engine::driver::{Driver, NodeId, reachable_nodes};
use kayak_engine::operations::images::{self, Images, Source, docker};
use kayak_engine::store::asset_dir;
use serde::Serialize;

use crate::context::{Context, block_on, disks};
use crate::error::CommandError;
use crate::output::{self, Output, Progress};

const PURPOSE: &str = "load the images";

#[derive(clap::Subcommand)]
pub enum ImageCommand {
    /// Load an image into the cluster, from an OCI layout, a `docker save` archive, or Docker
    ///
    /// This machine's nodes get the image now. Other nodes pull it from this machine's controllers when a pod needs it, also
    /// those that join later.
    Load(LoadArgs),
    /// List the images that you loaded, and the nodes of this machine that have them
    List,
    /// Remove images that you loaded from the nodes of this machine
    Remove {
        /// Names as in `kayak image list`
        #[arg(required = true, value_name = "IMAGE")]
        images: Vec<String>,
    },
}

#[derive(clap::Args)]
pub struct LoadArgs {
    /// The archive, which may be compressed with gzip or zstd, or the directory of an OCI layout; at most 128 GiB
    #[arg(required_unless_present = "docker")]
    archive: Option<Utf8PathBuf>,

    /// Take this image from the daemon of Docker or Podman on this machine
    ///
    /// `DOCKER_HOST` selects another socket than `/var/run/docker.sock` or `/run/podman/podman.sock`.
    #[arg(long, value_name = "IMAGE", conflicts_with = "archive")]
    docker: Option<String>,

    /// The reference of an image without a name
    #[arg(long, value_name = "REFERENCE")]
    name: Option<String>,
}

/// What was loaded, and where it is.
#[derive(Serialize)]
struct Loaded {
    images: Vec<String>,
    nodes: Vec<String>,
    /// Whether all other nodes pull the images from these.
    served: bool,
}

pub fn run(cx: &Context, command: ImageCommand) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let cluster = cx.cluster_name()?;
    cx.require_running(&cluster)?;
    match command {
        ImageCommand::Load(args) => load(cx, &cluster, args),
        ImageCommand::List => list(cx, &cluster),
        ImageCommand::Remove { images } => remove(cx, &cluster, &images),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn load(cx: &Context, cluster: &str, args: LoadArgs) -> Result<(), CommandError> {
    let LoadArgs { archive, docker, name } = args;
    let from_docker = |image| Source::Docker(docker::Image::new(image, std::env::var("DOCKER_HOST").ok()));
    let source = docker.map(from_docker).or(archive.map(Source::File));
    let source = source.ok_or_else(|| CommandError::usage("there is no image to load"))?;
    let progress = Progress::new(cx.output);
    let loaded = block_on(async {
        let scratch = cx.dirs.cluster(cluster);
        let read = async { Ok(Images::read(source, name.as_deref(), &scratch).await?) };
        let images = disks::writing(PURPOSE, &scratch, 0, read).await?;
        load_into_nodes(cx, cluster, &images).await
    })?;
    progress.finish();
    if cx.output == Output::Json {
        return Ok(output::json(&loaded)?);
    }
    loaded.images.iter().for_each(|image| output::data(image));
    let others = if loaded.served {
        "other nodes pull it from here when they need it"
    } else {
        "no other node gets it: load it on a controller's machine for that"
    };
    output::note(&format!("loaded into {}; {others}", loaded.nodes.join(", ")));
    Ok(())
}

async fn load_into_nodes(cx: &Context, cluster: &str, images: &Images) -> Result<Loaded, CommandError> {
    let driver = cx.driver();
    // Nodes of a machine that joined are workers until a controller's label makes them controllers.
    let has_joined = asset_dir::read(&cx.dirs.assets(cluster))?.cluster.joined.is_some();
    let mut loaded = Loaded { images: Vec::new(), nodes: Vec::new(), served: !has_joined };
    let (nodes, mut needs) = (running(driver.as_ref(), cluster).await?, Vec::new());
    for node in &nodes {
        needs.push((driver.disk(node, None).await?, images.size_in_node()?));
    }
    kayak_core::node::disk::require(PURPOSE, &needs)?;
    for node in nodes {
        loaded.images = images.load(driver.as_ref(), &node).await?;
        loaded.served = loaded.served || driver.get(&node, ACTING_FILE.into()).await?.is_some();
        loaded.nodes.push(node.name);
    }
    Ok(loaded)
}

fn list(cx: &Context, cluster: &str) -> Result<(), CommandError> {
    let places = block_on(async { places(cx.driver().as_ref(), cluster).await })?;
    match cx.output {
        Output::Json => output::json(&places)?,
        Output::Text => {
            let rows = places.into_iter().map(|(image, nodes)| [image, nodes.join(", ")]);
            output::table(["IMAGE", "NODES"], rows);
        }
    }
    Ok(())
}

fn remove(cx: &Context, cluster: &str, names: &[String]) -> Result<(), CommandError> {
    let nodes = block_on(async {
        let driver = cx.driver();
        let places = places(driver.as_ref(), cluster).await?;
        // Formats 1 and 2 may have names as the user wrote them.
        let full = |name: &String| {
            normalize(name).ok().filter(|_| !places.contains_key(name)).unwrap_or(name.clone())
        };
        let names: Vec<_> = names.iter().map(full).collect();
        if let Some(unknown) = names.iter().find(|name| !places.contains_key(*name)) {
            let error = CommandError::usage(format!("no running node has a loaded image `{unknown}`"));
            return Err(error.hint("`kayak image list` lists them; nothing was changed"));
        }
        let nodes = running(driver.as_ref(), cluster).await?;
        for node in &nodes {
            images::remove(driver.as_ref(), node, &names).await?;
        }
        Ok(nodes.into_iter().map(|node| node.name).collect::<Vec<_>>())
    })?;
    Ok(output::result(cx.output, &nodes, &format!("removed from {}", nodes.join(", ")))?)
}

async fn running(driver: &dyn Driver, cluster: &str) -> Result<Vec<NodeId>, CommandError> {
    let nodes = reachable_nodes(driver, cluster).await?.into_iter();
    Ok(nodes.filter(|(_, state)| *state == ContainerState::Running).map(|(node, _)| node).collect())
}

/// Returns the names of the running nodes that have each loaded image.
async fn places(driver: &dyn Driver, cluster: &str) -> Result<BTreeMap<String, Vec<String>>, CommandError> {
    let mut places = BTreeMap::<_, Vec<_>>::new();
    for node in running(driver, cluster).await? {
        for image in images::loaded(driver, &node).await? {
            places.entry(image).or_default().push(node.name.clone());
        }
    }
    Ok(places)
}
