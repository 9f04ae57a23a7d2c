//! Reads variables that sudo or doas has removed from this process's environment.

use std::fs;

use camino::Utf8Path;

/// Returns a variable as the nearest sudo or doas among the ancestors of a process got it, empty if it was not set. Returns
/// `None` if there is no such process to read.
pub(super) fn variable(proc: &Utf8Path, mut process: String, name: &str) -> Option<String> {
    loop {
        let status = fs::read_to_string(proc.join(&process).join("status")).ok()?;
        let field = |name| status.lines().find_map(|line| line.strip_prefix(name)).map(str::trim);
        if matches!(field("Name:")?, "sudo" | "sudo-rs" | "doas") {
            break;
        }
        // The parent of the first process is 0, which has no directory.
        field("PPid:")?.clone_into(&mut process);
    }
    let environment = fs::read(proc.join(process).join("environ")).ok().filter(|bytes| !bytes.is_empty())?;
    let prefix = format!("{name}=");
    let value = environment.split(|byte| *byte == 0).find_map(|entry| entry.strip_prefix(prefix.as_bytes()));
    String::from_utf8(value.unwrap_or_default().to_vec()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variable_is_that_of_the_nearest_sudo() {
        let directory = tempfile::tempdir().unwrap();
        let proc = Utf8Path::from_path(directory.path()).unwrap();
        for (pid, parent, name, environment) in [
            ("1", 0, "init", "KUBECONFIG=/init\0"),
            ("2", 1, "sudo", "A=b\0KUBECONFIG=/a:/b\0"),
            ("3", 2, "sh", "KUBECONFIG=/sh\0"),
            ("4", 3, "doas", "OLD_KUBECONFIG=/old\0"),
        ] {
            fs::create_dir(proc.join(pid)).unwrap();
            fs::write(proc.join(pid).join("status"), format!("Name:\t{name}\nPPid:\t{parent}\n")).unwrap();
            fs::write(proc.join(pid).join("environ"), environment).unwrap();
        }
        let found = ["1", "3", "4"].map(|pid| variable(proc, pid.into(), "KUBECONFIG"));
        assert_eq!(found, [None, Some("/a:/b".into()), Some(String::new())]);
    }
}
