//! The names under which the kubelet looks for images (`ParseDockerRef` of `github.com/distribution/reference`).

use crate::config::is_authority;

pub const DOCKER_HUB: &str = "docker.io";
const LONGEST_REPOSITORY: usize = 255;
const LONGEST_TAG: usize = 128;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{}` is no image name such as `example/web:1`", .0.escape_debug())]
pub struct NotAnImageName(String);

/// Completes a name: `web` is `docker.io/library/web:latest`. A digest replaces the tag.
pub fn normalize(name: &str) -> Result<String, NotAnImageName> {
    let (rest, digest) = name.split_once('@').map_or((name, None), |(rest, digest)| (rest, Some(digest)));
    let (repository, tag) =
        rest.rsplit_once(':').filter(|(_, tag)| !tag.contains('/')).unwrap_or((rest, "latest"));
    let is_registry = |first: &str| {
        first == "localhost" || first.contains(|c: char| ".:".contains(c) || c.is_ascii_uppercase())
    };
    let (registry, path) = repository
        .split_once('/')
        .filter(|(first, _)| is_registry(first))
        .unwrap_or((DOCKER_HUB, repository));
    let registry = if registry == "index.docker.io" { DOCKER_HUB } else { registry };
    let library = if registry == DOCKER_HUB && !path.contains('/') { "library/" } else { "" };
    let is_valid = is_authority(registry)
        && path.len() <= LONGEST_REPOSITORY
        && path.split('/').all(is_path_component)
        && is_tag(tag)
        && digest.is_none_or(|digest| digest.strip_prefix("sha256:").is_some_and(is_image_id))
        && !is_image_id(name);
    if !is_valid {
        return Err(NotAnImageName(name.into()));
    }
    let version = digest.map_or_else(|| format!(":{tag}"), |digest| format!("@{digest}"));
    Ok(format!("{registry}/{library}{path}{version}"))
}

fn is_path_component(text: &str) -> bool {
    let is_letter = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit();
    let is_separator = |text: &str| matches!(text, "." | "_" | "__") || text.bytes().all(|byte| byte == b'-');
    text.starts_with(is_letter) && text.ends_with(is_letter) && text.split(is_letter).all(is_separator)
}

fn is_tag(text: &str) -> bool {
    (1..=LONGEST_TAG).contains(&text.len())
        && !text.starts_with(['.', '-'])
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_.-".contains(c))
}

fn is_image_id(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_completed_as_by_the_kubelet() {
        let digest = format!("sha256:{}", "0".repeat(64));
        for (name, full) in [
            ("web", "docker.io/library/web:latest"),
            ("example/web:1", "docker.io/example/web:1"),
            ("index.docker.io/web:1", "docker.io/library/web:1"),
            ("web.example:1", "docker.io/library/web.example:1"),
            ("localhost/a__b--c", "localhost/a__b--c:latest"),
            ("nas:5000/web", "nas:5000/web:latest"),
            ("[fd00::1]:5000/web:V1.0", "[fd00::1]:5000/web:V1.0"),
            (&format!("web:1@{digest}"), &format!("docker.io/library/web@{digest}")),
        ] {
            assert_eq!(normalize(name).as_deref(), Ok(full));
            assert_eq!(normalize(full).as_deref(), Ok(full));
        }
    }

    #[test]
    fn names_that_no_pod_can_have_are_refused() {
        for name in [
            "",
            "Web",
            "web:",
            "web:-1",
            "a//b",
            "a..b",
            "-a",
            "a b",
            "https://a/b",
            "web@1",
            &"a".repeat(64),
        ] {
            assert!(normalize(name).is_err(), "{name}");
        }
    }
}
