//! A bundle runs on one processor architecture.

use crate::layout::Descriptor;

/// The architectures that a bundle can be built for, each with the prefix of Debian's cross compiler.
pub const ALL: [(&str, &str); 2] = [("amd64", "x86_64-linux-gnu"), ("arm64", "aarch64-linux-gnu")];

/// Returns this machine's architecture, as Go and OCI call it.
pub fn own() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// Returns the architecture of the first image that cannot run on this machine.
pub(crate) fn foreign<'a>(images: impl IntoIterator<Item = &'a Descriptor>) -> Option<String> {
    let mut platforms = images.into_iter().filter_map(|image| image.platform.as_ref());
    platforms.find(|platform| platform.architecture != own()).map(|platform| platform.architecture.clone())
}
