//! Renews the certificates on a controller's disk, and checks the kubelet's client certificate. The kubelet renews that
//! one, but not if the machine was off until it expired.

use std::io;
use std::time::{Duration, Instant};

use kayak_core::base::chain::chain;
use kayak_core::base::paths::{BINARY, KUBELET_PKI};
use time::OffsetDateTime;
use x509_parser::error::X509Error;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::client::tls::{self, TlsError};
use crate::node::supervise;
use crate::status::StatusStore;
use crate::system::{command, content};

const SUBJECT: &str = "kubelet certificate";
const RENEWAL: &str = "certificates";
const CHECK_INTERVAL: Duration = Duration::from_hours(1);
/// A machine without a battery for its clock starts in the past, and may jump over the end of certificates.
const CLOCK_INTERVAL: Duration = Duration::from_mins(1);

#[derive(Debug, thiserror::Error)]
pub(crate) enum CertificateError {
    #[error(transparent)]
    Read(#[from] TlsError),
    #[error("failed to parse the certificate in `{path}`")]
    Parse {
        path: String,
        #[source]
        source: x509_parser::nom::Err<X509Error>,
    },
    #[error("the certificate in `{path}` expired on {day}")]
    Expired { path: String, day: time::Date },
}

/// Renews what expires soon or has expired. Returns the paths of the certificates.
pub(crate) async fn renew(status_store: &StatusStore) -> String {
    // `kayak up` issues certificates with the same code, which this crate does not have.
    match command::run(BINARY, &["renew-certificates"], "").await {
        Ok(renewed) => {
            status_store.resolved(RENEWAL);
            renewed
        }
        Err(error) => {
            status_store.trouble(RENEWAL, &format!("The node's certificates cannot be renewed: {error}."));
            String::new()
        }
    }
}

async fn renew_and_restart(status_store: &StatusStore) -> io::Result<()> {
    // Only the kubelet does not read its certificate again.
    if renew(status_store).await.contains(KUBELET_PKI) { supervise::restart("kubelet").await } else { Ok(()) }
}

/// Waits for an interval, or until the clock was set.
async fn wait(interval: Duration) {
    let (start, clock) = (Instant::now(), OffsetDateTime::now_utc());
    while let Some(left) = interval.checked_sub(start.elapsed()).filter(|left| !left.is_zero()) {
        tokio::time::sleep(left.min(CLOCK_INTERVAL)).await;
        let jump = (OffsetDateTime::now_utc() - clock) - start.elapsed();
        if jump.unsigned_abs() > CLOCK_INTERVAL {
            return;
        }
    }
}

pub(crate) async fn run(is_controller: bool, status_store: StatusStore) {
    let path = format!("{KUBELET_PKI}/kubelet-client-current.pem");
    loop {
        let watch = match content::Watch::new([&path]) {
            Ok(watch) => watch,
            Err(error) => {
                tracing::warn!("failed to watch `{path}`: {error}");
                return;
            }
        };
        let now = OffsetDateTime::now_utc();
        let left = match check(&path, now) {
            Ok(expiry) => {
                status_store.resolved(SUBJECT);
                (expiry - now).try_into().unwrap_or_default()
            }
            Err(error) => {
                let sentence = format!("The kubelet cannot use its client certificate: {}.", chain(&error));
                status_store.trouble(SUBJECT, &sentence);
                CHECK_INTERVAL
            }
        };
        tokio::select! {
            _ = watch.event() => {}
            () = wait(CHECK_INTERVAL.min(left)) => {}
        }
        if is_controller && let Err(error) = renew_and_restart(&status_store).await {
            tracing::warn!("failed to restart the kubelet with its new certificate: {error}");
        }
    }
}

pub(crate) fn expiry(path: &str) -> Result<OffsetDateTime, CertificateError> {
    let certificates = tls::certificates(path.as_ref())?;
    let (_, certificate) = X509Certificate::from_der(&certificates[0])
        .map_err(|source| CertificateError::Parse { path: path.to_owned(), source })?;
    Ok(certificate.validity().not_after.to_datetime())
}

/// Returns when the certificate expires, unless it has expired.
fn check(path: &str, now: OffsetDateTime) -> Result<OffsetDateTime, CertificateError> {
    let expiry = expiry(path)?;
    if expiry <= now {
        return Err(CertificateError::Expired { path: path.to_owned(), day: expiry.date() });
    }
    Ok(expiry)
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    #[test]
    fn expired_missing_and_malformed_certificates_are_errors() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("current.pem").display().to_string();
        let key = KeyPair::generate().unwrap();
        let mut params = CertificateParams::default();
        params.not_after = date_time_ymd(2030, 3, 1);
        let certificate = params.self_signed(&key).unwrap();
        // The kubelet writes both into one file.
        std::fs::write(&path, format!("{}{}", key.serialize_pem(), certificate.pem())).unwrap();

        assert_eq!(check(&path, date_time_ymd(2030, 2, 28)).unwrap(), date_time_ymd(2030, 3, 1));
        let expired = check(&path, date_time_ymd(2031, 1, 1)).unwrap_err();
        assert_eq!(expired.to_string(), format!("the certificate in `{path}` expired on 2030-03-01"));

        std::fs::write(&path, key.serialize_pem()).unwrap();
        assert!(matches!(check(&path, date_time_ymd(2030, 2, 28)), Err(CertificateError::Read(_))));
        std::fs::write(&path, "-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n").unwrap();
        assert!(matches!(check(&path, date_time_ymd(2030, 2, 28)), Err(CertificateError::Parse { .. })));
    }
}
