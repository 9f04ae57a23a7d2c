//! The data of another etcd are imported.

use std::net::{SocketAddr, TcpListener};
use std::process::{Command, Stdio};

use serde_json::json;

use crate::cluster::{Cluster, FIRST, Running, empty_directory, eventually, show, succeed};

/// The cluster's version of etcd on this machine's loopback, with and without TLS.
pub struct OtherEtcd {
    plain: SocketAddr,
    pub tls: SocketAddr,
    _process: Running,
}

impl OtherEtcd {
    pub fn start(cluster: &Cluster) -> Self {
        let directory = empty_directory(&format!("{}-other-etcd", cluster.name));
        let program = format!("/proc/{}/exe", cluster.process(FIRST, "etcd ").as_raw_nonzero());
        let [plain, tls] =
            [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap()).map(|it| it.local_addr().unwrap());
        let mut etcd = Command::new("setpriv");
        etcd.args(["--pdeathsig=KILL", &program, "--listen-peer-urls=unix://peer:1", "--client-cert-auth"]);
        etcd.args(
            ["listen", "advertise"].map(|what| format!("--{what}-client-urls=http://{plain},https://{tls}")),
        );
        for (flag, file) in [
            ("cert", "controller-0-etcd-server.crt"),
            ("key", "controller-0-etcd-server.key"),
            ("trusted-ca", "etcd-ca.crt"),
        ] {
            etcd.arg(format!("--{flag}-file={}", tls_file(cluster, file)));
        }
        let other = Self {
            plain,
            tls,
            _process: Running(etcd.current_dir(directory).stderr(Stdio::null()).spawn().unwrap()),
        };
        eventually("the other etcd", || {
            let output = other.ctl(cluster, &["get", "key"]).output().unwrap();
            if output.status.success() { Ok(()) } else { Err(show(&output)) }
        });
        other
    }

    fn ctl(&self, cluster: &Cluster, arguments: &[&str]) -> Command {
        cluster.command(
            &[&["etcd", "ctl", "--", &format!("--endpoints=https://{}", self.tls)], arguments].concat(),
        )
    }
}

pub fn tls_file(cluster: &Cluster, name: &str) -> String {
    cluster.assets().join("tls").join(name).to_str().unwrap().into()
}

pub fn assert_other_etcd_is_adopted(cluster: &Cluster) {
    const SECRET: &str = "/registry/secrets/default/former";
    let other = OtherEtcd::start(cluster);
    let put = |key: &str, value: &str| succeed(&mut other.ctl(cluster, &["put", key, value]));
    let get = |key: &str| cluster.expect(0, &["etcd", "ctl", "--", "get", key], &[]);
    put(SECRET, "k8s:enc:aescbc:v1:key1:");
    let [ca, certificate, key] = ["etcd-ca.crt", "etcd-health-client.crt", "etcd-health-client.key"]
        .map(|name| tls_file(cluster, name));
    let url = format!("https://{}", other.tls);
    cluster.expect(
        2,
        &["etcd", "adopt", &url, "--cacert", &ca, "--cert", &certificate, "--key", &key],
        &["is encrypted"],
    );

    let metadata = json!({ "name": "former", "namespace": "default", "uid": "1", "creationTimestamp": "2018-01-01T00:00:00Z" });
    put(
        SECRET,
        &json!({ "apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": { "a": "Yg==" } })
            .to_string(),
    );
    let archived = ["/registry/minions/old", "/registry/namespaces/default"];
    for key in archived.iter().chain(&["/app/setting"]) {
        put(key, "theirs");
    }
    cluster.expect(
        0,
        &["etcd", "adopt", "--yes", &format!("http://{}", other.plain)],
        &["2 keys are imported, and 2"],
    );
    assert_eq!(cluster.get(&["secret", "former"])["data"]["a"], "Yg==");
    assert!(get(SECRET).contains("k8s:enc:secretbox") && get("/app/setting").contains("theirs"));
    for key in archived {
        assert!(!get(key).contains("theirs") && get(&format!("/adopted{key}")).contains("theirs"), "{key}");
    }
    // The controllers work again.
    cluster.kubectl(&["create", "namespace", "adopted"]);
    cluster.wait_for(&["-n", "adopted", "get", "serviceaccount", "default"], |_| true);
}
