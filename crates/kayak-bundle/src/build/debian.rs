//! The commands that build a userland from Debian's packages.

use camino::Utf8Path;

use super::command::Invocation;
use super::host::Host;

/// Every machine takes the packages from this release, so that all run the images that were tested.
const RELEASE: &str = "bookworm";
pub(super) const DEFAULT_MIRROR: &str = "http://deb.debian.org/debian";
/// Other distributions do not trust Debian's keys by default.
pub(super) const KEYRING: &str = "/usr/share/keyrings/debian-archive-keyring.gpg";

/// The variant `extract` leaves no database of dpkg. This hook lists the packages where images without dpkg have them, so that
/// SBOM tools and vulnerability scanners find their versions.
const LIST_PACKAGES: &str = r#"set -e; cd "$1"; mkdir -p var/lib/dpkg/status.d; for deb in var/cache/apt/archives/*.deb; do dpkg-deb --field "$deb" Package Version Architecture Source >"var/lib/dpkg/status.d/$(dpkg-deb --field "$deb" Package)"; done"#;

/// The name and the source of the library that every program of a userland loads. The source says why.
pub(super) const PRELOAD: (&str, &str) =
    ("nft-sets.c", include_str!("../../../../components/base/nft-sets.c"));

pub(super) fn unpack(
    packages: &[String],
    host: &Host,
    directory: &Utf8Path,
    archive: &Utf8Path,
) -> Invocation {
    let mut arguments = vec![
        "mmdebstrap".to_owned(),
        "--variant=extract".to_owned(),
        format!("--include={}", packages.join(",")),
        format!("--extract-hook={LIST_PACKAGES}"),
    ];
    arguments.extend(host.cross().map(|target| format!("--architectures={target}")));
    arguments.extend([RELEASE.to_owned(), archive.to_string()]);
    let mirror = host.mirror.trim_end_matches('/');
    arguments.extend([("", ""), ("", "-updates"), ("-security", "-security")].map(|(archive, suite)| {
        format!("deb [signed-by={KEYRING}] {mirror}{archive} {RELEASE}{suite} main")
    }));
    Invocation { directory: directory.to_owned(), environment: Vec::new(), arguments }
}

/// `directory` has the source of [`PRELOAD`].
pub(super) fn compile_preload(host: &Host, directory: &Utf8Path, library: &Utf8Path) -> Invocation {
    // Without the machine's C library, which may be newer than the image's.
    let compiler = host.compiler();
    let arguments =
        [&compiler, "-shared", "-fPIC", "-O2", "-s", "-nostdlib", PRELOAD.0, "-o", library.as_str()];
    let arguments = arguments.map(str::to_owned).into();
    Invocation { directory: directory.to_owned(), environment: Vec::new(), arguments }
}
