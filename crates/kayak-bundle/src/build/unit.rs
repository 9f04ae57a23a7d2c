//! What is built on its own, and built again only when something it depends on changed: the
//! programs of one component, or one userland.

use camino::{Utf8Path, Utf8PathBuf};

use super::command::{CommandError, Invocation};
use super::debian;
use super::host::{self, Host, Missing};
use crate::catalog::{Catalog, Component};
use crate::digest::Digest;
use crate::files::{self, FileError};

/// The outputs of a userland.
const ARCHIVE: &str = "root.tar";
const PRELOAD: &str = "preload.so";

/// Where a component's files are written to, and where output is until it is finished.
const SOURCE: &str = "source";
const UNFINISHED: &str = "unfinished";

/// One thing to build.
#[derive(Clone, Debug)]
pub(crate) struct Unit<'a> {
    /// Its name, for people and as its directory.
    pub(crate) name: String,
    /// Digest of everything that its output depends on.
    pub(crate) key: Digest,
    directory: Utf8PathBuf,
    kind: Kind<'a>,
    host: &'a Host,
}

#[derive(Clone, Debug)]
enum Kind<'a> {
    Go(&'a Component),
    Userland { packages: &'a [String] },
}

impl Kind<'_> {
    /// Returns what builds it, in and below `directory`.
    fn commands(&self, host: &Host, directory: &Utf8Path) -> Vec<Invocation> {
        let (source, output) = (directory.join(SOURCE), directory.join(UNFINISHED));
        match *self {
            Kind::Go(component) => vec![go_build(component, host, source, &output)],
            Kind::Userland { packages } => vec![
                debian::compile_preload(host, &source, &output.join(PRELOAD)),
                debian::unpack(packages, host, directory, &output.join(ARCHIVE)),
            ],
        }
    }

    fn sources(&self) -> Vec<(Utf8PathBuf, &'static [u8])> {
        match *self {
            Kind::Go(component) => component.sources(),
            Kind::Userland { .. } => vec![(debian::PRELOAD.0.into(), debian::PRELOAD.1.as_bytes())],
        }
    }

    /// `toolchain` is what the output depends on besides commands and sources.
    fn key(&self, host: &Host, toolchain: &str) -> Digest {
        let commands: Vec<_> = self.commands(host, "/".into()).iter().map(ToString::to_string).collect();
        let sources = self.sources();
        let inputs = sources.iter().flat_map(|(path, content)| [path.as_str().as_bytes(), *content]);
        Digest::of_all(commands.iter().map(String::as_bytes).chain([toolchain.as_bytes()]).chain(inputs))
    }
}

/// Why a unit could not be built.
#[derive(Debug, thiserror::Error)]
pub enum UnitError {
    #[error(transparent)]
    Command(#[from] CommandError),
    #[error(transparent)]
    File(#[from] FileError),
}

/// Returns everything a catalog needs to have built. Userlands come first, since a mirror or a keyring fails within seconds; then the
/// heaviest components.
pub(crate) fn units<'a>(catalog: &'a Catalog, host: &'a Host, build: &Utf8Path) -> Vec<Unit<'a>> {
    let mut units: Vec<_> = catalog
        .components()
        .iter()
        .map(|component| Unit::component(component, host, build))
        .chain(catalog.userlands().iter().map(|(name, packages)| Unit::userland(name, packages, host, build)))
        .collect();
    units.sort_by_key(|unit| std::cmp::Reverse(unit.weight()));
    units
}

impl<'a> Unit<'a> {
    fn component(component: &'a Component, host: &'a Host, build: &Utf8Path) -> Self {
        let kind = Kind::Go(component);
        let key = kind.key(host, host.go.as_deref().unwrap_or_default());
        Self { name: component.name.clone(), key, directory: build.join(&component.name), kind, host }
    }

    fn userland(name: &str, packages: &'a [String], host: &'a Host, build: &Utf8Path) -> Self {
        let kind = Kind::Userland { packages };
        let key = kind.key(host, &host.architecture);
        Self { name: userland(name), key, directory: build.join(userland(name)), kind, host }
    }

    /// How long it probably takes, against others: the more modules it needs, the longer.
    fn weight(&self) -> usize {
        match self.kind {
            Kind::Go(component) => {
                let sources = component.sources();
                let go_mod = sources.iter().find(|(path, _)| path == "go.mod");
                go_mod.map_or(0, |(_, content)| content.len())
            }
            Kind::Userland { .. } => usize::MAX,
        }
    }

    /// Returns what the machine lacks to build it.
    pub(crate) fn missing(&self) -> Vec<Missing> {
        match self.kind {
            Kind::Go(component) => host::missing_for(self.host, &component.go),
            Kind::Userland { .. } => host::missing_for_userland(self.host),
        }
    }

    /// Says whether what its directory holds is what building it would give.
    pub(crate) fn is_built(&self) -> bool {
        self.output().is_dir()
    }

    /// Returns the archive of a userland.
    pub(crate) fn archive(&self) -> Utf8PathBuf {
        self.output().join(ARCHIVE)
    }

    /// Returns the library that the programs of a userland preload.
    pub(crate) fn preload(&self) -> Utf8PathBuf {
        self.output().join(PRELOAD)
    }

    /// Returns one of the programs of a component.
    pub(crate) fn program(&self, name: &str) -> Utf8PathBuf {
        self.output().join(name)
    }

    fn output(&self) -> Utf8PathBuf {
        self.directory.join(self.key.hex())
    }

    /// Builds it, and removes what was built from former inputs.
    pub(crate) fn build(&self) -> Result<(), UnitError> {
        let unfinished = self.directory.join(UNFINISHED);
        files::create_empty_directory(&unfinished)?;
        write_sources(self.kind.sources(), &self.directory.join(SOURCE))?;
        // Go's temporary files take gigabytes, and /tmp may be in memory.
        let temporary = self.directory.join("tmp");
        files::create_empty_directory(&temporary)?;
        for mut command in self.kind.commands(self.host, &self.directory) {
            command.environment.push(("GOTMPDIR", temporary.to_string()));
            command.run(&self.directory.join("log"))?;
        }
        files::commit_directory(&unfinished, &self.output())?;
        for name in files::list(&self.directory)? {
            if name.len() == self.key.hex().len() && name != self.key.hex() {
                files::remove(&self.directory.join(name))?;
            }
        }
        Ok(())
    }
}

/// Returns the name of the unit that is this userland.
pub(crate) fn userland(name: &str) -> String {
    format!("userland-{name}")
}

fn write_sources(sources: Vec<(Utf8PathBuf, &[u8])>, directory: &Utf8Path) -> Result<(), FileError> {
    files::create_empty_directory(directory)?;
    for (path, content) in sources {
        let path = directory.join(path);
        files::create_directory(files::parent(&path))?;
        files::replace(&path, content)?;
    }
    Ok(())
}

/// Go's own resolvers instead of glibc's. All components have these tags, with cgo or without it: the packages that they share
/// are then compiled once.
const SHARED_TAGS: [&str; 2] = ["netgo", "osusergo"];

/// Nothing of the machine but Go's version is in the outputs: no paths, no state of a checkout, no
/// shared libraries.
fn go_build(component: &Component, host: &Host, source: Utf8PathBuf, output: &Utf8Path) -> Invocation {
    let go = &component.go;
    let version = component.version;
    let mut ldflags = vec!["-s -w".to_owned()];
    ldflags.extend(go.ldflags.iter().map(|flag| {
        flag.replace("{version}", &version.to_string())
            .replace("{major}", &version.major.to_string())
            .replace("{minor}", &version.minor.to_string())
    }));
    if go.cgo {
        ldflags.push("-linkmode external -extldflags -static".to_owned());
    }
    // The linker drops debug information (`-w`), so the compiler need not generate it.
    let fixed = ["go", "build", "-trimpath", "-buildvcs=false", "-gcflags=all=-dwarf=false", "-o"];
    let mut arguments: Vec<_> = fixed.map(str::to_owned).into();
    arguments.push(format!("{output}/"));
    let tags: Vec<_> = SHARED_TAGS.into_iter().chain(go.tags.iter().map(String::as_str)).collect();
    arguments.push(format!("-tags={}", tags.join(",")));
    arguments.push(format!("-ldflags={}", ldflags.join(" ")));
    arguments.extend(go.packages.iter().cloned());
    let mut environment = vec![
        ("CGO_ENABLED", if go.cgo { "1" } else { "0" }.to_owned()),
        ("GOFLAGS", "-mod=readonly".to_owned()),
        // The compiler collects garbage less often, as long as two of it fit into a machine with 4 GiB.
        ("GOGC", "400".to_owned()),
        ("GOMEMLIMIT", "1500MiB".to_owned()),
        ("GOTOOLCHAIN", "local".to_owned()),
        ("GOWORK", "off".to_owned()),
    ];
    if let Some(target) = host.cross() {
        environment.extend([("GOARCH", target.to_owned()), ("CC", host.compiler())]);
    }
    Invocation { directory: source, environment, arguments }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(go: &str) -> Host {
        let architecture = crate::architecture().to_owned();
        Host { go: Some(go.to_owned()), architecture, mirror: debian::DEFAULT_MIRROR.to_owned() }
    }

    fn key(component: &Component, go: &str) -> Digest {
        Unit::component(component, &host(go), "/build".into()).key
    }

    #[test]
    fn a_unit_is_outdated_when_an_input_changes() {
        let catalog = Catalog::embedded().unwrap();
        let [one, other] = &catalog.components()[..2] else { panic!("too few components") };
        assert_eq!(key(one, "go1"), key(one, "go1"));
        assert_ne!(key(one, "go1"), key(one, "go2"));
        assert_ne!(key(one, "go1"), key(other, "go1"));

        let packages = ["a", "b"].map(str::to_owned);
        let host = host("go1");
        let key = |packages| Unit::userland("node", packages, &host, "/build".into()).key;
        assert_ne!(key(&packages[..1]), key(&packages));
    }

    #[test]
    fn every_command_of_a_cross_build_names_the_architecture() {
        let (target, prefix) =
            crate::architecture::ALL.into_iter().find(|it| it.0 != crate::architecture()).unwrap();
        let (catalog, host) =
            (Catalog::embedded().unwrap(), Host { architecture: target.into(), ..host("go1") });
        for unit in units(&catalog, &host, "/build".into()) {
            for command in unit.kind.commands(&host, "/".into()).iter().map(ToString::to_string) {
                assert!(command.contains(&format!("={target} ")) || command.contains(prefix), "{command}");
            }
        }
    }

    #[test]
    fn userlands_are_built_first_and_then_the_most_modules() {
        let (catalog, host) = (Catalog::embedded().unwrap(), host("go1"));
        let units = units(&catalog, &host, "/build".into());
        let (userlands, components) = units.split_at(catalog.userlands().len());
        assert!(userlands.iter().all(|unit| unit.name.starts_with("userland-")));
        assert!(components[0].name.starts_with("kubernetes-"), "{}", components[0].name);
    }

    #[test]
    fn versions_are_put_into_the_programs() {
        let catalog = Catalog::embedded().unwrap();
        let kubernetes = catalog.components().iter().find(|found| found.name == "kubernetes-1.36").unwrap();
        let command = go_build(kubernetes, &host("go1"), "/source".into(), "/output".into()).to_string();
        let version = format!("-X k8s.io/component-base/version.gitVersion={} ", kubernetes.version);
        assert!(command.contains(&version) && command.contains("gitMinor=36"), "{command}");
        assert!(command.starts_with("cd /source && CGO_ENABLED=0 "), "{command}");
    }
}
