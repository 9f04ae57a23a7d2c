//! A small real image, busybox with its web server, in the formats of common tools.

use std::fs::File;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use tar::{Builder, EntryType, Header};

use crate::cluster::scratch;

/// The reference under which scenarios load the image.
pub const WEB: &str = "e2e.local/web:docker";

/// The applets that scenarios use.
const APPLETS: [&str; 12] =
    ["sh", "httpd", "wget", "nslookup", "timeout", "sleep", "cat", "mount", "umount", "mkdir", "test", "id"];

/// As the first process of a container, the web server itself would ignore SIGTERM, and each stop of a node would wait
/// for its timeout.
const SERVE: &str = "trap exit TERM; httpd -f -p 8080 -h /www & wait";

pub fn hex(content: &[u8]) -> String {
    Sha256::digest(content).iter().fold(String::new(), |text, byte| format!("{text}{byte:02x}"))
}

fn add(tar: &mut Builder<Vec<u8>>, path: &str, content: &[u8], mode: u32) {
    let mut header = Header::new_gnu();
    header.set_size(content.len() as u64);
    header.set_mode(mode);
    tar.append_data(&mut header, path, content).unwrap();
}

fn layer() -> Vec<u8> {
    layer_with("/bin/busybox".as_ref())
}

fn layer_with(busybox: &Path) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    let busybox = std::fs::read(busybox).expect("the package busybox-static is installed");
    add(&mut tar, "bin/busybox", &busybox, 0o755);
    for applet in APPLETS {
        let mut header = Header::new_gnu();
        header.set_entry_type(EntryType::Symlink);
        header.set_size(0);
        header.set_mode(0o777);
        tar.append_link(&mut header, format!("bin/{applet}"), "busybox").unwrap();
    }
    add(&mut tar, "etc/passwd", b"root:x:0:0::/:/bin/sh\nnobody:x:65534:65534::/:/bin/sh\n", 0o644);
    add(&mut tar, "www/index.html", b"hello from a web server\n", 0o644);
    tar.into_inner().unwrap()
}

/// The image's configuration and its layer.
pub fn blobs() -> [Vec<u8>; 2] {
    blobs_of(layer(), kayak_bundle::architecture())
}

fn blobs_of(layer: Vec<u8>, architecture: &str) -> [Vec<u8>; 2] {
    let config = json!({
        "architecture": architecture,
        "os": "linux",
        "config": { "Env": ["PATH=/bin:/usr/bin:/usr/sbin"], "Cmd": ["/bin/sh", "-c", SERVE] },
        "rootfs": { "type": "layers", "diff_ids": [format!("sha256:{}", hex(&layer))] },
    });
    [config.to_string().into_bytes(), layer]
}

/// How an OCI manifest or index refers to content.
fn descriptor(kind: &str, content: &[u8]) -> Value {
    json!({
        "mediaType": format!("application/vnd.oci.image.{kind}"),
        "digest": format!("sha256:{}", hex(content)),
        "size": content.len(),
    })
}

pub fn manifest([config, layer]: &[Vec<u8>; 2]) -> Value {
    json!({
        "schemaVersion": 2,
        "mediaType": "application/vnd.oci.image.manifest.v1+json",
        "config": descriptor("config.v1+json", config),
        "layers": [descriptor("layer.v1.tar", layer)],
    })
}

/// Writes an archive as `docker save` does and returns its path.
pub fn docker_archive(reference: &str) -> PathBuf {
    docker_archive_of(reference, layer())
}

/// The same with other files.
pub fn docker_archive_of(reference: &str, layer: Vec<u8>) -> PathBuf {
    write_docker_archive(reference, blobs_of(layer, kayak_bundle::architecture()))
}

/// The same with the busybox of another architecture.
pub fn docker_archive_for(reference: &str, architecture: &str, busybox: &Path) -> PathBuf {
    write_docker_archive(reference, blobs_of(layer_with(busybox), architecture))
}

fn write_docker_archive(reference: &str, [config, layer]: [Vec<u8>; 2]) -> PathBuf {
    let name = format!("{}.json", hex(&config));
    let manifest = json!([{ "Config": name, "RepoTags": [reference], "Layers": ["layer.tar"] }]);
    let mut tar = Builder::new(Vec::new());
    add(&mut tar, &name, &config, 0o644);
    add(&mut tar, "layer.tar", &layer, 0o644);
    add(&mut tar, "manifest.json", manifest.to_string().as_bytes(), 0o644);
    let path = scratch().join("docker.tar");
    // A scenario on another thread may read the file, so it is replaced atomically.
    let new = tempfile::NamedTempFile::new_in(scratch()).unwrap();
    std::fs::write(&new, tar.into_inner().unwrap()).unwrap();
    new.persist(&path).unwrap();
    path
}

/// Writes a directory in the OCI image layout and returns its path.
pub fn oci_layout(reference: &str) -> PathBuf {
    let directory = scratch().join("oci");
    let blobs = blobs();
    let manifest = manifest(&blobs).to_string().into_bytes();
    let mut entry = descriptor("manifest.v1+json", &manifest);
    entry["annotations"] = json!({ "io.containerd.image.name": reference });
    let files = directory.join("blobs/sha256");
    std::fs::create_dir_all(&files).unwrap();
    for content in blobs.iter().chain([&manifest]) {
        std::fs::write(files.join(hex(content)), content).unwrap();
    }
    let index = json!({ "schemaVersion": 2, "manifests": [entry] });
    std::fs::write(directory.join("index.json"), index.to_string()).unwrap();
    std::fs::write(directory.join("oci-layout"), r#"{"imageLayoutVersion":"1.0.0"}"#).unwrap();
    directory
}

/// Packs such a directory into one file.
pub fn oci_archive(reference: &str) -> PathBuf {
    let path = scratch().join("oci.tar");
    let mut tar = Builder::new(File::create(&path).unwrap());
    tar.append_dir_all(".", oci_layout(reference)).unwrap();
    tar.into_inner().unwrap().sync_all().unwrap();
    path
}
