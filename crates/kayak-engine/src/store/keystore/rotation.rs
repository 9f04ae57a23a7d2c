//! Replaces the CAs and shared keys of a cluster in three steps. After each of them, `kayak up` brings the cluster to the
//! new files. Components trust all certificates in a CA's file, and the first one signs.

use std::cmp::Reverse;
use std::io::{self, ErrorKind};

use base64::Engine as _;
use camino::Utf8Path;
use fs_err as fs;
use k8s_openapi::api::core::v1;
use kayak_core::pki::{
    Authority, KeyStore, NEXT, Pair, Rotation, RotationStep, SERVICE_ACCOUNT, Secret, pem_blocks,
};
use kube::api::{Api, ListParams, PostParams};
use time::OffsetDateTime;

use super::{BASE64, KeyError, new_ca, new_service_account, random};
use crate::api::ApiError;
use crate::store::asset_dir::Write;

/// The file of the recorded [`Rotation`] in the asset directory.
const RECORD: &str = "rotation.json";

pub fn recorded_rotation(directory: &Utf8Path) -> io::Result<Option<Rotation>> {
    match fs::read(directory.join(RECORD)) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => Ok(Some(serde_json::from_slice(&text?)?)),
    }
}

/// The record goes when the last step is done.
pub(crate) fn record_rotation(directory: &Utf8Path, step: RotationStep, is_done: bool) -> io::Result<()> {
    let rotation = Rotation { step, done: is_done.then(|| OffsetDateTime::now_utc().unix_timestamp()) };
    let content = (!is_done || step.next().is_some()).then_some(serde_json::to_string(&rotation)?.into());
    Write { path: RECORD.into(), content }.carry_out(directory)
}

/// Makes a step. It can be made again with keys of which only some files were written.
pub fn rotate(keys: &mut KeyStore, step: RotationStep, now: OffsetDateTime) -> Result<(), KeyError> {
    for ca in Authority::ALL {
        let current = keys.pair(ca.id()).map_err(KeyError::NoCa)?.clone();
        let rotated = rotated(keys, ca.id(), current, step, || new_ca(ca, now))?;
        keys.pairs.insert(ca.id().into(), rotated);
    }
    let current = keys.service_account().map_err(KeyError::NoCa)?.clone();
    keys.service_account = Some(rotated(keys, SERVICE_ACCOUNT, current, step, new_service_account)?);
    keys.encryption_key = Some(Secret::new(encryption(keys, step, now)?));
    Ok(())
}

/// Returns a CA or the service accounts' key after a step. Between the first two steps, `keys` has its successor.
fn rotated(
    keys: &mut KeyStore,
    id: &str,
    current: Pair,
    step: RotationStep,
    new: impl FnOnce() -> Result<Pair, KeyError>,
) -> Result<Pair, KeyError> {
    let (next_id, trusted) = (format!("{id}{NEXT}"), pem_blocks(&current.certificate));
    let signer = trusted.first().ok_or_else(|| KeyError::NotACa(id.into()))?.clone();
    Ok(match (step, keys.pairs.remove(&next_id)) {
        (RotationStep::Trust, next) => {
            let next = next.map_or_else(new, Ok)?;
            let certificate = signer + &next.certificate;
            keys.pairs.insert(next_id, next);
            Pair { certificate, ..current }
        }
        (RotationStep::Issue, Some(next)) => {
            let old: String = trusted.into_iter().filter(|block| *block != next.certificate).collect();
            Pair { certificate: next.certificate + &old, key: next.key }
        }
        (RotationStep::Issue, None) => current,
        (RotationStep::Drop, _) => Pair { certificate: signer, ..current },
    })
}

/// Each line is a key with its name, as in [`KeyStore::encryption_keys`]. The API server encrypts with the first one.
fn encryption(keys: &KeyStore, step: RotationStep, now: OffsetDateTime) -> Result<String, KeyError> {
    let known = keys.encryption_key().map_err(KeyError::NoCa)?.expose();
    let mut lines: Vec<_> = known.lines().map(str::to_owned).collect();
    let number = |line: &String| {
        let number = line.split_once(':').and_then(|(name, _)| name.strip_prefix("kayak-")?.parse().ok());
        number.unwrap_or(0_i64)
    };
    match step {
        // A restore may have added older keys.
        RotationStep::Trust if lines.iter().any(|line| number(line) > number(&lines[0])) => {}
        RotationStep::Trust => {
            lines.push(format!("kayak-{}:{}", now.unix_timestamp(), BASE64.encode(random::<32>()?)));
        }
        RotationStep::Issue => lines.sort_by_key(|line| Reverse(number(line))),
        RotationStep::Drop => lines.truncate(1),
    }
    Ok(lines.join("\n"))
}

/// Writes all Secrets again, so that etcd has them encrypted with the first key only.
pub async fn encrypt_again(client: &kube::Client) -> Result<(), ApiError> {
    let failed = |source| ApiError::List { kind: "Secret".into(), source: Box::new(source) };
    let secrets: Api<v1::Secret> = Api::all(client.clone());
    for secret in secrets.list(&ListParams::default()).await.map_err(failed)? {
        let namespace = secret.metadata.namespace.clone().unwrap_or_default();
        let name = secret.metadata.name.clone().unwrap_or_default();
        let secrets: Api<v1::Secret> = Api::namespaced(client.clone(), &namespace);
        match secrets.replace(&name, &PostParams::default(), &secret).await {
            // It was just deleted, or written by another client.
            Err(kube::Error::Api(status)) if [404, 409].contains(&status.code) => {}
            written => written.map(drop).map_err(failed)?,
        }
    }
    Ok(())
}
