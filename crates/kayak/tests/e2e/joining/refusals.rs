//! Invalid joins are refused, and leave nothing.

use std::process::{Command, Stdio};

use serde_json::Value;

use super::{ADDRESSES, GUEST, Machines};
use crate::cluster::{FIRST, Running, empty_directory, eventually, succeed};
use crate::scan;

/// The address of a server that has the certificate of the API server, but another clock or architecture.
const FOREIGN_SERVER: &str = "10.253.62.1:7000";

impl Machines {
    pub(super) fn assert_invalid_joins_are_refused(&self) {
        let (good, revoked) = (self.token(&[]), self.token(&[]));
        let expired = self.token(&["--ttl", "1s"]);
        self.cluster.kayak(&["token", "revoke", revoked["id"].as_str().unwrap()]);
        eventually("the token's expiry", || {
            let list: Value =
                serde_json::from_str(&self.cluster.kayak(&["token", "list", "--output", "json"])).unwrap();
            let find = |id: &Value| list.as_array().unwrap().iter().find(|token| token["id"] == *id);
            assert_eq!(find(&revoked["id"]), None);
            find(&expired["id"])
                .filter(|token| token["expired"] != true)
                .map_or(Ok(()), |it| Err(it.to_string()))
        });
        let token = good["token"].as_str().unwrap();
        let hash = good["caHash"].as_str().unwrap();
        let join =
            |address, hash, name| vec!["join", address, "--token", token, "--ca-hash", hash, "--name", name];
        let other_hash = format!("sha256:{}", "0".repeat(64));
        let [first, _] = ADDRESSES;
        let cases: [(Vec<&str>, &[&str]); 10] = [
            (join(first, &other_hash, GUEST), &["does not have the hash"]),
            (join(first, hash, FIRST), &["the node name `controller-0` is taken", "--name NAME"]),
            (join(first, hash, "Attic."), &["is not a valid node name"]),
            (join("10.253.62.77", hash, GUEST), &["nothing answers at 10.253.62.77:6443"]),
            (join("10.253.62.1:1", hash, GUEST), &["nothing answers at 10.253.62.1:1"]),
            (Self::join(&revoked, &[]), &["was revoked", "kayak token create"]),
            (Self::join(&expired, &[]), &["has expired", "kayak token create"]),
            (Self::join(&good, &["--controller"]), &["for workers only", "--controller"]),
            (Self::join(&good, &["--interface", "e2e-none"]), &["e2e-none"]),
            (
                Self::join(&good, &["--label", "master=true"]),
                &["the label `master` makes a node a controller"],
            ),
        ];
        let before = (self.second.ip("route"), self.records());
        for (arguments, words) in &cases {
            self.assert_refused(arguments, words);
        }
        let foreign = self.foreign_server(0);
        self.assert_refused(
            &join(FOREIGN_SERVER, hash, GUEST),
            &["for linux/s390x", "the same architecture"],
        );
        drop(foreign);
        let _late = self.foreign_server(120);
        self.assert_refused(&join(FOREIGN_SERVER, hash, GUEST), &["s ahead of the cluster's", "NTP"]);
        assert_eq!((self.second.ip("route"), self.records()), before);
    }

    /// Joins, which must fail and leave nothing on the second machine.
    pub(super) fn assert_refused(&self, arguments: &[&str], words: &[&str]) {
        self.guest.expect(2, arguments, words);
        let run = std::path::Path::new("/run/kayak/e2e-guest");
        assert!(!self.guest.directory().exists() && !run.exists(), "{arguments:?}");
    }

    /// Starts a server with the API server's certificate, another architecture, and a clock that is some seconds behind.
    fn foreign_server(&self, behind: u32) -> Running {
        let directory = empty_directory("late-server");
        let mut date = Command::new("date");
        date.args(["-u", &format!("--date=-{behind} seconds"), "+%a, %d %b %Y %H:%M:%S GMT"]);
        let version = r#"{"gitVersion": "v1.36.0", "platform": "linux/s390x"}"#;
        let response = format!(
            "HTTP/1.1 200 OK\r\nDate: {}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n{version}",
            succeed(date.env("LC_ALL", "C")).trim(),
            version.len()
        );
        std::fs::write(directory.join("version"), response).unwrap();
        let tls = self.cluster.assets().join("tls");
        let mut server = self.first.command("openssl");
        server.args(["s_server", "-quiet", "-HTTP", "-accept", FOREIGN_SERVER]).current_dir(directory);
        server
            .arg("-cert")
            .arg(tls.join("kube-apiserver.crt"))
            .arg("-key")
            .arg(tls.join("kube-apiserver.key"));
        server.arg("-cert_chain").arg(tls.join("ca.crt")).stdout(Stdio::null()).stderr(Stdio::null());
        let server = Running(server.spawn().unwrap());
        eventually("the late server", || {
            let address: std::net::SocketAddr = FOREIGN_SERVER.parse().unwrap();
            if self.second.run(|| scan::accepts(address)) { Ok(()) } else { Err("it does not listen".into()) }
        });
        server
    }
}
