//! Spaces that YAML misreads: no-break spaces, which come with text from web pages, tabs, and missing ones.

use super::finding::{Finding, Place};

/// Returns the text with ordinary spaces in place of others, and a finding for each line that had some. Comments and quoted
/// strings stay as they are.
pub(super) fn replace_unusual(text: &str) -> (String, Vec<Finding>) {
    let (mut replaced, mut findings) = (String::new(), Vec::new());
    for (index, line) in text.lines().enumerate() {
        let (mut closing, mut before, mut first) = (None, ' ', None);
        for (column, letter) in line.chars().enumerate() {
            let is_unusual = closing.is_none() && letter.is_whitespace() && !letter.is_ascii();
            let begins_value = before.is_whitespace() || "[{,".contains(before);
            closing = match (closing, letter) {
                (None, '#') if before.is_whitespace() => Some('\n'),
                (None, '"' | '\'') if begins_value => Some(letter),
                _ => closing.filter(|closing| *closing != letter),
            };
            first = first.or(is_unusual.then_some((column, letter)));
            replaced.push(if is_unusual { ' ' } else { letter });
            before = letter;
        }
        replaced.push('\n');
        findings.extend(first.map(|(column, letter)| {
            let name =
                if matches!(letter, '\u{a0}' | '\u{202f}') { "a no-break space" } else { "a special space" };
            let message =
                format!("this is {name} (U+{:04X}), which YAML does not take for a space", u32::from(letter));
            let place = Place { line: index + 1, column: column + 1, length: 1, text: line.to_owned() };
            Finding {
                place: Some(place),
                ..Finding::new("", message).hint("replace each one in this line with an ordinary space")
            }
        }));
    }
    (replaced, findings)
}

/// Returns a hint for a line that YAML does not read as a setting.
pub(super) fn hint(line: &str) -> Option<String> {
    let content = line.trim_start();
    if line[..line.len() - content.len()].contains('\t') {
        return Some("indent with spaces, not with tabs".into());
    }
    let (name, value) = content.split_once([':', '='])?;
    let is_name =
        |name: &str| !name.is_empty() && name.chars().all(|it| it.is_ascii_alphanumeric() || it == '-');
    let is_setting = content[name.len()..].starts_with(": ") || value.is_empty();
    (is_name(name.trim_end()) && !is_setting)
        .then(|| format!("write a colon and a space: `{}: {}`", name.trim_end(), value.trim()))
}
