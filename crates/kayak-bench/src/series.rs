//! Creates clusters one at a time, and measures them while they run.

use std::time::Duration;

use camino::Utf8PathBuf;

use crate::environment::{Environment, EnvironmentArgs};
use crate::error::BenchError;
use crate::installer::Installer;
use crate::measure::{AtRest, load};
use crate::record::{RecordArgs, Records};
use crate::report;
use crate::results::Measured;

#[derive(Debug, clap::Args)]
pub struct SeriesArgs {
    #[command(flatten)]
    environment: EnvironmentArgs,

    /// How often each cluster is created
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
    pub runs: u32,

    /// kubeadm's Go module
    #[arg(long, default_value = "bench/upstream", value_name = "DIR")]
    pub kubeadm: Utf8PathBuf,

    #[command(flatten)]
    records: RecordArgs,

    /// How long a cluster rests before its memory is measured
    #[arg(long, default_value_t = 120, value_name = "SECONDS")]
    rest: u64,

    /// How long its idle CPU time is measured
    #[arg(long, default_value_t = 60, value_name = "SECONDS")]
    idle: u64,

    /// How long its API is loaded
    #[arg(long, default_value_t = 30, value_name = "SECONDS")]
    load: u64,
}

#[derive(Debug)]
pub struct Series<'a> {
    args: &'a SeriesArgs,
    pub env: Environment,
    pub records: Records,
}

impl<'a> Series<'a> {
    pub async fn begin(args: &'a SeriesArgs) -> Result<Self, BenchError> {
        let records = Records::begin(&args.records).await?;
        Ok(Self { args, env: Environment::new(&args.environment)?, records })
    }

    /// Removes what an interrupted series has left.
    pub async fn clear(&self, installer: &impl Installer) -> Result<(), BenchError> {
        let _lock = self.env.lock()?;
        installer.down(&self.env).await
    }

    /// Creates and removes a cluster. Memory, CPU time and latency hardly vary, so the last run alone measures them.
    pub async fn run(
        &self,
        installer: &impl Installer,
        run: u32,
        measured: &mut Measured,
    ) -> Result<(), BenchError> {
        let env = &self.env;
        let _lock = env.lock()?;
        let name = installer.name();
        let up = installer.up(env, &env.run_logs(&format!("{name}-{run}"))?).await?;
        report::up(name, run, &up);
        measured.add(up);
        if run == self.args.runs {
            let seconds = Duration::from_secs;
            tokio::time::sleep(seconds(self.args.rest)).await;
            measured.at_rest = Some(AtRest::measure(name, seconds(self.args.idle)).await?);
            measured.latency = Some(load::run(&installer.kubeconfig(env), seconds(self.args.load)).await?);
            measured.second_up_seconds =
                installer.up_again(env, &env.run_logs(&format!("{name}-again"))?).await?;
        }
        installer.down(env).await
    }
}
