//! Reports when certificates expire, by the copies on the nodes' disks: agents and kubelets renew those.

use std::collections::BTreeMap;

use camino::Utf8PathBuf;
use kayak_core::base::chain::chain;
use kayak_core::base::paths::{KUBELET_PKI, SECRETS_DIR};
use kayak_core::cluster::Node;
use kayak_core::node::released;
use kayak_core::pki::{ENCRYPTION, NEXT, SERVICE_ACCOUNT, Use, is_root, use_of};
use kayak_core::plan::Fact;
use kayak_core::render::assets::{Assets, Content};
use serde::Serialize;
use time::OffsetDateTime;

use crate::cluster::ClusterHandle;
use crate::store::keystore;

#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct CertificateReport {
    pub name: String,
    #[serde(flatten)]
    pub used: Option<Use>,
    /// A date, as `2027-11-21`.
    pub expires: Option<String>,
    /// Whole days until then; negative after expiry.
    pub days: Option<i64>,
    /// Why the expiry is unknown.
    #[serde(flatten, serialize_with = "released::reason")]
    pub reason: Option<String>,
}

/// Certificates by their id, with their expiry.
pub(super) type Certificates = BTreeMap<String, Fact<OffsetDateTime>>;

/// Lists all certificates and keys. Keys never expire.
pub async fn certificates(cluster: &ClusterHandle) -> Vec<CertificateReport> {
    let keys = [SERVICE_ACCOUNT, ENCRYPTION].into_iter();
    let keys = keys.filter(|id| cluster.assets.files.contains_key(&format!("tls/{id}.key")));
    let key = |id: &str| CertificateReport {
        name: id.into(),
        used: use_of(id),
        expires: None,
        days: None,
        reason: None,
    };
    report(&look(cluster).await, OffsetDateTime::now_utc()).into_iter().chain(keys.map(key)).collect()
}

/// Reads all certificates; those that nodes renew from their disks, which works for stopped nodes too.
pub(super) async fn look(cluster: &ClusterHandle) -> Certificates {
    let mut copies = Certificates::new();
    for node in &cluster.assets.cluster.nodes {
        for (id, path) in renewed_by(node, &cluster.assets) {
            let expires = match cluster.driver.get(&cluster.node_id(&node.name), &path).await {
                Ok(Some(pem)) => expiry(&pem),
                // The node has not started yet.
                Ok(None) => continue,
                Err(error) => Fact::Unknown(chain(&error)),
            };
            let expires = match copies.remove(&id) {
                Some(other) => earlier(other, expires),
                None => expires,
            };
            copies.insert(id, expires);
        }
    }
    let mut found: Certificates =
        of_assets(&cluster.assets).map(|(id, pem)| (id.to_owned(), expiry(pem))).collect();
    found.extend(copies);
    found
}

fn of_assets(assets: &Assets) -> impl Iterator<Item = (&str, &[u8])> {
    assets.files.iter().filter_map(|(path, content)| {
        let id = path.strip_prefix("tls/")?.strip_suffix(".crt")?;
        match content {
            // The next key of the service accounts is no certificate.
            Content::File(pem) if id.strip_suffix(NEXT) != Some(SERVICE_ACCOUNT) => {
                Some((id, pem.as_slice()))
            }
            Content::File(_) | Content::Link(_) => None,
        }
    })
}

/// The certificates that a node renews, and the files that have them there.
fn renewed_by(node: &Node, assets: &Assets) -> Vec<(String, Utf8PathBuf)> {
    let kubelet = [("kubelet", "client"), ("kubelet-serving", "server")].map(|(id, kind)| {
        (format!("{}-{id}", node.name), format!("{KUBELET_PKI}/kubelet-{kind}-current.pem").into())
    });
    let leaves: Vec<_> = of_assets(assets).filter(|(id, _)| !is_root(id)).collect();
    let copy = |(path, content): (String, &Content)| {
        let Content::File(text) = content else { return None };
        let (id, _) = leaves.iter().find(|(_, pem)| text.starts_with(pem))?;
        path.starts_with(SECRETS_DIR).then(|| ((*id).to_owned(), path.into()))
    };
    kubelet.into_iter().chain(assets.node_files(&node.name).into_iter().filter_map(copy)).collect()
}

/// Several controllers have copies of one certificate. Unknown counts as earlier.
fn earlier(one: Fact<OffsetDateTime>, other: Fact<OffsetDateTime>) -> Fact<OffsetDateTime> {
    match (one, other) {
        (Fact::Known(one), Fact::Known(other)) => Fact::Known(one.min(other)),
        (Fact::Unknown(reason), _) | (_, Fact::Unknown(reason)) => Fact::Unknown(reason),
    }
}

fn expiry(pem: &[u8]) -> Fact<OffsetDateTime> {
    let expiry = keystore::expiry(&String::from_utf8_lossy(pem));
    expiry.map_or_else(|| Fact::Unknown("not a PEM certificate".into()), Fact::Known)
}

/// Sorts certificates by expiry, unknown ones first.
pub(super) fn report(found: &Certificates, now: OffsetDateTime) -> Vec<CertificateReport> {
    let mut reports: Vec<_> = found
        .iter()
        .map(|(id, expires)| {
            let end = expires.known();
            CertificateReport {
                name: id.clone(),
                used: use_of(id),
                expires: end.as_ref().ok().map(|end| end.date().to_string()),
                // Rounds down, so that an expired certificate never has 0 days left.
                days: end.as_ref().ok().map(|&&end| (end - now).whole_seconds().div_euclid(86_400)),
                reason: end.err(),
            }
        })
        .collect();
    reports.sort_by(|a, b| (a.days, &a.name).cmp(&(b.days, &b.name)));
    reports
}

#[cfg(test)]
mod tests {
    use time::Duration;

    use super::*;

    #[test]
    fn certificates_are_sorted_by_expiry_unknown_first() {
        let now = OffsetDateTime::UNIX_EPOCH + Duration::days(365);
        let ends = |left| Fact::Known(now + left);
        let found = [
            ("ca", ends(Duration::days(3650))),
            ("admin", ends(Duration::hours(47))),
            ("ended", ends(Duration::hours(-1))),
            ("torn", Fact::Unknown("not a PEM certificate".into())),
        ];
        let reports = report(&found.map(|(id, expires)| (id.to_owned(), expires)).into(), now);
        let rows: Vec<_> = reports.iter().map(|it| (it.name.as_str(), it.days)).collect();
        assert_eq!(rows, [("torn", None), ("ended", Some(-1)), ("admin", Some(1)), ("ca", Some(3650))]);
        assert_eq!(reports[2].expires.as_deref(), Some("1971-01-02"));
        assert_eq!(reports[0].reason.as_deref(), Some("not a PEM certificate"));
    }
}
