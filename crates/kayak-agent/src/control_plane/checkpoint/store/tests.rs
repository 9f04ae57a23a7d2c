use std::os::unix::fs::symlink;

use fastrand::Rng;
use kayak_core::node::checkpoint::pod;
use serde_json::json;

use super::*;

const FILES: [&str; 4] = [POD, RECORD, "files/secrets/key", "files/config/d/a"];

fn content_with(image: &str) -> Content {
    let file = |content: &str, mode| pod::File { content: content.into(), mode };
    let files = [("files/secrets/key", file(image, 0o400)), ("files/config/d/a", file("a", 0o444))];
    let resolved = Resolved {
        pod: json!({ "image": image }),
        files: files.map(|(path, file)| (path.to_owned(), file)).into(),
    };
    content(&resolved).unwrap()
}

fn of(uid: &str) -> Origin {
    Origin { pod: format!("pod-{uid}"), uid: uid.into(), created_at: 7 }
}

fn store() -> (tempfile::TempDir, Store) {
    let root = tempfile::tempdir().unwrap();
    let store = Store::of_component(root.path().join("kube-apiserver"));
    (root, store)
}

fn save(store: &Store, uid: &str) -> String {
    store.save(&of(uid), &content_with(uid), None).unwrap()
}

fn valid(store: &Store) -> Vec<String> {
    store.generations().unwrap().valid.into_iter().map(|generation| generation.of.uid).collect()
}

#[test]
fn newest_generations_and_the_one_in_use_are_kept() {
    let (_root, store) = store();
    assert!(valid(&store).is_empty() && store.selected().is_none());
    let first = save(&store, "1");
    for uid in ["2", "3", "4", "5"] {
        store.save(&of(uid), &content_with(uid), Some(&first)).unwrap();
    }
    assert_eq!(valid(&store), ["5", "4", "3", "1"]);
    store.select(&first).unwrap();
    assert_eq!(store.selected().as_ref(), Some(&first));
    assert_eq!(fs::read(store.current().join("files/secrets/key")).unwrap(), b"1");
    assert_eq!(store.read(&first).unwrap(), fs::read(store.current().join(POD)).unwrap());
}

#[test]
fn only_root_may_read_secrets() {
    let (_root, store) = store();
    let directory = store.root.join(save(&store, "1"));
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    assert_eq!(FILES.map(|file| mode(&directory.join(file))), [0o600, 0o600, 0o400, 0o444]);
    assert_eq!([mode(&directory), mode(&store.root)], [0o700, 0o700]);
}

/// Replaces a file by something else, or removes it.
fn damage(rng: &mut Rng, path: &Path, content: &[u8]) {
    fs::remove_file(path).unwrap();
    let mut other = content.to_vec();
    match rng.u8(..7) {
        0 => return,
        1 => return fs::create_dir(path).unwrap(),
        2 => return symlink("nowhere", path).unwrap(),
        3 => other.truncate(rng.usize(..content.len())),
        4 => other.insert(rng.usize(..=content.len()), rng.u8(..)),
        5 => other[rng.usize(..content.len())] ^= rng.u8(1..),
        _ => other.fill_with(|| rng.u8(..)),
    }
    fs::write(path, other).unwrap();
}

#[test]
fn damaged_generation_is_not_used() {
    let (_root, store) = store();
    save(&store, "1");
    let name = save(&store, "2");
    let original = FILES.map(|file| {
        let path = store.root.join(&name).join(file);
        let content = fs::read(&path).unwrap();
        (path, content)
    });
    for seed in 0..2000 {
        let mut rng = Rng::with_seed(seed);
        let count = rng.usize(1..=original.len());
        let damaged = rng.choose_multiple(&original, count);
        for (path, content) in &damaged {
            damage(&mut rng, path, content);
        }
        let changed = damaged.iter().any(|(path, content)| !fs::read(path).is_ok_and(|now| now == *content));
        assert_eq!(valid(&store), if changed { vec!["1"] } else { vec!["2", "1"] }, "seed {seed}");
        let errors = store.generations().unwrap().errors;
        assert!(errors.iter().all(|error| error.starts_with(&name)), "{errors:?}");
        for (path, content) in damaged {
            files::remove(path).unwrap();
            fs::write(path, content).unwrap();
        }
    }
    assert_eq!(valid(&store), ["2", "1"]);
}

#[test]
fn incomplete_generation_is_not_used_and_removed_later() {
    let (_root, store) = store();
    save(&store, "1");
    let temporary = store.root.join(".000002-abcd.new");
    fs::create_dir_all(temporary.join("files")).unwrap();
    fs::write(temporary.join(POD), "{").unwrap();
    fs::create_dir_all(store.root.join("000002-abcd")).unwrap();
    let found = store.generations().unwrap();
    assert_eq!((found.valid.len(), found.errors.len()), (1, 1));
    assert!(save(&store, "3").starts_with("000003-"));
    assert_eq!(valid(&store), ["3", "1"]);
    assert!(!temporary.exists());
}

#[test]
fn content_is_compared_with_permissions() {
    let (_root, store) = store();
    let name = save(&store, "1");
    assert!(store.has_content(&name, &content_with("1")));
    assert!(!store.has_content(&name, &content_with("2")));
    let mut readable = content_with("1");
    readable.get_mut("files/secrets/key").unwrap().mode = 0o444;
    assert!(!store.has_content(&name, &readable));
    let mut fewer = content_with("1");
    fewer.remove("files/config/d/a");
    assert!(!store.has_content(&name, &fewer));
    assert!(!store.has_content("000009-aa", &content_with("1")));
}
