//! Notifies a running systemd of new and removed services of clusters.

use std::io;
use std::process::{Command, Stdio};

use camino::Utf8Path;
use fs_err as fs;

/// Makes a service count as started without running its command. At shutdown, systemd stops only started services.
pub fn adopt(unit: &str) -> io::Result<()> {
    if is_idle(unit)? {
        let overrides = Utf8Path::new("/run/systemd/system").join(format!("{unit}.d"));
        let file = overrides.join("kayak-adopt.conf");
        fs::create_dir_all(&overrides)?;
        fs::write(&file, "[Service]\nExecStart=\nExecStart=/bin/sh -c :\n")?;
        let started = systemctl(&["daemon-reload"])
            .and_then(|()| systemctl(&["start", "--job-mode=ignore-dependencies", unit]));
        fs::remove_file(file)?;
        // Fails if the directory has other drop-ins.
        let _ = fs::remove_dir(overrides);
        started?;
    }
    systemctl(&["daemon-reload"])
}

/// Makes systemd forget a service whose file was removed. After the reload the service has no command, so its cluster keeps running.
pub fn forget(unit: &str) -> io::Result<()> {
    systemctl(&["daemon-reload"])?;
    if is_idle(unit)? { Ok(()) } else { systemctl(&["stop", unit]) }
}

/// Whether the service is neither started, nor starting or stopping.
fn is_idle(unit: &str) -> io::Result<bool> {
    let state = Command::new("systemctl").args(["is-active", unit]).stdin(Stdio::null()).output()?.stdout;
    Ok(matches!(state.trim_ascii(), b"inactive" | b"failed"))
}

fn systemctl(arguments: &[&str]) -> io::Result<()> {
    let output = Command::new("systemctl").args(arguments).stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let (command, reason) = (arguments.join(" "), String::from_utf8_lossy(&output.stderr));
    Err(io::Error::other(format!("`systemctl {command}` failed: {}", reason.trim())))
}
