//! Writes results to files, with what they depend on.

use camino::Utf8PathBuf;
use fs_err as fs;
use serde::Serialize;
use tokio::process::Command;

use crate::error::BenchError;
use crate::{command, print};

#[derive(Debug, clap::Args)]
pub struct RecordArgs {
    /// The directory for results
    #[arg(long, default_value = "bench/results", value_name = "DIR")]
    results: Utf8PathBuf,
}

#[derive(Debug)]
pub struct Records {
    directory: Utf8PathBuf,
    pub machine: Machine,
    pub commit: String,
}

#[derive(Debug, Clone, Serialize)]
pub struct Machine {
    pub cores: usize,
    pub processor: String,
    pub memory_mib: u64,
    /// The kernel's release.
    pub kernel: String,
    /// The version of control groups that has the controllers.
    pub cgroup: u8,
    /// The load average of the minute before the measurement.
    pub load: String,
}

#[derive(Serialize)]
struct Record<'a, R> {
    date: String,
    commit: &'a str,
    machine: &'a Machine,
    #[serde(flatten)]
    results: &'a R,
}

impl Records {
    /// Inspects the machine, so call it before the measurement.
    pub async fn begin(args: &RecordArgs) -> Result<Self, BenchError> {
        let mut describe = Command::new("git");
        describe.args(["describe", "--always", "--dirty", "--exclude=*"]);
        let commit = command::run(&mut describe).await?.trim().to_owned();
        Ok(Self { directory: args.results.clone(), machine: Machine::inspect()?, commit })
    }

    /// Replaces the results of one kind, and prints the path of the file.
    pub fn write(&self, kind: &str, results: &impl Serialize) -> Result<(), BenchError> {
        fs::create_dir_all(&self.directory)?;
        let date = time::OffsetDateTime::now_utc().date().to_string();
        let path = self.directory.join(format!("{kind}.json"));
        let record = Record { date, commit: &self.commit, machine: &self.machine, results };
        let text = serde_json::to_string_pretty(&record).map_err(BenchError::Results)?;
        fs::write(&path, text + "\n")?;
        print::line(&format!("\nresults: {path}"));
        Ok(())
    }
}

impl Machine {
    fn inspect() -> Result<Self, BenchError> {
        let (cpu, memory) = (fs::read_to_string("/proc/cpuinfo")?, fs::read_to_string("/proc/meminfo")?);
        let value = |text: &str, key: &str| {
            let line = text.lines().find(|line| line.starts_with(key));
            line.and_then(|line| line.split_once(':')).map_or_else(String::new, |(_, v)| v.trim().to_owned())
        };
        let kib = value(&memory, "MemTotal").split(' ').next().and_then(|kib| kib.parse::<u64>().ok());
        Ok(Self {
            cores: cpu.lines().filter(|line| line.starts_with("processor")).count(),
            processor: value(&cpu, "model name"),
            memory_mib: kib.unwrap_or_default() / 1024,
            kernel: fs::read_to_string("/proc/sys/kernel/osrelease")?.trim().to_owned(),
            cgroup: if fs::exists("/sys/fs/cgroup/cgroup.controllers").unwrap_or(false) { 2 } else { 1 },
            load: fs::read_to_string("/proc/loadavg")?.split(' ').next().unwrap_or_default().to_owned(),
        })
    }
}
