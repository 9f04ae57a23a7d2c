//! Links kayak so that it needs no code of the machine: the same file runs on every distribution, in nodes, and in containers
//! without a C library.

use std::path::Path;
use std::process::Command;
use std::{env, fs, io};

/// The shared libraries that Rust links, and the archives with the same functions.
const LIBRARIES: [(&str, &str); 7] = [
    ("c", "-l:libc.a -l:libgcc.a -l:libgcc_eh.a"),
    ("gcc_s", "-l:libgcc_eh.a"),
    ("dl", "-l:libdl.a"),
    ("m", "-l:libm.a"),
    ("pthread", "-l:libpthread.a"),
    ("rt", "-l:librt.a"),
    ("util", "-l:libutil.a"),
];

fn main() -> io::Result<()> {
    println!("cargo::rerun-if-changed=build.rs");
    let variable = |name| env::var(name).unwrap_or_default();
    if variable("CARGO_CFG_TARGET_ENV") != "gnu" {
        return Ok(());
    }
    // A static glibc still loads the machine's modules for NSS and iconv, which crash in it. It opens them all with this one function.
    // `getenv` takes a name too, and returns null for that of a library: glibc then skips the module as if it was not installed.
    link_with("-Wl,--wrap=__libc_dlopen_mode,--defsym=__wrap___libc_dlopen_mode=getenv,--undefined=getenv");
    if !variable("CARGO_CFG_TARGET_FEATURE").split(',').any(|feature| feature == "crt-static") {
        link_statically(Path::new(&variable("OUT_DIR")))?;
    }
    Ok(())
}

/// `cargo install --git` does not read `.cargo/config.toml`, and `RUSTFLAGS` overrides it. Rust then asks for shared libraries,
/// and the linker finds scripts of their names first.
fn link_statically(directory: &Path) -> io::Result<()> {
    // The compiler prints the name alone if it does not find the file.
    if Command::new("cc").arg("-print-file-name=libc.a").output()?.stdout == b"libc.a\n" {
        println!("cargo::error=kayak needs the static C library: install `libc6-dev` or `glibc-static`");
    }
    for (name, archives) in LIBRARIES {
        fs::write(directory.join(format!("lib{name}.so")), format!("GROUP({archives})\n"))?;
    }
    link_with(&format!("-L{}", directory.display()));
    link_with("-static-pie");
    Ok(())
}

fn link_with(argument: &str) {
    println!("cargo::rustc-link-arg-bins={argument}");
}
