//! `kayak up` and `kayak down` are killed, or run at the same time.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use serde_json::Value;

use crate::cluster::{Cluster, Running, expect, scratch};
use crate::inventory;

/// An event of `up`, and the beginning of its phase or step.
type Point = (&'static str, &'static str);

/// Before and after every write, in the order in which successive runs get there.
const POINTS: [Point; 16] = [
    ("step-started", "prepare the nodes' network"),
    ("step-started", "create node"),
    ("step-done", "create node"),
    ("step-started", "write"),
    ("step-done", "write"),
    ("step-started", "start node"),
    ("step-done", "start node"),
    ("step-started", "place the temporary"),
    ("step-done", "place the temporary"),
    ("step-started", "apply"),
    ("step-done", "apply"),
    ("phase-started", "self-hosted"),
    ("step-started", "remove the temporary controller manager"),
    ("step-done", "remove the temporary controller manager"),
    ("step-started", "remove the temporary control plane"),
    ("step-done", "remove the temporary control plane"),
];

/// Starts `up`, and waits until it reaches a point.
fn up_until(cluster: &Cluster, point: Point) -> Running {
    try_up_until(cluster, point).unwrap_or_else(|| panic!("`up` ended before {point:?}"))
}

/// Returns `None` if `up` succeeds without passing the point.
fn try_up_until(cluster: &Cluster, (event, subject): Point) -> Option<Running> {
    let mut up = cluster.command(&["--output", "json", "up", "--config", cluster.config()]);
    let mut up = Running(up.stdout(Stdio::piped()).spawn().unwrap());
    let reached = BufReader::new(up.0.stdout.take().unwrap()).lines().any(|line| {
        let line: Value = serde_json::from_str(&line.unwrap()).unwrap();
        let current = line["step"].as_str().or(line["phase"].as_str()).unwrap_or_default();
        line["event"] == event && current.starts_with(subject)
    });
    assert!(reached || up.0.wait().unwrap().success(), "`up` failed before ({event}, {subject})");
    reached.then_some(up)
}

pub fn up_completes_after_being_killed_at_every_step() {
    let cluster = Cluster::new("e2e-cut", 3, "");
    for point in POINTS {
        // The run before may have got past this point before it died. Only a new cluster passes it again.
        if try_up_until(&cluster, point).is_none() {
            cluster.kayak(&["down", "--yes"]);
            drop(up_until(&cluster, point));
        }
    }
    cluster.up();
    cluster.assert_up_changes_nothing();
    cluster.kubectl(&["diff", "-f", cluster.assets().join("manifests").to_str().unwrap()]);
}

/// `up` is killed, then the following `down` a little later than the one before.
pub fn down_removes_everything_after_killed_runs() {
    let cluster = Cluster::new("e2e-cut", 3, "");
    let run = Path::new("/run/kayak");
    let bridge = Path::new("/sys/class/net/kayak-e2e-cut");
    let (lock, files) = (run.join("e2e-cut.lock"), run.join("e2e-cut/nodes/controller-0"));
    let (runs, assets) = (run.join("e2e-cut"), cluster.assets());
    let cuts: [(Point, &dyn Fn() -> bool); 5] = [
        (("step-done", "place the temporary"), &|| !files.exists()),
        (("step-started", "apply"), &|| !bridge.exists()),
        (("step-started", "prepare the nodes' network"), &|| lock.exists()),
        (("step-started", "start node"), &|| !runs.exists()),
        (("step-done", "start node"), &|| !assets.exists()),
    ];
    for (point, reached) in cuts {
        drop(up_until(&cluster, point));
        let mut down = Running(cluster.command(&["down", "--yes"]).spawn().unwrap());
        while !reached() && down.0.try_wait().unwrap().is_none() {
            std::thread::sleep(Duration::from_millis(1));
        }
        drop(down);
        cluster.kayak(&["down", "--yes"]);
        inventory::assert_unchanged();
    }
}

/// Also when the second run uses another state directory.
pub fn second_run_is_refused_while_the_first_one_works() {
    let cluster = Cluster::new("e2e-second", 24, "");
    let other_state = scratch().join("other-state");
    let up = up_until(&cluster, ("phase-started", "temporary"));
    let first = format!("process {}, `kayak up`", up.0.id());
    for state in [cluster.directory().parent().unwrap(), &other_state] {
        let mut down = cluster.command(&["down", "--yes"]);
        expect(1, down.env("KAYAK_STATE_DIR", state), &[&first, "nothing was changed"]);
    }
    drop(up);
    let mut other = cluster.command(&["up", "--config", cluster.config()]);
    let own = format!("KAYAK_STATE_DIR={}", cluster.directory().parent().unwrap().display());
    expect(1, other.env("KAYAK_STATE_DIR", &other_state), &[&own]);
    assert!(!other_state.exists());
    // The lock of the killed process does not block the next one.
    cluster.kayak(&["up", "--config", cluster.config(), "--until", "nodes"]);
}
