use super::*;
use std::collections::BTreeSet;

use camino::Utf8Path;
use kayak_core::cluster::{Images, MachineFacts};
use kayak_core::config::Config;
use kayak_core::pki::{RotationStep, pem_blocks};
use kayak_core::render::assets::{Assets, Content};
use kayak_core::render::user::User;

fn cluster(yaml: &str) -> Cluster {
    let images = Images::of("v1.36.3", |name| Ok::<_, ()>(name.into())).unwrap();
    Cluster::resolve(Config::parse(yaml).unwrap(), yaml, images, &MachineFacts::default()).unwrap()
}

fn reasons(id: &str, reason: &str) -> BTreeMap<String, String> {
    BTreeMap::from([(id.to_owned(), reason.to_owned())])
}

#[test]
fn complete_store_is_not_changed() {
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    let first = ensure(&mut store, &cluster(""), &BTreeMap::new(), now).unwrap();
    assert_eq!(first.len(), certificates(&cluster("")).len() + 5);
    assert!(ensure(&mut store, &cluster(""), &BTreeMap::new(), now).unwrap().is_empty());
}

#[test]
fn only_changed_and_expiring_certificates_are_reissued() {
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    ensure(&mut store, &cluster(""), &BTreeMap::new(), now).unwrap();
    let named = cluster("api:\n  extraNames: [k.example]\n  extraAddresses: [192.0.2.9]\n");
    let issued = ensure(&mut store, &named, &BTreeMap::new(), now).unwrap();
    assert_eq!(issued, reasons("kube-apiserver", "its names or addresses changed"));
    let later = now + Duration::days(320);
    let renewed = ensure(&mut store, &named, &BTreeMap::new(), later).unwrap();
    assert!(renewed.values().all(|reason| reason == "it expires"));
    assert_eq!(renewed.len(), certificates(&named).len(), "leaves, not CAs");
}

#[test]
fn certificate_that_does_not_match_its_key_is_reissued() {
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    ensure(&mut store, &cluster(""), &BTreeMap::new(), now).unwrap();
    let other = store.pairs["kube-scheduler"].key.clone();
    store.pairs.get_mut("admin").unwrap().key = other;
    let issued = ensure(&mut store, &cluster(""), &BTreeMap::new(), now).unwrap();
    assert_eq!(issued, reasons("admin", "it does not match its key"));
}

#[test]
fn given_ca_reissues_all_its_certificates() {
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    ensure(&mut store, &cluster(""), &BTreeMap::new(), now).unwrap();
    let own = new_ca(Authority::Kubernetes, now).unwrap();
    let given = BTreeMap::from([(Authority::Kubernetes, own.clone())]);
    let issued = ensure(&mut store, &cluster(""), &given, now).unwrap();
    let below = certificates(&cluster("")).iter().filter(|c| c.authority == Authority::Kubernetes).count();
    assert_eq!(issued.len(), below);
    assert_eq!(store.ca(Authority::Kubernetes).unwrap(), own.certificate);
}

#[test]
fn given_ca_may_have_an_rsa_key() {
    let key = KeyPair::generate_for(&rcgen::PKCS_RSA_SHA256).unwrap();
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    let own =
        Pair { certificate: params.self_signed(&key).unwrap().pem(), key: Secret::new(key.serialize_pem()) };
    let given = BTreeMap::from([(Authority::Kubernetes, own)]);
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    ensure(&mut store, &cluster(""), &given, now).unwrap();
    assert!(ensure(&mut store, &cluster(""), &given, now).unwrap().is_empty(), "its leaves fit");
}

#[test]
fn certificate_of_a_person_has_all_groups_and_expires_with_the_ca() {
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    ensure(&mut store, &cluster(""), &BTreeMap::new(), now).unwrap();
    let groups = ["developers", "on call", "web"].map(str::to_owned);
    let anna = User { name: "anna".into(), groups: groups.into(), role: None, namespace: None };
    let spec = anna.certificate();
    let (pair, end) = issue(&spec, &store, now, Duration::days(90)).unwrap();
    assert_eq!(mismatch(&pair, &spec, store.pair("ca").unwrap(), now), None);
    assert!((now + Duration::days(90) - end) < Duration::seconds(1));
    let (_, end) = issue(&spec, &store, now, Duration::days(100 * 365)).unwrap();
    assert!((now + Duration::days(CA_DAYS.into()) - end) < Duration::seconds(1), "{end}");
    let late = issue(&spec, &store, now + Duration::days(5000), Duration::days(1));
    assert!(matches!(late, Err(KeyError::Expired(_))));
}

#[test]
fn server_names_are_the_alternative_names() {
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    let cluster = cluster("api:\n  extraNames: [k.example]\n  extraAddresses: [192.0.2.9]\n");
    ensure(&mut store, &cluster, &BTreeMap::new(), now).unwrap();
    let names = server_names(&store.pair("kube-apiserver").unwrap().certificate);
    for name in ["k.example", "192.0.2.9", "localhost", "controller-0"] {
        assert!(names.iter().any(|known| known == name), "{names:?}");
    }
    assert!(server_names("no certificate").is_empty());
}

#[test]
fn given_ca_with_another_ones_key_is_refused() {
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    let (a, b) = (new_ca(Authority::Etcd, now).unwrap(), new_ca(Authority::Etcd, now).unwrap());
    let mixed = Pair { certificate: a.certificate, key: b.key };
    let given = BTreeMap::from([(Authority::Etcd, mixed)]);
    assert!(matches!(ensure(&mut store, &cluster(""), &given, now), Err(KeyError::NotACa(_))));
}

/// Asserts that a certificate is new, and otherwise as specified.
fn assert_renewed(pair: &Pair, id: &str, store: &KeyStore, later: OffsetDateTime) {
    let spec = certificates(&cluster("")).into_iter().find(|spec| spec.id == id).unwrap();
    assert_ne!(pair.certificate, store.pairs[id].certificate, "{id}");
    assert_eq!(mismatch(pair, &spec, store.pair(spec.authority.id()).unwrap(), later), None, "{id}");
}

#[test]
fn expired_and_named_certificates_of_assets_are_renewed_without_other_changes() {
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    ensure(&mut store, &cluster(""), &BTreeMap::new(), now).unwrap();
    let rendered = Assets::render(&cluster(""), &store).unwrap();
    let mut assets = rendered.clone();
    assert!(renew(&mut assets, &BTreeSet::new(), now).unwrap().is_empty());
    assert!(assets == rendered);
    let issued = renew(&mut assets, &["kube-scheduler".to_owned()].into(), now).unwrap();
    assert_eq!(issued, reasons("kube-scheduler", "you renew it"));
    let later = now + Duration::days(400);
    assert_eq!(renew(&mut assets, &BTreeSet::new(), later).unwrap().len(), certificates(&cluster("")).len());
    for id in renewable(&rendered) {
        let text = |kind: &str| match &assets.files[&format!("tls/{id}.{kind}")] {
            Content::File(text) => String::from_utf8(text.clone()).unwrap(),
            Content::Link(_) => panic!("a link"),
        };
        assert_renewed(&Pair { certificate: text("crt"), key: Secret::new(text("key")) }, &id, &store, later);
    }
    assert!(assets.rendered().edited(&assets.files).is_empty());
    assert!(assets.objects().unwrap() == rendered.objects().unwrap(), "nothing is rolled out");
    assert!(assets.kubeconfig() != rendered.kubeconfig(), "it contains a certificate");
}

#[test]
fn controller_renews_the_certificates_on_its_disk() {
    let (mut store, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    ensure(&mut store, &cluster(""), &BTreeMap::new(), now).unwrap();
    let root = tempfile::tempdir().unwrap();
    let root = Utf8Path::from_path(root.path()).unwrap();
    assert!(renew_in_node(root, now).unwrap().is_empty(), "a worker has no CA");
    let files = Assets::render(&cluster(""), &store).unwrap();
    for (path, content) in files.node_files("controller-0") {
        let path = path.trim_start_matches('/').to_owned();
        crate::store::asset_dir::Write { path, content: Some(content.clone()) }.carry_out(root).unwrap();
    }
    assert!(renew_in_node(root, now).unwrap().is_empty());
    let kubelet = |paths: &[camino::Utf8PathBuf]| {
        paths.iter().any(|path| path.as_str().contains("kubelet-client-current"))
    };
    let renewed = renew_in_node(root, now + Duration::days(300)).unwrap();
    assert!(!kubelet(&renewed), "the kubelet renews it");
    let later = now + Duration::days(400);
    assert!(kubelet(&renew_in_node(root, later).unwrap()));
    let read = |path: &str| fs_err::read_to_string(root.join("etc/kubernetes/static").join(path)).unwrap();
    for (stem, id) in [
        ("kube-apiserver/tls", "kube-apiserver"),
        ("kube-apiserver/front-proxy-client", "front-proxy-client"),
        ("kube-scheduler/client", "kube-scheduler"),
        ("etcd/peer", "controller-0-etcd-peer"),
        ("agent/client", "controller-0-agent"),
    ] {
        let pair = Pair {
            certificate: read(&format!("{stem}.crt")),
            key: Secret::new(read(&format!("{stem}.key"))),
        };
        assert_renewed(&pair, id, &store, now + Duration::days(310));
    }
    assert!(read("kube-apiserver/tls.crt").ends_with(store.ca(Authority::Kubernetes).unwrap()));
    let current = root.join("var/lib/kubelet/pki/kubelet-client-current.pem");
    assert!(current.is_symlink());
    let text = fs_err::read_to_string(current).unwrap();
    let (certificate, key) = text.split_at(text.find("-----BEGIN PRIVATE KEY").unwrap());
    let pair = Pair { certificate: certificate.into(), key: Secret::new(key.into()) };
    assert_renewed(&pair, "controller-0-kubelet", &store, later);
}

/// Asserts that components with the keys before and after a step accept each other's certificates, tokens and Secrets.
fn assert_overlap(before: &KeyStore, after: &KeyStore) {
    for (keys, others) in [(before, after), (after, before)] {
        for spec in certificates(&cluster("")) {
            let cas = pem_blocks(others.ca(spec.authority).unwrap());
            let trusts = |ca: &String| is_signed_by(&keys.pairs[&spec.id].certificate, ca);
            assert!(cas.iter().any(trusts), "{}", spec.id);
        }
        let [signing, verifying] =
            [keys, others].map(|keys| pem_blocks(&keys.service_account().unwrap().certificate));
        assert!(verifying.contains(&signing[0]));
        let [encrypting, decrypting] = [keys, others].map(|keys| keys.encryption_key().unwrap().expose());
        assert!(decrypting.lines().any(|key| Some(key) == encrypting.lines().next()));
    }
}

/// Interrupts the rotation after each number of files.
#[test]
fn rotation_replaces_all_keys_wherever_it_is_interrupted() {
    let (mut old, now) = (KeyStore::default(), OffsetDateTime::now_utc());
    ensure(&mut old, &cluster(""), &BTreeMap::new(), now).unwrap();
    for files in 0..45 {
        let directory = tempfile::tempdir().unwrap();
        let directory = Utf8Path::from_path(directory.path()).unwrap();
        let read = || crate::store::asset_dir::read_keys(directory).unwrap();
        let write = |keys: &KeyStore| {
            crate::store::asset_dir::write(directory, &Assets::render(&cluster(""), keys).unwrap()).unwrap();
        };
        write(&old);
        let mut left = files;
        for step in RotationStep::ALL {
            let (before, mut keys) = (read(), read());
            rotate(&mut keys, step, now).unwrap();
            let mut writes =
                crate::store::asset_dir::writes(directory, &Assets::render(&cluster(""), &keys).unwrap())
                    .unwrap();
            writes.retain(|write| write.path.starts_with("tls/"));
            writes.iter().take(left).for_each(|write| write.carry_out(directory).unwrap());
            left = left.checked_sub(writes.len()).unwrap_or(usize::MAX);
            let mut keys = read();
            rotate(&mut keys, step, now).unwrap();
            let issued = ensure(&mut keys, &cluster(""), &BTreeMap::new(), now).unwrap();
            let expected = if step == RotationStep::Issue { certificates(&cluster("")).len() } else { 0 };
            assert_eq!(issued.len(), expected, "{step:?} after {files} files");
            assert_overlap(&before, &keys);
            write(&keys);
        }
        let new = read();
        assert!(new.pairs.keys().eq(old.pairs.keys()));
        for ca in Authority::ALL {
            assert_eq!(pem_blocks(new.ca(ca).unwrap()).len(), 1);
            assert!(!new.ca(ca).unwrap().contains(old.ca(ca).unwrap()));
        }
        let [before, after] = [&old, &new].map(|keys| keys.service_account().unwrap());
        assert!(before.key != after.key && pem_blocks(&after.certificate).len() == 1);
        assert!(!new.encryption_key().unwrap().expose().contains(old.encryption_key().unwrap().expose()));
    }
}
