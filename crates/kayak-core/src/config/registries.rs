//! Image registries, and the proxy on the way to them.

use std::collections::BTreeSet;

use camino::Utf8PathBuf;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Config;
use super::path::Path;
use super::problem::Problem;
use crate::config::image_name::DOCKER_HUB;

/// An image registry that needs a CA, a password or another address.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub struct RegistrySettings {
    /// Host and optional port, as in image names.
    #[schemars(example = "registry.example.com:5000")]
    pub name: String,
    /// URL at which nodes reach the registry, or a mirror of it; it may have a path. Default: `https://` and the name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(example = "https://192.0.2.7:5000")]
    pub endpoint: Option<String>,
    /// Whether nodes try the registry itself when `endpoint` fails or lacks an image. Default: only without `username`,
    /// because the registry would get the password too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(example = false)]
    pub fallback: Option<bool>,
    /// Path of a PEM file with additional CAs for the registry's certificate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", example = "registry-ca.crt")]
    pub ca: Option<Utf8PathBuf>,
    /// User name for pulling images.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(example = &"puller")]
    pub username: Option<String>,
    /// Path of a file with the user's password. kayak copies the password to the nodes, but does not store it in the
    /// cluster's configuration.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>", example = "registry-password")]
    pub password_file: Option<Utf8PathBuf>,
}

impl RegistrySettings {
    pub fn url(&self) -> String {
        self.endpoint.clone().unwrap_or_else(|| self.own_url())
    }

    /// Returns the URL to try after [`Self::url`].
    pub fn fallback_url(&self) -> Option<String> {
        // With the same host, `endpoint` only corrects the scheme or the path.
        let is_other =
            |own: &String| split_url(own).map(|url| url.0) != split_url(&self.url()).map(|url| url.0);
        Some(self.own_url()).filter(|own| self.fallback.unwrap_or(self.username.is_none()) && is_other(own))
    }

    /// Whether the path of [`Self::url`] replaces `/v2`, as that of Harbor's proxy caches does.
    pub fn has_api_path(&self) -> bool {
        split_url(&self.url()).is_some_and(|(_, path)| path.split('/').any(|part| part == "v2"))
    }

    fn own_url(&self) -> String {
        // `https://docker.io` is the web site.
        format!("https://{}", if self.name == DOCKER_HUB { "registry-1.docker.io" } else { &self.name })
    }
}

/// HTTP proxy through which nodes pull images.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", deny_unknown_fields, default)]
pub struct ProxyServer {
    /// Proxy for `https://` addresses, which registries usually have.
    #[schemars(example = "http://192.0.2.8:3128")]
    pub https: Option<String>,
    /// Proxy for `http://` addresses.
    #[schemars(example = "http://192.0.2.8:3128")]
    pub http: Option<String>,
    /// Hosts, domains (`.example.com`) and CIDRs to reach without the proxy. The cluster's own are always included.
    pub except: Vec<String>,
}

/// Validates the registries and the proxy.
pub(super) fn problems(config: &Config, problems: &mut Vec<Problem>) {
    let mut names = BTreeSet::new();
    for (index, registry) in config.registries.iter().enumerate() {
        let path = Path::to("registries").item(index);
        let mut refuse = |field: &str, message: String, hint: &str| {
            problems.push(Problem::new(path.field(field), message, hint));
        };
        let name = &registry.name;
        if !is_authority(name) {
            let hint =
                "write host and port, such as `registry.example.com:5000`; a URL belongs to `endpoint`";
            refuse("name", format!("`{name}` is not the name of a registry"), hint);
        } else if !names.insert(name) {
            refuse(
                "name",
                format!("`{name}` is listed twice"),
                "write all settings of a registry in one item",
            );
        }
        let url = registry.url();
        if registry.endpoint.is_some() && split_url(&url).is_none() {
            let message = format!("`{url}` is not the URL of a registry");
            refuse("endpoint", message, "such as `https://192.0.2.7:5000`");
        }
        let is_plaintext = url.starts_with("http://");
        if is_plaintext && registry.ca.is_some() {
            refuse("ca", format!("`{url}` has no certificate to verify"), "remove `ca`, or use https");
        }
        if is_plaintext && registry.password_file.is_some() {
            let hint = "use https; if the registry has its own CA, set `ca`";
            refuse("passwordFile", format!("`{url}` would send the password unencrypted"), hint);
        }
        match (&registry.username, &registry.password_file) {
            (Some(user), None) => {
                refuse("username", format!("`{user}` has no password"), "set `passwordFile`");
            }
            (None, Some(_)) => refuse("passwordFile", "the password has no user".into(), "set `username`"),
            (Some(user), Some(_)) if user.is_empty() || user.contains(':') => {
                refuse("username", format!("`{user}` is not a user name"), "use a name without a colon");
            }
            _ => {}
        }
    }
    proxy(&config.network.proxy, problems);
}

fn proxy(proxy: &ProxyServer, problems: &mut Vec<Problem>) {
    let path = Path::to("network.proxy");
    for (field, url) in [("https", &proxy.https), ("http", &proxy.http)] {
        let Some(url) = url else { continue };
        if url.contains('@') {
            let hint =
                "let the proxy identify this machine by its address: the cluster stores the configuration";
            // Do not repeat the password.
            let message = "the URL of a proxy cannot contain a password";
            problems.push(Problem::of_name(path.field(field), message, hint));
        } else if !is_url(url) {
            let message = format!("`{url}` is not the URL of a proxy");
            problems.push(Problem::new(path.field(field), message, "such as `http://192.0.2.8:3128`"));
        }
    }
    for (index, host) in proxy.except.iter().enumerate() {
        if host.is_empty() || host.contains([',', ' ', '/']) && host.parse::<ipnet::IpNet>().is_err() {
            let hint = "write a host, a domain such as `.example.com`, or a CIDR such as 192.0.2.0/24";
            let message = format!("`{host}` is not a host, domain or CIDR");
            problems.push(Problem::new(path.field("except").item(index), message, hint));
        }
    }
}

/// Whether a text is an HTTP URL without a path.
fn is_url(text: &str) -> bool {
    split_url(text).is_some_and(|(_, path)| path.is_empty())
}

/// Returns the authority and the path of an HTTP URL. The path needs no escaping in a URL or in TOML.
fn split_url(text: &str) -> Option<(&str, &str)> {
    let rest = text.strip_prefix("https://").or_else(|| text.strip_prefix("http://"))?;
    let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
    let is_path = path.chars().all(|c| c.is_ascii_alphanumeric() || "-_.~/".contains(c));
    (is_authority(authority) && is_path).then_some((authority, path))
}

/// Whether a text is a host with an optional port. Stricter than RFC 3986: the name becomes part of a path.
pub(crate) fn is_authority(text: &str) -> bool {
    let inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '-');
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port)),
        _ => (text, None),
    };
    let is_host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
        Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(inner),
    };
    is_host && port.is_none_or(|port| port.parse::<u16>().is_ok())
}
