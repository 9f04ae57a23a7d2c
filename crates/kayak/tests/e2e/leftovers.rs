//! Removes clusters that a killed run of the tests has left.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use kayak_engine::host::dirs::RUN;

use crate::cluster::{guest_state, kayak, state, succeed};
use crate::inventory;

/// The directories whose names begin as those of the tests' clusters.
fn clusters_in(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().flatten();
    let directories = entries.filter(|entry| entry.path().is_dir());
    let names = directories.filter_map(|entry| entry.file_name().into_string().ok());
    names.filter(|name| name == "e2e" || name.starts_with("e2e-")).collect()
}

pub fn remove_all() {
    inventory::remove_leftovers();
    let mut clusters: BTreeSet<(PathBuf, String)> = BTreeSet::new();
    for state in [state(), guest_state()] {
        clusters.extend(clusters_in(&state).into_iter().map(|name| (state.clone(), name)));
    }
    // A cluster that runs names its state directory, which may be that of another checkout.
    for name in clusters_in(Path::new(RUN)) {
        let claimed = std::fs::read_to_string(Path::new(RUN).join(&name).join("state")).map(PathBuf::from);
        let claimed = claimed.ok().filter(|state| state.join(&name).exists());
        clusters.insert((claimed.unwrap_or_else(state), name));
    }
    for (state, name) in clusters {
        let command = |arguments: &[&str]| {
            let mut command = kayak(&[&["--cluster", &name], arguments].concat());
            command.env("KAYAK_STATE_DIR", &state);
            command
        };
        // A node that controls another machine's cluster must be stopped first. Usually nothing runs.
        let _ = command(&["stop", "--now"]).output().unwrap();
        succeed(&mut command(&["down", "--yes", "--now"]));
    }
}
