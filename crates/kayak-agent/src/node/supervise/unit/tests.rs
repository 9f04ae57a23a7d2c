use std::path::Path;
use std::time::Duration;

use kayak_core::node::Status;
use tokio::io::AsyncWriteExt;
use tokio::task::JoinHandle;

use super::super::process::STOP_TIMEOUT;
use super::*;

/// A shell script that runs as a unit.
struct Run {
    root: tempfile::TempDir,
    status_store: StatusStore,
    desired: watch::Sender<Option<Unit>>,
    task: JoinHandle<()>,
}

fn unit(root: &Path, script: &str) -> Unit {
    Unit {
        name: "unit".into(),
        command: ["/bin/sh", "-c", script].map(str::to_owned).into(),
        env: [("ROOT".to_owned(), root.display().to_string())].into(),
        health: None,
        files: vec![root.join("config").display().to_string()],
    }
}

impl Run {
    fn start(script: &str) -> Self {
        let root = tempfile::tempdir().unwrap();
        Self::start_in(root, script)
    }

    fn start_in(root: tempfile::TempDir, script: &str) -> Self {
        let status_store = StatusStore::new();
        let (updates, desired) = watch::channel(Some(unit(root.path(), script)));
        let directories = Directories { logs: root.path().into(), runtime: root.path().into() };
        let runner = Runner::new("unit".into(), desired, status_store.clone(), directories);
        let task = tokio::spawn(runner.run());
        Self { root, status_store, desired: updates, task }
    }

    async fn until(&self, desired: impl Fn(&UnitStatus) -> bool) -> UnitStatus {
        let status = self.status_store.wait(|status: &Status| status.units.get("unit").is_some_and(&desired));
        timeout(Duration::from_secs(10), status).await.unwrap().units["unit"].clone()
    }

    /// Waits until the script has written a line to this file, and returns it.
    async fn line(&self, file: &str) -> String {
        let path = self.root.path().join(file);
        let written = async {
            loop {
                match fs::read_to_string(&path) {
                    Ok(text) if text.ends_with('\n') => return text.trim().to_owned(),
                    _ => tokio::task::yield_now().await,
                }
            }
        };
        timeout(Duration::from_secs(10), written).await.unwrap()
    }

    /// Replaces the unit's configuration file.
    fn configure(&self, content: &str) {
        fs::write(self.root.path().join("new"), content).unwrap();
        fs::rename(self.root.path().join("new"), self.root.path().join("config")).unwrap();
    }

    async fn stop(self) -> tempfile::TempDir {
        self.desired.send_replace(None);
        timeout(2 * STOP_TIMEOUT, self.task).await.unwrap().unwrap();
        self.root
    }
}

#[tokio::test]
async fn unit_restarts_and_its_last_output_is_reported() {
    // It fails at its first start only.
    let run = Run::start("test -e $ROOT/again && exec sleep 1000; touch $ROOT/again; echo alas >&2; exit 3");
    let status = run.until(|unit| unit.restarts == 1 && unit.ready).await;
    assert_eq!(status.last_end.unwrap(), "it ended with exit status: 3; its log says:\nalas");
    run.stop().await;
}

#[tokio::test]
async fn unit_that_ignores_sigterm_is_killed_and_its_children_are_not() {
    let run = Run::start("trap '' TERM; sleep 30 & echo $! > $ROOT/child; while :; do wait; done");
    let child = run.line("child").await.parse().unwrap();
    run.stop().await;
    let child = Process::open(child).unwrap().expect("the child still runs");
    child.stop().await.unwrap();
}

#[tokio::test]
async fn failed_start_is_reported() {
    let run = Run::start("");
    run.desired.send_modify(|unit| unit.as_mut().unwrap().command = vec!["/nonexistent/program".into()]);
    let status = run.until(|unit| unit.last_end.as_ref().is_some_and(|end| end.contains("program"))).await;
    let end = status.last_end.unwrap();
    assert!(end.starts_with("failed to start `/nonexistent/program`: "), "{end}");
    run.stop().await;
}

#[tokio::test]
async fn unit_restarts_once_after_changes_of_its_file() {
    let run = Run::start("cat $ROOT/config >> $ROOT/read; exec sleep 1000");
    run.configure("one\n");
    assert_eq!(run.line("read").await, "one");
    fs::remove_file(run.root.path().join("read")).unwrap();
    // The first one changes nothing, and the other two need one restart together.
    for content in ["one\n", "two\n", "three\n"] {
        run.configure(content);
    }
    let reported = run.until(|unit| !unit.ready).await;
    let config = run.root.path().join("config").display().to_string();
    assert_eq!(reported.reason.unwrap(), format!("`{config}` changed"));
    let status = run.until(|unit| unit.ready).await;
    assert_eq!(status.restarts, 1);
    assert_eq!(run.line("read").await, "three");
    run.stop().await;
}

#[tokio::test]
async fn next_agent_adopts_the_unit_and_reads_its_output() {
    let script = "echo $$ > $ROOT/pid; read line < $ROOT/input; echo $line; exec sleep 1000";
    let root = tempfile::tempdir().unwrap();
    rustix::fs::mkfifoat(rustix::fs::CWD, root.path().join("input"), rustix::fs::Mode::RWXU).unwrap();
    let mut run = Run::start_in(root, script);
    let pid = run.line("pid").await;
    run.until(|unit| unit.ready).await;
    // The agent is killed.
    run.task.abort();
    assert!((&mut run.task).await.unwrap_err().is_cancelled());
    // The unit writes to the pipe that no agent reads.
    fs::write(run.root.path().join("input"), "no agent\n").unwrap();

    let mut run = Run::start_in(run.root, script);
    run.until(|unit| unit.ready).await;
    assert_eq!(run.line("pid").await, pid);
    assert_eq!(run.line("unit.log").await, "no agent");
    run.task.abort();
    assert!((&mut run.task).await.unwrap_err().is_cancelled());

    // The file changes while no agent runs.
    run.configure("changed");
    fs::remove_file(run.root.path().join("pid")).unwrap();
    let run = Run::start_in(run.root, script);
    run.until(|unit| unit.ready).await;
    assert_ne!(run.line("pid").await, pid);
    run.stop().await;
}

#[tokio::test]
async fn unit_is_not_ready_while_its_health_check_fails() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let run = Run::start("exec sleep 1000");
    run.desired.send_modify(|unit| {
        let path = "/healthz".to_owned();
        unit.as_mut().unwrap().health = Some(kayak_core::node::Health::Http { address, path });
    });
    run.until(|unit| unit.reason.as_ref().is_some_and(|b| b.starts_with("it is starting: "))).await;
    let answering = tokio::spawn(async move {
        loop {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.write_all(b"HTTP/1.0 200 OK\r\n\r\n").await.unwrap();
            stream.shutdown().await.unwrap();
            // Closing a socket with unread data would discard the response.
            tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.unwrap();
        }
    });
    run.until(|unit| unit.ready).await;
    answering.abort();
    let unhealthy = run.until(|unit| !unit.ready).await;
    assert!(unhealthy.reason.unwrap().starts_with("it is unhealthy: "));
    run.stop().await;
}
