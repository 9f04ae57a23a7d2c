//! The agent's own metrics, in the text format of Prometheus.

use std::fmt::{Display, Write as _};
use std::path::PathBuf;

use fs_err as fs;
use kayak_core::base::paths::{CA_FILE, KUBELET_PKI, SECRETS_DIR};
use kayak_core::node::Status;
use time::OffsetDateTime;

use crate::client::https_server::Failure;
use crate::control_plane::certificates;
use crate::node::volumes;

#[derive(Default)]
struct Page(String);

// Writing to a string does not fail.
impl Page {
    fn describe(&mut self, name: &str, help: &str) {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        let _ = writeln!(self.0, "# HELP kayak_{name} {help}\n# TYPE kayak_{name} {kind}");
    }

    fn one(&mut self, name: &str, help: &str, value: impl Display) {
        self.describe(name, help);
        let _ = writeln!(self.0, "kayak_{name} {value}");
    }

    fn each(
        &mut self,
        name: &str,
        help: &str,
        label: &str,
        values: impl IntoIterator<Item = (impl AsRef<str>, impl Display)>,
    ) {
        self.describe(name, help);
        for (key, value) in values {
            let _ = writeln!(self.0, "kayak_{name}{{{label}={:?}}} {value}", key.as_ref());
        }
    }
}

pub(super) fn render(
    status: &Status,
    failovers: usize,
    dropped: Vec<(String, u64)>,
) -> Result<String, Failure> {
    let mut page = Page::default();
    let ready = status.units.iter().map(|(name, unit)| (name, u8::from(unit.ready)));
    page.each("unit_ready", "Whether containerd or the kubelet is healthy.", "unit", ready);
    let restarts = status.units.iter().map(|(name, unit)| (name, unit.restarts));
    page.each("unit_restarts_total", "Restarts since the agent started.", "unit", restarts);
    let instances =
        status.frontends.iter().map(|(name, all)| (name, all.iter().filter(|it| it.ready).count()));
    page.each("ready_instances", "Instances that get connections of this node.", "component", instances);
    page.one("api_failovers_total", "How often an API server has stopped being ready.", failovers);
    let saved = status.checkpoints.iter().map(|(name, it)| (name, u8::from(it.generation.is_some())));
    page.each("checkpoint_saved", "Whether there is a checkpoint.", "component", saved);
    let active = status.checkpoints.iter().map(|(name, it)| (name, u8::from(it.active)));
    page.each("checkpoint_active", "Whether the checkpoint replaces the pod.", "component", active);
    page.each(
        "network_policy_dropped_packets_total",
        "Packets that NetworkPolicies have denied.",
        "direction",
        dropped,
    );
    page.one("problems", "Unresolved problems of the agent.", status.troubles.len());
    page.each("certificate_expiry_days", "Days until a certificate expires.", "file", days_left()?);
    if let Some(last) = status.etcd.as_ref().and_then(|member| member.last_backup.as_ref()) {
        page.one("last_backup_timestamp_seconds", "Time of the last successful backup.", last.time);
        page.one("last_backup_size_bytes", "Size of the last successful backup.", last.bytes);
    }
    let storage = volumes::storage()?;
    page.one("storage_capacity_bytes", "Size of the file system with volumes.", storage.capacity);
    page.one("storage_available_bytes", "Free space of the file system with volumes.", storage.available);
    Ok(page.0)
}

fn days_left() -> Result<Vec<(String, i64)>, Failure> {
    let mut files = vec![CA_FILE.to_owned()];
    files.extend(["client", "server"].map(|kind| format!("{KUBELET_PKI}/kubelet-{kind}-current.pem")));
    let mut paths = vec![PathBuf::from(SECRETS_DIR)];
    while let Some(path) = paths.pop() {
        if path.is_dir() {
            for entry in fs::read_dir(path)? {
                paths.push(entry?.path());
            }
        } else if path.extension().is_some_and(|extension| extension == "crt") {
            files.push(path.display().to_string());
        }
    }
    let now = OffsetDateTime::now_utc();
    files
        .into_iter()
        .map(|file| Ok((file.clone(), (certificates::expiry(&file)? - now).whole_days())))
        .collect()
}
