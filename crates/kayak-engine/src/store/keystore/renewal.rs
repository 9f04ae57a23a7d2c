//! Issues certificates again as they are, with another key and a new lifetime. It needs no table of certificates, so it
//! also works in nodes, and with assets that another version of kayak has rendered.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, ErrorKind};

use camino::{Utf8Path, Utf8PathBuf};
use fs_err as fs;
use kayak_core::base::paths::{KUBELET_PKI, SECRETS_DIR};
use kayak_core::pki::{
    Authority, CertificateSpec, KeyStore, Pair, Secret, Usage, is_leaf, is_root, pem_blocks,
};
use kayak_core::render::assets::{Assets, Content};
use kayak_core::render::promotion::AGENT_FILE;
use kayak_core::render::shared_secrets::PKI;
use time::OffsetDateTime;
use x509_parser::pem::parse_x509_pem;

use super::{
    CLOCK_SLACK, EXPIRES, KeyError, is_due, is_expired, is_signed_by, issue, issuer, pem, subject,
    with_certificate,
};
use crate::store::asset_dir::Write;

#[derive(Debug, thiserror::Error)]
pub enum RenewalError {
    #[error(transparent)]
    File(#[from] io::Error),
    #[error(transparent)]
    Key(#[from] KeyError),
}

/// Issues certificates of a cluster's assets again: those in the last third of their lifetime, and those in `named`. Returns
/// their ids with the reason.
pub fn renew(
    assets: &mut Assets,
    named: &BTreeSet<String>,
    now: OffsetDateTime,
) -> Result<BTreeMap<String, String>, KeyError> {
    let keys = pairs(assets);
    let (mut issued, mut texts) = (BTreeMap::new(), BTreeMap::new());
    for (id, pair) in keys.pairs.iter().filter(|(id, _)| !is_root(id)) {
        let reason = if named.contains(id) { "you renew it" } else { EXPIRES };
        if !named.contains(id) && !is_due(&pair.certificate, now) {
            continue;
        }
        if let Some(new) = again(&pair.certificate, &keys, now)? {
            texts.insert(pair.certificate.clone(), new.certificate);
            texts.insert(pair.key.expose().to_owned(), new.key.expose().to_owned());
            issued.insert(id.clone(), reason.to_owned());
        }
    }
    if !texts.is_empty() {
        assets.replace(&texts);
    }
    Ok(issued)
}

/// Returns the ids of the certificates in a cluster's assets that can be renewed.
pub fn renewable(assets: &Assets) -> BTreeSet<String> {
    pairs(assets).pairs.into_keys().filter(|id| !is_root(id)).collect()
}

fn pairs(assets: &Assets) -> KeyStore {
    let text = |id: &str, kind: &str| match assets.files.get(&format!("tls/{id}.{kind}")) {
        Some(Content::File(bytes)) => String::from_utf8(bytes.clone()).ok(),
        Some(Content::Link(_)) | None => None,
    };
    let ids = assets.files.keys().filter_map(|path| path.strip_prefix("tls/")?.strip_suffix(".crt"));
    let pair = |id: &str| {
        let pair = Pair { certificate: text(id, "crt")?, key: Secret::new(text(id, "key")?) };
        Some((id.to_owned(), pair))
    };
    KeyStore { pairs: ids.filter_map(pair).collect(), ..KeyStore::default() }
}

/// Renews certificates on a controller's disk in the last third of their lifetime, with the CAs that are there. Returns
/// their files. `root` is the node's root directory.
pub fn renew_in_node(root: &Utf8Path, now: OffsetDateTime) -> Result<Vec<Utf8PathBuf>, RenewalError> {
    let secrets = join(root, SECRETS_DIR);
    let mut cas = KeyStore::default();
    for id in Authority::ALL.map(Authority::id) {
        let file = |kind: &str| read(&secrets.join(format!("{PKI}/{id}.{kind}")));
        // Other nodes have no CAs.
        let (Some(certificate), Some(key)) = (file("crt")?, file("key")?) else { return Ok(Vec::new()) };
        cas.pairs.insert(id.into(), Pair { certificate, key: Secret::new(key) });
    }
    let mut renewed = Vec::new();
    for directory in secrets.read_dir_utf8()? {
        let directory = directory?.into_path();
        for file in if directory.is_dir() { files(&directory)? } else { Vec::new() } {
            if file.extension() != Some("crt") || !file.file_name().is_some_and(is_leaf) {
                continue;
            }
            let text = fs::read_to_string(&file)?;
            let new = is_due(&text, now).then(|| again(&text, &cas, now));
            let Some(new) = new.transpose()?.flatten() else { continue };
            write(&file.with_extension("key"), new.key.expose())?;
            // The API server's certificate is followed by its CA.
            let rest = pem_blocks(&text).into_iter().skip(1);
            write(&file, &[new.certificate].into_iter().chain(rest).collect::<String>())?;
            renewed.push(file);
        }
    }
    let kubelet = format!("{KUBELET_PKI}/kubelet-client-current.pem");
    for path in [AGENT_FILE, &kubelet] {
        let file = join(root, path);
        let Some(text) = read(&file)? else { continue };
        // The kubelet renews its certificate, but not after that has expired.
        let is_due = if path == AGENT_FILE { is_due(&text, now) } else { is_expired(&text, now) };
        let Some(new) = is_due.then(|| again(&text, &cas, now)).transpose()?.flatten() else { continue };
        // The kubelet expects a link.
        write(&file.canonicalize_utf8()?, &format!("{}{}", new.certificate, new.key.expose()))?;
        renewed.push(file);
    }
    Ok(renewed)
}

fn join(root: &Utf8Path, path: &str) -> Utf8PathBuf {
    root.join(path.trim_start_matches('/'))
}

fn files(directory: &Utf8Path) -> io::Result<Vec<Utf8PathBuf>> {
    directory.read_dir_utf8()?.map(|entry| Ok(entry?.into_path())).collect()
}

fn read(path: &Utf8Path) -> io::Result<Option<String>> {
    match fs::read_to_string(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    }
}

fn write(path: &Utf8Path, text: &str) -> io::Result<()> {
    let (Some(directory), Some(name)) = (path.parent(), path.file_name()) else { return Ok(()) };
    Write { path: name.into(), content: Some(Content::File(text.into())) }.carry_out(directory)
}

/// Returns `None` if none of the CAs has signed the certificate.
fn again(certificate: &str, cas: &KeyStore, now: OffsetDateTime) -> Result<Option<Pair>, KeyError> {
    let has_signed = |ca: &Authority| cas.ca(*ca).is_ok_and(|ca| is_signed_by(certificate, ca));
    let Some(authority) = Authority::ALL.into_iter().find(has_signed) else { return Ok(None) };
    let lifetime = with_certificate(certificate, |it| {
        it.validity().not_after.to_datetime() - it.validity().not_before.to_datetime() - CLOCK_SLACK
    });
    let blank = CertificateSpec {
        id: "renewed".into(),
        authority,
        common_name: String::new(),
        organizations: Vec::new(),
        usage: Usage::Client,
        names: Vec::new(),
        addresses: Vec::new(),
        days: 0,
    };
    let (mut pair, _) = issue(&blank, cas, now, lifetime.unwrap_or_default())?;
    let der = |text: &str| parse_x509_pem(text.as_bytes()).map(|(_, pem)| pem.contents).unwrap_or_default();
    let ca = cas.pair(authority.id()).map_err(KeyError::NoCa)?;
    let signer = issuer(authority.id(), ca)?;
    let copied = subject::copy(&der(&pair.certificate), &der(certificate), signer.key());
    let copied = copied.map_err(|source| KeyError::Issue { id: blank.id, source })?;
    pair.certificate = pem("CERTIFICATE", &copied);
    Ok(Some(pair))
}
