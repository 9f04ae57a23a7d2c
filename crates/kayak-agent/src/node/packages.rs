//! Adds Debian packages to the node.
//!
//! apt downloads them with all that they depend on, and they are unpacked on the node's disk. Links then add the files that the
//! node's image lacks. No file of the image is replaced and no script of a package runs, so upgrades stay as they are.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

use fs_err as fs;
use fs_err::os::unix::fs::symlink;
use kayak_core::base::paths::PACKAGES_ROOT;
use kayak_core::node::Packages;
use serde_json::json;

use crate::status::StatusStore;
use crate::system::{command, files};

const SUBJECT: &str = "packages";
/// Each attempt downloads the lists of packages.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_mins(1);
/// In the unpacked tree: what it was made from.
const INSTALLED: &str = "installed.json";
/// The directories of packages that are linked. The others have state or documents.
const LINKED: [&str; 6] = ["bin", "etc", "lib", "lib64", "sbin", "usr"];
const DOCUMENTS: [&str; 4] = ["usr/share/doc", "usr/share/info", "usr/share/locale", "usr/share/man"];
const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

pub(crate) async fn run(packages: Option<Packages>, status_store: StatusStore) {
    while let Err(error) = reconcile(packages.as_ref(), PACKAGES_ROOT.as_ref()).await {
        let reason = error.to_string().lines().collect::<Vec<_>>().join("; ");
        let remedy = "Check the names in `nodes[].packages`, and that the node reaches their sources";
        status_store.trouble(SUBJECT, &format!("The node lacks Debian packages: {reason}. {remedy}."));
        tokio::time::sleep(PAUSE_AFTER_FAILURE).await;
    }
    status_store.resolved(SUBJECT);
}

async fn reconcile(packages: Option<&Packages>, tree: &Path) -> io::Result<()> {
    let (node, work) = (Path::new("/"), tree.with_extension("new"));
    let Some(packages) = packages else {
        unlink(tree, node)?;
        return [tree, &work].into_iter().try_for_each(files::remove);
    };
    // First, so that the former packages serve while new ones cannot be downloaded.
    link(tree, node)?;
    let sources = sources(packages, &fs::read_to_string("/usr/lib/os-release")?);
    let desired = json!({ "names": packages.names, "sources": sources }).to_string();
    if files::read_if_exists(&tree.join(INSTALLED))?.is_some_and(|installed| installed == desired.as_bytes())
    {
        return Ok(());
    }
    let installed = async {
        let unpacked = download(packages, &sources, &work).await?;
        command::run("sync", &["--file-system", &unpacked.to_string_lossy()], "").await?;
        files::write(&unpacked.join(INSTALLED), desired.as_bytes())?;
        unlink(tree, node)?;
        files::remove(tree)?;
        fs::rename(unpacked, tree)?;
        link(tree, node)
    };
    installed.await.and(files::remove(&work))
}

/// Returns the lines of sources.list(5): the configured ones, or Debian's for the node's release.
fn sources(packages: &Packages, os_release: &str) -> Vec<String> {
    if !packages.sources.is_empty() {
        return packages.sources.clone();
    }
    let release =
        os_release.lines().find_map(|line| line.strip_prefix("VERSION_CODENAME=")).unwrap_or("stable");
    vec![
        format!("deb http://deb.debian.org/debian {release} main"),
        format!("deb http://deb.debian.org/debian-security {release}-security main"),
    ]
}

/// Returns a directory below `work` with the unpacked packages.
async fn download(packages: &Packages, sources: &[String], work: &Path) -> io::Result<PathBuf> {
    files::remove(work)?;
    for directory in [
        "etc/apt/apt.conf.d",
        "etc/apt/preferences.d",
        "var/cache/apt/archives/partial",
        "var/lib/apt/lists/partial",
        "tree",
    ] {
        fs::create_dir_all(work.join(directory))?;
    }
    files::write(&work.join("etc/apt/sources.list"), (sources.join("\n") + "\n").as_bytes())?;
    files::write(&work.join("var/lib/dpkg/status"), &[])?;
    let directory = work.display();
    let settings = format!(
        "Dir \"{directory}\";\nDir::State::status \"{directory}/var/lib/dpkg/status\";\nDir::Etc::Trusted \"{KEYRING}\";\n\
         Acquire::Languages \"none\";\nAPT::Install-Recommends \"false\";\nAPT::Sandbox::User \"root\";\n\
         APT::Update::Error-Mode \"any\";\n"
    );
    files::write(&work.join("apt.conf"), settings.as_bytes())?;
    // apt reads the proxy's variables in lower case.
    let mut env: Vec<_> =
        packages.env.iter().map(|(name, value)| format!("{}={value}", name.to_lowercase())).collect();
    env.push(format!("APT_CONFIG={directory}/apt.conf"));
    let apt: Vec<_> = env.iter().map(String::as_str).chain(["apt-get", "--quiet", "--yes"]).collect();
    let names: Vec<_> = packages.names.iter().map(String::as_str).collect();
    for arguments in [vec!["update"], [&["install", "--download-only", "--"], &names[..]].concat()] {
        command::run("env", &[&apt[..], &arguments].concat(), "").await?;
    }
    let tree = work.join("tree");
    for archive in fs::read_dir(work.join("var/cache/apt/archives"))? {
        let archive = archive?.path();
        if archive.extension().is_some_and(|extension| extension == "deb") {
            command::run("dpkg-deb", &["--extract", &archive.to_string_lossy(), &tree.to_string_lossy()], "")
                .await?;
        }
    }
    Ok(tree)
}

/// Lists the files and links of a tree that belong into the node, relative to the tree.
fn entries(tree: &Path) -> io::Result<Vec<PathBuf>> {
    let (mut found, mut paths) = (Vec::new(), LINKED.map(PathBuf::from).to_vec());
    while let Some(path) = paths.pop() {
        match fs::symlink_metadata(tree.join(&path)) {
            Err(error) if error.kind() == ErrorKind::NotFound => {}
            Err(error) => return Err(error),
            Ok(_) if DOCUMENTS.iter().any(|documents| path == Path::new(documents)) => {}
            Ok(file) if file.is_dir() => {
                for entry in fs::read_dir(tree.join(&path))? {
                    paths.push(path.join(entry?.file_name()));
                }
            }
            Ok(_) => found.push(path),
        }
    }
    Ok(found)
}

fn link(tree: &Path, node: &Path) -> io::Result<()> {
    for path in entries(tree)? {
        let link = node.join(&path);
        if link.symlink_metadata().is_err() {
            fs::create_dir_all(link.parent().unwrap_or(node))?;
            symlink(tree.join(path), link)?;
        }
    }
    Ok(())
}

fn unlink(tree: &Path, node: &Path) -> io::Result<()> {
    let links = entries(tree)?.into_iter().map(|path| node.join(path));
    links
        .filter(|link| link.read_link().is_ok_and(|target| target.starts_with(tree)))
        .try_for_each(fs::remove_file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn packages_add_files_and_replace_none() {
        let scratch = tempfile::tempdir().unwrap();
        let (tree, node) = (scratch.path().join("tree"), scratch.path().join("node"));
        for path in ["sbin/mount.cifs", "usr/lib/libc.so", "usr/share/man/page", "var/lib/state"] {
            files::write(&tree.join(path), b"package").unwrap();
        }
        files::write(&node.join("usr/lib/libc.so"), b"image").unwrap();
        fs::create_dir(node.join("usr/sbin")).unwrap();
        symlink("usr/sbin", node.join("sbin")).unwrap();
        let read = |path: &str| fs::read_to_string(node.join(path)).unwrap_or_default();
        let all =
            || ["usr/sbin/mount.cifs", "usr/lib/libc.so", "usr/share/man/page", "var/lib/state"].map(read);
        for _ in 0..2 {
            link(&tree, &node).unwrap();
            assert_eq!(all(), ["package", "image", "", ""]);
        }
        unlink(&tree, &node).unwrap();
        assert_eq!(all(), ["", "image", "", ""]);
    }

    #[test]
    fn default_sources_are_those_of_the_nodes_release() {
        let sources = sources(&Packages::default(), "ID=debian\nVERSION_CODENAME=trixie\n");
        assert_eq!(sources[0], "deb http://deb.debian.org/debian trixie main");
    }
}
