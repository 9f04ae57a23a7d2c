//! Lists the node's sockets that accept connections or packets from any peer, and their processes.

mod process;

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use fs_err as fs;
use kayak_core::base::chain::chain;
use kayak_core::node::sockets::{Listener, Owner, SocketProcess, SocketRow, listeners};
use kayak_cri::v1::{Container, ContainerFilter};
use kayak_cri::{CONTAINER_NAME, POD_NAME, POD_NAMESPACE};

use crate::client::runtime;
use crate::node::supervise;
use kayak_system::pace::timeout;
use process::Processes;

const RUNTIME_TIMEOUT: Duration = Duration::from_secs(3);

/// Lists the sockets in the network namespace of this process, sorted by address.
pub async fn list() -> io::Result<Vec<SocketRow>> {
    let listeners = listeners(|path| fs::read_to_string(path))?;
    let processes = Processes::read()?;
    let units = supervise::running_units()?;
    let containers = containers().await;
    let row = |Listener { protocol, address, inode }| {
        let holders = processes.holders(inode);
        let processes = holders.map(|process| SocketProcess {
            pid: process.pid,
            program: process.program().to_owned(),
            owner: processes.owner(process, &units, &containers),
        });
        SocketRow { protocol, address, processes: processes.collect() }
    };
    let mut rows: Vec<_> = listeners.into_iter().map(row).collect();
    rows.sort();
    Ok(rows)
}

/// Returns the owners by container id; none if the runtime does not answer.
async fn containers() -> BTreeMap<String, Owner> {
    let list =
        async { runtime::containers(&mut runtime::connect().await?, ContainerFilter::default()).await };
    let reason = match timeout(RUNTIME_TIMEOUT, list).await {
        Ok(Ok(containers)) => {
            return containers.iter().map(|container| (container.id.clone(), owner(container))).collect();
        }
        Ok(Err(error)) => chain(&error),
        Err(_) => "the runtime does not answer".into(),
    };
    tracing::warn!("processes are shown with their control group instead of their pod: {reason}");
    BTreeMap::new()
}

fn owner(container: &Container) -> Owner {
    let label = |name| container.labels.get(name).cloned().unwrap_or_default();
    Owner::Container {
        namespace: label(POD_NAMESPACE),
        pod: label(POD_NAME),
        container: label(CONTAINER_NAME),
    }
}
