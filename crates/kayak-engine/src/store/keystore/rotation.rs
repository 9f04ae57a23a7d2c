//! Replaces the CAs and shared keys of a cluster in three steps. After each of them, `kayak up` brings the cluster to the
//! new files. Components trust all certificates in a CA's file, and the first one signs.

use std::cmp::Reverse;
use std::io::{self, ErrorKind};

use base64::Engine as _;
use camino::Utf8Path;
use fs_err as fs;
use k8s_openapi::api::core::v1;
use kayak_core::pki::{Authority, KeyStore, NEXT, Pair, Rotation, RotationStep, SERVICE_ACCOUNT, pem_blocks};
use kayak_core::render::assets::Content;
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

/// `None` ends the rotation.
pub fn record_rotation(directory: &Utf8Path, rotation: Option<Rotation>) -> io::Result<()> {
    let content = rotation.map(|rotation| serde_json::to_string(&rotation)).transpose()?.map(Content::from);
    Write { path: RECORD.into(), content }.carry_out(directory)
}

/// Returns the changes of the asset directory that make a step, in order. After an interruption they can be computed again.
pub fn rotate(keys: &KeyStore, step: RotationStep, now: OffsetDateTime) -> Result<Vec<Write>, KeyError> {
    let mut writes = Vec::new();
    let mut write = |name: String, text: Option<String>| {
        let content = text.map(|text| Content::File(text.into_bytes()));
        writes.push(Write { path: format!("tls/{name}"), content });
    };
    let mut obsolete = Vec::new();
    for (id, public, current) in roots(keys)? {
        let next_id = format!("{id}{NEXT}");
        let trusted = pem_blocks(&current.certificate);
        match step {
            RotationStep::Trust => {
                let next =
                    match (keys.pairs.get(&next_id), Authority::ALL.into_iter().find(|ca| ca.id() == id)) {
                        (Some(next), _) => next.clone(),
                        (None, Some(authority)) => new_ca(authority, now)?,
                        (None, None) => new_service_account()?,
                    };
                write(format!("{next_id}.key"), Some(next.key.expose().to_owned()));
                write(format!("{next_id}.crt"), Some(next.certificate.clone()));
                write(format!("{id}.{public}"), Some(format!("{}{}", trusted[0], next.certificate)));
            }
            RotationStep::Issue => {
                let Some(next) = keys.pairs.get(&next_id) else { continue };
                let old = trusted.into_iter().filter(|block| *block != next.certificate);
                write(format!("{id}.key"), Some(next.key.expose().to_owned()));
                write(
                    format!("{id}.{public}"),
                    Some([next.certificate.clone()].into_iter().chain(old).collect()),
                );
                obsolete.extend(["crt", "key"].map(|kind| format!("{next_id}.{kind}")));
            }
            RotationStep::Drop => write(format!("{id}.{public}"), trusted.into_iter().next()),
        }
    }
    write("encryption.key".into(), Some(encryption(keys, step, now)?));
    for name in obsolete {
        write(name, None);
    }
    Ok(writes)
}

/// The CAs and the service accounts' key, with the suffix of the file that has the trusted ones.
fn roots(keys: &KeyStore) -> Result<Vec<(&'static str, &'static str, Pair)>, KeyError> {
    let ca = |ca: Authority| Ok((ca.id(), "crt", keys.pair(ca.id()).map_err(KeyError::NoCa)?.clone()));
    let mut roots = Authority::ALL.into_iter().map(ca).collect::<Result<Vec<_>, KeyError>>()?;
    roots.push((SERVICE_ACCOUNT, "pub", keys.service_account().map_err(KeyError::NoCa)?.clone()));
    Ok(roots)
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
