//! Asks the etcd members of other machines for their status.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use kayak_core::base::chain::chain;
use kayak_core::node::MemberStatus;
use kayak_system::pace::timeout;

use super::monitor::{member_status, voter_status};
use super::{Client, Controllers, LocalMember};
use crate::node::config::{self, ConfigError};
use crate::system::files;

/// Shorter than the timeout of `kayak look`, so that a dead member does not hide the others.
const TIMEOUT: Duration = Duration::from_millis(1_500);

/// Returns the members by node, none on a worker. An agent reports the member of its own node.
pub(crate) async fn remote(config: &Path) -> Result<BTreeMap<String, MemberStatus>, ConfigError> {
    let config = config::read(config)?;
    let Some(controller) = config.controller else { return Ok(BTreeMap::new()) };
    let local = LocalMember::new(&config.name, &controller.etcd);
    // The configured controllers are on this machine, unless this machine joined.
    let on_this_machine: Controllers = if config.candidate.is_none() {
        files::read_json(&local.files.controllers)?.unwrap_or_default()
    } else {
        Controllers::new()
    };
    let mut others = Client::others(&local.files.controllers()?, &config.name, &local.credentials);
    others.retain(|(name, _)| !on_this_machine.contains_key(name));
    let asked = others.into_iter().map(async |(name, client)| {
        let silent = |_| unreachable_member("it does not answer".into());
        (name, timeout(TIMEOUT, status(&client)).await.unwrap_or_else(silent))
    });
    Ok(join_all(asked).await.into_iter().collect())
}

async fn status(client: &Client) -> MemberStatus {
    match client.status().await {
        Ok(status) if status.is_learner => {
            member_status(&status, &[], Some("it is a learner without a vote".into()))
        }
        Ok(status) => voter_status(&status, client).await,
        Err(error) => unreachable_member(chain(&error)),
    }
}

fn unreachable_member(reason: String) -> MemberStatus {
    MemberStatus { reason: Some(reason), ..MemberStatus::default() }
}
