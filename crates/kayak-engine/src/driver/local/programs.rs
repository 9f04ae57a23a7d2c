//! Replaces the programs of a running node.

use std::io::{self, ErrorKind, PipeWriter};
use std::os::fd::OwnedFd;

use camino::Utf8Path;
use kayak_core::base::paths::{BINARY, PROGRAM_DIRS};
use kayak_core::plan::Update;

use super::lifecycle::NodeRecord;
use super::{Local, LocalError, command, image, paths};
use crate::driver::{Cause, ExecIo, NodeSpec};

impl Local {
    pub(super) async fn update_node(&self, spec: &NodeSpec) -> Result<(), Cause> {
        let id = &spec.id;
        paths::check_node(id)?;
        let path = self.paths.node_record(id);
        let mut record: NodeRecord =
            image::recorded(&path)?.ok_or_else(|| LocalError::NotCreated(id.name.clone()))?;
        let (mut root, mut image) = (record.root.clone(), None);
        if record.spec.update_to(spec) == Some(Update::All) {
            root = self.provide(&id.cluster, &spec.image, None).await?;
            image = Some(self.paths.roots(&id.cluster).join(&root));
            record.spec.image.clear();
        }
        // After an interruption the node has the programs of either version, so it must look outdated to both.
        record.spec.agent_digest = None;
        image::record(&path, &record)?;

        let ((reader, writer), kayak) = (io::pipe()?, self.kayak.clone());
        let packed = tokio::task::spawn_blocking(move || pack(image.as_deref(), &kayak, writer));
        let mut archive = tokio::fs::File::from_std(OwnedFd::from(reader).into());
        let mut stderr = Vec::new();
        let io = ExecIo::Streams { stdin: &mut archive, stdout: &mut tokio::io::sink(), stderr: &mut stderr };
        let code = self.exec_in_node(id, &[BINARY, "update-programs"].map(str::to_owned), io).await?;
        drop(archive);
        // A node that stops reading reports the reason itself.
        packed
            .await?
            .or_else(|error| if error.kind() == ErrorKind::BrokenPipe { Ok(()) } else { Err(error) })?;
        if code != 0 {
            return Err(command::tail(&stderr).into());
        }
        self.update_network(&id.cluster).await?;
        Ok(image::record(&path, &NodeRecord { spec: spec.clone(), root })?)
    }
}

/// Packs the programs of an unpacked image, then kayak.
fn pack(image: Option<&Utf8Path>, kayak: &Utf8Path, to: PipeWriter) -> io::Result<()> {
    let mut tar = tar::Builder::new(to);
    tar.sparse(false);
    if let Some(image) = image {
        for directory in PROGRAM_DIRS.map(|directory| directory.trim_start_matches('/')) {
            tar.append_dir_all(directory, image.join(directory))?;
        }
    }
    tar.append_path_with_name(kayak, BINARY.trim_start_matches('/'))?;
    tar.finish()
}
