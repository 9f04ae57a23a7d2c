//! The sections of each page.

use std::cell::RefCell;

use futures::future::join_all;
use kayak_core::config::is_dns_label;
use kayak_core::object::list;
use kayak_engine::health::status::Report;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::charts::{Chart, History};
use super::viewer::{Viewer, path};
use crate::output::status::{self, megabytes, yes_or_no};

const CORE: &str = "api/v1";
const ROWS: usize = 500;
const EVENTS: usize = 100;

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Query {
    namespace: String,
    /// Of a pod.
    pub(super) name: String,
}

impl Query {
    /// Returns `None` for names that could change the path of a request to the API.
    pub(super) fn parse(text: &str, default_namespace: &str) -> Option<Self> {
        let mut query: Self = serde_urlencoded::from_str(text).ok()?;
        if query.namespace.is_empty() {
            query.namespace = default_namespace.into();
        }
        let is_plain = query.name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-.".contains(&it))
            && !query.name.starts_with('.');
        (is_plain && (query.namespace.is_empty() || is_dns_label(&query.namespace))).then_some(query)
    }
}

/// `page.html` shows the fields that are not empty.
#[derive(Default, Serialize)]
pub(super) struct Section {
    title: String,
    /// Sentences with code between backticks.
    problems: Vec<String>,
    columns: Vec<String>,
    rows: Vec<Row>,
    charts: Vec<Chart>,
    log: String,
    note: String,
}

#[derive(Default, Serialize)]
struct Row {
    cells: Vec<String>,
    /// The pod to which the first cell links.
    pod: Option<Query>,
    is_bad: bool,
}

impl Section {
    fn new(title: impl Into<String>, note: impl Into<String>) -> Self {
        Self { title: title.into(), note: note.into(), ..Self::default() }
    }
}

fn text(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Converts a Table of the API.
fn table(title: &str, table: Result<Value, String>, with_namespaces: bool) -> Section {
    let table = match table {
        Ok(table) => table,
        Err(reason) => return Section::new(title, reason),
    };
    let shown =
        || list(&table["columnDefinitions"]).enumerate().filter(|(_, column)| column["priority"] == 0);
    let mut columns: Vec<_> = shown().map(|(_, column)| text(&column["name"])).collect();
    columns.extend(with_namespaces.then(|| "Namespace".into()));
    let has_pods = columns.iter().any(|name| name == "Restarts");
    let row = |row: &Value| {
        let [namespace, name] = ["namespace", "name"].map(|field| text(&row["object"]["metadata"][field]));
        let cells = shown().map(|(index, _)| text(&row["cells"][index]));
        let cells: Vec<_> = cells.chain(with_namespaces.then(|| namespace.clone())).collect();
        let is_bad = !cells.iter().any(|cell| cell == "Completed")
            && columns.iter().zip(&cells).any(|(column, cell)| is_bad(column, cell));
        Row { cells, pod: has_pods.then_some(Query { namespace, name }), is_bad }
    };
    let rows = list(&table["rows"]).map(row).collect();
    let note =
        if table["metadata"]["continue"].is_string() { "There are more: choose a namespace." } else { "" };
    Section { columns, rows, ..Section::new(title, note) }
}

fn is_bad(column: &str, cell: &str) -> bool {
    match column {
        "Ready" => cell.split_once('/').is_some_and(|(ready, all)| ready != all),
        "Status" => !["Ready", "Running", "Bound", "Complete"].contains(&cell),
        _ => ["Warning", "<pending>"].contains(&cell),
    }
}

pub(super) async fn cluster(
    viewer: &Viewer,
    history: &RefCell<History>,
    report: Option<Report>,
) -> Vec<Section> {
    let system = path(CORE, "kube-system", "pods");
    let (nodes, pods) = tokio::join!(viewer.table("/api/v1/nodes"), viewer.table(&system));
    let health = match &report {
        Some(report) => {
            let plain = |line: &String| anstream::adapter::strip_str(line).to_string();
            let title = if report.healthy { "The cluster is healthy" } else { "The cluster is unhealthy" };
            Section {
                problems: status::problems(report).iter().map(plain).collect(),
                ..Section::new(title, "")
            }
        }
        None => Section::new(
            "Health",
            "Problems and etcd are shown if the dashboard runs as root on a machine of the cluster, and the API confirms that you may see all namespaces. Otherwise, use kayak status.",
        ),
    };
    let mut sections =
        vec![health, Section { charts: history.borrow().charts("", ""), ..table("Nodes", nodes, false) }];
    sections.extend(report.as_ref().map(etcd));
    sections.push(table("Control plane and add-ons", pods, false));
    sections
}

fn etcd(report: &Report) -> Section {
    let rows = report.etcd.members.iter().map(|member| {
        let size = member.db_size.map_or("?".into(), megabytes);
        let cells = vec![
            member.name.clone(),
            yes_or_no(member.healthy).into(),
            yes_or_no(Some(member.leader)).into(),
            size,
        ];
        Row { cells, pod: None, is_bad: member.healthy != Some(true) }
    });
    let columns = ["Member", "Healthy", "Leader", "Size"].map(str::to_owned).into();
    Section { columns, rows: rows.collect(), ..Section::new("etcd", status::last_backup(&report.etcd)) }
}

pub(super) async fn workloads(viewer: &Viewer, query: &Query) -> Vec<Section> {
    const KINDS: [(&str, &str); 9] = [
        ("apis/apps/v1", "Deployments"),
        ("apis/apps/v1", "StatefulSets"),
        ("apis/apps/v1", "DaemonSets"),
        ("apis/batch/v1", "CronJobs"),
        ("apis/batch/v1", "Jobs"),
        (CORE, "Pods"),
        (CORE, "Services"),
        ("apis/networking.k8s.io/v1", "Ingresses"),
        (CORE, "PersistentVolumeClaims"),
    ];
    let section = async |(api, kind): (&str, &str)| {
        let path = path(api, &query.namespace, &format!("{}?limit={ROWS}", kind.to_lowercase()));
        table(kind, viewer.table(&path).await, query.namespace.is_empty())
    };
    let mut sections = join_all(KINDS.map(section)).await;
    sections.retain(|it| !it.rows.is_empty() || !it.note.is_empty());
    sections
}

/// Returns the newest events of a pod or namespace.
pub(super) async fn events(viewer: &Viewer, query: &Query) -> Section {
    let of_pod = if query.name.is_empty() {
        String::new()
    } else {
        format!("?fieldSelector=involvedObject.name%3D{}", query.name)
    };
    let mut events = viewer.table(&path(CORE, &query.namespace, &format!("events{of_pod}"))).await;
    if let Some(rows) = events.as_mut().ok().and_then(|table| table["rows"].as_array_mut()) {
        // A repeated event keeps its creation time.
        rows.sort_by_cached_key(|row| {
            std::cmp::Reverse(text(&row["object"]["metadata"]["resourceVersion"]).parse::<u64>().ok())
        });
        rows.truncate(EVENTS);
    }
    table("Events", events, query.namespace.is_empty())
}

pub(super) async fn pod(viewer: &Viewer, history: &RefCell<History>, query: &Query) -> Vec<Section> {
    let path = path(CORE, &query.namespace, &format!("pods/{}", query.name));
    let (row, pod, events) = tokio::join!(viewer.table(&path), viewer.json(&path), events(viewer, query));
    let containers = pod
        .iter()
        .flat_map(|pod| list(&pod["spec"]["initContainers"]).chain(list(&pod["spec"]["containers"])));
    let log = async |container: &Value| {
        let name = text(&container["name"]);
        let title = format!("Log of {name}");
        match viewer.text(&format!("{path}/log?container={name}&tailLines=200&limitBytes=1000000")).await {
            Ok(log) => Section {
                log: anstream::adapter::strip_str(&log).to_string(),
                ..Section::new(title, text(&container["image"]))
            },
            Err(reason) => Section::new(title, reason),
        }
    };
    let logs = join_all(containers.map(log)).await;
    let summary =
        Section { charts: history.borrow().charts(&query.namespace, &query.name), ..table("Pod", row, true) };
    [summary].into_iter().chain(logs).chain([events]).collect()
}
