//! Waits for files and sockets that other processes create.

use std::io;
use std::path::Path;
use std::time::Duration;

use tokio::net::UnixStream;

use crate::system::content;

pub(crate) async fn for_path(path: &Path) -> io::Result<()> {
    if path.exists() {
        return Ok(());
    }
    let watch = content::Watch::new([path])?;
    while !path.exists() {
        watch.event().await?;
    }
    Ok(())
}

/// Waits for a process that listens on the unix socket, and connects to it.
pub(crate) async fn for_listener(path: &Path) -> io::Result<UnixStream> {
    loop {
        for_path(path).await?;
        match UnixStream::connect(path).await {
            Ok(stream) => return Ok(stream),
            // The file exists, but no process listens yet, or any more. There is no event for listen(2).
            Err(_) => tokio::time::sleep(Duration::from_millis(20)).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn file_is_noticed_if_its_directory_is_created_later() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("a/b/file");
        let wait = tokio::spawn({
            let path = path.clone();
            async move { for_path(&path).await }
        });
        tokio::task::yield_now().await;
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        tokio::task::yield_now().await;
        std::fs::write(&path, "").unwrap();
        tokio::time::timeout(Duration::from_secs(5), wait).await.unwrap().unwrap().unwrap();
    }
}
