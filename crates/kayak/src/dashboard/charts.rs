//! CPU and memory of nodes and pods since the dashboard started. metrics-server keeps only the last values.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use kayak_core::object::list;
use serde::Serialize;
use serde_json::Value;

use super::viewer::{Viewer, path};

const INTERVAL: Duration = Duration::from_secs(15);
/// Half an hour.
const SAMPLES: usize = 120;

/// Millicores and MiB, by namespace and name. Nodes have no namespace.
#[derive(Default)]
pub(super) struct History(BTreeMap<(String, String), VecDeque<[u64; 2]>>);

#[derive(Serialize)]
pub(super) struct Chart {
    title: String,
    unit: &'static str,
    last: u64,
    peak: u64,
    seconds: u64,
    /// Of an SVG polyline in a square of 100 by 100.
    points: String,
}

pub(super) async fn sample(viewer: &Viewer, history: &RefCell<History>) {
    const API: &str = "apis/metrics.k8s.io/v1beta1";
    loop {
        viewer.sees_all().await;
        let lists = [
            viewer.json(&path(API, "", "nodes")).await,
            viewer.json(&path(API, viewer.namespace(), "pods")).await,
        ];
        // Charts are left out for what the viewer may not read.
        let mut before = history.take().0;
        for item in lists.iter().flatten().flat_map(|all| list(&all["items"])) {
            let key = ["namespace", "name"]
                .map(|field| item["metadata"][field].as_str().unwrap_or_default().to_owned())
                .into();
            let mut samples = before.remove(&key).unwrap_or_default();
            samples.push_back(usage(item));
            samples.drain(..samples.len().saturating_sub(SAMPLES));
            history.borrow_mut().0.insert(key, samples);
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

fn usage(item: &Value) -> [u64; 2] {
    let sum = |resource: &str, units: &[(&str, u64)]| {
        let amount = |part: &Value| {
            let text = part["usage"][resource].as_str()?;
            units
                .iter()
                .find_map(|(unit, factor)| text.strip_suffix(unit)?.parse::<u64>().ok()?.checked_mul(*factor))
        };
        list(&item["containers"]).chain([item]).filter_map(amount).fold(0, u64::saturating_add)
    };
    let nanocores = sum("cpu", &[("n", 1), ("u", 1_000), ("m", 1_000_000), ("", 1_000_000_000)]);
    [
        nanocores / 1_000_000,
        sum("memory", &[("Ki", 1 << 10), ("Mi", 1 << 20), ("Gi", 1 << 30), ("", 1)]) >> 20,
    ]
}

impl History {
    /// Returns the charts of one pod, or with empty arguments those of all nodes.
    pub(super) fn charts(&self, namespace: &str, pod: &str) -> Vec<Chart> {
        let chosen =
            self.0.iter().filter(|((of, name), _)| of == namespace && (pod.is_empty() || name == pod));
        let both = chosen.flat_map(|((_, name), samples)| {
            [(0, "CPU", "millicores"), (1, "Memory", "MiB")].map(|(index, what, unit)| {
                let title = if pod.is_empty() { format!("{what} of {name}") } else { what.to_owned() };
                chart(title, unit, samples.iter().map(|sample| sample[index]).collect())
            })
        });
        both.collect()
    }
}

fn chart(title: String, unit: &'static str, mut values: Vec<u64>) -> Chart {
    let [last, peak] = [values.last(), values.iter().max()].map(|value| value.copied().unwrap_or_default());
    let seconds = INTERVAL.as_secs() * values.len() as u64;
    // A line needs two points.
    values.resize(values.len().max(2), last);
    let point = |(index, value): (usize, &u64)| {
        format!("{},{}", 100 * index / (values.len() - 1), 98 - 85 * value / peak.max(1))
    };
    Chart {
        title,
        unit,
        last,
        peak,
        seconds,
        points: values.iter().enumerate().map(point).collect::<Vec<_>>().join(" "),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn usage_of_containers_is_added_in_any_unit() {
        let pod = serde_json::json!({ "containers": [
            { "usage": { "cpu": "2500000n", "memory": "2048Ki" } },
            { "usage": { "cpu": "1", "memory": "1Gi" } },
        ] });
        assert_eq!(super::usage(&pod), [1002, 1026]);
    }
}
