use std::collections::BTreeMap;

use flate2::write::GzEncoder;
use kayak_bundle::architecture::own;

use super::*;

pub(in crate::operations::images) const DOCKER: &str =
    r#"[{"Config":"c.json","RepoTags":["example/web:1"]}]"#;
const NAMED: &str = r#""io.containerd.image.name": "e.local/a:1""#;

pub(in crate::operations::images) fn index(annotation: &str) -> String {
    format!(r#"{{ "manifests": [{{ "digest": "sha256:m", "annotations": {{ {annotation} }} }}] }}"#)
}

fn config(architecture: &str) -> String {
    format!(r#"{{ "os": "linux", "architecture": "{architecture}", "config": {{ "Env": [] }} }}"#)
}

pub(in crate::operations::images) fn layout(index: &str, architecture: &str) -> Vec<u8> {
    archive(&[
        ("./oci-layout", "{}"),
        ("./index.json", index),
        ("./blobs/sha256/m", r#"{ "config": { "digest": "sha256:c" } }"#),
        ("./blobs/sha256/c", &config(architecture)),
        ("./blobs/sha256/l", "layer"),
    ])
}

pub(in crate::operations::images) fn compressions(plain: &[u8]) -> [Vec<u8>; 3] {
    let mut gzip = GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(plain).unwrap();
    [plain.into(), gzip.finish().unwrap(), zstd::encode_all(plain, 1).unwrap()]
}

fn archive(files: &[(&str, &str)]) -> Vec<u8> {
    let mut tar = Builder::new(Vec::new());
    for (path, text) in files {
        let mut header = Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o644);
        // As other tools write them, which `append_data` would correct.
        header.as_old_mut().name[..path.len()].copy_from_slice(path.as_bytes());
        header.set_cksum();
        tar.append(&header, text.as_bytes()).unwrap();
    }
    tar.into_inner().unwrap()
}

/// Returns the files of the copy.
fn copied_from(path: &Path, name: Option<&str>) -> io::Result<BTreeMap<String, String>> {
    let mut bytes = Vec::new();
    copy(&Source::File(path.to_path_buf().try_into().unwrap()), name, &mut bytes)?;
    let file = |entry: tar::Entry<'_, _>| {
        let path = entry.path().unwrap().display().to_string();
        (path, io::read_to_string(entry).unwrap())
    };
    Ok(Archive::new(bytes.as_slice()).entries()?.map(Result::unwrap).map(file).collect())
}

fn copied(bytes: &[u8], name: Option<&str>) -> io::Result<BTreeMap<String, String>> {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), bytes).unwrap();
    copied_from(file.path(), name)
}

fn refusal(bytes: &[u8], name: Option<&str>) -> String {
    copied(bytes, name).unwrap_err().downcast::<Unusable>().unwrap().to_string()
}

#[test]
fn every_compression_and_a_directory_give_the_same_copy() {
    let plain = layout(&index(NAMED), own());
    let directory = tempfile::tempdir().unwrap();
    Archive::new(plain.as_slice()).unpack(&directory).unwrap();
    let files = copied_from(directory.path(), None).unwrap();
    assert_eq!((files.len(), files["blobs/sha256/l"].as_str()), (5, "layer"));
    for archive in compressions(&plain) {
        assert_eq!(copied(&archive, None).unwrap(), files);
    }
    assert_eq!(refusal(b"\xfd7zXZ\0", None), "it is compressed with xz");
    assert_eq!(refusal(b"BZh91AY&SY", None), "it is compressed with bzip2");
}

#[test]
fn names_of_a_layout_are_normalized() {
    let named = |key: &str, name: &str| layout(&index(&format!(r#""{key}": "{name}""#)), own());
    for key in ["io.containerd.image.name", "org.opencontainers.image.ref.name"] {
        let index = &copied(&named(key, "web:1"), None).unwrap()["index.json"];
        assert!(index.contains(r#""io.containerd.image.name":"docker.io/library/web:1""#), "{index}");
        assert!(refusal(&named(key, "My Web:1"), None).contains("no image name"));
    }
    let only_tag = named("org.opencontainers.image.ref.name", "latest");
    assert_eq!(refusal(&only_tag, None), "no image in it has a name");
    assert!(!copied(&only_tag, Some("e.local/a:1")).unwrap()["index.json"].contains("latest"));
}

#[test]
fn images_with_reserved_names_are_refused() {
    let twice = r#"{ "annotations": { "a": "kayak.local/etcd:v3" }, "annotations": {} }"#;
    for archive in [
        layout(
            &index(r#""org.opencontainers.image.ref.name": "docker.io/KAYAK.local/pause@sha256:00""#),
            own(),
        ),
        // Go ignores the case of keys, and merges equal ones.
        archive(&[("manifest.json", r#"[{ "RepoTags": ["a"], "REPOTAGS": ["kayak.local/etcd:v3"] }]"#)]),
        archive(&[("manifest.json", DOCKER), ("a/.//index.json", "no JSON"), ("index.json", twice)]),
    ] {
        assert!(refusal(&archive, None).contains("the cluster's own images"));
    }
    assert!(
        refusal(&layout(&index(NAMED), own()), Some("kayak.local/etcd:v3")).contains("`kayak.local/etcd:v3`")
    );
}

#[test]
fn images_of_another_architecture_are_refused() {
    let docker = |architecture| archive(&[("manifest.json", DOCKER), ("c.json", &config(architecture))]);
    assert!(copied(&docker(own()), None).is_ok());
    for archive in [docker("s390x"), layout(&index(NAMED), "s390x")] {
        assert!(refusal(&archive, None).contains("is for linux/s390x"));
    }
    let both = archive(&[
        ("oci-layout", "{}"),
        ("index.json", &index(NAMED)),
        (
            "blobs/sha256/m",
            r#"{ "manifests": [{ "digest": "sha256:a" }, { "digest": "sha256:b" }, { "digest": "sha256:m" }] }"#,
        ),
        ("blobs/sha256/a", &config("s390x")),
        ("blobs/sha256/b", &config(own())),
    ]);
    assert!(copied(&both, None).is_ok());
}

#[test]
fn malformed_archives_are_refused() {
    for files in
        [[("a/../manifest.json", DOCKER)], [("/manifest.json", DOCKER)], [("manifest.json", "[] []")]]
    {
        assert!(refusal(&archive(&files), None).contains("damaged"), "{files:?}");
    }
    for whole in compressions(&layout(&index(NAMED), own())) {
        assert!(refusal(&whole[..=whole.len() / 2], None).contains("truncated"));
    }
    assert!(refusal(b"no archive, and long enough to be one", None).contains("no image archive"));
    assert!(refusal(&archive(&[("bin/sh", "")]), None).contains("`docker save`"));
}

#[test]
fn oversized_input_is_refused_before_it_is_read() {
    let declared = |path: &str, kind, size| {
        let mut header = header(size);
        header.set_path(path).unwrap();
        header.set_entry_type(kind);
        header.set_cksum();
        let endless = header.as_bytes().chain(io::repeat(b'a'));
        copy_archive(endless, None, io::sink()).unwrap_err().to_string()
    };
    assert!(declared("layer", EntryType::Regular, MOST_BYTES + 1).contains("more than 128 GiB"));
    assert!(declared("index.json", EntryType::Regular, LONGEST_JSON + 1).contains("more than 20 MiB"));
    assert!(declared("name", EntryType::GNULongName, MOST_BYTES).contains("too much data"));
    assert!(copy_archive(io::repeat(0), None, io::sink()).is_err());
    let sparse = tempfile::NamedTempFile::new().unwrap();
    sparse.as_file().set_len(MOST_BYTES + 1).unwrap();
    assert!(copied_from(sparse.path(), None).unwrap_err().to_string().contains("more than 128 GiB"));
}
