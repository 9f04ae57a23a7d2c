//! Plans on their way to the user: printed, and recorded in files.

mod view;

use camino::{Utf8Path, Utf8PathBuf};
use kayak_core::base::format;
use kayak_core::plan::Named;
use kayak_engine::cluster::ClusterHandle;
use kayak_engine::reconcile::{Decision, decide};
use serde::{Deserialize, Serialize};

pub use self::view::print;
use crate::args::ConfigArgs;
use crate::context::Context;
use crate::context::configuration::{Configuration, Rendering};
use crate::error::CommandError;

/// Plans for a configuration, and prints the plan.
pub async fn show(
    cx: &Context,
    configuration: &Configuration,
    named: &Named,
    diff: bool,
) -> Result<Decision, CommandError> {
    let (cluster, decision) = make(cx, configuration, named).await?;
    print(cx, &cluster, &decision, diff).await?;
    Ok(decision)
}

/// Returns the output of `kayak plan` without options.
pub async fn describe(cx: &Context) -> Result<String, CommandError> {
    let configuration = ConfigArgs::default().load(cx).await?;
    let (cluster, decision) = make(cx, &configuration, &Named::default()).await?;
    view::text(&cluster, &decision, false).await
}

pub async fn make(
    cx: &Context,
    configuration: &Configuration,
    named: &Named,
) -> Result<(ClusterHandle, Decision), CommandError> {
    let mut named = named.clone();
    let Rendering { assets, issued } = configuration.render_kept(cx, &mut named).await?;
    cx.require_access()?;
    let kept = cx.dirs.assets(&configuration.config.name);
    let cluster = ClusterHandle::new(assets, cx.driver()).await?;
    let decision = decide(&cluster, &kept, &issued, &named).await?;
    Ok((cluster, decision))
}

/// A recorded plan, which `kayak up --plan` executes if nothing has changed since.
#[derive(Serialize, Deserialize)]
pub struct PlanFile {
    /// The version of kayak that planned.
    kayak: String,
    pub cluster: String,
    /// The text of `cluster.yaml`.
    source: String,
    given: bool,
    pub named: Named,
    #[serde(flatten)]
    pub decision: Decision,
}

#[derive(Debug, thiserror::Error)]
#[error("`{path}` is no plan of this kayak")]
struct NoPlan {
    path: Utf8PathBuf,
    source: format::FormatError,
}

impl PlanFile {
    pub fn new(configuration: Configuration, named: Named, decision: Decision) -> Self {
        let Configuration { config, source, given, .. } = configuration;
        Self { kayak: env!("CARGO_PKG_VERSION").into(), cluster: config.name, source, given, named, decision }
    }

    pub fn write(&self, path: &Utf8Path) -> Result<(), CommandError> {
        Ok(fs_err::write(path, format::write(self)?)?)
    }

    pub fn read(path: &Utf8Path) -> Result<Self, CommandError> {
        let json = fs_err::read(path).map_err(|error| CommandError::from(error).of_usage())?;
        let file: Self = format::read(&json)
            .map_err(|source| CommandError::from(NoPlan { path: path.to_owned(), source }).of_usage())?;
        if file.kayak != env!("CARGO_PKG_VERSION") {
            return Err(CommandError::usage(format!("`{path}` was planned by kayak {}", file.kayak))
                .hint("plan again; nothing was changed"));
        }
        Ok(file)
    }

    pub fn configuration(&self, cx: &Context) -> Result<Configuration, CommandError> {
        if cx.cluster.as_ref().is_some_and(|name| *name != self.cluster) {
            return Err(CommandError::usage(format!("the plan is for cluster `{}`", self.cluster)));
        }
        let cx = Context::new(cx.output, Some(self.cluster.clone()));
        Ok(Configuration { given: self.given, ..Configuration::parse(&cx, self.source.clone(), "the plan")? })
    }
}

#[cfg(test)]
mod tests {
    use kayak_core::object::fields::Change;
    use kayak_core::plan::{
        ApiSeen, Check, Edit, Fact, ObjectSeen, Observed, Phase, PhaseId, Plan, Step, node_id,
    };

    use super::*;

    #[test]
    fn recorded_plans_are_read_back() {
        let change = Change { field: ".spec.taints".into(), from: None, to: Some("[]".into()) };
        let edits = vec![Edit { change: change.clone(), by: Some("kubectl-edit".into()) }];
        let node = ObjectSeen::Present { changes: vec![change], edits };
        let api = ApiSeen { objects: [(node_id("controller-0"), node)].into(), ..ApiSeen::default() };
        let observed = Observed {
            assets: kayak_core::plan::AssetsSeen::default(),
            guarded: true,
            nodes: [].into(),
            stale_nodes: [("worker-0".to_owned(), false)].into(),
            stale_nodes_down: [].into(),
            api: Fact::Known(api),
            holding: [Check::Member("controller-0".into())].into(),
        };
        let steps = vec![Step::Apply(vec![node_id("controller-0")])];
        let phases = vec![Phase { id: PhaseId::Inject, steps, gate: vec![Check::ApiServes] }];
        let decision = Decision { plan: Plan { phases, skipped: Vec::new() }, observed };
        let config = kayak_core::config::Config::default();
        let configuration =
            Configuration { config, source: "controllers: 1\n".into(), given: true, is_from_file: true };

        let file = tempfile::NamedTempFile::new().unwrap();
        let path = Utf8Path::from_path(file.path()).unwrap();
        PlanFile::new(configuration, Named::default(), decision.clone()).write(path).unwrap();
        let read = PlanFile::read(path).unwrap();
        assert_eq!((read.decision, read.given, read.source.as_str()), (decision, true, "controllers: 1\n"));
    }
}
