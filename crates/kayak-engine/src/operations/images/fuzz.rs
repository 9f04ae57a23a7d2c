//! Parses arbitrary bytes as an image archive and as its JSON. Nothing may panic. The tests and `make fuzz` call this.

use std::io;

use kayak_core::config::image_name::normalize;

use super::archive::copy_archive;
use super::contents::{Contents, DOCKER_MANIFEST, OCI_INDEX};

#[cfg_attr(not(fuzzing), expect(unreachable_pub, reason = "`fuzz` calls it"))]
pub fn decode(bytes: &[u8]) {
    let _result = copy_archive(bytes, None, io::sink());
    for files in [["oci-layout", OCI_INDEX, "blobs/sha256/m"], [DOCKER_MANIFEST, "c.json", "layer"]] {
        let mut contents = Contents::default();
        if files.iter().all(|file| contents.add(file.as_ref(), bytes).is_ok()) {
            let _result = contents.into_index(None);
        }
    }
    if let Ok(name) = normalize(&String::from_utf8_lossy(bytes)) {
        assert!(!name.contains(char::is_whitespace), "`load.sh` splits names at spaces: {name}");
    }
}

#[cfg(test)]
#[path = "../../../../../fuzz/mutation.rs"]
mod mutation;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::operations::images::archive::tests::{DOCKER, compressions, index, layout};

    #[test]
    fn damaged_input_does_not_panic() {
        let index = index(r#""io.containerd.image.name": "web:1""#);
        let archives = compressions(&layout(&index, kayak_bundle::architecture::own()));
        // Otherwise only early errors would be tried.
        assert!(archives.iter().all(|archive| copy_archive(archive.as_slice(), None, io::sink()).is_ok()));
        let texts = [index.as_str(), DOCKER, "nas:5000/example/web:1"].map(Vec::from);
        mutation::run(archives.into_iter().chain(texts), 1000, decode);
    }
}
