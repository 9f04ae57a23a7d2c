//! Repeats requests that a busy registry or a bad network has failed.

use std::time::Duration;

use backon::{BlockingRetryable as _, ExponentialBuilder};
use oci_client::errors::{OciDistributionError, OciErrorCode};

use super::RegistryError;

/// The pauses of all retries add up to two minutes.
const RETRIES: usize = 9;
/// For failures that are more likely a mistake of the user.
const FEW_RETRIES: usize = 1;
const FIRST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// `has_answered` says whether the registry was reached before. If not, its name or its certificate may be wrong.
pub(super) fn retry<T>(
    has_answered: bool,
    request: impl FnMut() -> Result<T, RegistryError>,
) -> Result<T, RegistryError> {
    let pauses = ExponentialBuilder::new().with_min_delay(FIRST_PAUSE).with_max_delay(LONGEST_PAUSE);
    let mut failures = 0;
    request
        .retry(pauses.with_max_times(RETRIES))
        .when(|error| {
            failures += 1;
            failures <= retries(error, has_answered)
        })
        .notify(|error, pause| {
            let cause = std::error::Error::source(error).map(ToString::to_string).unwrap_or_default();
            tracing::info!("{error}: {cause}");
            if pause > FIRST_PAUSE {
                tracing::warn!("{error}; trying again in {} s", pause.as_secs());
            }
        })
        .call()
}

fn retries(error: &RegistryError, has_answered: bool) -> usize {
    let of_status = |status: u16| match status {
        408 | 429 | 500 | 502..=504 => RETRIES,
        // A token may have expired during the request, or the server of tokens has failed.
        401 => FEW_RETRIES,
        _ => 0,
    };
    let source = match error {
        RegistryError::Download { .. } => return RETRIES,
        RegistryError::Request { source, .. } => source.as_ref(),
        _ => return 0,
    };
    match source {
        OciDistributionError::ServerError { code, .. } => of_status(*code),
        // The library drops the status of the server of tokens.
        OciDistributionError::AuthenticationFailure(_) | OciDistributionError::UnauthorizedError { .. } => {
            FEW_RETRIES
        }
        OciDistributionError::RequestError(error) => match error.status() {
            Some(status) => of_status(status.as_u16()),
            None if has_answered => RETRIES,
            None => FEW_RETRIES,
        },
        OciDistributionError::RegistryError { envelope, .. }
            if envelope.errors.iter().any(|error| error.code == OciErrorCode::Toomanyrequests) =>
        {
            RETRIES
        }
        _ => 0,
    }
}
