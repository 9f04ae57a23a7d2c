//! The file by which the next agent finds a unit's process.

use std::io::{self, ErrorKind};
use std::path::PathBuf;

use fs_err as fs;
use serde::{Deserialize, Serialize};

use super::process::Process;
use super::spec::Spec;
use crate::system::files;

pub(super) struct PidFile {
    path: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Content {
    pid: u32,
    /// In clock ticks since boot. Identifies the process, since the kernel reuses ids.
    started: String,
    #[serde(alias = "recipe")]
    spec: Spec,
}

impl PidFile {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path }
    }

    pub(super) fn write(&self, process: &Process, spec: &Spec) -> io::Result<()> {
        let pid = process.pid();
        let content = Content { pid, started: start_time(pid)?, spec: spec.clone() };
        fs::write(&self.path, serde_json::to_vec(&content)?)
    }

    pub(super) fn remove(&self) -> io::Result<()> {
        files::remove(&self.path)
    }

    /// Returns the process if it still runs, and the spec that it was started with.
    pub(super) fn process(&self) -> io::Result<Option<(Process, Spec)>> {
        let Some(text) = files::read_if_exists(&self.path)? else { return Ok(None) };
        let Ok(Content { pid, started, spec }) = serde_json::from_slice(&text) else {
            return Ok(None); // the agent was killed while it wrote the file
        };
        let Some(process) = Process::open(pid)? else { return Ok(None) };
        // Compared after the process was opened: from then on nothing else can take its id.
        Ok(start_time(pid).is_ok_and(|now| now == started).then_some((process, spec)))
    }
}

fn start_time(pid: u32) -> io::Result<String> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
    // The start time is field 22 (proc_pid_stat(5)). Field 2, the name, may have spaces and parentheses.
    let after_name = stat.rsplit_once(')').map_or("", |(_, fields)| fields);
    let ticks = after_name.split_whitespace().nth(19);
    ticks.map(str::to_owned).ok_or_else(|| ErrorKind::InvalidData.into())
}

#[cfg(test)]
mod tests {
    use super::super::spec::tests::shell;
    use super::*;

    #[tokio::test]
    async fn only_the_same_running_process_is_found() {
        let root = tempfile::tempdir().unwrap();
        let pid_file = PidFile::new(root.path().join("unit"));
        assert!(pid_file.process().unwrap().is_none());
        let spec = shell("sleep 1000");
        let output = std::fs::File::create(root.path().join("output")).unwrap();
        let process = Process::spawn(&spec.unit, output).unwrap();
        pid_file.write(&process, &spec).unwrap();
        let (found, found_spec) = pid_file.process().unwrap().unwrap();
        assert_eq!((found.pid(), &found_spec), (process.pid(), &spec));

        // The previous version of kayak named the spec `recipe`.
        let text = fs::read_to_string(&pid_file.path).unwrap();
        fs::write(&pid_file.path, text.replace(r#""spec":"#, r#""recipe":"#)).unwrap();
        assert_eq!(pid_file.process().unwrap().unwrap().1, spec);

        // Another process has the id now.
        let started = format!(r#""started":"{}""#, start_time(process.pid()).unwrap());
        fs::write(&pid_file.path, text.replace(&started, r#""started":"1""#)).unwrap();
        assert!(pid_file.process().unwrap().is_none());

        process.stop().await.unwrap();
        fs::write(&pid_file.path, text).unwrap();
        assert!(pid_file.process().unwrap().is_none());
    }
}
