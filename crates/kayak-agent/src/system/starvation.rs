//! Tells a process that lacks CPU time from one that hangs. A restart would only give the first more to do.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const SAMPLES: usize = 20;
const INTERVAL: Duration = Duration::from_millis(50);
/// An idle API server runs in about one sample.
const BUSY_SAMPLES: usize = 5;
/// More than an idle API server uses in a second, in hundredths of a second.
const BUSY_TICKS: u64 = 4;
/// A process that is busy and unhealthy for this time may be in an endless loop.
const LONGEST: Duration = Duration::from_mins(30);

/// Whether a process that has been unhealthy since that time uses a processor or waits for one.
pub(crate) async fn is_starved(pid: u32, unhealthy_since: Instant) -> bool {
    if unhealthy_since.elapsed() >= LONGEST {
        return false;
    }
    let (threads, mut busy) = (PathBuf::from(format!("/proc/{pid}/task")), 0);
    for _ in 0..SAMPLES {
        busy += usize::from(entries(&threads).any(|thread| is_runnable(&thread)));
        tokio::time::sleep(INTERVAL).await;
    }
    busy >= BUSY_SAMPLES
}

/// Follows whether the process of a control-plane instance works while it does not answer.
#[derive(Default)]
pub(crate) struct Activity {
    pid: Option<u32>,
    /// The process's CPU time at the last sample.
    ticks: Option<u64>,
}

impl Activity {
    /// Starts an interval. Does nothing before the first call of [`Self::has_worked`]: most instances always answer in time.
    pub(crate) fn mark(&mut self) {
        self.ticks = self.pid.and_then(cpu_ticks);
    }

    /// Whether the process has used a processor since the last call, or waits for one.
    pub(crate) fn has_worked(&mut self, component: &str, pod_uid: &str) -> bool {
        let before = self.ticks;
        self.mark();
        if self.ticks.is_none() {
            self.pid = instance_process(component, pod_uid);
            self.mark();
        } else if before.is_some_and(|ticks| Some(ticks + BUSY_TICKS) <= self.ticks) {
            return true;
        }
        self.pid.is_some_and(|pid| {
            entries(format!("/proc/{pid}/task").as_ref()).any(|thread| is_runnable(&thread))
        })
    }
}

/// The sum of the fields `utime` and `stime` in proc_pid_stat(5).
fn cpu_ticks(pid: u32) -> Option<u64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit_once(") ")?.1.split(' ').skip(11).take(2).map(|ticks| ticks.parse::<u64>().ok()).sum()
}

/// Finds the process of a control-plane instance. The runtime would answer late on a starved node.
pub(crate) fn instance_process(component: &str, pod_uid: &str) -> Option<u32> {
    let has = |file: PathBuf, word: &str| {
        let words = std::fs::read(file).unwrap_or_default();
        words.split(|&byte| byte == 0).any(|found| found == word.as_bytes())
    };
    let variable = format!("{}={pod_uid}", kayak_core::node::instance::POD_UID);
    entries("/proc".as_ref())
        .filter(|process| has(process.join("cmdline"), component) && has(process.join("environ"), &variable))
        .find_map(|process| process.file_name()?.to_str()?.parse().ok())
}

/// Processes and threads may end at any time.
fn entries(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    directory.read_dir().into_iter().flatten().flatten().map(|entry| entry.path())
}

/// A thread stays in state `R` while its cgroup is throttled. The state follows the name, which may contain parentheses.
fn is_runnable(thread: &Path) -> bool {
    let stat = std::fs::read_to_string(thread.join("stat")).unwrap_or_default();
    stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('R'))
}

#[cfg(test)]
mod tests {
    use rustix::process::{Pid, Signal, WaitOptions, kill_process, waitpid};
    use tokio::process::Command;

    use super::*;

    #[tokio::test]
    async fn runnable_process_is_starved_and_a_stopped_one_hangs() {
        let uid = format!("test-{}", std::process::id());
        let mut command = Command::new("sh");
        command.args(["-c", "while :; do :; done", "kube-test"]).env("POD_UID", &uid);
        let child = command.kill_on_drop(true).spawn().unwrap();
        let pid = child.id().unwrap();
        assert!(is_starved(pid, Instant::now()).await);
        assert_eq!(instance_process("kube-test", &uid), Some(pid));
        assert_eq!(instance_process("kube-test", "other"), None);
        let mut activity = Activity::default();
        assert!(activity.has_worked("kube-test", &uid));

        kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), Signal::STOP).unwrap();
        waitpid(Pid::from_raw(pid.cast_signed()), WaitOptions::UNTRACED).unwrap();
        assert!(!is_starved(pid, Instant::now()).await);
        activity.mark();
        assert!(!activity.has_worked("kube-test", &uid));
    }
}
