//! Getting from the sources to a program: `scripts/install-deps` and `cargo install`.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Output};

use tempfile::TempDir;

const PACKAGE: &str = env!("CARGO_MANIFEST_DIR");
const BUILD_TOOLS: [&str; 5] = ["cargo", "gcc", "go", "mmdebstrap", "pkg-config"];

/// A PATH with only some programs of this machine.
struct Tools(TempDir);

impl Tools {
    fn without(missing: &[&str]) -> Self {
        let (directory, path) = (tempfile::tempdir().unwrap(), std::env::var_os("PATH").unwrap());
        for name in ["grep", "head", "id", "sort"].into_iter().chain(BUILD_TOOLS) {
            let found = std::env::split_paths(&path).map(|it| it.join(name)).find(|it| it.exists()).unwrap();
            if !missing.contains(&name) {
                symlink(found, directory.path().join(name)).unwrap();
            }
        }
        Self(directory)
    }

    /// Adds an apt with a source that fails. It prints its other commands instead of changing the machine.
    fn with_apt(self) -> Self {
        let apt = r#"[ "$1" != update ] || exit 100; echo "apt-get $*" >&2"#;
        let dpkg = r#"[ "$3" = apt ] && printf installed"#;
        for (name, script) in [("apt-get", apt), ("dpkg-query", dpkg)] {
            // A file that this process writes may stay open in the child of another test, and could not be executed.
            let write = r#"printf '#!/bin/sh\n%s\n' "$1" >"$0" && chmod +x "$0""#;
            succeed(Command::new("sh").args(["-c", write]).arg(self.0.path().join(name)).arg(script));
        }
        self
    }

    fn install_deps(&self) -> (bool, String) {
        let mut script = Command::new(format!("{PACKAGE}/../../scripts/install-deps"));
        let Output { status, stderr, .. } = script.env("PATH", self.0.path()).output().unwrap();
        (status.success(), String::from_utf8(stderr).unwrap())
    }
}

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn machine_with_all_tools_needs_no_apt() {
    assert_eq!(Tools::without(&[]).install_deps(), (true, String::new()));
}

#[test]
fn everything_missing_is_reported_at_once_before_anything_is_installed() {
    let missing = ["go", "cargo", "mmdebstrap", "pkg-config"];
    for tools in [Tools::without(&missing), Tools::without(&missing).with_apt()] {
        let (has_succeeded, errors) = tools.install_deps();
        assert!(!has_succeeded && !errors.contains("--no-remove"), "{errors}");
        assert!(missing.iter().all(|name| errors.contains(name)), "{errors}");
    }
}

#[test]
fn only_missing_build_tools_are_installed_although_a_source_fails() {
    let (has_succeeded, errors) = Tools::without(&["mmdebstrap"]).with_apt().install_deps();
    assert!(
        has_succeeded && errors.ends_with("--no-install-recommends --no-remove mmdebstrap\n"),
        "{errors}"
    );
}

/// Uses kayak's build script with a small program: compiling kayak again takes minutes.
#[test]
fn cargo_install_from_git_gives_a_program_that_needs_no_library() {
    let directory = tempfile::tempdir().unwrap();
    let (sources, root) = (directory.path().join("sources"), directory.path().join("root"));
    fs::create_dir_all(sources.join("src")).unwrap();
    fs::copy(Path::new(PACKAGE).join("build.rs"), sources.join("build.rs")).unwrap();
    fs::write(sources.join("Cargo.toml"), "[package]\nname = 'small'\nedition = '2024'\n").unwrap();
    let unwinds = "fn main() { std::thread::spawn(|| panic!()).join().unwrap_err(); }";
    fs::write(sources.join("src/main.rs"), unwinds).unwrap();
    let commit =
        "git init && git add . && git -c user.name=test -c user.email=test@example.org commit -m test";
    succeed(Command::new("sh").args(["-c", commit]).current_dir(&sources));

    let mut install = Command::new(env!("CARGO"));
    install.args(["install", "--git", &format!("file://{}", sources.display()), "--root"]).arg(&root);
    succeed(install.current_dir(&directory).env("CARGO_HOME", directory.path().join("cargo")));
    succeed(Command::new("chroot").arg(&root).arg("/bin/small"));
}
