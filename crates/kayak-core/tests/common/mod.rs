//! A cluster with placeholders for keys. Rendering and planning do not parse them.

use std::net::IpAddr;

use kayak_core::cluster::{Cluster, Images, MachineFacts};
use kayak_core::config::Config;
use kayak_core::pki::{Authority, KeyStore, Pair, Secret, certificates};
use kayak_core::render::assets::Assets;

pub(crate) fn cluster(yaml: &str) -> Cluster {
    let config = Config::parse(yaml).unwrap();
    let tag = config.kubernetes.as_deref().unwrap_or("1");
    let images = Images::of("v1.36.3", |name| Ok::<_, ()>(format!("kayak.local/{name}:v{tag}"))).unwrap();
    let interface = |name: &str, addresses: [&str; 2]| {
        (name.to_owned(), addresses.map(|own| own.parse::<IpAddr>().unwrap().into()).into())
    };
    let machine = MachineFacts {
        nameservers: ["192.0.2.53", "127.0.0.53"].map(|address| address.parse().unwrap()).into(),
        interfaces: [
            interface("tun0", ["10.8.0.1", "fd00:8::1"]),
            interface("tun1", ["10.9.0.1", "fd00:9::1"]),
        ]
        .into(),
        ca_bundle: Some("/etc/ssl/cert.pem".into()),
        ..MachineFacts::default()
    };
    Cluster::resolve(config, yaml, images, &machine).unwrap()
}

pub(crate) fn keys(cluster: &Cluster) -> KeyStore {
    let pair = |id: &str| Pair {
        certificate: format!("CERTIFICATE {id}\n"),
        key: Secret::new(format!("PRIVATE KEY {id}\n")),
    };
    let leaves = certificates(cluster).into_iter().map(|spec| spec.id);
    let ids = Authority::ALL.map(|a| a.id().to_owned()).into_iter().chain(leaves);
    KeyStore {
        pairs: ids.map(|id| (id.clone(), pair(&id))).collect(),
        service_account: Some(pair("service-account")),
        encryption_key: Some(Secret::new("ENCRYPTION KEY".into())),
        ..KeyStore::default()
    }
}

pub(crate) fn assets(yaml: &str) -> Assets {
    let cluster = cluster(yaml);
    Assets::render(&cluster, &keys(&cluster)).unwrap()
}
