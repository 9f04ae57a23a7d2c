//! Serializers that write a JSON field under its name and under its name in an earlier release, which scripts still read.
//!
//! A renamed field gets `#[serde(flatten, serialize_with = "released::NAME")]`. `kayak/tests/e2e/json_fields` lists the fields
//! of each release.

use std::collections::BTreeMap;

use serde::{Serialize, Serializer};

use crate::node::UserPodStatus;

macro_rules! renamed {
    ($($name:ident: $former:literal),* $(,)?) => {$(
        pub fn $name<S: Serializer>(value: &impl Serialize, serializer: S) -> Result<S::Ok, S::Error> {
            serializer.collect_map([(stringify!($name), value), ($former, value)])
        }
    )*};
}

renamed! {
    desired: "wished",
    expired: "ended",
    healthy: "well",
    no_longer_configured: "no_longer_wished",
    reason: "because",
    unhealthy: "unwell",
}

/// Agents send the same type, and their readers refuse a field with both of its names.
pub fn user_pods<S: Serializer>(
    pods: &BTreeMap<String, UserPodStatus>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    #[derive(Serialize)]
    struct Pod<'a> {
        #[serde(flatten)]
        status: &'a UserPodStatus,
        because: Option<&'a str>,
    }
    let pods = pods.iter().map(|(name, status)| (name, Pod { status, because: status.reason.as_deref() }));
    let pods: BTreeMap<_, _> = pods.collect();
    serializer.collect_map([("user_pods", &pods), ("marked", &pods)])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn user_pods_have_both_names_at_both_levels() {
        let status = UserPodStatus { reason: Some("it has a hostPort".into()), ..UserPodStatus::default() };
        let printed = user_pods(&[("web".to_owned(), status)].into(), serde_json::value::Serializer).unwrap();
        let pods = json!({ "web": {
            "generation": null, "of": null, "active": false, "reason": "it has a hostPort", "because": "it has a hostPort",
        } });
        assert_eq!(printed, json!({ "user_pods": pods, "marked": pods }));
    }
}
