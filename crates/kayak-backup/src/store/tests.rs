use std::io::Read as _;

use self::server::{Fault, Server};
use super::*;
use crate::{CredentialsError, Kind};

mod server;

fn name(cluster: &str, kind: Kind, time: i64) -> Name {
    Name { time, cluster: cluster.into(), kind }
}

async fn save(
    store: &Store,
    scratch: &Utf8Path,
    name: &Name,
    content: &[u8],
) -> Result<LastBackup, BackupError> {
    let mut draft = store.begin(name, scratch).await?;
    draft.write_all(content)?;
    store.commit(draft, name).await
}

async fn assert_store_works(store: &Store, scratch: &Utf8Path) {
    assert!(matches!(store.open(scratch).await, Err(BackupError::Empty(_))));
    let manual = name("home_a", Kind::Manual, 2);
    for name in [daily(1), daily(2), daily(3), manual.clone()] {
        save(store, scratch, &name, b"old").await.unwrap();
    }
    let large: Vec<_> = (0..2_200_000_u32).flat_map(u32::to_be_bytes).collect();
    let saved = save(store, scratch, &daily(9), &large).await.unwrap();
    assert_eq!((saved.bytes, saved.sha256), (8_800_000, kayak_core::object::digest(&large)));
    assert!(matches!(save(store, scratch, &daily(9), b"again").await, Err(BackupError::Exists(_))));
    let (location, mut file) = store.open(scratch).await.unwrap();
    let mut found = Vec::new();
    file.read_to_end(&mut found).unwrap();
    assert!(location.ends_with("/home_a_19700110T000000Z_scheduled.age") && found == large, "{location}");

    let mut damaged = store.begin(&daily(4), scratch).await.unwrap();
    damaged.file.write_all(b"not what was written").unwrap();
    assert!(matches!(store.commit(damaged, &daily(4)).await, Err(BackupError::ReadBack(_))));

    let future = daily(99_999);
    save(store, scratch, &future, b"wrong clock").await.unwrap();
    assert!(matches!(store.open(scratch).await, Err(BackupError::Future(_))));

    let foreign = name("home_b", Kind::Scheduled, 1);
    save(store, scratch, &foreign, b"foreign").await.unwrap();
    assert!(matches!(store.open(scratch).await, Err(BackupError::SeveralClusters(_))));
    store.prune(&daily(3), 2).await.unwrap();
    assert_eq!(store.list().await.unwrap(), [foreign, manual, daily(2), daily(3), daily(9), future]);
    assert_eq!(store.files().await.unwrap().len(), 6);
}

#[tokio::test]
async fn directory_stores_verifies_and_prunes_backups() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path().to_str().unwrap();
    assert_store_works(&Store::new(root, None).unwrap(), root.into()).await;
}

#[tokio::test]
async fn file_above_the_limit_is_refused_unread() {
    let file = NamedTempFile::new().unwrap();
    file.as_file().set_len(limits::FILE.most + 1).unwrap();
    let store = Store::new(file.path().to_str().unwrap(), None).unwrap();
    assert_eq!(store.open("/".into()).await.unwrap_err().to_string(), "a backup has at most 4 TiB");
}

#[tokio::test]
async fn bucket_stores_verifies_and_prunes_backups() {
    let server = Server::start().await;
    let store = |text: &str| Store::new("s3://bucket", Some(&Secret::new(text.into())));
    assert!(matches!(store("AWS_ACCESS_KEY_ID=id"), Err(BackupError::Credentials(CredentialsError::NoKeys))));
    assert!(server.store("AWS_SECRET_ACCESS_KEY=wrong").list().await.is_err());
    assert_store_works(&server.store(""), server.root()).await;
}

fn daily(day: i64) -> Name {
    name("home_a", Kind::Scheduled, day * 86_400)
}

#[tokio::test]
async fn backup_that_cannot_be_read_back_is_kept_and_displaces_none() {
    let server = Server::start().await;
    let (store, scratch) = (server.store(""), server.root());
    save(&store, scratch, &daily(1), b"verified").await.unwrap();
    server.inject(Fault::NoDownloads);
    for day in [2, 3] {
        let saved = save(&store, scratch, &daily(day), b"good").await;
        assert!(matches!(saved, Err(BackupError::Unverified { .. })), "{saved:?}");
    }
    assert!(matches!(store.verify_newest(&daily(4)).await, Err(BackupError::Unverified { .. })));
    store.prune(&daily(4), 1).await.unwrap();
    assert_eq!(store.list().await.unwrap(), [daily(1), daily(2), daily(3)]);

    server.inject(Fault::None);
    let verified = store.verify_newest(&daily(4)).await.unwrap().unwrap();
    assert_eq!((verified.time, verified.bytes), (daily(3).time, 4));
    assert_eq!(store.verify_newest(&daily(4)).await.unwrap(), None);
    store.prune(&daily(4), 1).await.unwrap();
    assert_eq!(store.files().await.unwrap(), [daily(3).to_string()]);
}

#[tokio::test]
async fn backup_outlasts_an_outage_of_minutes() {
    let server = Server::start().await;
    let store = server.store("");
    let mut draft = store.begin(&daily(1), server.root()).await.unwrap();
    draft.write_all(b"content").unwrap();
    let start = tokio::time::Instant::now();
    server.inject(Fault::DownFor(Duration::from_mins(4)));
    store.commit(draft, &daily(1)).await.unwrap();
    assert!(start.elapsed() >= Duration::from_mins(4));
}

#[tokio::test]
async fn demands_of_the_store_need_no_settings() {
    for fault in [Fault::OtherRegion, Fault::ObjectLock, Fault::NoDeletions] {
        let server = Server::start().await;
        server.inject(fault);
        let store = server.store("");
        save(&store, server.root(), &daily(1), b"content").await.unwrap();
        assert_eq!(store.files().await.unwrap(), [daily(1).to_string()], "{fault:?}");
    }
}

#[tokio::test]
async fn trial_finds_what_would_fail_at_night() {
    let server = Server::start().await;
    let trial = async |fault, more| {
        server.inject(fault);
        server.store(more).try_bucket().await.map(Option::unwrap)
    };
    assert!(matches!(trial(Fault::None, "").await, Ok(Trial { keeps_versions: false, deletion: Ok(()) })));
    assert!(matches!(
        trial(Fault::ObjectLock, "").await,
        Ok(Trial { keeps_versions: true, deletion: Ok(()) })
    ));
    assert!(trial(Fault::NoDownloads, "").await.is_err());
    assert!(trial(Fault::OtherRegion, "AWS_REGION=mistyped").await.is_err());
    assert!(server.store("").files().await.is_ok_and(|files| files.is_empty()));
    assert!(matches!(trial(Fault::NoDeletions, "").await, Ok(Trial { deletion: Err(_), .. })));
    // Without a scheme the endpoint has TLS, which this server does not speak.
    let without_scheme = format!("AWS_ENDPOINT_URL={}", server.address);
    assert!(matches!(trial(Fault::None, &without_scheme).await, Err(BackupError::Unreachable(_))));
}
