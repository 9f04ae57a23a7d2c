//! Starts scheduled backups on a controller. They run in another process, which returns its memory afterwards.

use std::convert::Infallible;
use std::io;
use std::time::Duration;

use kayak_core::base::paths::{BACKUP_SCHEDULE, BINARY};
use tokio::time::{sleep, timeout};

use crate::status::StatusStore;
use crate::system::{command, content, files};

pub(crate) const SUBJECT: &str = "backup";

const FIRST_RETRY: Duration = Duration::from_secs(5);
/// Timers do not notice when the clock is set, or when the machine was suspended.
const LONGEST_PAUSE: Duration = Duration::from_mins(30);
/// A network file system may hang for ever.
const TIMEOUT: Duration = Duration::from_hours(3);

pub(crate) async fn run(status_store: StatusStore) {
    let Err(error) = follow(&status_store).await;
    status_store.trouble(SUBJECT, &format!("The agent cannot read the schedule of backups: {error}."));
}

async fn follow(status_store: &StatusStore) -> io::Result<Infallible> {
    let watch = content::Watch::new([BACKUP_SCHEDULE])?;
    let read = || files::read_if_exists(BACKUP_SCHEDULE.as_ref()).map(Option::unwrap_or_default);
    loop {
        status_store.resolved(SUBJECT);
        let schedule = read()?;
        let changed = async {
            while read()? == schedule {
                watch.event().await?;
            }
            io::Result::Ok(())
        };
        tokio::select! {
            never = repeat(status_store), if !schedule.is_empty() => match never {},
            changed = changed => changed?,
        }
    }
}

async fn repeat(status_store: &StatusStore) -> Infallible {
    let mut retry = FIRST_RETRY;
    loop {
        // Before the first checkpoint, a new cluster does not have all its objects.
        status_store.wait(|status| status.checkpoints.values().any(|it| it.generation.is_some())).await;
        match back_up_if_due().await {
            Ok(pause) => {
                status_store.resolved(SUBJECT);
                retry = FIRST_RETRY;
                sleep(pause.min(LONGEST_PAUSE)).await;
            }
            Err(error) => {
                let reason = error.to_string().split_whitespace().collect::<Vec<_>>().join(" ");
                status_store.trouble(SUBJECT, &format!("The scheduled backup fails: {reason}."));
                sleep(retry).await;
                retry = LONGEST_PAUSE.min(2 * retry);
            }
        }
    }
}

/// Returns the time until the next one.
async fn back_up_if_due() -> io::Result<Duration> {
    let seconds = timeout(TIMEOUT, command::run(BINARY, &["scheduled-backup"], "")).await??;
    seconds.trim().parse().map(Duration::from_secs).map_err(io::Error::other)
}
