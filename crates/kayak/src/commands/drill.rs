mod outcome;

use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::builder::{PossibleValuesParser, TypedValueParser as _};
use kayak_core::cluster::Cluster;
use kayak_core::operations::drill::{FAULTS, Fault, Places, Refusal, Repair};
use kayak_core::plan::Named;
use kayak_core::plan::Observed;
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::operations::drill::{self, Injected, Load, Target, TerminatedPods};
use kayak_engine::store::asset_dir;
use serde_json::json;

use self::outcome::{Outcome, Timeline};
use crate::args::RunArgs;
use crate::context::{Context, block_on, kubectl};
use crate::error::CommandError;
use crate::output::{self, Output, Progress};
use crate::session::{Session, confirm, require_own};

/// Inject faults, and measure how the cluster recovers
///
/// Without a fault, lists them, and whether the cluster survives each now. kayak injects each fault into a healthy cluster,
/// while one client writes numbered objects and another one reads. It waits until the cluster is healthy again, then checks
/// that no acknowledged object is lost. Faults that the cluster would not survive are refused.
///
/// Exits with 0 if everything recovered.
#[derive(clap::Args)]
#[command(after_help = "Examples:
  kayak drill                          # list the faults
  kayak drill etcd node                # one after another
  kayak drill --teach cold-start       # explain the fault and its repair, step by step
  kayak drill kubelet --node worker-0 --yes --output json")]
pub struct DrillArgs {
    /// The faults, in this order
    #[arg(value_name = "FAULT", hide_possible_values = true, value_parser = fault())]
    faults: Vec<&'static Fault>,

    /// All faults that the cluster survives now
    #[arg(long, conflicts_with = "faults")]
    all: bool,

    /// List the faults, as without any
    #[arg(long, conflicts_with_all = ["faults", "all"])]
    list: bool,

    /// The node; by default the one with the worst effect, such as etcd's leader
    #[arg(long, value_name = "NODE")]
    node: Option<String>,

    /// Explain the fault, what to look at, and its repair, and wait for the return key in between
    #[arg(long)]
    teach: bool,

    /// Do not ask
    #[arg(short, long)]
    yes: bool,

    /// Do it even if the cluster is unhealthy, or would not survive it
    #[arg(long)]
    force: bool,

    /// How long the cluster may take to be healthy, before and after each fault
    #[arg(long, alias = "patience", default_value_t = 180, value_name = "SECONDS")]
    timeout: u64,
}

fn fault() -> impl clap::builder::TypedValueParser<Value = &'static Fault> {
    let names = PossibleValuesParser::new(FAULTS.iter().map(|fault| fault.name));
    names.try_map(|name| Fault::named(&name).ok_or("there is no such fault"))
}

pub fn run(cx: &Context, args: &DrillArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    require_own(cx, &name)?;
    if args.faults.is_empty() && !args.all {
        return list(cx, &name, args.node.as_deref());
    }
    // Standard output only gets the result of each drill.
    let cx_text = Context::new(Output::Text, Some(name.clone()));
    let run_args = RunArgs::with_timeout(args.timeout);
    let session = Session::begin(&cx_text, &asset_dir::read(&cx.dirs.assets(&name))?.cluster, &run_args)?;
    let drills = Drills { cx: &cx_text, name: &name, timeout: run_args.timeout(), session, args };
    let (faults, observed) = drills.choose()?;
    confirm(args.yes, &format!("Do that to cluster `{name}`?"))?;
    let mut outcomes = Vec::new();
    for fault in faults {
        let outcome = drills.drill(fault, &observed)?;
        if cx.output == Output::Json {
            output::json(&outcome)?;
        }
        let failed = outcome.failure();
        outcomes.push(outcome);
        if let Some(error) = failed {
            outcome::print(cx, &outcomes);
            return Err(error);
        }
    }
    outcome::print(cx, &outcomes);
    Ok(ExitCode::SUCCESS)
}

/// Lists the faults, and whether the cluster survives each now.
fn list(cx: &Context, name: &str, node: Option<&str>) -> Result<ExitCode, CommandError> {
    let (cluster, places, unhealthy, observed) = block_on(async {
        let cluster = cx.open(name).await?;
        let (places, unhealthy) = drill::look(&cluster).await?;
        let observed = cx.observe(&cluster).await?;
        Ok((cluster.assets.cluster.clone(), places, unhealthy, observed))
    })?;
    let mut rows = Vec::new();
    let (mut refusals, mut data) = (Vec::new(), Vec::new());
    for fault in FAULTS {
        let at = fault.at(&cluster, &places, node);
        let refused = match &at {
            Ok(nodes) => fault.refused(nodes, &observed),
            Err(refusal) => Some(refusal.clone()),
        };
        let nodes = at.unwrap_or_default();
        let reason = refused.map(|refusal| refusal.to_string());
        let survived = if reason.is_none() { "✓" } else { "✗" };
        let cells = [survived, fault.name, &some(&nodes), fault.breaks, fault.repaired_by];
        rows.push(cells.map(str::to_owned));
        refusals.extend(reason.iter().map(|reason| output::verdict(fault.name, Some(false), Some(reason))));
        data.push(json!({
            "fault": fault.name, "nodes": nodes, "breaks": fault.breaks, "repairedBy": fault.repaired_by,
            "survived": reason.is_none(), "reason": reason,
            // The names in the first release.
            "mends": fault.repaired_by, "because": reason,
        }));
    }
    if cx.output == Output::Json {
        output::json(&data)?;
        return Ok(ExitCode::SUCCESS);
    }
    output::table(["", "FAULT", "NODE", "BREAKS", "REPAIRED BY"], rows);
    if !refusals.is_empty() {
        output::note("\nnot survived as the cluster is now:");
        output::note(&refusals.join("\n"));
    }
    if !unhealthy.is_empty() {
        output::note("\nthe cluster is unhealthy, and a drill would first wait until it is healthy:");
        unhealthy.iter().for_each(outcome::report);
    }
    output::hint("`kayak drill FAULT` injects one, `--teach` explains it meanwhile");
    Ok(ExitCode::SUCCESS)
}

/// Names one node, and counts several.
fn some(nodes: &[String]) -> String {
    if nodes.len() > 1 { format!("{} nodes", nodes.len()) } else { nodes.concat() }
}

fn refused(fault: &Fault, refusal: &Refusal) -> CommandError {
    let hint = if refusal.may_be_forced() {
        "`--force` does it anyway; nothing was broken"
    } else {
        "`kayak drill` lists which fault affects which node; nothing was broken"
    };
    CommandError::usage(format!("`{}` is refused: {refusal}", fault.name)).hint(hint)
}

/// The drills of one run.
struct Drills<'a> {
    cx: &'a Context,
    name: &'a str,
    timeout: Duration,
    session: Session<'a>,
    args: &'a DrillArgs,
}

impl Drills<'_> {
    /// Waits until the cluster is healthy, and returns where its components run.
    async fn places(&self, cluster: &ClusterHandle, progress: &Progress) -> Result<Places, CommandError> {
        if self.args.force {
            return Ok(drill::look(cluster).await?.0);
        }
        let report = |event| progress.event(&event);
        match drill::healthy(cluster, &mut TerminatedPods::default(), self.timeout, &report).await? {
            Ok(places) => Ok(places),
            Err(unhealthy) => {
                unhealthy.iter().for_each(outcome::report);
                Err(CommandError::failed("the cluster is unhealthy, and nothing was broken")
                    .hint("`kayak status` names the causes and their repair; `--force` does not wait"))
            }
        }
    }

    /// Chooses the nodes of a fault, unless the cluster would not survive it.
    fn aim(
        &self,
        fault: &Fault,
        cluster: &Cluster,
        places: &Places,
        observed: &Observed,
    ) -> Result<Vec<String>, Refusal> {
        let nodes = fault.at(cluster, places, self.args.node.as_deref())?;
        match fault.refused(&nodes, observed) {
            Some(refusal) if !(self.args.force && refusal.may_be_forced()) => Err(refusal),
            Some(_) | None => Ok(nodes),
        }
    }

    /// Chooses the faults and announces them.
    fn choose(&self) -> Result<(Vec<&'static Fault>, Observed), CommandError> {
        let progress = Progress::new(Output::Text);
        let (cluster, places, observed) = block_on(async {
            let cluster = self.cx.open(self.name).await?;
            let places = self.places(&cluster, &progress).await?;
            let observed = self.cx.observe(&cluster).await?;
            Ok((cluster, places, observed))
        })?;
        progress.finish();
        let all: Vec<_> = if self.args.all { FAULTS.iter().collect() } else { self.args.faults.clone() };
        let mut chosen = Vec::new();
        for fault in all {
            match self.aim(fault, &cluster.assets.cluster, &places, &observed) {
                Ok(nodes) => {
                    output::note(&format!("{}: {}, now on {}", fault.name, fault.breaks, nodes.join(", ")));
                    chosen.push(fault);
                }
                Err(refusal) if self.args.all => {
                    let reason = format!("left out: {refusal}");
                    output::note(&output::verdict(fault.name, Some(false), Some(&reason)));
                }
                Err(refusal) => return Err(refused(fault, &refusal)),
            }
        }
        let mut repairs: Vec<_> =
            chosen.iter().map(|fault| format!("`{}`", fault.repair_command())).collect();
        repairs.sort_unstable();
        repairs.dedup();
        output::note(&format!("If this is interrupted, {} repairs the cluster.", repairs.join(" or ")));
        Ok((chosen, observed))
    }

    /// Injects one fault, has it repaired, and waits until the cluster is healthy.
    fn drill(&self, fault: &'static Fault, observed: &Observed) -> Result<Outcome, CommandError> {
        let progress = Progress::new(Output::Text);
        let (cluster, places) = block_on(async {
            let cluster = self.cx.open(self.name).await?;
            let places = self.places(&cluster, &progress).await?;
            Ok((cluster, places))
        })?;
        let nodes = self.aim(fault, &cluster.assets.cluster, &places, observed);
        let target = Target { fault, nodes: nodes.map_err(|refusal| refused(fault, &refusal))? };
        if self.args.teach {
            self.explain(&target, &progress);
        }
        let load = Load::start(cluster.assets.kubeconfig())?;
        progress.now("waiting until two clients are answered");
        let timeline = self.inject_and_repair(&target, &places, &load, &progress);
        let end = Instant::now();
        // First: this deletes the written objects, and knows why clients got no answer.
        let measured = load.stop()?;
        progress.finish();
        let hint = || format!("`{}` repairs what may be left of the fault", fault.repair_command());
        let timeline = timeline.map_err(|error| error.hint(hint()))?;
        Ok(Outcome::new(target, &cluster.assets.cluster, timeline, measured, end))
    }

    fn inject_and_repair(
        &self,
        target: &Target,
        places: &Places,
        load: &Load,
        progress: &Progress,
    ) -> Result<Timeline, CommandError> {
        let fault = target.fault;
        let (mut injected, cluster) = block_on(async {
            load.is_answered().await?;
            let cluster = self.cx.open(self.name).await?;
            let injected = drill::inject(&cluster, target, places).await?;
            Ok((injected, cluster.assets.cluster.clone()))
        })?;
        if fault.repair() == Repair::Resume && fault.keeps_serving(&cluster, &target.nodes) {
            progress.now("waiting until clients are answered without it");
            // A timeout here shows in the outcome.
            let answered = async { Ok(tokio::time::timeout(self.timeout, load.is_answered()).await.is_ok()) };
            if block_on(answered)? {
                progress.done("clients are answered without it", injected.at.elapsed().as_secs_f64());
            }
        }
        let (held, command) = self.hold(fault, load, progress);
        // Repair in parallel, so that recovery is noticed at once.
        let (waited, repaired) = std::thread::scope(|scope| {
            let repair = scope.spawn(|| progress.hidden(|| self.repair(fault, command.as_deref())));
            let waited = self.wait(target, &mut injected, progress);
            (waited, repair.join())
        });
        let timeline = Timeline { held, ..waited? };
        if let Ok(Err(error)) = repaired {
            output::note(&output::verdict("the repair failed", Some(false), Some(&error.line())));
        }
        progress.done_if("what broke works again", timeline.back);
        progress.done_if("the cluster is healthy", timeline.well);
        if timeline.well.is_some() {
            progress.now("waiting until clients are answered");
            block_on(async { Ok(load.is_answered().await?) })?;
        }
        Ok(timeline)
    }

    /// Waits until the broken component works again, then until the cluster is healthy.
    fn wait(
        &self,
        target: &Target,
        injected: &mut Injected,
        progress: &Progress,
    ) -> Result<Timeline, CommandError> {
        let report = |event| progress.event(&event);
        let at = injected.at;
        block_on(async {
            let cluster = self.cx.open(self.name).await?;
            let back = drill::restored(&cluster, target, injected, self.timeout, &report).await;
            if let Err(late) = &back {
                let reason = late.to_string();
                output::note(&output::verdict("what broke does not work again", Some(false), Some(&reason)));
            }
            let back = back.ok().map(|()| at.elapsed().as_secs_f64());
            let healthy = drill::healthy(&cluster, &mut injected.pods, self.timeout, &report).await?;
            let well = healthy.is_ok().then(|| at.elapsed().as_secs_f64());
            let unhealthy = healthy.err().unwrap_or_default();
            Ok(Timeline { at, back, well, held: Duration::ZERO, unhealthy })
        })
    }

    /// Does what the cluster cannot repair by itself.
    fn repair(&self, fault: &Fault, command: Option<&str>) -> Result<(), CommandError> {
        match fault.repair() {
            Repair::ByItself => Ok(()),
            Repair::Resume => {
                block_on(self.session.reconcile_kept(self.name, &Named::keeping_programs())).map(drop)
            }
            Repair::AsReported => {
                let command =
                    command.ok_or_else(|| CommandError::failed("`kayak status` names no repair"))?;
                let words: Vec<_> = command.split(' ').skip(1).collect();
                kubectl::output(self.cx, self.name, &words).map(drop)
            }
        }
    }

    /// Explains a fault before it is injected.
    fn explain(&self, Target { fault, nodes }: &Target, progress: &Progress) {
        let kayak = format!("kayak --cluster {}", self.name);
        let node = nodes.first().map_or("NODE", String::as_str);
        let command = |command: &&str| command.replace("NODE", node).replacen("kayak", &kayak, 1);
        let look: Vec<_> = fault.look.iter().map(command).collect();
        let title = format!("{} ({})", fault.breaks, nodes.join(", "));
        progress.lesson((fault.name, &title), fault.why, "in another terminal:", &look);
        output::note(&format!("  Repaired by: {}.", fault.repaired_by));
        progress.wait_for_key();
    }

    /// With `--teach`, delays the repair until a key is pressed. Returns the delay, and the repair command that `kayak status`
    /// names.
    fn hold(&self, fault: &Fault, load: &Load, progress: &Progress) -> (Duration, Option<String>) {
        let command = match fault.repair() {
            Repair::ByItself => return (Duration::ZERO, None),
            Repair::Resume => None,
            Repair::AsReported => block_on(async {
                progress.now("waiting until `kayak status` names the repair");
                // Only while a checkpoint of the API server runs.
                let named = drill::suggested_remedy(&self.cx.open(self.name).await?, self.timeout).await;
                load.is_answered().await?;
                Ok(named)
            })
            .unwrap_or_default(),
        };
        if let Some(command) = &command {
            output::note(&format!("  `kayak status` names the repair: `{command}`"));
        }
        if !self.args.teach {
            return (Duration::ZERO, command);
        }
        let start = Instant::now();
        output::note("  The cluster stays broken until you continue: look at it.");
        progress.wait_for_key();
        (start.elapsed(), command)
    }
}
