use std::io::Read as _;

use hyper::server::conn::http1;
use hyper_util::rt::TokioIo;
use s3s::auth::SimpleAuth;
use s3s::service::S3ServiceBuilder;
use tokio::net::TcpListener;

use super::*;
use crate::Kind;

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
    let daily = |day: i64| name("home_a", Kind::Scheduled, day * 86_400);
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
async fn bucket_stores_verifies_and_prunes_backups() {
    let root = tempfile::tempdir().unwrap();
    fs::create_dir(root.path().join("bucket")).unwrap();
    let mut service = S3ServiceBuilder::new(s3s_fs::FileSystem::new(root.path()).unwrap());
    service.set_auth(SimpleAuth::from_single("id", "secret"));
    let (service, listener) = (service.build(), TcpListener::bind("127.0.0.1:0").await.unwrap());
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            tokio::spawn(http1::Builder::new().serve_connection(TokioIo::new(stream), service.clone()));
        }
    });
    let store = |more: &str| {
        let text =
            format!("# test\nexport AWS_ACCESS_KEY_ID='id'\nAWS_ENDPOINT_URL=http://{address}\n{more}");
        Store::new("s3://bucket/a/b/", Some(&Secret::new(text)))
    };
    assert!(matches!(store(""), Err(BackupError::NoCredentials)));
    assert!(matches!(store("AWS_SECRET=secret"), Err(BackupError::Credentials(4))));
    for refused in ["AWS_SECRET_ACCESS_KEY=secret", "AWS_SECRET_ACCESS_KEY=wrong\nAWS_ALLOW_HTTP=true"] {
        assert!(store(refused).unwrap().list().await.is_err(), "{refused}");
    }
    let store = store("AWS_SECRET_ACCESS_KEY=secret\nAWS_ALLOW_HTTP=true").unwrap();
    assert_store_works(&store, root.path().try_into().unwrap()).await;
}
