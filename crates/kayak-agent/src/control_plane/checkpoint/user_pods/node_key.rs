//! Encrypts checkpoints of pods with a key of the node.
//!
//! The key is on the same disk, in another directory. So it protects backups and other copies of the checkpoints, and not
//! the disk itself.

use std::io::{self, ErrorKind};
use std::path::Path;

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};

use super::super::store::create_private_directory;
use crate::system::files;

/// The first byte of an encrypted file.
const FORMAT: u8 = 1;
const KEY_LENGTH: usize = 32;

pub(super) struct NodeKey(RandomizedNonceKey);

impl NodeKey {
    /// Reads the key, or creates one.
    pub(super) fn load(path: &Path) -> io::Result<Self> {
        let key = match files::read_if_exists(path)? {
            Some(key) => key,
            None => create(path)?,
        };
        Self::new(&key).ok_or_else(|| {
            let message = format!(
                "`{}` is not a key: remove it, and the agent creates another one and saves all pods again",
                path.display()
            );
            io::Error::new(ErrorKind::InvalidData, message)
        })
    }

    /// Returns `None` if the key has another length.
    pub(super) fn new(key: &[u8]) -> Option<Self> {
        let key: &[u8; KEY_LENGTH] = key.try_into().ok()?;
        RandomizedNonceKey::new(&AES_256_GCM, key).map(Self).ok()
    }

    /// Encrypts a text. Decryption needs the same `context`.
    pub(super) fn encrypt(&self, context: &[u8], mut text: Vec<u8>) -> io::Result<Vec<u8>> {
        let nonce = self.0.seal_in_place_append_tag(Aad::from(context), &mut text);
        let nonce = nonce.map_err(|_| io::Error::other("failed to encrypt a checkpoint"))?;
        Ok([&[FORMAT], nonce.as_ref().as_slice(), &text].concat())
    }

    /// Returns `None` if the text is damaged, or was encrypted with another key or context.
    pub(super) fn decrypt(&self, context: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        let (nonce, text) = encrypted.strip_prefix(&[FORMAT])?.split_at_checked(NONCE_LEN)?;
        let nonce = Nonce::try_assume_unique_for_key(nonce).ok()?;
        let mut text = text.to_vec();
        self.0.open_in_place(nonce, Aad::from(context), &mut text).map(|text| text.to_vec()).ok()
    }
}

fn create(path: &Path) -> io::Result<Vec<u8>> {
    let mut key = vec![0; KEY_LENGTH];
    aws_lc_rs::rand::fill(&mut key).map_err(|_| io::Error::other("failed to generate a key"))?;
    path.parent().map_or(Ok(()), create_private_directory)?;
    files::write_private(path, &key)?;
    Ok(key)
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use fs_err as fs;

    use super::*;

    #[test]
    fn only_the_same_key_and_context_decrypt() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("keys/one");
        let encrypted = NodeKey::load(&path).unwrap().encrypt(b"a/web", b"secret".to_vec()).unwrap();
        assert!(!encrypted.windows(6).any(|part| part == b"secret"));
        let key = NodeKey::load(&path).unwrap();
        assert_eq!(key.decrypt(b"a/web", &encrypted).as_deref(), Some(&b"secret"[..]));
        assert_eq!(key.decrypt(b"b/web", &encrypted), None);
        let other = NodeKey::load(&root.path().join("keys/two")).unwrap();
        assert_eq!(other.decrypt(b"a/web", &encrypted), None);
        for at in 0..encrypted.len() {
            let mut changed = encrypted.clone();
            changed[at] ^= 1;
            assert_eq!(key.decrypt(b"a/web", &changed), None, "byte {at}");
            assert_eq!(key.decrypt(b"a/web", &encrypted[..at]), None, "{at} bytes");
        }
        assert_ne!(encrypted, key.encrypt(b"a/web", b"secret".to_vec()).unwrap(), "reused nonce");
    }

    #[test]
    fn only_root_may_read_the_key_and_a_damaged_one_is_not_replaced() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("keys/one");
        NodeKey::load(&path).unwrap();
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&path), mode(path.parent().unwrap())), (0o600, 0o700));
        fs::write(&path, [1; 16]).unwrap();
        assert!(NodeKey::load(&path).is_err());
        assert_eq!(fs::read(&path).unwrap(), [1; 16]);
    }
}
