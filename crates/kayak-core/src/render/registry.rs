//! Files and variables with which containerd and the kubelet pull images.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::json;

use crate::cluster::Cluster;
use crate::config::RegistrySettings;
use crate::pki::{KeyStore, MissingKey, RegistryKeys, Secret};

/// The file from which the kubelet reads the passwords of registries.
pub const LOGINS: &str = "/var/lib/kubelet/config.json";
/// The configured registries, with one directory for each.
pub const REGISTRIES_DIR: &str = "/etc/kubernetes/containerd/certs.d";
/// Where the agent writes the same, with the cluster's controllers as mirrors.
pub const REGISTRIES_WITH_MIRRORS_DIR: &str = "/run/kayak/registries";
/// The files in [`REGISTRIES_DIR`]. Those of a registry that is no longer configured are emptied.
pub const WRITTEN: &str = "/etc/kubernetes/containerd/registries";
/// The prefix of a second name for each image that a user loaded. Pulling an image again, as `imagePullPolicy: Always` does,
/// replaces its first name, and the label that protects it.
pub const LOADED: &str = "kayak.local/loaded/";
/// Written after images were loaded, to wake the agent.
pub const LOADED_FILE: &str = "/run/kayak/images/loaded";
/// The directory for all registries that have none.
pub const ALL_REGISTRIES: &str = "_default";

/// Returns the files of a node by their paths.
pub(crate) fn files(cluster: &Cluster, keys: &KeyStore) -> Result<BTreeMap<String, String>, MissingKey> {
    let mut files = BTreeMap::new();
    for registry in &cluster.config.registries {
        let directory = format!("{REGISTRIES_DIR}/{}", registry.name);
        let ca = registry.ca.as_ref().map(|_| format!("{directory}/ca.crt"));
        files.insert(format!("{directory}/hosts.toml"), hosts(registry, ca.as_deref()));
        if let Some(path) = ca {
            files.insert(path, known(keys, &registry.name, "CA", |known| known.ca.as_ref())?.clone());
        }
    }
    let written: Vec<_> = files.keys().map(|path| format!("{path}\n")).collect();
    files.insert(WRITTEN.into(), written.concat());
    // Also without any, so that a password is removed.
    files.insert(LOGINS.into(), logins(cluster, keys)?.expose().to_owned());
    Ok(files)
}

/// Returns containerd's `hosts.toml`. containerd tries `server` last, with the settings at the top of the file.
fn hosts(registry: &RegistrySettings, ca: Option<&str>) -> String {
    let ca = ca.map(|path| format!("ca = \"{path}\"\n")).unwrap_or_default();
    let (url, path) = (registry.url(), if registry.has_api_path() { "override_path = true\n" } else { "" });
    let server = match registry.fallback_url() {
        Some(own) => format!("server = \"{own}\"\n{ca}"),
        None => format!("server = \"{url}\"\n{path}"),
    };
    format!("{server}\n[host.\"{url}\"]\ncapabilities = [\"pull\", \"resolve\"]\n{ca}{path}")
}

/// Returns the passwords in the format of Docker's `config.json`.
fn logins(cluster: &Cluster, keys: &KeyStore) -> Result<Secret, MissingKey> {
    let mut auths = serde_json::Map::new();
    for registry in &cluster.config.registries {
        let Some(user) = &registry.username else { continue };
        let password = known(keys, &registry.name, "password", |known| known.password.as_ref())?;
        let login = BASE64.encode(format!("{user}:{}", password.expose()));
        auths.insert(registry.name.clone(), json!({ "auth": login }));
    }
    Ok(Secret::new(json!({ "auths": auths }).to_string()))
}

fn known<'a, T>(
    keys: &'a KeyStore,
    registry: &str,
    what: &str,
    pick: impl Fn(&'a RegistryKeys) -> Option<&'a T>,
) -> Result<&'a T, MissingKey> {
    let found = keys.registries.get(registry).and_then(pick);
    found.ok_or_else(|| MissingKey(format!("{what} of registry {registry}")))
}

/// The value of `config_path` in containerd's configuration. The first directory that has a registry counts; an older
/// agent does not write the first one.
pub(crate) fn config_path() -> String {
    format!("{REGISTRIES_WITH_MIRRORS_DIR}:{REGISTRIES_DIR}")
}

/// Returns the proxy variables of a node's programs. Addresses of the cluster are excluded from the proxy.
pub(crate) fn proxy(cluster: &Cluster) -> BTreeMap<String, String> {
    let network = &cluster.config.network;
    let proxies = [("HTTP_PROXY", &network.proxy.http), ("HTTPS_PROXY", &network.proxy.https)];
    let mut env: BTreeMap<_, _> =
        proxies.into_iter().filter_map(|(name, url)| Some((name.to_owned(), url.clone()?))).collect();
    if env.is_empty() {
        return env;
    }
    let own = ["localhost", "127.0.0.0/8", "::1"].map(str::to_owned).into_iter();
    let ranges = [network.nodes, network.pods, network.services];
    let ranges = ranges.into_iter().flat_map(|ranges| ranges.all().map(|range| range.to_string()));
    let names = [".svc".to_owned(), format!(".{}", network.domain)];
    let except: Vec<_> = own.chain(ranges).chain(names).chain(network.proxy.except.iter().cloned()).collect();
    env.insert("NO_PROXY".into(), except.join(","));
    env
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::resolve;

    const CONFIG: &str = "
registries:
  - name: registry.example.com:5000
    endpoint: https://192.0.2.7:5000
    ca: ca.crt
    username: puller
    passwordFile: password
  - name: mirror.example.com
    endpoint: http://192.0.2.9
network: { proxy: { https: 'http://192.0.2.8:3128', except: [.example.org] } }
";

    fn keys() -> KeyStore {
        let known =
            RegistryKeys { ca: Some("a certificate".into()), password: Some(Secret::new("sesame".into())) };
        KeyStore { registries: [("registry.example.com:5000".into(), known)].into(), ..KeyStore::default() }
    }

    #[test]
    fn files_configure_containerd_and_the_kubelet() {
        let files = files(&resolve(CONFIG).unwrap(), &keys()).unwrap();
        let listed: Vec<_> = files.iter().map(|(path, content)| format!("{path}\n{content}")).collect();
        insta::assert_snapshot!(listed.join("\n"));
    }

    #[test]
    fn mirrors_fall_back_to_the_registry_unless_it_would_get_their_password() {
        let login = "username: a, passwordFile: p";
        let (hub, harbor) = ("https://registry-1.docker.io", "https://harbor.example/v2/hub");
        for (settings, server, host, overridden_paths) in [
            (login.to_owned(), hub, hub, 0),
            (
                "endpoint: 'https://nexus.example/repository/hub'".into(),
                hub,
                "https://nexus.example/repository/hub",
                0,
            ),
            (format!("endpoint: '{harbor}'"), hub, harbor, 1),
            (format!("endpoint: '{harbor}', fallback: false"), harbor, harbor, 2),
            (format!("endpoint: '{harbor}', {login}"), harbor, harbor, 2),
            (format!("endpoint: '{harbor}', {login}, fallback: true"), hub, harbor, 1),
        ] {
            let cluster = resolve(&format!("registries: [{{ name: docker.io, {settings} }}]")).unwrap();
            let file = hosts(&cluster.config.registries[0], None);
            assert!(file.starts_with(&format!("server = \"{server}\"\n")), "{settings}: {file}");
            assert!(file.contains(&format!("[host.\"{host}\"]")), "{settings}: {file}");
            assert_eq!(file.matches("override_path = true").count(), overridden_paths, "{settings}: {file}");
        }
    }

    #[test]
    fn missing_key_is_an_error() {
        let error = files(&resolve(CONFIG).unwrap(), &KeyStore::default()).unwrap_err();
        assert_eq!(error.to_string(), "the key store holds no `CA of registry registry.example.com:5000`");
    }

    #[test]
    fn cluster_addresses_bypass_the_proxy() {
        let env = proxy(&resolve(CONFIG).unwrap());
        assert_eq!(env["HTTPS_PROXY"], "http://192.0.2.8:3128");
        assert_eq!(
            env["NO_PROXY"],
            "localhost,127.0.0.0/8,::1,10.254.0.0/24,10.244.0.0/16,10.96.0.0/16,.svc,.cluster.local,.example.org"
        );
        assert!(!env.contains_key("HTTP_PROXY"));
        assert!(proxy(&resolve("network: { proxy: { except: [a] } }").unwrap()).is_empty());
    }
}
