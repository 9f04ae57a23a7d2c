use std::process::ExitCode;

use kayak_core::cluster::Role;
use kayak_core::node::released;
use kayak_core::plan::ContainerState;
use kayak_engine::health::status::{self, NodeReport};
use serde::Serialize;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::output::status::{REMOTE, role_name, state_name};
use crate::output::{self, Output};

#[derive(Serialize)]
struct Row {
    name: String,
    #[serde(flatten, serialize_with = "released::desired")]
    desired: bool,
    /// Whether it is a node of another machine.
    joined: bool,
    /// In clusters with `machines`.
    #[serde(skip_serializing_if = "Option::is_none")]
    machine: Option<String>,
    state: Option<ContainerState>,
    ready: Option<bool>,
    role: Option<Role>,
    address: Option<String>,
    kubelet: Option<String>,
    /// Why the node is not ready, or why that is unknown.
    #[serde(flatten, serialize_with = "released::reason")]
    reason: Option<String>,
}

pub fn run(cx: &Context) -> Result<ExitCode, CommandError> {
    let name = cx.cluster_name()?;
    let rows = block_on(async {
        let cluster = cx.open(&name).await?;
        let mut rows: Vec<_> = status::report(&cluster).await?.nodes.into_iter().map(desired).collect();
        for name in cluster.driver.nodes(&name).await? {
            if !rows.iter().any(|row: &Row| row.name == name) {
                let state = match cluster.driver.state(&cluster.node_id(&name)).await {
                    Err(error) if error.is_unreachable() => None,
                    state => Some(state?),
                };
                rows.push(stale(name, state));
            }
        }
        for machine in cx.machines().iter().flat_map(|machines| machines.placements()) {
            let own = rows.iter_mut().filter(|row| machine.nodes.contains(&row.name));
            own.for_each(|row| row.machine = Some(machine.name.clone()));
        }
        Ok(rows)
    })?;
    match cx.output {
        Output::Json => output::json(&rows)?,
        Output::Text => {
            let header = ["NODE", "STATE", "READY", "ROLE", "ADDRESS", "KUBELET", ""];
            output::table(header, rows.iter().map(cells));
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn desired(node: NodeReport) -> Row {
    let NodeReport { name, role, address, joined, state, ready, reason, kubelet, .. } = node;
    Row {
        name,
        desired: true,
        joined,
        machine: None,
        state,
        ready,
        role: Some(role),
        address: Some(address),
        kubelet,
        reason,
    }
}

fn stale(name: String, state: Option<ContainerState>) -> Row {
    let reason = Some(format!("it is no longer in the configuration; `kayak node remove {name}` removes it"));
    let (ready, role, address, kubelet) = (None, None, None, None);
    Row { name, desired: false, joined: false, machine: None, state, ready, role, address, kubelet, reason }
}

fn cells(row: &Row) -> [String; 7] {
    let ready = match row.ready {
        Some(true) => "yes",
        Some(false) => "no",
        None => "?",
    };
    let name =
        row.machine.as_ref().map_or_else(|| row.name.clone(), |machine| format!("{} ({machine})", row.name));
    let cells = [
        name.as_str(),
        if row.joined { REMOTE } else { row.state.map_or("?", state_name) },
        ready,
        row.role.map_or("?", role_name),
        row.address.as_deref().unwrap_or("?"),
        row.kubelet.as_deref().unwrap_or("?"),
        row.reason.as_deref().unwrap_or_default(),
    ];
    cells.map(str::to_owned)
}
