//! Other addresses for API servers that this machine cannot reach itself. They are global, as name resolution is: a
//! kubeconfig means the same in all parts of the process.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, PoisonError};

use kayak_core::pki::API_SERVER_NAME;
use kube::config::Kubeconfig;

static REDIRECTS: Mutex<BTreeMap<String, SocketAddr>> = Mutex::new(BTreeMap::new());

/// Makes clients of a URL connect to an address instead.
pub(crate) fn redirect(url: &str, to: SocketAddr) {
    REDIRECTS.lock().unwrap_or_else(PoisonError::into_inner).insert(url.to_owned(), to);
}

pub(super) fn of(url: &str) -> Option<SocketAddr> {
    REDIRECTS.lock().unwrap_or_else(PoisonError::into_inner).get(url.trim_end_matches('/')).copied()
}

/// Returns the flags with which kubectl reaches the API of a kubeconfig while this process runs: they select a controller that
/// answers, and its address. Usually there are none.
pub async fn kubectl_flags(kubeconfig: &str) -> Vec<String> {
    let Ok(parsed) = Kubeconfig::from_yaml(kubeconfig) else { return Vec::new() };
    let Some(context) = super::context::choose(&parsed).await else { return Vec::new() };
    match super::context::server(&parsed, &context).and_then(of) {
        // kubectl would keep a cache for each port.
        Some(to) => vec![
            format!("--server=https://{to}"),
            format!("--tls-server-name={API_SERVER_NAME}"),
            "--cache-dir=/dev/null".into(),
        ],
        None if Some(&context) == parsed.current_context.as_ref() => Vec::new(),
        None => vec![format!("--context={context}")],
    }
}
