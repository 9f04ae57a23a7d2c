//! Reports to nodes which registries the images of a controller belong to.
//!
//! containerd prefers a mirror's "not found" to a registry's own error, such as an unknown CA or a missing password
//! (`firstErrPriority` in its `core/remotes/docker/resolver.go`). So a controller is only a mirror of these registries.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::{Stream, stream};
use hyper::StatusCode;
use kayak_core::base::chain::chain;
use kayak_core::base::paths::CRI_SOCKET;
use kayak_core::object::digest;
use kayak_core::render::registry::{LOADED, LOADED_FILE};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::client::http_client::{self, HttpError};
use crate::status::StatusStore;
use crate::system::content;

/// The query is the digest of the list that the client has. The answer has one registry in each line.
pub(super) const URL_PATH: &str = "/registries";
/// How long an answer waits for a change, and when removed images are noticed.
const HOLD: Duration = Duration::from_mins(1);
/// How many requests may wait. The server accepts only twice as many clients, and pulls are more important.
const WAITING: usize = 32;
const RETRY: Duration = Duration::from_secs(5);
const SUBJECT: &str = "served registries";

/// Names such as `docker.io` or `registry.example:5000`.
pub(super) type Registries = BTreeSet<String>;

/// The registries of this controller's images. `None` while containerd does not answer.
#[derive(Clone, Default)]
pub(super) struct Served(watch::Sender<Option<Registries>>);

impl Served {
    /// Keeps the list up to date.
    pub(super) async fn run(&self, status_store: &StatusStore) {
        loop {
            let Err(error) = self.update(status_store).await;
            self.0.send_replace(None);
            status_store.trouble(SUBJECT, &format!("Loaded images are not noticed: {error}."));
            sleep(RETRY).await;
        }
    }

    async fn update(&self, status_store: &StatusStore) -> io::Result<Infallible> {
        let watch = content::Watch::new([LOADED_FILE])?;
        status_store.resolved(SUBJECT);
        loop {
            let images = kayak_cri::pinned_images(CRI_SOCKET).await.ok().and_then(Result::ok);
            let pause = if images.is_some() { HOLD } else { RETRY };
            let list = images.map(|all| all.iter().filter_map(|image| registry_of(&image.name)).collect());
            self.0.send_replace(list);
            timeout(pause, watch.event()).await.unwrap_or(Ok(()))?;
        }
    }

    /// Returns the list once its digest differs from `known`, or after [`HOLD`]. `None` if it is unknown, or too many wait.
    pub(super) async fn answer(&self, known: &str) -> Option<String> {
        if self.0.receiver_count() >= WAITING {
            return None;
        }
        let mut list = self.0.subscribe();
        let differs = list.wait_for(|list| list.as_ref().is_none_or(|list| version(list) != known));
        // An answer without a change shows that the connection still works.
        drop(timeout(HOLD, differs).await);
        list.borrow().as_ref().map(text)
    }
}

fn registry_of(image: &str) -> Option<String> {
    let (registry, _) = image.strip_prefix(LOADED).unwrap_or(image).split_once('/')?;
    is_registry(registry).then(|| registry.to_owned())
}

/// Each becomes the name of a directory.
fn is_registry(name: &str) -> bool {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "._-:[]".contains(letter);
    (1..=255).contains(&name.len()) && !name.starts_with(['.', '_']) && name.chars().all(is_allowed)
}

fn text(list: &Registries) -> String {
    list.iter().flat_map(|name| [name, "\n"]).collect()
}

fn version(list: &Registries) -> String {
    digest(text(list).as_bytes())
}

/// Yields a controller's list now, and after each change. `None` means unknown, as with a controller of format 1.
pub(super) fn follow(server: SocketAddr) -> impl Stream<Item = Option<Registries>> {
    stream::unfold((None, Duration::ZERO), move |(known, pause)| async move {
        sleep(pause).await;
        let list = ask(server, known).await;
        let list = list.inspect_err(|error| tracing::debug!(%server, "{}", chain(error))).ok();
        let next = (list.as_ref().map(version), if list.is_some() { Duration::ZERO } else { RETRY });
        Some((list, next))
    })
}

async fn ask(server: SocketAddr, known: Option<String>) -> Result<Registries, HttpError> {
    let path = format!("{URL_PATH}?{}", known.unwrap_or_default());
    let response = http_client::get(server, Some(&super::client(server)?), &path, HOLD + RETRY).await?;
    if response.status != StatusCode::OK {
        return Err(HttpError::Status(response.status));
    }
    Ok(response.body.lines().filter(|name| is_registry(name)).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn registries_of_images_are_no_paths() {
        assert_eq!(registry_of("kayak.local/pause:v1").unwrap(), "kayak.local");
        assert_eq!(registry_of("kayak.local/loaded/a_b.example:5000/c/d:1").unwrap(), "a_b.example:5000");
        for image in ["sha256:00", "../web:1", "/web:1", "_default/web:1"] {
            assert_eq!(registry_of(image), None, "{image}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn answer_waits_for_a_change() {
        let (served, list) = (Served::default(), Registries::from(["a".to_owned()]));
        assert_eq!(served.answer("").now_or_never(), Some(None));
        served.0.send_replace(Some(list.clone()));
        assert_eq!(served.answer("").now_or_never(), Some(Some("a\n".into())));
        let known = version(&list);
        assert_eq!(served.answer(&known).await.unwrap(), "a\n");
        let mut waiting: Vec<_> = (0..WAITING).map(|_| Box::pin(served.answer(&known))).collect();
        assert!(waiting.iter_mut().all(|answer| answer.now_or_never().is_none()));
        assert_eq!(served.answer(&known).now_or_never(), Some(None), "too many wait");
        served.0.send_replace(Some(["a".to_owned(), "b".to_owned()].into()));
        assert_eq!(waiting.remove(0).now_or_never(), Some(Some("a\nb\n".into())));
    }
}
