//! Creates, lists and revokes bootstrap tokens.

use k8s_openapi::api::core::v1::Secret;
use kayak_core::base::names::{JOINING_CONTROLLER_GROUP, JOINING_GROUP};
use kayak_core::join::{Token, TokenTerms};
use kayak_core::node::released;
use kayak_core::object::ObjectId;
use kube::api::{Api, ListParams};
use serde::Serialize;
use time::format_description::well_known::Rfc3339;
use time::{Duration, OffsetDateTime};

use crate::api::{self, ApiError};
use crate::store::keystore::{KeyError, random};

const KIND: &str = "bootstrap.kubernetes.io/token";

#[derive(Debug, thiserror::Error)]
pub enum TokenError {
    #[error(transparent)]
    Api(#[from] ApiError),
    #[error(transparent)]
    Random(#[from] KeyError),
    #[error("failed to format when the token expires")]
    Time(#[source] time::error::Format),
}

/// A token without its secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Listed {
    pub id: String,
    /// When it expires, in RFC 3339. `None` means never.
    pub until: Option<String>,
    #[serde(flatten, serialize_with = "released::expired")]
    pub expired: bool,
    /// Whether machines can join with it. `false` for tokens that kayak did not create.
    pub joins: bool,
    /// Whether a machine that joins with it may become a controller.
    pub controller: bool,
}

/// Returns the token, and when it expires.
pub async fn create(
    client: &kube::Client,
    ttl: Duration,
    controller: bool,
) -> Result<(Token, String), TokenError> {
    let token = Token::of_random(&random()?);
    // kubeadm writes whole seconds too.
    let until = (OffsetDateTime::now_utc() + ttl).replace_nanosecond(0).unwrap_or(OffsetDateTime::UNIX_EPOCH);
    let until = until.format(&Rfc3339).map_err(TokenError::Time)?;
    api::force_apply(client, &token.object(&TokenTerms { until: &until, controller })).await?;
    Ok((token, until))
}

pub async fn list(client: &kube::Client, now: OffsetDateTime) -> Result<Vec<Listed>, TokenError> {
    let secrets: Api<Secret> = Api::namespaced(client.clone(), "kube-system");
    let tokens = secrets.list(&ListParams::default().fields(&format!("type={KIND}"))).await;
    let tokens =
        tokens.map_err(|source| ApiError::List { kind: "Secret".into(), source: Box::new(source) })?;
    Ok(tokens.items.into_iter().map(|secret| listed(secret, now)).collect())
}

fn listed(secret: Secret, now: OffsetDateTime) -> Listed {
    let data = secret.data.unwrap_or_default();
    let text = |key: &str| data.get(key).map(|bytes| String::from_utf8_lossy(&bytes.0).into_owned());
    let groups = text("auth-extra-groups").unwrap_or_default();
    let is_in = |wanted: &str| groups.split(',').any(|group| group.trim() == wanted);
    let until = text("expiration");
    let end = until.as_ref().and_then(|until| OffsetDateTime::parse(until, &Rfc3339).ok());
    Listed {
        id: text("token-id").unwrap_or_default(),
        until,
        expired: end.is_some_and(|end| end <= now),
        joins: is_in(JOINING_GROUP),
        controller: is_in(JOINING_CONTROLLER_GROUP),
    }
}

/// Returns whether the token existed. Nodes that joined with it stay.
pub async fn revoke(client: &kube::Client, id: &ObjectId) -> Result<bool, TokenError> {
    let there = api::get(client, id).await?;
    if there.is_some() {
        api::delete(client, std::slice::from_ref(id)).await?;
    }
    Ok(there.is_some())
}

#[cfg(test)]
mod tests {
    use k8s_openapi::ByteString;

    use super::*;

    #[test]
    fn tokens_are_listed_without_their_secrets() {
        let token: Token = "abcdef.0123456789abcdef".parse().unwrap();
        let list = |until: &str, controller| {
            let object = token.object(&TokenTerms { until, controller });
            let data = object.value()["stringData"].as_object().unwrap().iter();
            let data = data.map(|(k, v)| (k.clone(), ByteString(v.as_str().unwrap().into()))).collect();
            listed(Secret { data: Some(data), ..Secret::default() }, OffsetDateTime::UNIX_EPOCH)
        };
        let good = list("1970-01-01T00:00:01Z", true);
        assert_eq!(
            (good.id.as_str(), good.expired, good.joins, good.controller),
            ("abcdef", false, true, true)
        );
        let expired = list("1970-01-01T00:00:00Z", false);
        assert!(expired.expired && !expired.controller);
        assert!(!serde_json::to_string(&good).unwrap().contains("0123456789abcdef"));
    }
}
