//! The folders of the crates show the design: ARCHITECTURE.md lists them, and each imports only those that are listed before it.

#![expect(clippy::unwrap_used, reason = "tests")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const CRATES: [&str; 4] = ["kayak-core", "kayak-engine", "kayak-agent", "kayak"];

fn sources(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let files = entries.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] });
    files.filter(|path| path.extension().is_some_and(|extension| extension == "rs")).collect()
}

/// Returns the first column of the table below the crate's heading.
fn documented_modules(name: &str) -> Vec<String> {
    let document = fs::read_to_string(format!("{ROOT}/ARCHITECTURE.md")).unwrap();
    let section = document.split_once(&format!("### `{name}`")).unwrap().1.split("\n#").next().unwrap();
    section.lines().filter_map(|line| Some(line.strip_prefix("| `")?.split_once('`')?.0.to_owned())).collect()
}

/// Returns the top-level modules that the code names, outside of its comments and tests.
fn imports(source: &str) -> BTreeSet<String> {
    let lines = source.split("#[cfg(test)]\nmod tests {").next().unwrap().lines();
    let code: String = lines.filter(|line| !line.trim_start().starts_with("//")).collect();
    let paths = code.split("crate::").skip(1).flat_map(|rest| match rest.strip_prefix('{') {
        Some(list) => list.split('}').next().unwrap().split(',').collect(),
        None => vec![rest],
    });
    let first_word =
        |path: &str| path.trim().split(|c: char| !c.is_alphanumeric() && c != '_').next().unwrap().to_owned();
    paths.map(first_word).collect()
}

#[test]
fn modules_are_documented_and_import_only_earlier_ones() {
    for name in CRATES {
        let (layers, root) =
            (documented_modules(name), Path::new(ROOT).join("crates").join(name).join("src"));
        for path in sources(&root) {
            let parts: Vec<_> =
                path.strip_prefix(&root).unwrap().iter().map(|part| part.to_str().unwrap()).collect();
            let parts: Vec<_> = parts.iter().map(|part| part.trim_end_matches(".rs")).collect();
            if parts.iter().any(|part| ["lib", "main", "tests", "testing", "real"].contains(part)) {
                continue;
            }
            let own = layers.iter().position(|layer| layer == parts[0]);
            let own = own.unwrap_or_else(|| panic!("ARCHITECTURE.md does not list `{}` of {name}", parts[0]));
            let imports = imports(&fs::read_to_string(&path).unwrap());
            let later: Vec<_> = layers[own + 1..].iter().filter(|layer| imports.contains(*layer)).collect();
            assert!(later.is_empty(), "{} imports {later:?}", path.display());
        }
    }
}

#[test]
fn module_with_children_is_a_file_beside_its_folder() {
    let all = sources(&Path::new(ROOT).join("crates"));
    let other_style = |path: &&PathBuf| path.ends_with("mod.rs") && path.iter().any(|part| part == "src");
    assert_eq!(all.iter().find(other_style), None);
}
