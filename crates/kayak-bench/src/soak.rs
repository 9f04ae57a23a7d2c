//! Creates and removes clusters again and again, and kills kayak in between: no resource may be left or grow. Then runs a
//! command, which is a part of the end-to-end tests in `make soak`.

use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use camino::Utf8Path;
use fastrand::Rng;
use fs_err as fs;
use serde::Serialize;
use serde_json::Value;
use tokio::process::Command;

use crate::environment::{Environment, EnvironmentArgs};
use crate::error::BenchError;
use crate::installer::{Installer as _, Shape};
use crate::kayak::Kayak;
use crate::print;
use crate::record::{RecordArgs, Records};
use crate::resources::{Resources, SLACK_KIB, disk_kib};

/// Create and remove clusters, kill kayak in between, and look for leftovers
#[derive(Debug, clap::Args)]
pub struct SoakArgs {
    #[command(flatten)]
    environment: EnvironmentArgs,

    /// How many rounds of each kind
    #[arg(long, default_value_t = 20, value_name = "N")]
    rounds: u32,

    /// A part of the name of the file with the results
    #[arg(long, default_value = "rounds", value_name = "NAME")]
    part: String,

    /// Decides when kayak is killed; the seed of an earlier run repeats it
    #[arg(long, value_name = "NUMBER")]
    seed: Option<u64>,

    #[command(flatten)]
    records: RecordArgs,

    /// What to run afterwards; lines that it writes to the file `$KAYAK_RECORD` are recorded too
    #[arg(last = true, value_name = "COMMAND")]
    then: Vec<String>,
}

/// The programs that a killed kayak ran in a node end when they next write to it.
const SETTLE: Duration = Duration::from_secs(10);

#[derive(Debug, Default, Serialize)]
struct Soaked {
    seed: u64,
    /// How long the whole part took.
    seconds: u64,
    /// Seconds of each `up`.
    up: Vec<f64>,
    up_after_kill: Vec<UpAfterKill>,
    /// The command that ran afterwards, whether everything succeeded, and the command's records.
    then: String,
    passed: bool,
    reported: Vec<Value>,
}

#[derive(Debug, Serialize)]
struct UpAfterKill {
    killed_after_seconds: f64,
    seconds: f64,
}

struct Soak {
    env: Environment,
    kayak: Kayak,
    /// The machine before the first round.
    before: Resources,
    /// The machine with the first cluster, and the disk space of that.
    up: Option<(Resources, u64)>,
}

pub async fn run(args: &SoakArgs) -> Result<ExitCode, BenchError> {
    let env = Environment::new(&args.environment)?;
    let records = Records::begin(&args.records).await?;
    let now = || SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |time| time.as_secs());
    let start = Instant::now();
    let mut soaked = Soaked { seed: args.seed.unwrap_or_else(now), passed: true, ..Soaked::default() };
    if args.rounds > 0 {
        print::line(&format!("`--seed {}` kills at the same times again", soaked.seed));
        run_rounds(args.rounds, env.clone(), &mut soaked).await?;
        print::line(&format!("nothing is left and nothing has grown after 2 × {} rounds", args.rounds));
    }
    if let [program, rest @ ..] = args.then.as_slice() {
        soaked.then = args.then.join(" ");
        let record = env.logs.join("soak.txt");
        fs::write(&record, "")?;
        let mut then = Command::new(program);
        let status = then.args(rest).env("KAYAK_RECORD", &record).kill_on_drop(true).status().await;
        let line = soaked.then.clone();
        soaked.passed = status.map_err(|source| BenchError::Start { line, source })?.success();
        soaked.reported = fs::read_to_string(&record)?.lines().map(value).collect();
    }
    soaked.seconds = start.elapsed().as_secs();
    // What was measured before a failure took long enough to be worth recording.
    records.write(&format!("soak-{}", args.part), &soaked)?;
    Ok(if soaked.passed { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn run_rounds(rounds: u32, env: Environment, soaked: &mut Soaked) -> Result<(), BenchError> {
    let kayak = Kayak::new("bn-soak", Shape::ONE);
    let before = {
        let _lock = env.lock()?;
        kayak.down(&env).await?;
        Resources::inspect(&env).await?
    };
    let mut soak = Soak { env, kayak, before, up: None };
    let mut took = Duration::ZERO;
    for round in 1..=rounds {
        took = soak.round(&format!("round {round}"), None).await?;
        soaked.up.push(took.as_secs_f64());
    }
    let mut rng = Rng::with_seed(soaked.seed);
    for round in 1..=rounds {
        // Sometimes just after the end, when there is nothing to kill.
        let kill_after = took.mul_f64(rng.f64() * 1.1);
        let when = format!("round {round}, killed after {:.2} s", kill_after.as_secs_f64());
        let seconds = soak.round(&when, Some(kill_after)).await?.as_secs_f64();
        soaked.up_after_kill.push(UpAfterKill { killed_after_seconds: kill_after.as_secs_f64(), seconds });
    }
    Ok(())
}

impl Soak {
    /// Creates and removes a cluster; with `kill_after` an earlier `up` is killed. Returns how long the complete `up` took.
    async fn round(&mut self, when: &str, kill_after: Option<Duration>) -> Result<Duration, BenchError> {
        let _lock = self.env.lock()?;
        let logs = self.env.run_logs("soak")?;
        if let Some(time) = kill_after {
            self.kill_up_after(time, &logs).await?;
        }
        let start = Instant::now();
        self.kayak.bring_up(&self.env, &logs).await?;
        let took = start.elapsed();
        self.assert_no_growth(when).await?;
        self.kayak.down(&self.env).await?;
        let differences = Resources::inspect(&self.env).await?.differences(&self.before);
        assert_none(&format!("{when}, after `down`"), differences)?;
        print::line(&format!("{when}: up in {:.1} s", took.as_secs_f64()));
        Ok(took)
    }

    async fn kill_up_after(&self, time: Duration, logs: &Utf8Path) -> Result<(), BenchError> {
        let mut up = self.kayak.start_up(&self.env, logs)?;
        tokio::time::sleep(time).await;
        Ok(up.kill().await?)
    }

    /// Compares the running cluster with that of the first round.
    async fn assert_no_growth(&mut self, when: &str) -> Result<(), BenchError> {
        let (mut now, disk) = (Resources::inspect(&self.env).await?, disk_kib(&self.env.state).await?);
        let Some((first, first_disk)) = &self.up else {
            self.up = Some((now, disk));
            return Ok(());
        };
        let start = Instant::now();
        while !now.growth(first).is_empty() && start.elapsed() < SETTLE {
            tokio::time::sleep(SETTLE / 20).await;
            now = Resources::inspect(&self.env).await?;
        }
        let mut grown = now.growth(first);
        if disk > first_disk + SLACK_KIB {
            grown.push(format!("disk: {disk} KiB, before {first_disk}"));
        }
        assert_none(when, grown)
    }
}

/// Some records are objects, the others text.
fn value(line: &str) -> Value {
    serde_json::from_str(line).unwrap_or_else(|_| line.into())
}

fn assert_none(when: &str, resources: Vec<String>) -> Result<(), BenchError> {
    if resources.is_empty() {
        Ok(())
    } else {
        Err(BenchError::Leftovers { when: when.to_owned(), resources })
    }
}
