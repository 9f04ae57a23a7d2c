//! `kayak preflight` and `kayak up` report what prevents a cluster on this machine before they change anything.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use serde_json::Value;

use crate::cluster::{Cluster, empty_directory, expect, kayak, scratch};
use crate::inventory;

/// Runs a command in namespaces where a route occupies the pods' range, and the state directory `$1` is a tmpfs with a key
/// from tomorrow. `nsenter` is hidden, since kayak also looks outside of `PATH`. Then lists the files in `$1`.
const BAD_MACHINE: &str = r#"
    busybox ip link set lo up && busybox ip route add 10.207.4.0/24 dev lo || exit 99
    mount -t tmpfs none "$1" && mkdir -p "$1/e2e-bad/assets/tls" || exit 99
    touch -d "$2" "$1/e2e-bad/assets/tls/some.key" || exit 99
    mount --bind /dev/null "$(command -v nsenter)" || exit 99
    state=$1 programs=$3; shift 3
    PATH=$programs "$@"
    code=$?
    find "$state" -type f >&2
    exit "$code""#;

/// Runs kayak on the bad machine, which also lacks a program.
fn on_bad_machine(arguments: &[&str]) -> Command {
    let kayak = kayak(arguments);
    let state = empty_directory("bad-state");
    let tomorrow = SystemTime::now() + Duration::from_hours(24);
    let seconds = tomorrow.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs();
    let mut command = Command::new("unshare");
    command.args(["--net", "--mount", "sh", "-c", BAD_MACHINE, "sh"]).arg(&state).arg(format!("@{seconds}"));
    command.arg(some_programs()).arg(kayak.get_program()).args(kayak.get_args());
    command.env("KAYAK_STATE_DIR", &state);
    command
}

/// A directory with all but one of the programs that kayak runs.
fn some_programs() -> PathBuf {
    let directory = empty_directory("programs");
    for name in ["chroot", "mount", "sh", "unshare"] {
        std::os::unix::fs::symlink("/bin/busybox", directory.join(name)).unwrap();
    }
    directory
}

pub fn all_errors_are_reported_before_anything_changes() {
    let cluster = Cluster::new("e2e-bad", 7, "");
    let config = ["--config", cluster.config()];
    let errors = ["ranges-overlap", "clock-behind", "program-missing"];

    let words = errors.map(|name| format!("error {name}: "));
    let mut words: Vec<_> = words.iter().map(String::as_str).collect();
    words.extend(["warning state-volatile: ", "nothing was changed"]);
    let output = expect(2, &mut on_bad_machine(&[&["up"], &config[..]].concat()), &words);
    let files = output.lines().filter(|line| line.starts_with('/')).count();
    assert_eq!(files, 1, "files were written: {output}");

    // An ignored error is still reported, above the refusal.
    let up = ["up", "--ignore-preflight", "clock-behind"];
    let output = expect(2, &mut on_bad_machine(&[&up, &config[..]].concat()), &[]);
    let [ignored, refusal] =
        ["error clock-behind: ", "cannot run on this machine"].map(|text| output.find(text));
    assert!(ignored.is_some() && ignored < refusal, "{output}");

    let list = on_bad_machine(&[&["preflight", "--output", "json"], &config[..]].concat()).output().unwrap();
    assert_eq!(list.status.code(), Some(1));
    let findings: Vec<Value> = serde_json::from_slice(&list.stdout).unwrap();
    let mut names: Vec<_> =
        findings.iter().filter(|it| it["severity"] == "error").map(|it| &it["name"]).collect();
    names.sort_unstable_by_key(|name| name.as_str());
    assert_eq!(names, ["clock-behind", "program-missing", "ranges-overlap"]);
    inventory::assert_unchanged();
}

pub fn root_in_a_user_namespace_is_refused() {
    let in_namespace = |flags: &[&str], arguments: &[&str]| {
        let kayak = kayak(arguments);
        let mut command = Command::new("unshare");
        command.arg("--user").args(flags).arg(kayak.get_program()).args(kayak.get_args());
        command.env("KAYAK_STATE_DIR", scratch().join("no-state"));
        command
    };
    expect(2, &mut in_namespace(&[], &["up"]), &["only root"]);
    expect(1, &mut in_namespace(&[], &["preflight"]), &["error not-root: "]);
    expect(2, &mut in_namespace(&["--map-root-user"], &["up"]), &["error user-namespace: "]);
    assert!(!scratch().join("no-state").exists());
}

/// The content of `bad.yaml`, a command, and words of its error.
type Refusal = (&'static str, &'static [&'static str], &'static [&'static str]);

const UP: &[&str] = &["up", "--config", "bad.yaml"];
const REFUSALS: [Refusal; 19] = [
    ("netwrok: {}", UP, &["bad.yaml:1:1", "netwrok", "did you mean `network`?", "nothing was changed"]),
    ("name: Home", UP, &["Home", "lower-case"]),
    ("network: { pods: 10.96.0.0/16 }", UP, &["overlap"]),
    ("controllerLabel: kubernetes.io/os=linux", UP, &["other nodes have it too"]),
    ("controllerLabel: very master", UP, &["is not a label", "bad.yaml:1:18"]),
    ("", &["up", "--config", "missing.yaml"], &["missing.yaml"]),
    ("", &["up", "--until", "tomorrow"], &["nodes, temporary"]),
    ("", &["start", "--assets", "empty"], &["kayak render"]),
    ("", &["--cluster", "nobody", "kubectl", "get", "nodes"], &["no cluster `nobody`", "kayak up"]),
    ("", &["--cluster", "", "down", "--yes"], &["is not a valid cluster name"]),
    ("", &["--cluster", "..", "down", "--yes"], &["is not a valid cluster name"]),
    ("", &["--cluster", "a/b", "down", "--yes"], &["is not a valid cluster name"]),
    ("", &["render", "-o", "occupied"], &["nothing was written"]),
    ("", &["drill", "earthquake"], &["earthquake", "cold-start"]),
    ("", &["--cluster", "nobody", "drill", "etcd", "--yes"], &["no cluster `nobody`"]),
    ("name: nobody", &["down", "--yes", "--config", "bad.yaml"], &["`nobody` is not on this machine"]),
    ("", &["backup", "list", "s3://b", "--s3-credentials-file", "/dev/zero"], &["longer than 4 MiB"]),
    (
        "[a]\n[b]",
        &["backup", "list", "s3://b", "--s3-credentials-file", "bad.yaml"],
        &["`a`, `b`", "--s3-profile"],
    ),
    ("", &["--cluster", "e2e", "down"], &["nothing was changed", "--yes"]),
];

pub fn invalid_arguments_and_files_change_nothing() {
    let directory = empty_directory("refusals");
    fs::create_dir_all(directory.join("empty")).unwrap();
    fs::create_dir_all(directory.join("occupied/manifests")).unwrap();
    fs::write(directory.join("occupied/manifests/mine.yaml"), "kind: Mine").unwrap();
    for (config, arguments, words) in REFUSALS {
        fs::write(directory.join("bad.yaml"), config).unwrap();
        expect(2, kayak(arguments).current_dir(&directory), words);
    }
    assert_denied_bucket_is_refused(&directory);
    inventory::assert_unchanged();
}

/// The tests of `kayak-backup` try the mistakes themselves on a real store.
fn assert_denied_bucket_is_refused(directory: &Path) {
    let store = TcpListener::bind("127.0.0.1:0").unwrap();
    let keys = "[nas]\naws_access_key_id = a\naws_secret_access_key = b\nallow_http = true";
    fs::write(
        directory.join("s3"),
        format!("[default]\n{keys}\nendpoint_url = http://{}", store.local_addr().unwrap()),
    )
    .unwrap();
    std::thread::spawn(move || {
        for mut client in store.incoming().flatten() {
            BufReader::new(&client)
                .lines()
                .map_while(Result::ok)
                .take_while(|line| !line.is_empty())
                .for_each(drop);
            client.write_all(b"HTTP/1.1 403 Forbidden\r\nConnection: close\r\n\r\nAccessDenied").unwrap();
        }
    });
    let (recipient, _) = kayak_backup::generate_key();
    let backup =
        format!("{{ s3: 's3://b/p', s3CredentialsFile: s3, s3Profile: nas, recipients: [{recipient}] }}");
    fs::write(directory.join("bad.yaml"), format!("name: e2e-bad\nbackup: {backup}")).unwrap();
    expect(
        2,
        kayak(UP).current_dir(directory),
        &["error backup-bucket: ", "AccessDenied", "nothing was changed"],
    );
}
