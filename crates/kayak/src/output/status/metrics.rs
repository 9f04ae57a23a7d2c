//! A status report in the text format of Prometheus.

use kayak_engine::health::status::Report;

use super::etcd::seconds_since;

pub fn metrics(report: &Report) -> Vec<String> {
    let mut gauges = vec![("healthy", "Whether the cluster is healthy.", i64::from(report.healthy))];
    if let Some(last) = &report.etcd.last_backup {
        gauges.extend([
            ("last_backup_timestamp_seconds", "Time of the last successful backup.", last.time),
            ("last_backup_age_seconds", "Age of the last successful backup.", seconds_since(last.time)),
            ("last_backup_size_bytes", "Size of the last successful backup.", last.bytes.cast_signed()),
        ]);
    }
    let cluster = &report.cluster;
    let lines = |(name, help, value)| {
        [
            format!("# HELP kayak_{name} {help}"),
            format!("# TYPE kayak_{name} gauge"),
            format!("kayak_{name}{{cluster=\"{cluster}\"}} {value}"),
        ]
    };
    gauges.into_iter().flat_map(lines).collect()
}
