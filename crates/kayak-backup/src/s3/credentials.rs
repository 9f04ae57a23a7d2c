//! The credentials file of S3: `NAME=VALUE` lines as in a shell script, or the profiles of `~/.aws/credentials`.

use kayak_core::pki::Secret;
use object_store::aws::AmazonS3ConfigKey as Key;

pub(super) const LONGEST_FILE: usize = 64 << 10;
const DEFAULT_PROFILE: &str = "default";

/// Settings of the AWS command line, rclone and restic that share such files, without `aws_`. The timeouts are kayak's
/// own. All other unknown names are refused: with a mistyped endpoint, the backup would go to Amazon.
const IGNORED: &[&str] = &[
    "account_id",
    "acl",
    "addressing_style",
    "connect_timeout",
    "default_output",
    "env_auth",
    "expiration",
    "max_attempts",
    "max_bandwidth",
    "max_concurrent_requests",
    "max_queue_size",
    "no_check_bucket",
    "output",
    "pager",
    "profile",
    "provider",
    "read_timeout",
    "request_checksum_calculation",
    "response_checksum_validation",
    "retry_mode",
    "s3",
    "s3api",
    "security_token",
    "signature_version",
    "type",
];
const IGNORED_PREFIXES: &[&str] = &["cli_", "http2_", "multipart_", "pool_", "restic_", "x_"];

/// No variant has a value of the file: it may be a secret.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum CredentialsError {
    #[error("S3 needs `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`")]
    NoKeys,
    #[error("the credentials for S3 are longer than {} KiB", LONGEST_FILE >> 10)]
    TooLong,
    #[error("line {0} of the credentials for S3 is no known setting such as `AWS_REGION=…`")]
    Line(usize),
    #[error("line {0} of the credentials for S3 has an unclosed quote, or text after the closing one")]
    Quote(usize),
    #[error("the credentials for S3 have no profile `{name}`, only `{}`", .present.join("`, `"))]
    NoProfile { name: String, present: Vec<String> },
    #[error("the value of `{0}` for S3 has a space or another character that it cannot have")]
    Value(String),
    #[error("`AWS_ENDPOINT_URL` is no URL such as `https://s3.example.com`")]
    Endpoint,
    #[error("`AWS_ENDPOINT_URL` has no TLS, which needs `AWS_ALLOW_HTTP=true`")]
    PlainHttp,
}

/// Returns a file with one profile only, so that the keys of the others reach neither nodes nor backups. Without a name,
/// that is `default` or the only one. A file without profiles stays as it is.
pub fn select_profile(file: &Secret, name: Option<&str>) -> Result<Secret, CredentialsError> {
    let selected = lines_of_profile(file.expose(), name)?;
    if !lines(file.expose()).any(|(_, line)| heading(line).is_some()) {
        return Ok(file.clone());
    }
    // Errors name the lines of the user's file.
    settings(&selected)?;
    Ok(Secret::new(selected.iter().flat_map(|(_, line)| [line, "\n"]).collect()))
}

pub(super) fn parse(file: &Secret) -> Result<Vec<(Key, String)>, CredentialsError> {
    settings(&lines_of_profile(file.expose(), None)?)
}

pub(super) fn from_environment() -> Vec<(Key, String)> {
    let setting = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        let name = name.to_str().filter(|name| name.starts_with("AWS_"))?.to_lowercase();
        let value = value.to_str().map(str::trim).filter(|value| !value.is_empty() && !is_ignored(&name))?;
        Some((name.parse().ok()?, value.to_owned()))
    };
    std::env::vars_os().filter_map(setting).collect()
}

/// Returns the lines that are neither empty nor comments, with their numbers.
fn lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let all = text.trim_start_matches('\u{feff}').lines().flat_map(|line| line.split('\r'));
    (1..).zip(all.map(str::trim)).filter(|(_, line)| !line.is_empty() && !line.starts_with(['#', ';']))
}

/// Returns the name in `[NAME]`, or in `[profile NAME]` as `~/.aws/config` has it.
fn heading(line: &str) -> Option<&str> {
    let name = without_comment(line).strip_prefix('[')?.strip_suffix(']')?.trim();
    Some(name.strip_prefix("profile ").unwrap_or(name).trim())
}

/// Lines above the first heading belong to every profile.
fn lines_of_profile<'a>(
    text: &'a str,
    name: Option<&str>,
) -> Result<Vec<(usize, &'a str)>, CredentialsError> {
    if text.len() > LONGEST_FILE {
        return Err(CredentialsError::TooLong);
    }
    let mut present: Vec<_> = lines(text).filter_map(|(_, line)| heading(line)).collect();
    present.sort_unstable();
    present.dedup();
    let name = name.unwrap_or(if let [only] = present[..] { only } else { DEFAULT_PROFILE });
    if !present.is_empty() && !present.contains(&name) {
        let present = present.iter().map(|name| name.escape_debug().to_string()).collect();
        return Err(CredentialsError::NoProfile { name: name.into(), present });
    }
    let (mut selected, mut is_selected) = (Vec::new(), true);
    for (number, line) in lines(text) {
        match heading(line) {
            Some(profile) => is_selected = profile == name,
            None if is_selected => selected.push((number, line)),
            None => {}
        }
    }
    Ok(selected)
}

fn settings(lines: &[(usize, &str)]) -> Result<Vec<(Key, String)>, CredentialsError> {
    let mut settings = Vec::new();
    for &(number, line) in lines {
        let (name, value) = line.split_once(['=', ':']).ok_or(CredentialsError::Line(number))?;
        let name = name.trim().to_lowercase();
        let name =
            name.strip_prefix("export").filter(|rest| rest.starts_with([' ', '\t'])).unwrap_or(&name).trim();
        if is_ignored(name) {
            continue;
        }
        let key = name.parse().map_err(|_| CredentialsError::Line(number))?;
        let value = unquoted(value).ok_or(CredentialsError::Quote(number))?;
        if !value.is_empty() {
            settings.push((key, value.to_owned()));
        }
    }
    Ok(settings)
}

fn is_ignored(name: &str) -> bool {
    let name = name.strip_prefix("aws_").unwrap_or(name);
    IGNORED.contains(&name) || IGNORED_PREFIXES.iter().any(|prefix| name.starts_with(prefix))
}

fn unquoted(value: &str) -> Option<&str> {
    let Some(quote) = value.trim().chars().next().filter(|first| matches!(first, '"' | '\'')) else {
        return Some(without_comment(value));
    };
    let (inside, rest) = value.trim().strip_prefix(quote)?.split_once(quote)?;
    (rest.is_empty() || rest.trim_start().starts_with(['#', ';'])).then_some(inside)
}

/// A comment needs a space before it: a password may contain `#`.
fn without_comment(text: &str) -> &str {
    let is_comment = |at: &usize| text[..*at].ends_with(char::is_whitespace);
    let start = text.match_indices(['#', ';']).map(|(at, _)| at).find(is_comment);
    text[..start.unwrap_or(text.len())].trim()
}

#[cfg(test)]
mod tests;
