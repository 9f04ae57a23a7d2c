//! Kubeconfig files.

pub mod entry;
pub mod files;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use serde_json::{Value, json};

use crate::base::paths::token_file;
use crate::base::ports::API_PORT;
use crate::cluster::{Cluster, Node};
use crate::object::to_yaml;
use crate::pki::{API_SERVER_NAME, Authority, KeyStore, MissingKey, Pair, Secret};

/// Renders a kubeconfig for a bootstrap token. The certificate is verified by a name that all API servers have, because
/// the address may be a load balancer's that is not in the certificate.
pub fn with_token(server: &str, ca: &str, token: &Secret) -> Secret {
    let cluster = json!({
        "server": server,
        "certificate-authority-data": BASE64.encode(ca),
        "tls-server-name": API_SERVER_NAME,
    });
    Secret::new(to_yaml(&json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": "joined", "cluster": cluster }],
        "users": [{ "name": "joining", "user": { "token": token.expose() } }],
        "contexts": [{ "name": "joining", "context": { "cluster": "joined", "user": "joining" } }],
        "current-context": "joining",
    })))
}

fn embedded_user(pair: &Pair) -> Value {
    json!({
        "client-certificate-data": BASE64.encode(&pair.certificate),
        "client-key-data": BASE64.encode(pair.key.expose()),
    })
}

/// Renders the kubeconfig of an administrator, `admin` or `super-admin`. It has an additional context for each
/// control-plane node, for the case that the usual address of the API is not reachable.
pub fn administrator(cluster: &Cluster, keys: &KeyStore, id: &str) -> Result<Secret, MissingKey> {
    // A machine that joined has only the identity of its node.
    let own = cluster.nodes.first().filter(|_| cluster.joined.is_some());
    let id = own.map_or_else(|| id.to_owned(), |node| format!("{}-kubelet", node.name));
    let id = id.as_str();
    let pair = keys.pair(id)?;
    // Its node knows the present controllers; those that it joined may be gone.
    let usual = if own.is_some() { Cluster::local_api_url() } else { cluster.api_url() };
    let mut file = kubeconfig(cluster, &usual, keys, id, &embedded_user(pair))?;
    if cluster.config.join {
        // The certificate does not have the addresses of controllers that joined.
        file["clusters"][0]["cluster"]["tls-server-name"] = json!(API_SERVER_NAME);
    }
    let user = file["users"][0]["name"].clone();
    let server = |node: &Node| format!("https://{}", node.at(API_PORT));
    let controllers: Vec<_> = cluster.all_controllers().collect();
    let is_needed = |node: &Node| controllers.len() > 1 || server(node) != usual;
    for node in controllers.iter().filter(|node| is_needed(node)) {
        let name = format!("{}-{}", cluster.name(), node.name);
        let mut entry = file["clusters"][0].clone();
        entry["name"] = json!(name);
        entry["cluster"]["server"] = json!(server(node));
        let context = json!({ "name": format!("{id}@{name}"), "context": { "cluster": name, "user": user } });
        for (list, item) in [("clusters", entry), ("contexts", context)] {
            file[list].as_array_mut().into_iter().for_each(|items| items.push(item.clone()));
        }
    }
    Ok(Secret::new(to_yaml(&file)))
}

/// Renders the kubeconfig for a component's service account. It refers to the token file, which the kubelet renews, and
/// contains no secret.
pub fn of_account(cluster: &Cluster, keys: &KeyStore, component: &str) -> Result<String, MissingKey> {
    let user = json!({ "tokenFile": token_file(component) });
    Ok(to_yaml(&kubeconfig(cluster, &Cluster::local_api_url(), keys, component, &user)?))
}

/// Renders a kubeconfig that refers to the files of the client certificate and its key, which are renewed.
pub fn with_files(
    cluster: &Cluster,
    keys: &KeyStore,
    id: &str,
    [certificate, key]: &[String; 2],
) -> Result<String, MissingKey> {
    let user = json!({ "client-certificate": certificate, "client-key": key });
    Ok(to_yaml(&kubeconfig(cluster, &Cluster::local_api_url(), keys, id, &user)?))
}

fn kubeconfig(
    cluster: &Cluster,
    server: &str,
    keys: &KeyStore,
    id: &str,
    user: &Value,
) -> Result<Value, MissingKey> {
    let ca = BASE64.encode(keys.ca(Authority::Kubernetes)?);
    let cluster = cluster.name();
    let context = format!("{id}@{cluster}");
    Ok(json!({
        "apiVersion": "v1",
        "kind": "Config",
        "clusters": [{ "name": cluster, "cluster": { "server": server, "certificate-authority-data": ca } }],
        "users": [{ "name": context, "user": user }],
        "contexts": [{ "name": context, "context": { "cluster": cluster, "user": context } }],
        "current-context": context,
    }))
}
