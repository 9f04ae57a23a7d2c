use std::process::ExitCode;

use serde_json::json;

use crate::context::Context;
use crate::error::CommandError;
use crate::host::boot::remove_units;
use crate::output;

pub fn run(cx: &Context) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    if let Some(machines) = cx.machines() {
        return super::enable::on_machines(cx, &machines, &name, false);
    }
    let _lock = cx.lock(&name)?;
    let removed = remove_units(&cx.dirs, &name)?;
    let result = if removed.is_empty() { "was not enabled" } else { "no longer starts at boot" };
    let json = json!({ "cluster": name, "removed": removed });
    output::result(cx.output, &json, &format!("cluster `{name}` {result}"))?;
    Ok(ExitCode::SUCCESS)
}
