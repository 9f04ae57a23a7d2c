//! Gives the node of a machine that joined the cluster's current settings.

use std::convert::Infallible;
use std::io;
use std::path::Path;

use kayak_core::base::format::{self, FormatError};
use kayak_core::base::names::{INVITATION_CONFIG_MAP, INVITATION_KEY};
use kayak_core::base::paths::{INVITATION_FILE, JOINED_CLUSTER, KUBELET_KUBECONFIG};
use kayak_core::pki::MissingKey;
use kayak_core::render::assets::Content;
use kayak_core::render::invitation::Invitation;

use crate::client::mirror::{self, Data, Mirror};
use crate::runner::retry::keep;
use crate::status::StatusStore;
use crate::system::files;

const SUBJECT: &str = "settings";

#[derive(Debug, thiserror::Error)]
enum SettingsError {
    #[error("failed to parse the ConfigMap `{INVITATION_CONFIG_MAP}`: another version of kayak wrote it")]
    Invitation(#[from] serde_json::Error),
    #[error("failed to parse `{JOINED_CLUSTER}`")]
    Own(#[from] FormatError),
    #[error(transparent)]
    Render(#[from] MissingKey),
    #[error(transparent)]
    File(#[from] io::Error),
}

pub(crate) async fn run(status_store: StatusStore) {
    let invitation = mirror::config_map(KUBELET_KUBECONFIG, INVITATION_CONFIG_MAP, &status_store);
    let consequence = "The node keeps the cluster's former settings";
    keep(&status_store, SUBJECT, consequence, || follow(invitation.clone(), &status_store)).await;
}

async fn follow(
    mut invitation: Mirror<Data>,
    status_store: &StatusStore,
) -> Result<Infallible, SettingsError> {
    loop {
        if let Some(text) = invitation.next().await.first().and_then(|data| data.get(INVITATION_KEY)) {
            take_over(Path::new("/"), text)?;
        }
        status_store.resolved(SUBJECT);
    }
}

/// Writes the files that differ. The agent and its units follow them.
fn take_over(root: &Path, text: &str) -> Result<(), SettingsError> {
    let invitation: Invitation = serde_json::from_str(text)?;
    let on_disk = |path: &str| root.join(path.trim_start_matches('/'));
    // A node of format 1 gets the file at its next start.
    let Some(own) = files::read_if_exists(&on_disk(JOINED_CLUSTER))? else { return Ok(()) };
    let copy = (INVITATION_FILE.to_owned(), text.to_owned().into());
    for (path, content) in invitation.files(&format::read(&own)?)?.into_iter().chain([copy]) {
        let (path, Content::File(content)) = (on_disk(&path), content) else { continue };
        if files::read_if_exists(&path)?.is_none_or(|now| now != content) {
            tracing::info!("new settings: {}", path.display());
            files::write_private(&path, &content)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use kayak_core::base::paths::{KUBELET_CONFIG, NODE_CONFIG};
    use kayak_core::cluster::{Cluster, Images, MachineFacts};
    use kayak_core::config::Config;
    use kayak_core::render::invitation::{JoiningNode, MachineSettings};

    use super::*;

    fn cluster(yaml: &str) -> Cluster {
        let images = Images::of("v1.36.3", |name| Ok::<_, ()>(name.to_owned())).unwrap();
        let address = IpAddr::from([10, 8, 0, 1]);
        let machine = MachineFacts {
            interfaces: [("tun0".into(), vec![address.into()])].into(),
            ..MachineFacts::default()
        };
        Cluster::resolve(Config::parse(yaml).unwrap(), yaml, images, &machine).unwrap()
    }

    #[test]
    fn node_takes_over_changed_settings() {
        let root = tempfile::tempdir().unwrap();
        let invitation = |more: &str| {
            Invitation::of(&cluster(&format!(
                "join: true\nnetwork: {{ mode: host, interface: tun0 }}\n{more}"
            )))
        };
        let joining = JoiningNode {
            cluster: "home".into(),
            node: "attic".into(),
            interface: "tun0".into(),
            labels: Vec::new(),
            taints: Vec::new(),
            may_control: false,
            settings: MachineSettings::default(),
        };
        let config = invitation("").configure(&joining);
        let own = invitation("").join(cluster(&serde_json::to_string(&config).unwrap()), &joining);
        let path = |path: &str| root.path().join(path.trim_start_matches('/'));
        files::write(&path(JOINED_CLUSTER), format::write(&own).unwrap().as_bytes()).unwrap();
        let take_over = |more: &str| {
            super::take_over(root.path(), &serde_json::to_string(&invitation(more)).unwrap()).unwrap();
            std::fs::read_to_string(path(KUBELET_CONFIG)).unwrap()
        };
        assert!(!take_over("").contains("maxPods"));
        let written = std::fs::metadata(path(NODE_CONFIG)).unwrap().modified().unwrap();
        assert!(take_over("kubelet: { config: { maxPods: 60 } }").contains("maxPods: 60"));
        assert_eq!(std::fs::metadata(path(NODE_CONFIG)).unwrap().modified().unwrap(), written);
    }
}
