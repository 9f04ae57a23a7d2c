//! Users' edits in an asset directory. Digests of the rendered files identify them, and later renderings keep them
//! until they are reverted.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::object::short_digest;
use crate::render::node_files::{Content, is_seed};

/// The file with the digests.
pub const RENDERED: &str = "rendered.json";
/// The digest of a missing file.
const ABSENT: &str = "absent";

/// The digests of all editable files. While a rendering replaces another one, both digests of a file are valid, so
/// that an interruption does not look like an edit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Rendered(BTreeMap<String, BTreeSet<String>>);

/// Edited files with their content, or `None` for removed ones.
pub type Edited = BTreeMap<String, Option<Content>>;

impl Rendered {
    pub fn of(files: &BTreeMap<String, Content>) -> Self {
        let editable = files.iter().filter(|(path, _)| is_editable(path));
        Self(
            editable.map(|(path, content)| (path.clone(), BTreeSet::from([digest(Some(content))]))).collect(),
        )
    }

    /// The digests after kayak changed files. Edits stay edits.
    pub(super) fn after_change(&self, files: &BTreeMap<String, Content>, edited: &Edited) -> Self {
        let mut rendered = Self::of(files);
        rendered.0.retain(|path, _| !edited.contains_key(path));
        rendered.0.extend(
            self.0
                .iter()
                .filter(|(path, _)| edited.contains_key(*path))
                .map(|(path, digests)| (path.clone(), digests.clone())),
        );
        rendered
    }

    /// Accepts the files of either rendering.
    #[must_use]
    pub fn or(&self, other: &Self) -> Self {
        let absent = BTreeSet::from([ABSENT.to_owned()]);
        let paths: BTreeSet<_> = self.0.keys().chain(other.0.keys()).cloned().collect();
        let either = |path: String| {
            let digests = [self, other].map(|rendered| rendered.0.get(&path).unwrap_or(&absent));
            (path, digests[0] | digests[1])
        };
        Self(paths.into_iter().map(either).collect())
    }

    /// Returns the edited files of an asset directory. Files that were never rendered count as edits, such as
    /// additional manifests.
    pub fn edited(&self, files: &BTreeMap<String, Content>) -> Edited {
        let known = self.0.iter().filter(|(path, digests)| !digests.contains(&digest(files.get(*path))));
        let added = files.keys().filter(|path| is_editable(path) && !self.0.contains_key(*path));
        known
            .map(|(path, _)| path)
            .chain(added)
            .map(|path| (path.clone(), files.get(path).cloned()))
            .collect()
    }
}

/// Users may edit manifests and nodes' files, but neither keys and certificates nor the resolved cluster.
fn is_editable(path: &str) -> bool {
    let node_path = path.strip_prefix("nodes/").and_then(|rest| rest.find('/').map(|at| &rest[at..]));
    ["manifests/", "bootstrap-manifests/"].iter().any(|prefix| path.starts_with(prefix))
        || node_path.is_some_and(|path| !is_seed(path))
}

fn digest(content: Option<&Content>) -> String {
    match content {
        Some(Content::File(bytes)) => short_digest(bytes),
        Some(Content::Link(target)) => format!("link to {target}"),
        None => ABSENT.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(pairs: &[(&str, &str)]) -> BTreeMap<String, Content> {
        pairs.iter().map(|(path, text)| ((*path).to_owned(), Content::File((*text).into()))).collect()
    }

    #[test]
    fn edited_added_and_removed_files_are_found() {
        let rendered = files(&[
            ("manifests/a.yaml", "a"),
            ("manifests/b.yaml", "b"),
            ("nodes/n/etc/x", "x"),
            ("tls/ca.key", "old"),
            ("nodes/n/var/lib/kubelet/pki/first.pem", "seed"),
        ]);
        let record = Rendered::of(&rendered);
        assert_eq!(record.edited(&rendered).len(), 0);
        let now = files(&[
            ("manifests/a.yaml", "edited"),
            ("manifests/c.yaml", "added"),
            ("nodes/n/etc/x", "x"),
            ("tls/ca.key", "new"),
        ]);
        let edited = record.edited(&now);
        let found: Vec<_> = edited.iter().map(|(path, content)| (path.as_str(), content.is_some())).collect();
        assert_eq!(
            found,
            [("manifests/a.yaml", true), ("manifests/b.yaml", false), ("manifests/c.yaml", true)]
        );
    }

    #[test]
    fn interrupted_rendering_is_not_an_edit() {
        let old = files(&[("manifests/a.yaml", "1"), ("manifests/gone.yaml", "1")]);
        let new = files(&[("manifests/a.yaml", "2"), ("manifests/came.yaml", "2")]);
        let record = Rendered::of(&old).or(&Rendered::of(&new));
        for there in [&old, &new, &files(&[("manifests/a.yaml", "2")])] {
            assert!(record.edited(there).is_empty());
        }
        assert_eq!(record.edited(&files(&[("manifests/a.yaml", "3")])).len(), 1);
    }
}
