//! Credentials as `docker login` stores them: in `config.json`, or with a credential helper that the file names.

use std::env;

use camino::{Utf8Path, Utf8PathBuf};
use docker_credential::{CredentialRetrievalError, DockerCredential, get_credential_from_reader};

use super::{Reference, RegistryError};
use crate::files;

/// The answer of every credential helper that has no entry for a registry.
const NOT_FOUND: &str = "credentials not found";
/// The names under which Docker and Podman store a login for Docker Hub.
const DOCKER_HUB: [&str; 2] = ["https://index.docker.io/v1/", "docker.io"];

#[derive(Clone)]
pub struct Login {
    pub(super) user: String,
    pub(super) password: String,
}

impl Login {
    /// Looks for the registry of `reference` in a file in the format of Docker's `config.json`.
    pub fn find(reference: &Reference, file: &Utf8Path) -> Result<Option<Self>, RegistryError> {
        let (content, registry) = (files::read(file)?, reference.0.registry());
        let is_hub = matches!(registry, "docker.io" | "index.docker.io" | "registry-1.docker.io");
        for name in if is_hub { DOCKER_HUB.to_vec() } else { vec![registry] } {
            let (registry, file) = (registry.to_owned(), file.to_owned());
            match get_credential_from_reader(content.as_slice(), name) {
                Ok(DockerCredential::UsernamePassword(user, password)) => {
                    return Ok(Some(Self { user, password }));
                }
                Ok(DockerCredential::IdentityToken(_)) => {
                    return Err(RegistryError::IdentityToken { registry, file });
                }
                Err(CredentialRetrievalError::NoCredentialConfigured) => {}
                Err(CredentialRetrievalError::HelperFailure { stdout, .. }) if stdout.contains(NOT_FOUND) => {
                }
                Err(source) => {
                    return Err(RegistryError::Credentials { registry, file, source: Box::new(source) });
                }
            }
        }
        Ok(None)
    }
}

/// Returns the file that `docker` would read in this process, if it exists.
pub fn docker_config() -> Option<Utf8PathBuf> {
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty()).map(Utf8PathBuf::from);
    let directory = variable("DOCKER_CONFIG").or_else(|| Some(variable("HOME")?.join(".docker")))?;
    Some(directory.join("config.json")).filter(|file| file.exists())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn login_for_docker_hub_is_found_under_each_of_its_names() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let find = |config: &str| {
            std::fs::write(&file, config).unwrap();
            Login::find(&"docker.io/anna/bundle:v1".parse().unwrap(), file.path().try_into().unwrap())
        };
        for name in DOCKER_HUB {
            let login = find(&format!(r#"{{ "auths": {{ "{name}": {{ "auth": "YW5uYTp4" }} }} }}"#));
            assert_eq!(login.unwrap().unwrap().user, "anna", "{name}");
            let helper = find(&format!(r#"{{ "credHelpers": {{ "{name}": "kayak-absent" }} }}"#));
            assert!(matches!(helper, Err(RegistryError::Credentials { .. })), "{name}: the helper is asked");
        }
        assert!(find(r#"{ "auths": { "ghcr.io": { "auth": "YW5uYTp4" } } }"#).unwrap().is_none());
    }
}
