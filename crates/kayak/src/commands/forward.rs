use std::process::ExitCode;

use kayak_core::base::ports::API_PORT;
use kayak_engine::store::asset_dir;
use serde_json::json;

use crate::context::Context;
use crate::error::CommandError;
use crate::output;

/// Forward a loopback port to the API of a cluster with `machines`, until Ctrl-C
///
/// `kayak kubectl` needs none. Other tools, such as Helm, use the kubeconfig of `kayak kubeconfig --server 127.0.0.1`.
#[derive(clap::Args)]
pub struct ForwardArgs {
    /// The port on 127.0.0.1; 0 chooses a free one
    #[arg(long, default_value_t = API_PORT)]
    port: u16,
}

pub fn run(cx: &Context, args: &ForwardArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let name = cx.cluster_name()?;
    let Some(machines) = cx.machines() else {
        return Err(CommandError::usage(format!(
            "cluster `{name}` runs on this machine, which reaches its API"
        ))
        .hint("`kayak kubeconfig` adds it to your kubeconfig"));
    };
    let cluster = asset_dir::read(&cx.dirs.assets(&name))?.cluster;
    let address = machines.forward(&cluster.controllers().collect::<Vec<_>>(), API_PORT, args.port);
    let address = address.map_err(|error| CommandError::from_cause(error).hint("choose another `--port`"))?;
    let server = format!("https://{address}");
    output::result(
        cx.output,
        &json!({ "server": server }),
        &format!("{server} leads to the API of `{name}`"),
    )?;
    loop {
        std::thread::park();
    }
}
