use std::process::ExitCode;

use kayak_core::render::boot::Init;
use kayak_engine::driver::machines::Machines;
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::host::boot::{Unit, running_init};
use crate::output::{self, Output};

/// Start the cluster at boot
///
/// Writes a service file and the link that enables it: with systemd, /etc/systemd/system/kayak-NAME.service and a link in
/// multi-user.target.wants; with OpenRC, /etc/init.d/kayak-NAME and a link in /etc/runlevels/default. The service runs
/// `kayak resume` and `kayak stop` from a copy of this program in the cluster's directory: `kayak upgrade` replaces the
/// copy. This command does not start or stop the cluster, but marks the service of systemd as started, so that the next
/// shutdown ends pods in order; `kayak resume` starts a stopped cluster. `kayak disable` removes the service.
///
/// With `machines`, each one gets a service that starts its own nodes. Docker needs none. For Podman on this machine,
/// the command enables podman-restart.service.
#[derive(clap::Args)]
pub struct EnableArgs {
    /// The init system of this machine; detected by default
    #[arg(long, value_parser = init, value_name = "systemd|openrc")]
    init: Option<Init>,
}

fn init(name: &str) -> Result<Init, String> {
    match name {
        "systemd" => Ok(Init::Systemd),
        "openrc" => Ok(Init::Openrc),
        _ => Err("`systemd` or `openrc`".into()),
    }
}

pub fn run(cx: &Context, args: &EnableArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    // Fails now instead of at every boot if the cluster cannot be resumed.
    asset_dir::read(&cx.dirs.assets(&name))?;
    if let Some(machines) = cx.machines() {
        return on_machines(cx, &machines, &name, true);
    }
    let Some(init) = args.init.or_else(running_init) else {
        return Err(CommandError::usage("neither systemd nor OpenRC is running; nothing was changed")
            .hint(format!("let your init system run `kayak --cluster {name} resume` at boot"))
            .hint("if systemd or OpenRC will run later, name it with `--init`"));
    };
    let _lock = cx.lock(&name)?;
    let written = Unit::of(init, &cx.dirs, &name)?.write()?;
    match cx.output {
        Output::Json => output::json(&json!({ "cluster": name, "written": written }))?,
        Output::Text if written.is_empty() => output::note(&format!("cluster `{name}` was enabled already")),
        Output::Text => {
            output::note(&format!("cluster `{name}` will start at boot; wrote"));
            for path in &written {
                output::data(path.as_str());
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Enables or disables a cluster on all of its machines.
pub(super) fn on_machines(
    cx: &Context,
    machines: &Machines,
    name: &str,
    is_enabled: bool,
) -> Result<ExitCode, CommandError> {
    cx.require_all_machines()?;
    let _lock = cx.lock(name)?;
    let changed = block_on(async { Ok(machines.set_enabled(is_enabled).await?) })?;
    let lines = changed
        .iter()
        .flat_map(|(machine, paths)| paths.iter().map(move |path| format!("\n{machine}: {path}")));
    let (result, verb) = if is_enabled { ("will start", "written") } else { ("no longer starts", "removed") };
    let message = if changed.is_empty() {
        format!("the containers of cluster `{name}` start at boot unless you stop them with `docker stop`")
    } else {
        format!("cluster `{name}` {result} at boot{}", lines.collect::<String>())
    };
    output::result(cx.output, &json!({ "cluster": name, verb: changed }), &message)?;
    Ok(ExitCode::SUCCESS)
}
