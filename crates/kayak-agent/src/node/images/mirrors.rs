//! Configures the controllers' image servers as mirrors of registries.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ffi::OsString;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use fs_err as fs;
use futures::StreamExt as _;
use kayak_core::base::names::KUBE_APISERVER;
use kayak_core::base::paths::{CA_FILE, KUBELET_PKI};
use kayak_core::base::ports::IMAGES_PORT;
use kayak_core::node::Status;
use kayak_core::render::registry::{ALL_REGISTRIES, REGISTRIES_DIR, REGISTRIES_WITH_MIRRORS_DIR};

use super::served::{self, Registries};
use crate::runner::retry::keep;
use crate::status::StatusStore;
use crate::system::{content, files};

const HOSTS: &str = "hosts.toml";
const SUBJECT: &str = "image mirrors";

struct Mirror {
    address: SocketAddr,
    /// While they are unknown, it is a mirror of all.
    registries: Option<Registries>,
}

/// Writes the mirrors now, and whenever registries, controllers or their images change. `own` is the address of this node's
/// server: kubelets pull images with the tag `latest` even if they have them.
pub(crate) async fn run(own: Option<SocketAddr>, status_store: StatusStore) {
    let consequence = "Images of the controllers cannot be pulled";
    keep(&status_store, SUBJECT, consequence, || follow(own, &status_store)).await;
}

async fn follow(own: Option<SocketAddr>, status_store: &StatusStore) -> io::Result<Infallible> {
    loop {
        let now = controllers(&status_store.status());
        let others = now.iter().map(|address| SocketAddr::new(*address, IMAGES_PORT));
        tokio::select! {
            failed = follow_servers(own.into_iter().chain(others).collect(), status_store) => return failed,
            _ = status_store.wait(|status| controllers(status) != now) => {}
        }
    }
}

async fn follow_servers(servers: Vec<SocketAddr>, status_store: &StatusStore) -> io::Result<Infallible> {
    let (from, to) = (Path::new(REGISTRIES_DIR), Path::new(REGISTRIES_WITH_MIRRORS_DIR));
    let lists = servers.iter().enumerate();
    let lists = lists.map(|(index, at)| served::follow(*at).map(move |list| (index, list)).boxed());
    let mut lists = futures::stream::select_all(lists);
    let mut mirrors: Vec<_> = servers.iter().map(|&address| Mirror { address, registries: None }).collect();
    loop {
        let hosts = registries(from)?.into_iter().map(|name| from.join(name).join(HOSTS));
        // The last one is for new registries.
        let watch = content::Watch::new(hosts.chain([from.join(HOSTS)]))?;
        write(from, to, &mirrors)?;
        status_store.resolved(SUBJECT);
        tokio::select! {
            event = watch.event() => event?,
            Some((index, list)) = lists.next() => mirrors[index].registries = list,
        }
    }
}

/// Returns the other controllers whose API servers are ready. Each one without an answer would delay every pull.
fn controllers(status: &Status) -> Vec<IpAddr> {
    let instances = status.frontends.get(KUBE_APISERVER).into_iter().flatten();
    instances.filter(|it| it.ready && it.node.is_some()).map(|it| it.address).collect()
}

fn registries(directory: &Path) -> io::Result<Vec<OsString>> {
    if !directory.exists() {
        return Ok(Vec::new());
    }
    fs::read_dir(directory)?.map(|entry| Ok(entry?.file_name())).collect()
}

/// Copies the settings of all registries, with mirrors. containerd reads them at every pull.
fn write(from: &Path, to: &Path, mirrors: &[Mirror]) -> io::Result<()> {
    let known = mirrors.iter().flat_map(|mirror| mirror.registries.iter().flatten()).map(OsString::from);
    let mut names: BTreeSet<_> = known.chain([ALL_REGISTRIES.into()]).collect();
    names.extend(registries(from)?);
    for former in registries(to)?.iter().filter(|name| !names.contains(*name)) {
        fs::remove_dir_all(to.join(former))?;
    }
    for name in names {
        let is_mirror =
            |mirror: &&Mirror| mirror.registries.as_ref().is_none_or(|all| all.iter().any(|it| name == **it));
        let servers: Vec<_> = mirrors.iter().filter(is_mirror).map(|mirror| mirror.address).collect();
        let own = files::read_if_exists(&from.join(&name).join(HOSTS))?.unwrap_or_default();
        let hosts = with_mirrors(&String::from_utf8_lossy(&own), &servers);
        files::write(&to.join(&name).join(HOSTS), hosts.as_bytes())?;
    }
    Ok(())
}

/// Adds mirrors before the registry's own hosts: containerd tries them in this order.
fn with_mirrors(own: &str, servers: &[SocketAddr]) -> String {
    let (server, hosts) = own.split_at(own.find("[host.").unwrap_or(own.len()));
    let mirror = |at: &SocketAddr| {
        format!(
            "[host.\"https://{at}\"]\ncapabilities = [\"pull\", \"resolve\"]\nca = \"{CA_FILE}\"\n\
             client = \"{KUBELET_PKI}/kubelet-client-current.pem\"\ndial_timeout = \"1s\"\n\n"
        )
    };
    let mirrors: String = servers.iter().map(mirror).collect();
    format!("{server}{mirrors}{hosts}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mirrors_are_tried_before_the_registries_of_their_images() {
        let root = tempfile::tempdir().unwrap();
        let (from, to) = (root.path().join("from"), root.path().join("to"));
        let own = "server = \"https://a\"\n\n[host.\"https://a\"]\nca = \"x\"\n";
        files::write(&from.join("a/hosts.toml"), own.as_bytes()).unwrap();
        let known =
            Mirror { address: "10.0.0.2:7444".parse().unwrap(), registries: Some(["b".into()].into()) };
        let unknown = Mirror { address: "[fd00::2]:7444".parse().unwrap(), registries: None };
        write(&from, &to, &[known, unknown]).unwrap();
        let text = |name: &str| std::fs::read_to_string(to.join(name).join("hosts.toml")).unwrap();
        let hosts = |name: &str| -> Vec<String> {
            text(name).lines().filter(|line| line.contains("https://")).map(str::to_owned).collect()
        };
        let [known, unknown] = [r#"[host."https://10.0.0.2:7444"]"#, r#"[host."https://[fd00::2]:7444"]"#];
        assert_eq!(hosts("_default"), [unknown]);
        assert_eq!(hosts("a"), [r#"server = "https://a""#, unknown, r#"[host."https://a"]"#]);
        assert_eq!(hosts("b"), [known, unknown]);
        write(&from, &to, &[]).unwrap();
        assert_eq!(text("a"), own);
        assert!(!to.join("b").exists());
    }
}
