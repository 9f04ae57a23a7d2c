//! The server of tokens (<https://distribution.github.io/distribution/spec/auth/jwt/>).

use std::time::SystemTime;

use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use serde_json::json;

use super::{PASSWORD, PUBLIC, USER};

pub(crate) const SERVICE: &str = "test";

pub(crate) struct Issuer {
    key: EcdsaKeyPair,
    certificate: String,
}

impl Issuer {
    pub(crate) fn new(pair: &rcgen::CertifiedKey<rcgen::KeyPair>) -> Self {
        let key =
            EcdsaKeyPair::from_pkcs8(&ECDSA_P256_SHA256_FIXED_SIGNING, &pair.signing_key.serialize_der());
        Self { key: key.unwrap(), certificate: STANDARD.encode(pair.cert.der()) }
    }

    /// Returns a token for the scopes in a query, unless the password is wrong.
    pub(crate) fn issue(&self, query: &str, authorization: Option<&str>) -> Option<String> {
        let login = format!("Basic {}", STANDARD.encode(format!("{USER}:{PASSWORD}")));
        if authorization.is_some_and(|header| header != login) {
            return None;
        }
        let grant = |(_, scope): &(String, String)| {
            let (name, _) = scope.strip_prefix("repository:")?.rsplit_once(':')?;
            let actions = if authorization.is_some() { json!(["pull", "push"]) } else { json!(["pull"]) };
            let is_granted = authorization.is_some() || name.starts_with(PUBLIC);
            is_granted.then(|| json!({ "type": "repository", "name": name, "actions": actions }))
        };
        let access: Vec<_> =
            serde_urlencoded::from_str::<Vec<_>>(query).unwrap().iter().filter_map(grant).collect();
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap().as_secs();
        let header = json!({ "typ": "JWT", "alg": "ES256", "x5c": [self.certificate] });
        let claims =
            json!({ "iss": SERVICE, "aud": SERVICE, "nbf": now, "exp": now + 300, "access": access });
        let signed = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string())).join(".");
        let signature = self.key.sign(&SystemRandom::new(), signed.as_bytes()).unwrap();
        Some(format!("{signed}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }
}
