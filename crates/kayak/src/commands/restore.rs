use std::collections::BTreeMap;
use std::process::ExitCode;

use kayak_agent::control_plane::etcd::Members;
use kayak_core::backup::{Changes, Index, Origin};
use kayak_core::cluster::Cluster;
use kayak_core::config::Config;
use kayak_core::pki::Authority;
use kayak_core::plan::{Named, Recover};
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::operations::restore;
use kayak_engine::operations::sandbox::SNAPSHOT;
use kayak_engine::reconcile::decide;
use kayak_engine::store::{asset_dir, keystore};
use serde_json::json;
use time::OffsetDateTime;

use crate::args::{ConfigArgs, RunArgs, StopArgs};
use crate::context::configuration::{Configuration, Rendering};
use crate::context::preflight::require_root;
use crate::context::{Context, block_on, etcd};
use crate::error::CommandError;
use crate::output::status::time_and_age;
use crate::output::{self, Output, Progress};
use crate::session::backup::{Opened, SourceArgs};
use crate::session::{Session, confirm, execute, require_own};

/// How many objects of each kind of change are listed.
const LISTED: usize = 20;

/// Return the cluster to a backup, or create it from one
///
/// The backup is checked, and the changes are shown, before anything changes. An existing cluster keeps its configuration
/// and its keys. On a new machine both come from the backup. If the command is interrupted, run it again.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  kayak restore home.age
  kayak restore s3://backups/home --identity key.txt --s3-credentials-file s3.env
  kayak restore home.age --config new.yaml               # another name, other addresses
  kayak restore home.age --controllers 1 --workers 0     # on one node")]
pub struct RestoreArgs {
    #[command(flatten)]
    source: SourceArgs,

    #[command(flatten)]
    config: ConfigArgs,

    /// Leave the volumes as they are, even if the backup has some
    #[arg(long)]
    without_volumes: bool,

    /// Do not ask
    #[arg(short, long)]
    yes: bool,

    #[command(flatten)]
    stop: StopArgs,

    #[command(flatten)]
    run: RunArgs,
}

pub fn run(cx: &Context, args: &RestoreArgs) -> Result<ExitCode, CommandError> {
    require_root()?;
    let (backup, configuration, objects) = block_on(async {
        let mut backup = args.source.open(cx, !args.without_volumes).await?;
        backup.volumes.retain(|_, _| !args.without_volumes);
        let configuration = configuration(cx, &args.config, &backup.manifest.origin).await?;
        backup.manifest.origin.check(&configuration.resolve(cx).await?)?;
        let progress = Progress::new(cx.output);
        let bundle = cx.bundle_for(&progress, &configuration.config)?;
        let objects = progress.step("list its objects", backup.index(&bundle)).await?;
        progress.finish();
        Ok((backup, configuration, objects))
    })?;
    let name = &configuration.config.name;
    require_own(cx, name)?;
    let session = Session::begin(cx, &block_on(configuration.resolve(cx))?, &args.run)?;
    let runs = cx.require_running(name).is_ok();
    let (rendering, named) = block_on(async {
        let rendering = render(cx, &configuration, &backup).await?;
        let named = named(&rendering.assets.cluster, &backup);
        let cluster = ClusterHandle::new(rendering.assets.clone(), cx.driver()).await?;
        // Refuses unsafe plans before the question.
        decide(&cluster, &cx.dirs.assets(name), &BTreeMap::new(), &named).await?;

        let present = if runs { present(cx, name).await } else { None };
        let promoted = restore::promoted(&cluster, present.is_some()).await?;
        print_changes(cx, &backup, &objects, present.as_ref().map(|(_, index)| index))?;
        drop(objects);
        confirm(args.yes, &format!("Restore cluster `{name}` from this backup?"))?;
        if let Some((members, _)) = present {
            keep_present(cx, name, &members).await?;
        }
        for node in &promoted {
            output::note(&format!("`{node}` leaves etcd, and returns if it is a controller in the backup"));
        }
        let demoted = execute(cx, &cluster, &args.run, async |it| restore::demote(it, &promoted).await).await;
        demoted.map_err(|error| error.hint("the demotion needs an API that accepts writes"))?;
        Ok((rendering, named))
    })?;
    session.with_stop_mode(args.stop.mode()).bring_up(rendering, &named, None)
}

/// Returns the given configuration, else that of the existing cluster, else the backup's.
async fn configuration(
    cx: &Context,
    args: &ConfigArgs,
    origin: &Origin,
) -> Result<Configuration, CommandError> {
    if args.config.is_some() {
        // The backup has copies of the files that it names.
        return Ok(Configuration { given: false, ..args.load(cx).await? });
    }
    let name = cx.cluster.as_ref().unwrap_or(&origin.cluster);
    let name = kayak_core::config::cluster_name(name).map_err(CommandError::usage)?;
    cx.choose(&name, None)?;
    // Everybody who has the public key can write a backup, and must not choose where kayak logs in.
    if !cx.dirs.assets(&name).exists()
        && Config::parse(&origin.configuration).is_ok_and(|it| !it.machines.is_empty())
    {
        return Err(CommandError::usage("the backup is of a cluster with `machines`").hint(
            "pass its configuration, which `kayak backup show` prints, with `--config`; nothing was changed",
        ));
    }
    // The API may be the part that is lost.
    let text = asset_dir::read_cluster(&cx.dirs.assets(&name))?
        .map_or_else(|| origin.configuration.clone(), |kept| kept.source);
    let mut configuration =
        Configuration::parse(cx, args.counts().write_into(&text), "the cluster's configuration")?;
    configuration.config.name = name;
    Ok(configuration)
}

async fn render(
    cx: &Context,
    configuration: &Configuration,
    backup: &Opened,
) -> Result<Rendering, CommandError> {
    let name = &configuration.config.name;
    let kept = cx.dirs.assets(name);
    let own = asset_dir::read_keys(&kept)?;
    if !own.has_roots() {
        // Backups are named after this key. A copy of a cluster must not displace those of the original.
        let mut keys = backup.keys.clone();
        keystore::add_signing_key(&mut keys)?;
        // It runs as root, and anyone who has the public key can write a backup.
        output::note(&format!("the cluster is created with this configuration:\n{}", configuration.source));
        return configuration.render_with(cx, keys).await;
    }
    if own.pairs.get(Authority::Kubernetes.id()) != backup.keys.pairs.get(Authority::Kubernetes.id()) {
        output::note(
            "the backup has another CA: it is from before `kayak certs rotate-ca`, or of another cluster",
        );
    }
    let keys = backup.manifest.origin.merge_keys(&backup.keys, name, own)?;
    let mut rendering = configuration.render_with(cx, keys).await?;
    rendering.assets.keep(&asset_dir::edited(&kept)?);
    Ok(rendering)
}

fn named(cluster: &Cluster, backup: &Opened) -> Named {
    let (nodes, snapshot) = (&backup.manifest.origin.nodes, backup.sandbox.directory().join(SNAPSHOT));
    let recover = Recover::of_backup(cluster, nodes, snapshot, &backup.volumes);
    for (from, (to, _)) in backup.volumes.keys().zip(&recover.volumes).filter(|(from, to)| **from != to.0) {
        output::note(&format!(
            "the volumes of `{from}` go to `{to}`; of two directories with one name, one goes to `.kayak-before-*`"
        ));
    }
    restore::named(recover)
}

/// Returns `None` if etcd does not answer.
async fn present(cx: &Context, name: &str) -> Option<(Members, Index)> {
    let ask = async {
        let members = etcd::members(cx, name).await?;
        let index = members.most_advanced().await?.1.index().await?;
        Ok::<_, CommandError>((members, index))
    };
    ask.await.inspect_err(|error| tracing::warn!("the present objects are unknown: {}", error.line())).ok()
}

/// Keeps a way back, for a restore of the wrong backup.
async fn keep_present(cx: &Context, name: &str, members: &Members) -> Result<(), CommandError> {
    let path = cx
        .dirs
        .cluster(name)
        .join(format!("before-restore-{}.db", OffsetDateTime::now_utc().unix_timestamp()));
    members.save_snapshot(path.as_ref()).await?;
    output::note(&format!(
        "the present objects are kept: `kayak recover --etcd-data {path}` returns to them"
    ));
    Ok(())
}

fn print_changes(
    cx: &Context,
    backup: &Opened,
    objects: &Index,
    present: Option<&Index>,
) -> Result<(), CommandError> {
    let changes = present.map(|present| Changes::between(present, objects));
    let (location, time, volumes) =
        (&backup.location, backup.manifest.time, backup.volumes.keys().collect::<Vec<_>>());
    if cx.output == Output::Json {
        return Ok(output::json(
            &json!({ "event": "backup", "location": location, "time": time, "changes": changes, "volumes": volumes }),
        )?);
    }
    output::data(&format!("`{location}` is of {}, and has {} objects", time_and_age(time), objects.len()));
    match changes {
        None => output::data("they replace all objects that the cluster may have"),
        Some(Changes { created, reverted, deleted }) => {
            for (sign, what, keys) in [
                ('+', "come back", created),
                ('~', "lose later changes", reverted),
                ('-', "are deleted", deleted),
            ] {
                output::data(&format!("objects that {what}: {}", keys.len()));
                keys.iter().take(LISTED).for_each(|key| output::data(&format!("  {sign} {key}")));
                if keys.len() > LISTED {
                    output::data("  … (`--output json` lists all)");
                }
            }
        }
    }
    if volumes.is_empty() {
        output::data("no volumes are restored; backups that have them are named `…_volumes.age`");
        output::data("claims keep their present volumes, and get empty ones where those are gone");
    }
    for node in volumes {
        output::data(&format!("the volumes of `{node}` are replaced"));
    }
    Ok(())
}
