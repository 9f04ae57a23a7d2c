//! Kubeconfigs, and what the API refuses to nodes, agents and pods.

use std::fs;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::cluster::{Cluster, FIRST, empty_directory, eventually, expect, scratch, show, succeed};

/// kubectl with a kubeconfig and nothing else.
fn kubectl_with(cluster: &Cluster, kubeconfig: &Path, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(cluster.kubectl_program());
    let output = command.args(arguments).env("KUBECONFIG", kubeconfig).output().unwrap();
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).trim().to_owned());
    }
    Err(show(&output))
}

/// `sudo kayak kubeconfig` writes the file of the user behind sudo, and keeps the other clusters in it.
pub fn kubeconfig_behind_sudo_belongs_to_the_user(cluster: &Cluster) {
    let home = tempfile::tempdir().unwrap();
    chown(home.path(), Some(1000), Some(1001)).unwrap();
    let file = home.path().join(".kube/config");
    let sudo = |arguments: &[&str]| {
        let mut command = cluster.command(&[&["kubeconfig"], arguments].concat());
        command.env("SUDO_UID", "1000").env("SUDO_GID", "1001").env("KUBECONFIG", &file);
        command
    };
    let kubectl = |arguments: &[&str]| kubectl_with(cluster, &file, arguments).unwrap();
    succeed(&mut sudo(&[]));
    let metadata = fs::metadata(&file).unwrap();
    assert_eq!((metadata.uid(), metadata.gid(), metadata.mode() & 0o777), (1000, 1001, 0o600));
    assert_eq!(fs::metadata(file.parent().unwrap()).unwrap().uid(), 1000);
    assert_eq!(kubectl(&["get", "nodes", "-o", "name"]), "node/controller-0", "no context was set before");

    kubectl(&["config", "set-context", "work", "--cluster=work", "--user=me"]);
    kubectl(&["config", "use-context", "work"]);
    succeed(&mut sudo(&[]));
    assert_eq!(kubectl(&["--context=kayak-e2e", "get", "nodes", "-o", "name"]), "node/controller-0");
    assert_eq!(kubectl(&["config", "current-context"]), "work");
    // As after `sudo cp` and `sudo chown $USER`.
    chown(&file, None, Some(0)).unwrap();
    succeed(&mut sudo(&["--use"]));
    assert_eq!(kubectl(&["config", "current-context"]), "kayak-e2e");
    expect(0, &mut sudo(&["--remove", "--output=json"]), &[r#""removed":true"#]);
    assert_eq!(kubectl(&["config", "get-contexts", "-o", "name"]), "work");

    fs::write(&file, "users: [").unwrap();
    expect(2, &mut sudo(&[]), &[]);
    assert_eq!(fs::read_to_string(&file).unwrap(), "users: [", "an invalid file is not replaced");

    let print = ["kubeconfig", "--print", "--server"];
    let unknown = [&print[..], &["unknown.example"]].concat();
    cluster.expect(2, &unknown, &["kubernetes.default", "api.extraNames"]);
    cluster.expect(0, &[&print[..], &["localhost"]].concat(), &["https://localhost:6443"]);
}

pub fn kubeconfig_with_several_files_switches_only_on_request(cluster: &Cluster) {
    let directory = tempfile::tempdir().unwrap();
    let [missing, first, second] = ["missing", "first", "second"].map(|name| directory.path().join(name));
    let files = PathBuf::from(std::env::join_paths([&missing, &first, &second]).unwrap());
    let kayak = |arguments: &[&str], words: &[&str]| {
        expect(0, cluster.command(&[&["kubeconfig"], arguments].concat()).env("KUBECONFIG", &files), words)
    };
    let kubectl = |arguments: &[&str]| kubectl_with(cluster, &files, arguments).unwrap();
    let work = "current-context: work\ncontexts: [{ name: work, context: { cluster: work } }]\n";
    fs::write(&first, "").unwrap();
    fs::write(&second, work).unwrap();
    kayak(&[], &["--context kayak-e2e"]);
    assert_eq!(kubectl(&["config", "current-context"]), "work");
    assert_eq!(kubectl(&["--context=kayak-e2e", "get", "nodes", "-o", "name"]), "node/controller-0");
    assert!(!missing.exists() && fs::read_to_string(&second).unwrap() == work);

    // The entry is now behind the file that sets the context.
    fs::rename(&first, &second).unwrap();
    fs::write(&first, work).unwrap();
    kayak(&["--use"], &["it is the current context of `kubectl`"]);
    assert_eq!(kubectl(&["get", "nodes", "-o", "name"]), "node/controller-0");
    kayak(&["--remove"], &["first", "second"]);
    assert!(!kubectl(&["config", "view"]).contains("kayak-e2e"));

    let mut discarded = cluster.command(&["kubeconfig"]);
    let pipe = directory.path().join("pipe");
    succeed(Command::new("mkfifo").arg(&pipe));
    expect(2, discarded.env("KUBECONFIG", &pipe), &["not a regular file"]);
}

fn kubeconfig_for(cluster: &Cluster, user: &str, flags: &[&str]) -> PathBuf {
    let file = scratch().join(format!("{user}.kubeconfig"));
    cluster.kayak(&[&["kubeconfig", "--for", user, "-o", file.to_str().unwrap()], flags].concat());
    assert_eq!(fs::metadata(&file).unwrap().mode() & 0o777, 0o600);
    file
}

pub fn kubeconfig_for_a_user_grants_their_role_only(cluster: &Cluster) {
    let flags = ["--group", "developers", "--group", "on call", "--role=edit", "--namespace=default"];
    let file = kubeconfig_for(cluster, "anna", &flags);
    let create = ["create", "configmap", "of-anna", "--from-literal=a=b"];
    // The API server learns of a new role from a watch.
    eventually("the role", || kubectl_with(cluster, &file, &create));
    let identity = kubectl_with(cluster, &file, &["auth", "whoami", "-o", "json"]).unwrap();
    for word in ["\"anna\"", "\"developers\"", "\"on call\""] {
        assert!(identity.contains(word), "{identity}");
    }
    for forbidden in [
        &["-n", "kube-system", "get", "pods"][..],
        &["get", "nodes"],
        &["create", "rolebinding", "more", "--clusterrole=admin", "--user=anna"],
    ] {
        let refused = kubectl_with(cluster, &file, forbidden).unwrap_err();
        assert!(refused.to_lowercase().contains("forbidden"), "{forbidden:?}: {refused}");
    }
    cluster.kubectl(&["delete", "configmap/of-anna", "rolebinding/kayak:user:anna"]);
    let missing = ["kubeconfig", "--for", "anna", "--role=edit", "--namespace=missing"];
    cluster.expect(2, &missing, &["there is no namespace `missing`"]);
    for reserved in
        [&["--for=system:admin"][..], &["--for=otto", "--group=system:masters"], &["--for=kayak:flannel"]]
    {
        cluster.expect(2, &[&["kubeconfig"], reserved].concat(), &[]);
    }

    // A role in every namespace has to be confirmed.
    let everywhere = ["kubeconfig", "--for", "berta", "--role=edit"];
    cluster.expect(2, &everywhere, &["every Secret", "`kube-system`", "--yes"]);
    let bindings = || cluster.kubectl(&["get", "clusterrolebindings", "-o", "name"]);
    assert!(!bindings().contains("kayak:user:berta"));
    kubeconfig_for(cluster, "berta", &["--role=view", "--yes"]);
    assert!(bindings().contains("kayak:user:berta"));
    cluster.kubectl(&["delete", "clusterrolebinding/kayak:user:berta"]);
}

pub fn expired_kubeconfig_is_refused(cluster: &Cluster) {
    let file = kubeconfig_for(cluster, "otto", &["--lifetime=1s"]);
    eventually("the certificate's expiry", || {
        let refused = kubectl_with(cluster, &file, &["get", "pods"]).unwrap_err();
        // Until then the API knows the user, who has no role, and answers `Forbidden`.
        let expired = ["Unauthorized", "must be logged in"].iter().any(|word| refused.contains(word));
        if expired { Ok(()) } else { Err(refused) }
    });
}

/// Every node's flannel believes what the others write about their tunnels.
pub const FOREIGN_ENDPOINT: &str = "name a tunnel endpoint that is not its own";

/// flannel's token is bound to its pod, and so to a node.
pub fn flannel_may_change_only_annotations_of_its_own_node(cluster: &Cluster) {
    let pod =
        ["get", "pods", "-l", "app.kubernetes.io/name=flannel", "-o", "jsonpath={.items[0].metadata.name}"];
    let pod = format!("--bound-object-name={}", cluster.kube_system(&pod));
    let bound = cluster.kube_system(&["create", "token", "flannel", "--bound-object-kind=Pod", &pod]);
    let unbound = cluster.kube_system(&["create", "token", "flannel"]);
    // Created last: the DaemonSet adds a pod for the new node, and the first pod above must be that of the real one.
    cluster.apply("{ apiVersion: v1, kind: Node, metadata: { name: other } }");

    let annotation = |name: &str, value: &str| {
        format!(r#"{{"metadata":{{"annotations":{{"flannel.alpha.coreos.com/{name}":"{value}"}}}}}}"#)
    };
    let harmless: &str = &annotation("kube-subnet-manager", "false");
    let patch = |token: &str, node: &str, body: &str| {
        let mut client = Command::new("openssl");
        client.args(["s_client", "-quiet", "-connect", &cluster.api()]);
        patch_node_status(client, node, &format!("Authorization: Bearer {}\r\n", token.trim()), body)
    };
    let accepted = patch(&bound, FIRST, harmless);
    assert!(accepted.contains(r#""flannel.alpha.coreos.com/kube-subnet-manager":"false""#), "{accepted}");
    for (token, node, body) in [
        (&bound, "other", harmless),
        (&unbound, FIRST, harmless),
        (&bound, FIRST, r#"{"metadata":{"annotations":{"other":"a"}}}"#),
        (&bound, FIRST, r#"{"metadata":{"labels":{"node-restriction.kubernetes.io/a":"b"}}}"#),
        (&bound, FIRST, r#"{"status":{"capacity":{"example.com/gold":"1"}}}"#),
    ] {
        let refused = patch(token, node, body);
        assert!(refused.contains("flannel may write only its annotations"), "{node} {body}: {refused}");
    }
    let mac = r#"{\"VNI\":1,\"VtepMAC\":\"0a:58:0a:f4:07:00\"}"#;
    for (name, value) in [("backend-data", mac), ("backend-v6-data", mac), ("public-ip", "192.0.2.1")] {
        let refused = patch(&bound, FIRST, &annotation(name, value));
        assert!(refused.contains(FOREIGN_ENDPOINT), "{name}: {refused}");
    }
    cluster.kubectl(&["delete", "node", "other"]);
}

/// Patches a Node's status as a dry run, by `openssl s_client`, and returns the response. kubectl would read the status
/// first, which not everybody may who can write it.
pub fn patch_node_status(mut client: Command, node: &str, headers: &str, body: &str) -> String {
    let request = scratch().join("node-status.http");
    let text = format!(
        "PATCH /api/v1/nodes/{node}/status?dryRun=All HTTP/1.1\r\nHost: kubernetes\r\nConnection: close\r\n\
         {headers}Content-Type: application/merge-patch+json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    fs::write(&request, text).unwrap();
    show(&client.stdin(fs::File::open(request).unwrap()).output().unwrap())
}

/// Otherwise a stolen worker could receive the packets of other nodes' pods, or become an endpoint of any Service.
pub fn nodes_choose_neither_pod_ranges_nor_labels_of_static_pods(cluster: &Cluster) {
    let create = |node: &str, object: &str| {
        let manifest = scratch().join("as-a-node.yaml");
        fs::write(&manifest, object).unwrap();
        let user = format!("--as=system:node:{node}");
        let create = ["create", "--dry-run=server", "--as-group=system:nodes", &user, "-f"];
        cluster.kubectl_command(&[&create[..], &[manifest.to_str().unwrap()]].concat())
    };
    let node =
        |spec: &str| format!("{{ apiVersion: v1, kind: Node, metadata: {{ name: evil }}, spec: {spec} }}");
    succeed(&mut create("evil", &node("{}")));
    let with_range = node("{ podCIDR: 8.0.0.0/8, podCIDRs: [8.0.0.0/8] }");
    expect(1, &mut create("evil", &with_range), &["may not choose its pod range"]);

    let with_endpoint = "{ apiVersion: v1, kind: Node, metadata: { name: evil, annotations: \
                         { flannel.alpha.coreos.com/backend-data: '{}' } } }";
    expect(1, &mut create("evil", with_endpoint), &[FOREIGN_ENDPOINT]);
    let forged = with_endpoint.replace("flannel.alpha.coreos.com/backend-data", "kayak/applied-fields");
    expect(1, &mut create("evil", &forged), &["may not change the annotations"]);

    let uid = cluster.kubectl(&["get", "node", FIRST, "-o", "jsonpath={.metadata.uid}"]);
    let pod = |label: &str| {
        format!(
            "apiVersion: v1\nkind: Pod\nmetadata:\n  name: static\n  labels: {{ {label} }}\n  \
             annotations: {{ kubernetes.io/config.mirror: a }}\n  \
             ownerReferences: [{{ apiVersion: v1, kind: Node, name: controller-0, uid: {uid}, controller: true }}]\n\
             spec: {{ nodeName: controller-0, containers: [{{ name: a, image: a }}] }}\n"
        )
    };
    succeed(&mut create(FIRST, &pod("app.kubernetes.io/name: checkpoint-web")));
    for label in ["app: web", "app.kubernetes.io/name: web"] {
        expect(1, &mut create(FIRST, &pod(label)), &["may not have labels that a Service could select"]);
    }
}

/// Such pods would evict CoreDNS, and block the start of a new API server.
pub fn system_priority_is_refused_where_pod_security_is_enforced(cluster: &Cluster) {
    let run = |namespace: &str| {
        let priority = r#"--overrides={"spec":{"priorityClassName":"system-node-critical"}}"#;
        cluster.kubectl_command(&[
            "run",
            "greedy",
            "--image=a",
            "--dry-run=server",
            "-n",
            namespace,
            priority,
        ])
    };
    succeed(&mut run("default"));
    cluster.kubectl(&["create", "namespace", "guests"]);
    cluster.kubectl(&["label", "namespace", "guests", "pod-security.kubernetes.io/enforce=baseline"]);
    eventually("the refusal of the priority", || {
        let output = show(&run("guests").output().unwrap());
        if output.contains("may not have a system priority") { Ok(()) } else { Err(output) }
    });
    cluster.kubectl(&["delete", "namespace", "guests", "--wait=false"]);
}

/// The pods would be rejected only at the next restart or rollout.
pub fn settings_that_reject_control_plane_pods_are_refused(cluster: &Cluster) {
    let label = "pod-security.kubernetes.io/enforce=baseline";
    for change in [
        &["create", "quota", "few", "--hard=pods=1"][..],
        &["label", "namespace", "kube-system", label, "--overwrite"],
    ] {
        let arguments = [&["-n", "kube-system", "--dry-run=server"], change].concat();
        expect(1, &mut cluster.kubectl_command(&arguments), &["would reject pods of the control plane"]);
    }
    cluster.kubectl(&["create", "quota", "few", "--hard=pods=1", "--dry-run=server"]);
}

/// Neither `externalIPs` nor the status of a LoadBalancer may redirect connections to the API.
pub fn services_cannot_take_the_address_of_the_api(cluster: &Cluster) {
    let api = cluster.api();
    let address = api.split(':').next().unwrap();
    cluster.kubectl(&["create", "service", "loadbalancer", "greedy", "--tcp=6443:80"]);
    let status = |ip: &str| format!(r#"{{"status":{{"loadBalancer":{{"ingress":[{{"ip":"{ip}"}}]}}}}}}"#);
    let patch = |flags: &[&str]| cluster.kubectl_command(&[&["patch", "service", "greedy"], flags].concat());
    let external = ["-p", r#"{"spec":{"externalIPs":["192.0.2.1"]}}"#];
    expect(1, &mut patch(&external), &["external IPs is denied"]);
    let own = ["--subresource=status", "-p", &status(address)];
    expect(1, &mut patch(&own), &["are reserved for the cluster"]);
    succeed(&mut patch(&["--subresource=status", "-p", &status("192.0.2.1")]));
    cluster.kubectl(&["delete", "service", "greedy"]);
}

pub fn exported_keys_replace_lost_assets(cluster: &Cluster) {
    let directory = empty_directory("admin");
    let [file, passphrase] =
        ["admin.age", "passphrase"].map(|name| directory.join(name).display().to_string());
    fs::write(&passphrase, "correct horse battery staple").unwrap();
    let admin = |verb| ["admin", verb, &file, "--passphrase-file", &passphrase];
    cluster.kayak(&admin("export"));
    let mut import = cluster.command(&admin("import"));
    expect(2, import.env("KAYAK_STATE_DIR", directory.join("state")), &["no nodes on this machine"]);
    fs::remove_dir_all(cluster.directory().join("assets")).unwrap();
    cluster.kayak(&admin("import"));
    cluster.assert_up_changes_nothing();
}
