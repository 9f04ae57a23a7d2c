//! Runs the bundle's kubectl as the cluster's administrator.

use std::process::Command;

use kayak_engine::api;

use crate::context::{Context, block_on};
use crate::error::CommandError;

#[derive(Debug, thiserror::Error)]
pub enum KubectlError {
    #[error("failed to run kubectl")]
    Run(#[source] std::io::Error),
    #[error("`kubectl {arguments}` failed: {stderr}")]
    Failed { arguments: String, stderr: String },
}

/// Returns the output of kubectl.
pub fn output(cx: &Context, cluster: &str, arguments: &[&str]) -> Result<String, CommandError> {
    let output = command(cx, cluster, arguments)?.output().map_err(KubectlError::Run)?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
    Err(KubectlError::Failed { arguments: arguments.join(" "), stderr }.into())
}

pub fn command(
    cx: &Context,
    cluster: &str,
    arguments: &[impl AsRef<std::ffi::OsStr>],
) -> Result<Command, CommandError> {
    let mut command = Command::new(cx.kubectl(cluster)?);
    let kubeconfig = cx.kubeconfig(cluster)?;
    // If the file cannot be read, kubectl reports it.
    let text = std::fs::read_to_string(&kubeconfig).unwrap_or_default();
    command.args(block_on(async { Ok(api::kubectl_flags(&text).await) })?);
    command.args(arguments).env("KUBECONFIG", kubeconfig);
    Ok(command)
}
