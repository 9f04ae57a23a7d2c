use super::*;
use crate::{Recipients, Writer};

#[path = "../../../../fuzz/mutation.rs"]
mod mutation;

const VARIANTS: u64 = 500;
const CREDENTIALS: &str = "[default] # home\naws_access_key_id = id\nexport AWS_SECRET_ACCESS_KEY='secret'\nregion=eu-1\n\
    token=a\nendpoint=https://s3.example.com:9000/bucket # B2\nuser_agent=a\ndefault_content_type=a/b\n";
const MANIFEST: &str = r#"{"time":1,"cluster":"home","kubernetes":"v1.36.7","nodes":[],"configuration":""}"#;

/// A backup, and the tar archive in it.
fn backup() -> [Vec<u8>; 2] {
    let recipients = Recipients::public_keys(std::slice::from_ref(&KEY.0)).unwrap();
    let mut writer = Writer::new(Vec::new(), &recipients, &serde_json::from_str(MANIFEST).unwrap()).unwrap();
    writer.add_file(&"keys/long".repeat(20), b"key").unwrap();
    writer.append("etcd.db", b"snapshot").unwrap();
    let file = writer.finish().unwrap();
    let tar = zstd::decode_all(Encrypted::new(file.as_slice()).unwrap().decrypt(&KEY.1).unwrap()).unwrap();
    [file, tar]
}

#[test]
fn damaged_input_does_not_panic() {
    let texts = [CREDENTIALS, "bucket/home_a_19700110T000000Z_scheduled.age", KEY.1.expose()];
    mutation::run(texts.map(Vec::from).into_iter().chain(backup()), VARIANTS, decode);
}

/// Otherwise the other test would only try early errors.
#[test]
fn valid_input_is_accepted() {
    let denied = request("bucket/prefix", CREDENTIALS);
    assert!(
        matches!(denied, Err(BackupError::S3(object_store::Error::PermissionDenied { .. }))),
        "{denied:?}"
    );
    assert_eq!(key(KEY.1.expose().as_bytes()).unwrap(), 1);
    let [file, tar] = backup();
    assert!(encrypted(&file).unwrap() > 0);
    decrypted(&tar).unwrap();
}
