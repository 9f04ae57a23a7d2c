//! Removes what a demoted controller had. `kayak up` has taken it out of etcd, and restarted it with the files of a worker.

use std::io;
use std::path::Path;

use kayak_core::base::names::TEMPORARY_PREFIX;
use kayak_core::base::paths::{
    AGENT_KUBECONFIG, CLUSTER_CONFIG, ETCD_DATA_DIR, ETCD_MEMBERS_DIR, MANIFEST_DIR, SECRETS_DIR,
};
use kayak_core::cluster::Role;
use kayak_core::node::NodeConfig;
use kayak_core::node::checkpoint::COMPONENTS;

use crate::control_plane::{checkpoint, etcd};
use crate::system::files;

pub(crate) fn clean_up(config: &NodeConfig) -> io::Result<()> {
    let is_counted = !config.joined && Role::of_node_name(&config.name) == Some(Role::Controller);
    if !is_counted || config.controller.is_some() {
        return Ok(());
    }
    files::remove(&etcd::manifest_path())?;
    for component in COMPONENTS {
        files::remove(&Path::new(MANIFEST_DIR).join(format!("{TEMPORARY_PREFIX}{component}.yaml")))?;
        checkpoint::remove(component)?;
    }
    let paths = [SECRETS_DIR, AGENT_KUBECONFIG, CLUSTER_CONFIG, ETCD_MEMBERS_DIR, ETCD_DATA_DIR];
    paths.into_iter().try_for_each(|path| files::remove(Path::new(path)))
}
