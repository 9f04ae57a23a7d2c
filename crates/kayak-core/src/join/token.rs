//! Kubernetes' bootstrap tokens. With one, a machine may request a node's certificate.

use std::fmt;
use std::str::FromStr;

use serde_json::json;
use sha2::{Digest as _, Sha256};

use crate::base::names::{JOINING_CONTROLLER_GROUP, JOINING_GROUP};
use crate::object::{Object, ObjectId, hex, object};
use crate::pki::Secret;

const ID: usize = 6;
const SECRET: usize = 16;

#[derive(Clone, PartialEq, Eq)]
pub struct Token {
    id: String,
    secret: Secret,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("invalid token: expected 6 and 16 lower-case letters and digits, as in `abcdef.0123456789abcdef`")]
pub struct InvalidToken;

impl Token {
    pub fn of_random(bytes: &[u8; ID + SECRET]) -> Self {
        const LETTERS: &[u8; 32] = b"abcdefghijklmnopqrstuvwxyz234567";
        let text: String = bytes.iter().map(|byte| char::from(LETTERS[usize::from(byte % 32)])).collect();
        let (id, secret) = text.split_at(ID);
        Self { id: id.into(), secret: Secret::new(secret.into()) }
    }

    /// The public part.
    pub fn id(&self) -> &str {
        &self.id
    }

    /// The whole token.
    pub fn expose(&self) -> Secret {
        Secret::new(format!("{}.{}", self.id, self.secret.expose()))
    }

    /// The Secret that enables the token in the API.
    pub fn object(&self, terms: &TokenTerms<'_>) -> Object {
        let groups = if terms.controller {
            format!("{JOINING_GROUP},{JOINING_CONTROLLER_GROUP}")
        } else {
            JOINING_GROUP.into()
        };
        let purpose = if terms.controller { "a controller or a worker" } else { "a worker" };
        object(json!({
            "apiVersion": "v1",
            "kind": "Secret",
            "type": "bootstrap.kubernetes.io/token",
            "metadata": { "name": format!("bootstrap-token-{}", self.id), "namespace": "kube-system" },
            "stringData": {
                "token-id": self.id,
                "token-secret": self.secret.expose(),
                "expiration": terms.until,
                "usage-bootstrap-authentication": "true",
                "auth-extra-groups": groups,
                "description": format!("kayak: for {purpose}"),
            },
        }))
    }
}

impl FromStr for Token {
    type Err = InvalidToken;

    fn from_str(text: &str) -> Result<Self, InvalidToken> {
        let (id, secret) = text.split_once('.').ok_or(InvalidToken)?;
        let fits = |text: &str, length| text.len() == length && is_plain(text);
        if !fits(id, ID) || !fits(secret, SECRET) {
            return Err(InvalidToken);
        }
        Ok(Self { id: id.into(), secret: Secret::new(secret.into()) })
    }
}

fn is_plain(text: &str) -> bool {
    text.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit())
}

#[derive(Debug, Clone, Copy)]
pub struct TokenTerms<'a> {
    /// The expiry time (RFC 3339).
    pub until: &'a str,
    /// Whether the joining machine may become a controller.
    pub controller: bool,
}

/// The Secret of a token, given by its id or completely.
pub fn secret_id(token: &str) -> Result<ObjectId, InvalidToken> {
    let id = token.split_once('.').map_or(token, |(id, _)| id);
    if id.len() != ID || !is_plain(id) {
        return Err(InvalidToken);
    }
    Ok(ObjectId::in_system("v1", "Secret", format!("bootstrap-token-{id}")))
}

/// The hash of a CA's public key, as in kubeadm: the SHA-256 of its `SubjectPublicKeyInfo`. It lets a joining machine
/// verify the CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CaHash([u8; 32]);

impl CaHash {
    pub fn of(public_key_info: &[u8]) -> Self {
        Self(Sha256::digest(public_key_info).into())
    }
}

impl fmt::Display for CaHash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "sha256:{}", hex(&self.0))
    }
}

impl FromStr for CaHash {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let refused = || "invalid hash: expected `sha256:` and 64 hexadecimal digits".to_owned();
        let digits = text.strip_prefix("sha256:").filter(|digits| digits.len() == 64).ok_or_else(refused)?;
        let mut bytes = [0; 32];
        for (byte, pair) in bytes.iter_mut().zip(digits.as_bytes().chunks(2)) {
            let pair = std::str::from_utf8(pair).map_err(|_| refused())?;
            *byte = u8::from_str_radix(pair, 16).map_err(|_| refused())?;
        }
        Ok(Self(bytes))
    }
}

/// The command for the machine that is to join.
pub fn join_line(address: &str, token: &Token, ca_hash: &CaHash, controller: bool) -> Secret {
    let flag = if controller { " --controller" } else { "" };
    Secret::new(format!("kayak join {address} --token {} --ca-hash {ca_hash}{flag}", token.expose().expose()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_round_trip() {
        let token = Token::of_random(&std::array::from_fn(|i| u8::try_from(i * 11).unwrap()));
        let text = token.expose();
        assert!(text.expose().parse::<Token>().ok() == Some(token.clone()));
        assert_eq!(secret_id(token.id()), secret_id(text.expose()));
        for wrong in
            ["", "abcdef", "abcde.0123456789abcdef", "abcdef.0123456789abcde", "ABCDEF.0123456789abcdef"]
        {
            assert!(wrong.parse::<Token>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn ca_hashes_round_trip() {
        let ca_hash = CaHash::of(b"key");
        assert_eq!(ca_hash.to_string().parse::<CaHash>().unwrap(), ca_hash);
        assert_ne!(ca_hash, CaHash::of(b"other"));
        for wrong in [
            "",
            "sha256:",
            "sha256:zz",
            &format!("sha1:{}", "0".repeat(64)),
            &format!("sha256:{}", "é".repeat(32)),
        ] {
            assert!(wrong.parse::<CaHash>().is_err(), "{wrong}");
        }
    }

    #[test]
    fn only_tokens_for_controllers_are_in_their_group() {
        let token: Token = "abcdef.0123456789abcdef".parse().unwrap();
        let groups = |controller| {
            let secret = token.object(&TokenTerms { until: "2030-01-01T00:00:00Z", controller });
            secret.value()["stringData"]["auth-extra-groups"].as_str().unwrap().to_owned()
        };
        assert_eq!(groups(false), JOINING_GROUP);
        assert_eq!(groups(true), format!("{JOINING_GROUP},{JOINING_CONTROLLER_GROUP}"));
    }
}
