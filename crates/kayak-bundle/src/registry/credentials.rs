//! Credentials as `docker login` stores them: in `config.json`, or with a credential helper that the file names.

use std::env;

use camino::{Utf8Path, Utf8PathBuf};
use docker_credential::{CredentialRetrievalError, DockerCredential, get_credential_from_reader};
use oci_client::secrets::RegistryAuth;

use super::RegistryError;
use crate::files;

/// The answer of every credential helper that has no entry for a registry.
const NOT_FOUND: &str = "credentials not found";

pub(super) fn find(registry: &str, file: Option<&Utf8Path>) -> Result<RegistryAuth, RegistryError> {
    let Some(file) = file.map(Utf8Path::to_owned).or_else(docker_config) else {
        return Ok(RegistryAuth::Anonymous);
    };
    let registry = registry.to_owned();
    match get_credential_from_reader(files::read(&file)?.as_slice(), &registry) {
        Ok(DockerCredential::UsernamePassword(user, password)) => Ok(RegistryAuth::Basic(user, password)),
        Ok(DockerCredential::IdentityToken(_)) => Err(RegistryError::IdentityToken { registry, file }),
        Err(CredentialRetrievalError::NoCredentialConfigured) => Ok(RegistryAuth::Anonymous),
        Err(CredentialRetrievalError::HelperFailure { stdout, .. }) if stdout.contains(NOT_FOUND) => {
            Ok(RegistryAuth::Anonymous)
        }
        Err(source) => Err(RegistryError::Credentials { registry, file, source: Box::new(source) }),
    }
}

fn docker_config() -> Option<Utf8PathBuf> {
    let variable = |name| env::var(name).ok().filter(|value| !value.is_empty()).map(Utf8PathBuf::from);
    let directory = variable("DOCKER_CONFIG").or_else(|| Some(variable("HOME")?.join(".docker")))?;
    Some(directory.join("config.json")).filter(|file| file.exists())
}
