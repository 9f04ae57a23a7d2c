//! The last lines of log files.

use std::io::{self, Read, Seek, SeekFrom};
use std::path::Path;

use fs_err::File;

/// Limits how much is read: long lines mean that fewer are returned.
const BYTES_PER_LINE: u64 = 1024;

/// What Go programs print before a long stack trace or the list of their flags.
const CAUSES: [&str; 3] = ["panic: ", "fatal error: ", "flag provided but not defined: "];
/// How far back [`CAUSES`] are searched.
const STACK_LINES: usize = 200;

/// Returns up to `count` lines that say why a program ended: from its last panic on, or else the last ones.
pub(crate) fn why_it_ended(path: &Path, count: usize) -> io::Result<Vec<String>> {
    let lines = last_lines(path, STACK_LINES)?;
    // In logs of containers, time, stream and the tag `F` precede a line.
    let begins =
        |line: &String, cause: &str| line.starts_with(cause) || line.contains(&format!(" F {cause}"));
    let is_cause = |line: &String| CAUSES.iter().any(|cause| begins(line, cause));
    let first = lines.iter().rposition(is_cause).unwrap_or(lines.len().saturating_sub(count));
    Ok(lines.into_iter().skip(first).take(count).collect())
}

pub(crate) fn last_lines(path: &Path, count: usize) -> io::Result<Vec<String>> {
    let mut file = File::open(path)?;
    let length = file.metadata()?.len();
    let limit = (count as u64 + 1) * BYTES_PER_LINE;
    file.seek(SeekFrom::Start(length.saturating_sub(limit)))?;
    let mut end = Vec::new();
    file.take(limit).read_to_end(&mut end)?;
    let text = String::from_utf8_lossy(&end);
    let mut lines: Vec<&str> = text.lines().collect();
    if length > limit && lines.len() > 1 {
        lines.remove(0); // incomplete
    }
    let skipped = lines.len().saturating_sub(count);
    Ok(lines[skipped..].iter().map(ToString::to_string).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_lines_are_complete() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("log");
        let text: Vec<_> = (0..10_000).map(|n| format!("line {n}\n")).collect();
        std::fs::write(&path, text.concat()).unwrap();
        assert_eq!(last_lines(&path, 2).unwrap(), ["line 9998", "line 9999"]);
        std::fs::write(&path, "only\n").unwrap();
        assert_eq!(last_lines(&path, 2).unwrap(), ["only"]);
        std::fs::write(&path, "").unwrap();
        assert!(last_lines(&path, 2).unwrap().is_empty());
    }

    #[test]
    fn panic_is_returned_instead_of_its_stack_trace() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("log");
        let stack = "\tframe\n".repeat(50);
        std::fs::write(&path, format!("I0101 starting\npanic: unexpected end of JSON input\n\n{stack}"))
            .unwrap();
        assert_eq!(why_it_ended(&path, 2).unwrap(), ["panic: unexpected end of JSON input", ""]);
        let usage = "t stderr F flag provided but not defined: -x\nt stderr F Usage of coredns:\n";
        std::fs::write(&path, usage).unwrap();
        assert_eq!(why_it_ended(&path, 1).unwrap(), ["t stderr F flag provided but not defined: -x"]);
        std::fs::write(&path, "one\ntwo\nthree\n").unwrap();
        assert_eq!(why_it_ended(&path, 2).unwrap(), ["two", "three"]);
    }
}
