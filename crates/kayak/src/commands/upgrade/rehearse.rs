use std::process::ExitCode;

use kayak_bundle::Bundle;
use kayak_core::plan::Named;
use kayak_engine::operations::sandbox::{SNAPSHOT, Sandbox};
use kayak_engine::operations::upgrade::{Rehearsal, rehearse};

use crate::args::ConfigArgs;
use crate::context::configuration::Configuration;
use crate::context::{Context, block_on, images};
use crate::error::CommandError;
use crate::output::{self, Output, Progress};
use crate::session::require_own;

pub(super) fn run(cx: &Context, config: &ConfigArgs) -> Result<ExitCode, CommandError> {
    let configuration = block_on(config.load(cx))?;
    let (name, minor) = (&configuration.config.name, configuration.config.kubernetes.as_deref());
    require_own(cx, name)?;
    cx.require_running(name)?;
    crate::context::preflight::require_root()?;
    let _lock = cx.lock(name)?;
    let (images, progress) = (images(minor)?, Progress::new(cx.output));
    let bundle = cx.bundle(&progress, minor)?;
    let found = block_on(async {
        let mut sandbox = Sandbox::new(&cx.dirs.cluster(name).join("rehearsal"))?;
        let found = read_all(cx, &configuration, &bundle, &mut sandbox).await;
        sandbox.remove().await?;
        found
    })?;
    progress.finish();
    let version = images.kubernetes_version;
    match cx.output {
        Output::Json => output::json(&found)?,
        Output::Text if found.rejected.is_empty() => {
            output::data(&format!("Kubernetes {version} reads all {} objects", found.objects));
        }
        Output::Text => {
            output::data(&format!("Kubernetes {version} does not read:"));
            found.rejected.iter().for_each(|(resource, why)| output::data(&format!("  {resource}: {why}")));
        }
    }
    Ok(if found.rejected.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn read_all(
    cx: &Context,
    configuration: &Configuration,
    bundle: &Bundle,
    sandbox: &mut Sandbox,
) -> Result<Rehearsal, CommandError> {
    let (cluster, _) = crate::session::plan::make(cx, configuration, &Named::default()).await?;
    let members = crate::context::etcd::members(cx, &configuration.config.name).await?;
    members.save_snapshot(sandbox.directory().join(SNAPSHOT).as_ref()).await?;
    Ok(rehearse(&cluster, bundle, sandbox).await?)
}
