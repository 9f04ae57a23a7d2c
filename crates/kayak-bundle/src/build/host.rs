//! What of the building machine goes into a bundle, and what it lacks.

use std::fmt;
use std::process::{Command, Stdio};

use camino::Utf8Path;

use super::debian;
use crate::architecture;
use crate::catalog::GoBuild;

/// Facts that outputs depend on.
#[derive(Debug)]
pub(crate) struct Host {
    /// What `go version` says; nothing without Go.
    pub(crate) go: Option<String>,
    /// The processor to build for, as Go and OCI call it.
    pub(crate) architecture: String,
    /// The URL of Debian's packages.
    pub(crate) mirror: String,
}

impl Host {
    pub(crate) fn probe(architecture: &str) -> Self {
        Self {
            go: output("go", &["version"]),
            architecture: architecture.to_owned(),
            mirror: std::env::var("KAYAK_DEBIAN_MIRROR")
                .unwrap_or_else(|_| debian::DEFAULT_MIRROR.to_owned()),
        }
    }

    /// Returns the architecture to build for, unless it is the machine's.
    pub(crate) fn cross(&self) -> Option<&str> {
        Some(self.architecture.as_str()).filter(|target| *target != architecture::own())
    }

    /// Returns the C compiler for the architecture.
    pub(crate) fn compiler(&self) -> String {
        let target = architecture::ALL.iter().find(|(name, _)| Some(*name) == self.cross());
        target.map_or_else(|| "gcc".to_owned(), |(_, prefix)| format!("{prefix}-gcc"))
    }

    fn missing_compiler(&self) -> Option<Missing> {
        let compiler = self.compiler();
        let package = compiler.strip_suffix("-gcc").map(|prefix| format!("gcc-{}", prefix.replace('_', "-")));
        missing_program(&compiler, package.as_deref().unwrap_or("gcc"))
    }
}

/// A program or library that a build needs and the machine lacks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Missing {
    pub name: String,
    /// The Debian package that brings it.
    pub package: String,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "`{}` (package {})", self.name, self.package)
    }
}

/// Returns what is missing to build userlands.
pub(crate) fn missing_for_userland(host: &Host) -> Vec<Missing> {
    let keyring = (!Utf8Path::new(debian::KEYRING).is_file())
        .then(|| Missing { name: debian::KEYRING.to_owned(), package: "debian-archive-keyring".to_owned() });
    [missing_program("mmdebstrap", "mmdebstrap"), host.missing_compiler(), keyring]
        .into_iter()
        .flatten()
        .collect()
}

/// Returns what is missing to build a Go component.
pub(crate) fn missing_for(host: &Host, build: &GoBuild) -> Vec<Missing> {
    let mut missing: Vec<_> = missing_program("go", "golang-go").into_iter().collect();
    if build.cgo {
        missing.extend(host.missing_compiler());
        missing.extend(missing_static_libc(host));
    }
    if !build.libraries.is_empty() {
        missing.extend(missing_program("pkg-config", "pkg-config"));
        missing.extend(build.libraries.iter().filter_map(|library| missing_library(library)));
    }
    missing
}

fn missing_program(name: &str, package: &str) -> Option<Missing> {
    let found = std::env::var_os("PATH")
        .is_some_and(|path| std::env::split_paths(&path).any(|directory| directory.join(name).is_file()));
    (!found).then(|| Missing { name: name.to_owned(), package: package.to_owned() })
}

fn missing_library(name: &str) -> Option<Missing> {
    let found = output("pkg-config", &["--modversion", name]).is_some();
    (!found).then(|| Missing { name: name.to_owned(), package: format!("{name}-dev") })
}

/// The compiler can be installed without what C programs are linked with.
fn missing_static_libc(host: &Host) -> Option<Missing> {
    const NAME: &str = "libc.a";
    // What gcc does not find, it gives back as it is.
    let found = output(&host.compiler(), &["-print-file-name=libc.a"]).is_some_and(|path| path != NAME);
    let package =
        host.cross().map_or_else(|| "libc6-dev".to_owned(), |target| format!("libc6-dev-{target}-cross"));
    (!found).then(|| Missing { name: NAME.to_owned(), package })
}

/// Returns what a program says, if there is one and it succeeds.
fn output(program: &str, arguments: &[&str]) -> Option<String> {
    let output = Command::new(program)
        .args(arguments)
        .env("GOTOOLCHAIN", "local")
        .stderr(Stdio::null())
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_program_is_told_with_its_package() {
        let missing = missing_program("no-such-program", "some-package").unwrap();
        assert_eq!(missing.to_string(), "`no-such-program` (package some-package)");
        assert_eq!(missing_program("sh", "dash"), None);
    }
}
