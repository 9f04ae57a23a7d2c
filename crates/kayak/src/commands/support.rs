use std::fmt::Write as _;
use std::process::ExitCode;
use std::time::Duration;

use camino::Utf8PathBuf;
use kayak_bundle::Catalog;
use kayak_engine::health::status;
use kayak_engine::health::support::{Archive, Finished, Scrubber, Sources};
use serde_json::json;
use time::OffsetDateTime;

use crate::context::{Context, block_on};
use crate::error::CommandError;
use crate::host::atomic_write;
use crate::host::invoking_user::InvokingUser;
use crate::output::{self, Output, Progress};

/// For status and plan each.
const TIMEOUT: Duration = Duration::from_secs(30);

/// Collect diagnostic data in one archive, without secrets
///
/// Contains versions, configuration, status, plan, logs of services and components, objects of the API, and the machine's
/// network and control groups. Works with the API down and with stopped nodes: `errors.txt` lists missing parts.
#[derive(clap::Args)]
#[command(after_help = "Check the archive before you send it: tar --zstd -tvf kayak-support-….tar.zst")]
pub struct SupportArgs {
    /// The archive; by default a new file in the current directory
    #[arg(short = 'o', long = "file", value_name = "FILE")]
    file: Option<Utf8PathBuf>,
}

pub fn run(cx: &Context, args: &SupportArgs) -> Result<ExitCode, CommandError> {
    cx.require_access()?;
    let cluster = cx.cluster_name_or("kayak")?;
    let now = OffsetDateTime::now_utc();
    let root = format!("kayak-support-{cluster}-{}", stamp(now));
    let progress = Progress::new(cx.output);
    let finished = block_on(collect(cx, cluster, root.clone(), now))?;
    progress.finish();
    let file = args.file.clone().unwrap_or_else(|| format!("{root}.tar.zst").into());
    InvokingUser::of_process()?.run(|| atomic_write::write(&file, &finished.bytes))??;
    report(cx, &file, &finished)?;
    Ok(ExitCode::SUCCESS)
}

async fn collect(
    cx: &Context,
    cluster: String,
    root: String,
    now: OffsetDateTime,
) -> Result<Finished, CommandError> {
    let sources = Sources {
        assets: cx.dirs.assets(&cluster),
        kubectl: cx.dirs.cluster(&cluster).join("bin/kubectl"),
        driver: cx.driver(),
        cluster,
    };
    let (scrubber, unknown) = match sources.scrubber().await {
        Ok(scrubber) => (scrubber, None),
        Err(reason) => (Scrubber::default(), Some(reason)),
    };
    let time = u64::try_from(now.unix_timestamp()).unwrap_or_default();
    let mut archive = Archive::new(root, time, scrubber)?;
    if let Some(reason) = unknown {
        archive.add_error("the cluster's keys", &format!("failed to read the secrets to remove: {reason}"));
    }
    let parts = [
        ("versions.txt", versions().map_err(|e| e.line())),
        ("status.json", within(Box::pin(of_status(cx, &sources))).await),
        ("plan.txt", within(Box::pin(crate::session::plan::describe(cx))).await),
    ];
    for (name, content) in parts {
        archive.put(name, content.map(String::into_bytes))?;
    }
    sources.collect(&mut archive).await?;
    Ok(archive.finish()?)
}

async fn within(part: impl Future<Output = Result<String, CommandError>>) -> Result<String, String> {
    match tokio::time::timeout(TIMEOUT, part).await {
        Ok(part) => part.map_err(|error| error.line()),
        Err(_) => Err(format!("no result within {} s", TIMEOUT.as_secs())),
    }
}

fn versions() -> Result<String, CommandError> {
    let mut text = format!("kayak {}\n", env!("CARGO_PKG_VERSION"));
    for component in Catalog::embedded()?.components() {
        // Writing to a string does not fail.
        let _ = writeln!(text, "{} {}", component.name, component.version);
    }
    Ok(text)
}

async fn of_status(cx: &Context, sources: &Sources) -> Result<String, CommandError> {
    Ok(serde_json::to_string_pretty(&status::report(&cx.open(&sources.cluster).await?).await?)?)
}

fn report(cx: &Context, file: &Utf8PathBuf, finished: &Finished) -> Result<(), CommandError> {
    let (files, missing) = (finished.files, &finished.errors);
    match cx.output {
        Output::Json => output::json(
            &json!({ "file": file, "bytes": finished.bytes.len(), "files": files, "missing": missing }),
        )?,
        Output::Text => {
            output::data(file.as_str());
            let kilobytes = finished.bytes.len() / 1000;
            output::note(&format!("{files} files, {kilobytes} kB; {} parts are missing", missing.len()));
            for part in missing {
                output::note(&format!("  {part}"));
            }
        }
    }
    Ok(())
}

/// Formats the time for a file name.
fn stamp(now: OffsetDateTime) -> String {
    let (year, month, day) = now.to_calendar_date();
    let (hour, minute, second) = now.to_hms();
    format!("{year}{:02}{day:02}-{hour:02}{minute:02}{second:02}", u8::from(month))
}
