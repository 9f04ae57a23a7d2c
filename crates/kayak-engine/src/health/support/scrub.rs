//! Removes secrets from the archive. None are collected on purpose, but logs and edited objects may contain some.

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use kayak_core::pki::{KeyStore, Secret};

const REMOVED: &[u8] = b"(removed)";
/// Any part of a secret with this length is recognized.
const WINDOW: usize = 16;
/// Shorter passwords are not removed: they would match parts of ordinary words.
const SHORTEST: usize = 4;
/// The start of service-account tokens: `{"alg":` in base64, and encoded twice, as in Secrets.
const TOKENS: [&[u8]; 2] = [b"eyJhbGciOi", b"ZXlKaGJHY2lPa"];

#[derive(Default)]
pub struct Scrubber {
    windows: HashSet<[u8; WINDOW]>,
    /// Passwords shorter than [`WINDOW`].
    short: Vec<Vec<u8>>,
}

impl Scrubber {
    pub fn new(keys: &KeyStore) -> Self {
        let mut scrubber = Self::default();
        for pair in keys.pairs.values().chain(&keys.service_account) {
            scrubber.add_pem(pair.key.expose());
        }
        let passwords = keys.registries.values().filter_map(|registry| registry.password.as_ref());
        let encryption = keys.encryption_key.iter().flat_map(|keys| keys.expose().split([':', '\n']));
        let s3 = keys.s3_credentials.iter().flat_map(|file| file.expose().lines());
        let s3 = s3.filter_map(|line| Some(line.split_once('=')?.1));
        for secret in passwords.clone().map(Secret::expose).chain(encryption).chain(s3) {
            scrubber.add(secret.as_bytes());
            scrubber.add_encoded(secret.as_bytes());
        }
        let short = passwords.filter(|password| (SHORTEST..WINDOW).contains(&password.expose().len()));
        scrubber.short.extend(short.map(|password| password.expose().into()));
        scrubber
    }

    /// Adds a private key: as it is, encoded once as in kubeconfigs, and twice as in Secrets with kubeconfigs.
    pub fn add_pem(&mut self, pem: &str) {
        let body: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
        self.add(body.as_bytes());
        self.add_encoded(pem.as_bytes());
        self.add_encoded(BASE64.encode(pem).as_bytes());
    }

    fn add(&mut self, secret: &[u8]) {
        self.windows
            .extend(secret.windows(WINDOW).filter_map(|window| <[u8; WINDOW]>::try_from(window).ok()));
    }

    /// The encoding depends on the secret's offset in the encoded text, modulo 3.
    fn add_encoded(&mut self, secret: &[u8]) {
        for shift in 0..3 {
            let text = BASE64.encode([&b"  "[..shift], secret].concat());
            // The first and the last group also encode adjacent bytes.
            let inner = text.as_bytes().get(4..text.len().saturating_sub(4));
            self.add(inner.unwrap_or_default());
        }
    }

    /// Also removes unknown private keys and service-account tokens.
    pub fn clean(&self, text: &[u8]) -> Vec<u8> {
        let mut clean = Vec::with_capacity(text.len());
        let mut in_key = false;
        for line in text.split_inclusive(|byte| *byte == b'\n') {
            let begins = has(line, b"-----BEGIN ") && has(line, b"PRIVATE KEY-----");
            if in_key || begins {
                in_key = !has(line, b"-----END ");
                if !in_key {
                    clean.extend_from_slice(REMOVED);
                    clean.push(b'\n');
                }
                continue;
            }
            self.clean_line(line, &mut clean);
        }
        self.short.iter().fold(clean, |clean, secret| without(&clean, secret))
    }

    fn clean_line(&self, line: &[u8], clean: &mut Vec<u8>) {
        for word in line.chunk_by(|a, b| is_encoded(*a) == is_encoded(*b)) {
            if word.len() >= WINDOW && is_encoded(word[0]) && self.is_secret(word) {
                clean.extend_from_slice(REMOVED);
            } else {
                clean.extend_from_slice(word);
            }
        }
    }

    fn is_secret(&self, word: &[u8]) -> bool {
        TOKENS.iter().any(|token| has(word, token))
            || word.windows(WINDOW).any(|window| self.windows.contains(window))
    }
}

/// Accepts the standard and the URL-safe alphabet of base64, and the dots of tokens.
fn is_encoded(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/' | b'=' | b'-' | b'_' | b'.')
}

fn without(text: &[u8], secret: &[u8]) -> Vec<u8> {
    let (mut clean, mut rest) = (Vec::with_capacity(text.len()), text);
    while let Some(at) = rest.windows(secret.len()).position(|window| window == secret) {
        clean.extend_from_slice(&rest[..at]);
        clean.extend_from_slice(REMOVED);
        rest = &rest[at + secret.len()..];
    }
    clean.extend_from_slice(rest);
    clean
}

fn has(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    use super::*;
    use kayak_core::pki::{Pair, RegistryKeys};

    const KEY: &str = "-----BEGIN PRIVATE KEY-----\n\
        MIGHAgEAMBMGByqGSM49AgEGCCqGSM49AwEHBG0wawIBAQQgq0Rx3QzCk5m1nE7u\n\
        Yw0aX9bVh2sT4oPl8dGfJi6eKcOhRANCAARb7WmZ2tQ5yUx0vN3rLk1sHpDgFjCa\n\
        TzE8iXoW4uMqB6nYdR9hGvKl2JfSe5wAVx3mPbOcQ7tI0yZgUk1rN8aL\n\
        -----END PRIVATE KEY-----\n";
    const ENCRYPTION: &str = "dGhpcyBpcyBub3QgYSByZWFsIGtleSwgYnV0IDMyIEI=";

    fn scrubber() -> Scrubber {
        let pair = Pair { certificate: "public".into(), key: Secret::new(KEY.into()) };
        let mut keys =
            KeyStore { encryption_key: Some(Secret::new(ENCRYPTION.into())), ..KeyStore::default() };
        keys.pairs.insert("ca".into(), pair);
        Scrubber::new(&keys)
    }

    fn clean(text: &str) -> String {
        String::from_utf8(scrubber().clean(text.as_bytes())).unwrap()
    }

    #[test]
    fn keys_are_removed_in_every_encoding() {
        let once = BASE64.encode(format!("users: [{{ key: {} }}]", BASE64.encode(KEY)));
        for secret in [
            KEY.lines().nth(1).unwrap().to_owned(),
            KEY.lines().nth(3).unwrap().to_owned(),
            BASE64.encode(KEY),
            BASE64.encode(format!("x{KEY}")),
            BASE64.encode(format!("xy{KEY}")),
            ENCRYPTION.into(),
            BASE64.encode(format!("secret: {ENCRYPTION}")),
            once,
        ] {
            let text = clean(&format!("I1121 before key={secret}, after\n"));
            assert!(text.starts_with("I1121 before ") && text.ends_with(", after\n"), "{text}");
            assert!(text.contains("(removed)") && text.len() < 60, "{text}");
        }
    }

    #[test]
    fn unknown_private_keys_and_tokens_are_removed() {
        let other = "a\n-----BEGIN EC PRIVATE KEY-----\nbm9ib2R5IGtub3dz\n-----END EC PRIVATE KEY-----\nb\n";
        assert_eq!(clean(other), "a\n(removed)\nb\n");
        assert_eq!(clean("Bearer eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJ4In0.c2ln\n"), "Bearer (removed)\n");
        assert_eq!(clean("-----BEGIN PRIVATE KEY-----\nAAAA"), "", "a truncated key");
    }

    #[test]
    fn short_passwords_are_removed_inside_words() {
        let known =
            RegistryKeys { password: Some(Secret::new("pa$$w0rd".into())), ..RegistryKeys::default() };
        let keys =
            KeyStore { registries: [("registry.example".into(), known)].into(), ..KeyStore::default() };
        let clean = Scrubber::new(&keys).clean(b"https://otto:pa$$w0rd@registry.example/v2: pa$$w0rd\n");
        assert_eq!(clean, b"https://otto:(removed)@registry.example/v2: (removed)\n");
    }

    #[test]
    fn other_text_is_unchanged() {
        let text = "uid=0b7e4a52-7a3e-4a53-9c39-4dc1b9a0cf0e sha256:9f86d081884c7d659a2feaa0c55ad015\n\
            -----BEGIN CERTIFICATE-----\nMIIBdzCCAR2gAwIBAgIBADAKBggqhkjOPQQDAjAjMSEw\n-----END CERTIFICATE-----\nä";
        assert_eq!(clean(text), text);
    }
}
