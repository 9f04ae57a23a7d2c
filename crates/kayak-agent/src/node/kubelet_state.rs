//! Removes files in which the kubelet keeps its state, if a power cut has damaged them: the kubelet would panic at each start.

use std::io;
use std::path::{Path, PathBuf};

use fs_err as fs;
use serde::de::IgnoredAny;

pub(crate) const DIRECTORY: &str = "/var/lib/kubelet";
/// Such as `allocated_pods_state`.
const SUFFIX: &str = "_state";
const DEVICES: &str = "device-plugins/kubelet_internal_checkpoint";

/// The kubelet creates missing files again, from its pods and devices.
pub(crate) fn remove_damaged(directory: &Path) -> io::Result<()> {
    for path in files(directory)? {
        let content = fs::read(&path)?;
        if let Err(error) = serde_json::from_slice::<IgnoredAny>(&content) {
            tracing::warn!("removing `{}`, which is damaged: {error}", path.display());
            fs::remove_file(&path)?;
        }
    }
    Ok(())
}

fn files(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut files = Vec::new();
    if directory.exists() {
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if entry.file_type()?.is_file() && entry.file_name().to_string_lossy().ends_with(SUFFIX) {
                files.push(entry.path());
            }
        }
    }
    files.extend(Some(directory.join(DEVICES)).filter(|path| path.exists()));
    Ok(files)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_damaged_state_is_removed() {
        let directory = tempfile::tempdir().unwrap();
        let path = |name: &str| directory.path().join(name);
        remove_damaged(&path("missing")).unwrap();
        fs::create_dir(path("device-plugins")).unwrap();
        let files = [
            ("allocated_pods_state", "", false),
            ("actuated_pods_state", "\0\0\0\0", false),
            (DEVICES, r#"{"Data":"#, false),
            ("cpu_manager_state", r#"{"policyName":"none","checksum":1}"#, true),
            ("config.yaml", "", true),
        ];
        for (name, content, _) in files {
            fs::write(path(name), content).unwrap();
        }
        remove_damaged(directory.path()).unwrap();
        for (name, _, stays) in files {
            assert_eq!(path(name).exists(), stays, "{name}");
        }
    }
}
