//! Chooses the context of a kubeconfig: each leads to another controller, and any may be down or hang.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use kube::config::Kubeconfig;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::connect;

/// The timeout of a TCP connection to a controller.
const ACCEPTS: Duration = Duration::from_millis(500);
/// The timeout of an API server's `/readyz`.
const READY: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Health {
    Unreachable,
    /// The agent's load balancer accepts connections, and may hold them until an API server is ready.
    Accepts,
    Ready,
}

/// Returns the first context whose API server answers that it is ready. Without one: the first context whose server
/// accepts connections, or the first of all. The current context comes last: before the first API server runs, nobody has
/// the virtual IP that it may lead to.
pub(super) async fn choose(kubeconfig: &Kubeconfig) -> Option<String> {
    let current = kubeconfig.current_context.clone();
    let others = kubeconfig.contexts.iter().map(|context| context.name.clone());
    let others = others.filter(|name| Some(name) != current.as_ref());
    let all: Vec<_> = others.chain(current.clone()).collect();
    if all.len() < 2 {
        return current;
    }
    let first = all.first().cloned();
    let probe = |(at, name): (usize, String)| async move { (health(kubeconfig, &name).await, at, name) };
    let mut probed = stream::iter(all.into_iter().enumerate()).map(probe).buffer_unordered(usize::MAX);
    let mut best = None;
    while let Some((health, at, name)) = probed.next().await {
        match health {
            Health::Ready => return Some(name),
            Health::Accepts if best.as_ref().is_none_or(|(first, _)| at < *first) => best = Some((at, name)),
            Health::Accepts | Health::Unreachable => {}
        }
    }
    best.map(|(_, name)| name).or(first)
}

async fn health(kubeconfig: &Kubeconfig, context: &str) -> Health {
    let Some(address) = address(kubeconfig, context) else { return Health::Unreachable };
    match timeout(ACCEPTS, TcpStream::connect(address)).await {
        Ok(Ok(_)) => {}
        Ok(Err(_)) | Err(_) => return Health::Unreachable,
    }
    match timeout(READY, readyz(kubeconfig, context)).await {
        Ok(Some(())) => Health::Ready,
        Ok(None) | Err(_) => Health::Accepts,
    }
}

async fn readyz(kubeconfig: &Kubeconfig, context: &str) -> Option<()> {
    let client = connect(kubeconfig.clone(), Some(context.into()), false).await.ok()?;
    let request = http::Request::get("/readyz").body(Vec::new()).ok()?;
    client.request_text(request).await.ok().map(drop)
}

/// The host and port of a context's server.
fn address(kubeconfig: &Kubeconfig, context: &str) -> Option<String> {
    let server = server(kubeconfig, context)?;
    super::redirect::of(server)
        .map(|to| to.to_string())
        .or_else(|| Some(server.split_once("://")?.1.to_owned()))
}

/// The URL of a context's server.
pub(super) fn server<'a>(kubeconfig: &'a Kubeconfig, context: &str) -> Option<&'a str> {
    let context = kubeconfig.contexts.iter().find(|one| one.name == context)?.context.as_ref()?;
    let cluster = kubeconfig.clusters.iter().find(|one| one.name == context.cluster)?.cluster.as_ref()?;
    cluster.server.as_deref()
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    fn kubeconfig(servers: &[(&str, u16)]) -> Kubeconfig {
        let items =
            |item: &dyn Fn(&(&str, u16)) -> String| servers.iter().map(item).collect::<Vec<_>>().concat();
        let clusters = items(&|(name, port)| {
            format!("- {{ name: {name}, cluster: {{ server: \"http://127.0.0.1:{port}\" }} }}\n")
        });
        let contexts =
            items(&|(name, _)| format!("- {{ name: {name}, context: {{ cluster: {name}, user: u }} }}\n"));
        let text = format!(
            "current-context: a\nusers: [{{ name: u, user: {{}} }}]\nclusters:\n{clusters}contexts:\n{contexts}"
        );
        Kubeconfig::from_yaml(&text).unwrap()
    }

    #[tokio::test]
    async fn servers_that_accept_connections_are_preferred() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let open = listener.local_addr().unwrap().port();
        let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().port();
        let chosen = async |servers: &[_]| choose(&kubeconfig(servers)).await.unwrap();
        assert_eq!(chosen(&[("a", closed), ("b", open)]).await, "b");
        assert_eq!(chosen(&[("a", open), ("b", closed)]).await, "a");
        // `a` is the current context, which may lead to a virtual IP.
        assert_eq!(chosen(&[("a", open), ("b", open)]).await, "b");
        assert_eq!(chosen(&[("a", closed), ("b", closed), ("c", closed)]).await, "b");
    }

    async fn server(status: &'static str) -> u16 {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((mut client, _)) = listener.accept().await {
                tokio::spawn(async move {
                    while client.read(&mut [0; 4096]).await.is_ok_and(|length| length > 0) {
                        let response = format!("HTTP/1.1 {status}\r\nContent-Length: 2\r\n\r\nok");
                        client.write_all(response.as_bytes()).await.unwrap();
                    }
                });
            }
        });
        port
    }

    #[tokio::test]
    async fn ready_servers_are_preferred_to_hanging_ones() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let hanging = listener.local_addr().unwrap().port();
        let (ready, failing) = (server("200 OK").await, server("500 Failing").await);
        let chosen = async |servers: &[_]| choose(&kubeconfig(servers)).await.unwrap();
        assert_eq!(chosen(&[("a", hanging), ("b", failing), ("c", ready)]).await, "c");
        assert_eq!(chosen(&[("a", failing), ("b", ready)]).await, "b");
        assert_eq!(chosen(&[("a", failing), ("b", failing)]).await, "b");
    }
}
