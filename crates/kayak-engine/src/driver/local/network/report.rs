//! Checks whether the machine's network does what the cluster's configuration says.

use kayak_core::base::chain::chain;
use kayak_core::health::firewall::{describe, remedy};

use super::{daemon, firewall, forwarding, isolation};
use crate::driver::local::{LocalError, Paths};
use crate::driver::{ClusterSpec, NetworkFault, NetworkReport};

pub(crate) async fn report(paths: &Paths, cluster: &ClusterSpec) -> Result<NetworkReport, LocalError> {
    let _lock = isolation::lock(paths, &cluster.name).await?;
    let is_isolated = isolation::is_in_force(paths, &cluster.name)?;
    let mut repairable = Vec::new();
    if !is_isolated {
        repairable
            .push("another program has removed or changed the rules that isolate the cluster".to_owned());
    }
    if isolation::is_unchanged(paths, &cluster.name)?.is_some() && !daemon::runs(paths, &cluster.name)? {
        repairable.push(
            "the network daemon, which restores the rules after a reload of the firewall, does not run"
                .into(),
        );
    }
    for sysctl in forwarding::switched_off(cluster)? {
        repairable.push(format!("the machine forwards no packets of the cluster: {sysctl} is 0"));
    }
    let mut others = Vec::new();
    let mut findings = firewall::inspect(cluster).await.unwrap_or_else(|error| {
        others.push(format!(
            "the firewall cannot be read: {}; `network.firewall: ignore` skips it",
            chain(&error)
        ));
        firewall::Findings::default()
    });
    for (purpose, blocked) in findings.missing.iter().filter(|(_, blocked)| blocked.is_certain) {
        let what = format!("{} blocks {purpose}", blocked.firewall());
        if !repairable.contains(&what) {
            repairable.push(what);
        }
    }
    findings.closed.retain(|closed| closed.blocked.is_certain);
    if !findings.closed.is_empty() {
        others.push(format!(
            "{} for other machines; {}",
            describe(&findings.closed),
            remedy(&findings.closed)
        ));
    }
    let faults = |all: Vec<String>, is_repairable| {
        all.into_iter().map(move |what| NetworkFault { what, is_repairable })
    };
    let faults = faults(repairable, true).chain(faults(others, false)).collect();
    Ok(NetworkReport { is_isolated, faults })
}
