//! Certificates are renewed while clients continue, and after they expired.

use std::collections::BTreeSet;
use std::process::Command;

use camino::Utf8PathBuf;
use kayak_core::pki::is_root;
use kayak_core::render::assets::Content;
use kayak_engine::store::{asset_dir, keystore};
use time::{Duration, OffsetDateTime};

use crate::cluster::{Cluster, empty_directory, eventually, expect, show, succeed};
use crate::writer::without_failed_requests;

pub fn renewed_certificates_are_used_without_restarts(cluster: &Cluster) {
    let mut started = cluster.containers_started();
    cluster.expect(0, &["certs", "renew"], &["kube-apiserver", "controller-0-etcd-peer"]);
    eventually("the API server's new certificate", || {
        let fetch =
            format!("openssl s_client -connect {} </dev/null 2>/dev/null | openssl x509", cluster.api());
        let served = succeed(Command::new("sh").args(["-c", &fetch]));
        let issued = std::fs::read_to_string(cluster.assets().join("tls/kube-apiserver.crt")).unwrap();
        if served.trim() == issued.trim() { Ok(()) } else { Err(served) }
    });
    cluster.assert_plan_is_empty();
    let now = cluster.containers_started();
    // An API server of an earlier rollout may have ended meanwhile.
    started.retain(|pod, _| now.contains_key(pod));
    assert_eq!(now, started);
    cluster.expect(2, &["certs", "renew", "ca"], &["`ca` is no certificate that this command renews"]);
}

pub fn cluster_resumes_after_its_certificates_expired(cluster: &Cluster) {
    cluster.kayak(&["stop"]);
    let directory = Utf8PathBuf::try_from(cluster.assets()).unwrap();
    let mut assets = asset_dir::read(&directory).unwrap();
    let ids = asset_dir::read_keys(&directory).unwrap().pairs.into_keys().filter(|id| !is_root(id));
    let long_ago = OffsetDateTime::now_utc() - Duration::days(760);
    keystore::renew(&mut assets, &ids.collect::<BTreeSet<_>>(), long_ago).unwrap();
    asset_dir::write(&directory, &assets).unwrap();
    for node in &assets.cluster.nodes {
        for (path, content) in assets.node_files(&node.name) {
            let path = path.replacen("/etc/kubernetes/", "etc-kubernetes/", 1);
            let path = cluster.directory().join("nodes").join(&node.name).join(path.trim_start_matches('/'));
            if let Content::File(text) = content {
                std::fs::write(path, text).unwrap();
            }
        }
    }
    let list = show(&cluster.command(&["certs"]).output().unwrap());
    assert!(
        list.lines().any(|line| line.starts_with("kube-apiserver ") && line.contains("(expired)")),
        "{list}"
    );
    cluster.kayak(&["resume"]);
    cluster.kubectl(&["wait", "--for=condition=Ready", "node", "--all", "--timeout=60s"]);
    cluster.assert_plan_is_empty();
}

pub fn old_credentials_are_refused_after_all_keys_were_replaced(cluster: &Cluster) {
    let (tls, old) = (cluster.assets().join("tls"), empty_directory("old-keys"));
    let certificate = [("certificate", "admin.crt"), ("key", "admin.key")].map(|(flag, file)| {
        std::fs::copy(tls.join(file), old.join(file)).unwrap();
        format!("--client-{flag}={}", old.join(file).display())
    });
    let token = [format!("--token={}", cluster.kubectl(&["create", "token", "default"]).trim())];
    let assert_answers = |code, words: &[&str]| {
        for credentials in [&certificate[..], &token] {
            let mut kubectl = Command::new(cluster.kubectl_program());
            kubectl.args(["--kubeconfig=/dev/null", "get", "--raw=/api"]).args(credentials);
            kubectl.arg(format!("--server=https://{}", cluster.api()));
            expect(code, kubectl.arg("--certificate-authority").arg(tls.join("ca.crt")), words);
        }
    };
    assert_answers(0, &[]);
    for step in 1..=3 {
        let done = format!("step {step} of 3");
        without_failed_requests(cluster, &format!("rotate-ca-{step}"), || {
            cluster.expect(0, &["certs", "rotate-ca", "--now"], &[&done]);
        });
        cluster.assert_plan_is_empty();
    }
    assert_answers(1, &["must be logged in"]);
    crate::status::wait_until_healthy(cluster);
}
