//! Settings of single sign-on.

use std::collections::BTreeSet;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use super::Api;
use super::path::Path;
use super::problem::Problem;

/// An OpenID Connect provider whose ID tokens the API accepts. Names of its users and groups get the prefix `oidc:`, and
/// have no rights until you bind a role to them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct Oidc {
    /// URL of the provider, exactly as in the claim `iss`.
    #[schemars(example = "https://login.example.com")]
    pub issuer: String,
    /// The client for which the tokens are issued.
    #[schemars(example = &"kubernetes")]
    pub client_id: String,
    /// Claim with the name of the user. Default: `sub`.
    #[schemars(example = &"email")]
    pub username_claim: Option<String>,
    /// Claim with the groups of the user. Default: `groups`.
    #[schemars(example = &"roles")]
    pub groups_claim: Option<String>,
    /// CA of the provider's certificate, as PEM text. Default: Debian's list.
    pub certificate_authority: Option<String>,
}

/// Fields of Kubernetes' AuthenticationConfiguration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct Authentication {
    /// JWT authenticators, each with `issuer` and `claimMappings`.
    pub jwt: Vec<Map<String, Value>>,
}

impl Oidc {
    fn authenticator(&self) -> Value {
        // Without a prefix, the provider could make anyone a member of `system:masters`.
        let mapping = |claim: &Option<String>, default| json!({ "claim": claim.as_deref().unwrap_or(default), "prefix": "oidc:" });
        json!({
            "issuer": { "url": self.issuer, "audiences": [self.client_id], "certificateAuthority": self.certificate_authority },
            "claimMappings": {
                "username": mapping(&self.username_claim, "sub"),
                "groups": mapping(&self.groups_claim, "groups"),
            },
        })
    }
}

impl Api {
    /// Returns the field `jwt` of the AuthenticationConfiguration, with that of `oidc` as its last item.
    pub(crate) fn authenticators(&self) -> Vec<Value> {
        let given = self.authentication.jwt.iter().cloned().map(Value::Object);
        given.chain(self.oidc.iter().map(Oidc::authenticator)).collect()
    }
}

/// Only the API server can check expressions. With a bad one, its rollout stops at the first instance.
pub(super) fn problems(api: &Api, problems: &mut Vec<Problem>) {
    let paths = (0..api.authentication.jwt.len()).map(|index| Path::to("api.authentication.jwt").item(index));
    let mut urls = BTreeSet::new();
    for (path, authenticator) in paths.chain([Path::to("api.oidc")]).zip(&api.authenticators()) {
        let issuer = &authenticator["issuer"];
        let url = issuer["url"].as_str().unwrap_or_default();
        let is_pem = |text: &str| text.contains("-----BEGIN CERTIFICATE-----");
        let rules = [
            (
                url.starts_with("https://") && !url.contains(['?', '#', '@']),
                "is not a plain HTTPS URL",
                "such as `https://login.example.com`",
            ),
            (urls.insert(url.to_owned()), "is listed twice", "list it once, with all audiences"),
            (
                issuer["audiences"][0].as_str().is_some_and(|it| !it.is_empty()),
                "has no client",
                "set `clientId`, or `issuer.audiences`",
            ),
            (
                authenticator["claimMappings"]["username"].is_object(),
                "has no claim for names",
                "set `claimMappings.username`",
            ),
            (
                issuer["certificateAuthority"].as_str().is_none_or(is_pem),
                "has a CA that is no PEM text",
                "paste the certificate, not its path",
            ),
        ];
        for (_, what, hint) in rules.into_iter().filter(|(holds, ..)| !holds) {
            problems.push(Problem::of_name(path.clone(), format!("the issuer `{url}` {what}"), hint));
        }
    }
}
