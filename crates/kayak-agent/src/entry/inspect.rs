//! Collects what the CIS benchmark checks on a node: flags, files and permissions of the cluster's processes.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use fs_err as fs;
use kayak_core::base::paths::ETCD_DATA_DIR;
use kayak_core::health::cis::facts::{DIRECTORIES, SETTINGS, flags, is_inspected, paths, settings};
use kayak_core::health::cis::{FileFact, NodeFacts, Process};

/// Inspects the node that this process runs in.
pub fn node() -> io::Result<NodeFacts> {
    let name = fs::read_to_string("/proc/sys/kernel/hostname")?.trim().to_owned();
    let mut files = Vec::new();
    for directory in DIRECTORIES {
        walk(Path::new(directory), &mut files)?;
    }
    files.extend(describe(Path::new("/"), ETCD_DATA_DIR)?);
    Ok(NodeFacts { name, processes: processes()?, files })
}

/// Describes all files below a directory.
fn walk(directory: &Path, files: &mut Vec<FileFact>) -> io::Result<()> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        entries => entries?,
    };
    for entry in entries {
        let path = entry?.path();
        if path.is_dir() && !path.is_symlink() {
            walk(&path, files)?;
        } else if let Some(path) = path.to_str() {
            files.extend(describe(Path::new("/"), path)?);
        }
    }
    Ok(())
}

fn processes() -> io::Result<Vec<Process>> {
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc")? {
        let process = entry?.path();
        let command = process.join("cmdline");
        // `None`: not a process, or it has ended.
        let Some(command) = if_exists(&command, fs::read(&command))? else { continue };
        let command = String::from_utf8_lossy(&command);
        let arguments: Vec<_> = command.split_terminator('\0').map(str::to_owned).collect();
        let program = arguments.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        if is_inspected(program) {
            found.push(inspect(program, &arguments[1..], &process.join("root"))?);
        }
    }
    Ok(found)
}

/// Inspects a process by its arguments and the files that they name, below its `root`.
fn inspect(program: &str, arguments: &[String], root: &Path) -> io::Result<Process> {
    let mut process = Process { program: program.into(), flags: flags(arguments), ..Process::default() };
    let mut named: BTreeSet<_> =
        process.flags.values().filter(|value| value.starts_with('/')).cloned().collect();
    for flag in SETTINGS {
        let Some(path) = process.flags.get(flag).map(|path| below(root, path)) else { continue };
        let Some(text) = if_exists(&path, fs::read_to_string(&path))? else { continue };
        if let Some(settings) = settings(flag, &text) {
            named.extend(paths(&settings).into_iter().map(str::to_owned));
            process.settings.insert(flag.to_owned(), settings);
        }
    }
    for path in named {
        process.files.extend(describe(root, &path)?);
    }
    Ok(process)
}

/// Returns `None` if there is no such file or directory. Certificates get a digest.
fn describe(root: &Path, path: &str) -> io::Result<Option<FileFact>> {
    let real = below(root, path);
    let Some(found) = if_exists(&real, fs::metadata(&real))? else { return Ok(None) };
    let file = FileFact::new(path, found.mode(), found.uid(), found.gid());
    if !found.is_file() || Path::new(path).extension().is_none_or(|extension| extension != "crt") {
        return Ok(Some(file));
    }
    Ok(Some(file.with_digest(&fs::read(&real)?)))
}

fn below(root: &Path, path: &str) -> PathBuf {
    root.join(path.trim_start_matches('/'))
}

/// Returns `None` if a file could not be read because it does not exist. The files of a process vanish when it ends.
fn if_exists<T>(path: &Path, read: io::Result<T>) -> io::Result<Option<T>> {
    match read {
        Err(_) if !path.exists() => Ok(None),
        read => read.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn process_has_the_files_that_it_names() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, content: &str| fs::write(root.path().join(path), content).unwrap();
        write("ca.crt", "a CA");
        write("config.yaml", "authentication: { x509: { clientCAFile: /ca.crt } }\nother: /missing\n");
        write(
            "encryption.yaml",
            "resources: [{ providers: [{ secretbox: { keys: [{ secret: hidden }] } }] }]\n",
        );
        let arguments =
            ["--config=/config.yaml", "--encryption-provider-config", "/encryption.yaml", "--quiet"];
        let process = inspect("kubelet", &arguments.map(str::to_owned), root.path()).unwrap();
        let files: Vec<_> = process.files.iter().map(|file| file.path.as_str()).collect();
        assert_eq!(files, ["/ca.crt", "/config.yaml", "/encryption.yaml"]);
        assert!(process.files[0].digest.is_some());
        assert_eq!(process.flags["quiet"], "true");
        assert!(!serde_json::to_string(&process).unwrap().contains("hidden"), "the facts contain a key");
    }
}
