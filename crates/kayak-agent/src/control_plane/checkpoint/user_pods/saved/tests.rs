use std::os::unix::fs::PermissionsExt as _;

use fastrand::Rng;
use fs_err as fs;
use serde_json::json;

use super::*;

fn identity(name: &str) -> Identity {
    Identity { namespace: "home".into(), name: name.into(), of_daemon_set: false }
}

fn of(uid: &str) -> Origin {
    Origin { pod: "web".into(), uid: uid.into(), created_at: 7 }
}

fn resolved(secret: &str) -> Resolved {
    let file = File { content: secret.into(), mode: 0o400 };
    Resolved {
        pod: json!({ "metadata": { "name": "checkpoint-web" } }),
        files: [("files/keys/key".to_owned(), file)].into(),
    }
}

struct Node {
    root: tempfile::TempDir,
    directories: Directories,
    key: NodeKey,
}

impl Node {
    fn new() -> Self {
        let root = tempfile::tempdir().unwrap();
        let at = |name: &str| root.path().join(name);
        let directories = Directories { checkpoints: at("disk"), run: at("run"), manifests: at("manifests") };
        fs::create_dir(&directories.manifests).unwrap();
        let key = NodeKey::load(&at("keys/one")).unwrap();
        Self { root, directories, key }
    }

    fn pod(&self, name: &str) -> SavedPod {
        SavedPod::new(&self.directories, identity(name), "n-1")
    }

    /// Saves a pod as new, and returns the generation's name.
    fn save(&self, pod: &mut SavedPod, uid: &str, secret: &str) -> String {
        pod.save(&self.key, &of(uid), &resolved(secret)).unwrap().unwrap()
    }

    fn all(&self, node: &str) -> Vec<Identity> {
        let all = SavedPod::load_all(&self.directories, node, &self.key).unwrap();
        all.into_iter().map(|pod| pod.identity).collect()
    }

    /// Whether a file that survives a restart has the text.
    fn is_on_disk(&self, text: &str) -> bool {
        fn contains(directory: &Path, text: &[u8]) -> bool {
            fs::read_dir(directory).unwrap().any(|entry| {
                let path = entry.unwrap().path();
                let in_file = |path| fs::read(path).unwrap().windows(text.len()).any(|part| part == text);
                !path.is_symlink() && if path.is_dir() { contains(&path, text) } else { in_file(&path) }
            })
        }
        let Directories { checkpoints, manifests, .. } = &self.directories;
        [checkpoints, manifests].into_iter().any(|directory| contains(directory, text.as_bytes()))
    }
}

#[test]
fn saved_pod_is_restored_and_only_decrypted_in_run() {
    let node = Node::new();
    let mut pod = node.pod("web");
    node.save(&mut pod, "1", "very secret");
    assert!(!node.is_on_disk("very secret"));
    assert_eq!(node.all("n-1"), [identity("web")]);
    assert!(node.all("n-2").is_empty(), "on another node");

    pod.place(&node.key).unwrap();
    assert!(pod.is_active() && !node.is_on_disk("very secret"));
    let directory = PathBuf::from(pod.directory());
    assert_eq!(fs::read(directory.join("files/keys/key")).unwrap(), b"very secret");
    let mode = |path: &str| fs::metadata(directory.join(path)).unwrap().permissions().mode() & 0o777;
    assert_eq!([mode(""), mode("pod.json"), mode("files/keys/key")], [0o700, 0o600, 0o400]);
    let manifest = node.directories.manifests.join(manifest(&pod.identity));
    assert_eq!(fs::read_link(manifest).unwrap(), directory.join("pod.json"));

    pod.withdraw().unwrap();
    assert!(!pod.is_active() && directory.exists());
    pod.remove_decrypted().unwrap();
    assert!(!directory.exists());
    pod.remove().unwrap();
    assert!(node.all("n-1").is_empty());
}

#[test]
fn only_new_content_is_saved() {
    let node = Node::new();
    let mut pod = node.pod("web");
    for (uid, secret, is_new) in
        [("1", "a", true), ("1", "a", false), ("2", "a", false), ("2", "b", true), ("2", "a", true)]
    {
        let saved = pod.save(&node.key, &of(uid), &resolved(secret)).unwrap();
        assert_eq!(saved.is_some(), is_new, "{uid} {secret}");
    }
    assert_eq!(pod.generations.len(), 3);
}

/// The record of each generation is valid, so that only the encryption detects the damage.
#[test]
fn older_generation_replaces_a_damaged_one() {
    let node = Node::new();
    for seed in 0..100 {
        let mut rng = Rng::with_seed(seed);
        let mut pod = node.pod(&format!("web-{seed}"));
        let first = node.save(&mut pod, "1", "first");
        let mut content = vec![0; rng.usize(..200)];
        content.fill_with(|| rng.u8(..));
        let content = Content::from([(SEALED.to_owned(), File { content, mode: 0o600 })]);
        pod.store.save(&of("2"), &content, None).unwrap();
        assert_eq!(pod.place(&node.key).unwrap(), first, "seed {seed}");
    }
}

#[test]
fn generations_of_other_pods_and_nodes_are_not_used() {
    let node = Node::new();
    let (mut pod, mut other) = (node.pod("web"), node.pod("other"));
    node.save(&mut pod, "1", "a");
    node.save(&mut other, "3", "c");
    let directory = |pod: &SavedPod| node.directories.checkpoints.join(pod.identity.key());
    fs::remove_dir_all(directory(&pod)).unwrap();
    fs::rename(directory(&other), directory(&pod)).unwrap();
    assert!(pod.place(&node.key).is_err());
    assert!(pod.generations.is_empty() && node.all("n-1").is_empty());

    let other_key = NodeKey::load(&node.root.path().join("keys/two")).unwrap();
    let mut again = node.pod("again");
    node.save(&mut again, "1", "a");
    assert!(again.place(&other_key).is_err());
}

#[test]
fn fs_group_may_read_the_files() {
    let node = Node::new();
    let mut pod = node.pod("web");
    let mut resolved = resolved("a");
    let group = rustix::process::getgid().as_raw();
    resolved.pod["spec"] = json!({ "securityContext": { "fsGroup": group } });
    pod.save(&node.key, &of("1"), &resolved).unwrap();
    pod.place(&node.key).unwrap();
    let file = Path::new(&pod.directory()).join("files/keys/key");
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o440);
}

#[test]
fn broken_links_are_removed_after_a_restart_of_the_node() {
    let node = Node::new();
    let mut pod = node.pod("web");
    node.save(&mut pod, "1", "a");
    pod.place(&node.key).unwrap();
    let other = node.directories.manifests.join("other.json");
    fs::write(&other, "{}").unwrap();
    remove_broken_links(&node.directories.manifests).unwrap();
    assert!(pod.is_active());
    fs::remove_dir_all(&node.directories.run).unwrap();
    assert!(!pod.is_active());
    remove_broken_links(&node.directories.manifests).unwrap();
    assert_eq!(fs::read_dir(&node.directories.manifests).unwrap().count(), 1);
    assert!(other.exists());
}
