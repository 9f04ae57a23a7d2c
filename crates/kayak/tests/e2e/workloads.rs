//! What users run: images, Services, volumes, jobs.

use crate::cluster::{Cluster, FIRST, eventually, show};
use crate::{image, web};

pub fn images_in_oci_layout_are_loaded(cluster: &Cluster) {
    for (path, reference) in [
        (image::oci_archive("e2e.local/web-app:oci"), "e2e.local/web-app:oci"),
        (image::oci_layout("e2e.local/web:directory"), "e2e.local/web:directory"),
    ] {
        assert_eq!(cluster.kayak(&["image", "load", path.to_str().unwrap()]).trim(), reference);
    }
    cluster.kayak(&["image", "remove", "e2e.local/web:directory"]);
    let loaded = cluster.kayak(&["image", "list"]);
    assert!(loaded.contains("e2e.local/web-app:oci") && !loaded.contains("web:directory"), "{loaded}");
    let own = image::oci_archive("kayak.local/kubernetes:v1.36.7");
    cluster.expect(2, &["image", "load", own.to_str().unwrap()], &["`kayak.local/kubernetes:v1.36.7`"]);
    let short = image::oci_archive("short:1");
    let loaded = cluster.kayak(&["image", "load", short.to_str().unwrap(), "--name", "example/given"]);
    assert_eq!(loaded, "docker.io/example/given:latest\ndocker.io/library/short:1\n");
    for (pod, image) in [("short", "--image=short:1"), ("given", "--image=example/given")] {
        let run = ["run", pod, image, "--image-pull-policy=Never", "--restart=Never"];
        cluster.kubectl(&[&run[..], &["--", "cat", "/www/index.html"]].concat());
    }
    // Before the pull: afterwards the kubelet starts other names of that image only if it may pull them too.
    let wait_for_page = |pod| cluster.wait_for(&["logs", pod], |log| log.contains("hello from a web server"));
    wait_for_page("short");
    wait_for_page("given");
    // The policy of images with the tag `latest`: the kubelet pulls it from the node's own agent.
    let run =
        ["run", "oci", "--image=e2e.local/web-app:oci", "--image-pull-policy=Always", "--restart=Never"];
    cluster.kubectl(&[&run[..], &["--", "cat", "/www/index.html"]].concat());
    wait_for_page("oci");
    cluster.kubectl(&["delete", "pod", "short", "given", "oci", "--now"]);
    cluster.kayak(&["image", "remove", "short:1", "example/given"]);
}

pub fn web_server_is_reachable_by_name_and_node_port(cluster: &Cluster) {
    web::deploy(cluster);
    for name in ["web", "web.default.svc.cluster.local"] {
        eventually(name, || web::fetch_in_pod(cluster, "client", name));
    }
    // Without a way out, clients must not wait and try again.
    let external = cluster.try_kubectl(&["exec", "client", "--", "nslookup", "name.example."]);
    assert!(show(&external).contains("NXDOMAIN"), "{}", show(&external));
    // Each pod of the Service reaches it, itself included.
    for _ in 0..4 {
        web::fetch_in_pod(cluster, "deployment/web", "web").unwrap();
    }
    let path = "jsonpath={.status.addresses[0].address}";
    let address = cluster.kubectl(&["get", "node", FIRST, "-o", path]);
    let page = eventually("the NodePort", || web::fetch(&format!("{address}:{}", web::NODE_PORT)));
    assert!(page.contains("hello from a web server"), "{page}");
}

const PODS: &str = r#"
apiVersion: v1
kind: ConfigMap
metadata: { name: settings }
data: { colour: blue }
---
apiVersion: v1
kind: Secret
metadata: { name: password }
stringData: { word: sesame }
---
apiVersion: v1
kind: Pod
metadata: { name: volumes }
spec:
  restartPolicy: Never
  terminationGracePeriodSeconds: 0
  initContainers:
  - name: writer
    image: e2e.local/web:docker
    command: [sh, -c, "cat /settings/colour > /scratch/out && cat /password/word >> /scratch/out && cat /scratch/out > /host/out"]
    volumeMounts: &mounts
    - { name: scratch, mountPath: /scratch }
    - { name: settings, mountPath: /settings }
    - { name: password, mountPath: /password }
    - { name: host, mountPath: /host }
  containers:
  - name: reader
    image: e2e.local/web:docker
    command: [sh, -c, "cat /scratch/out /host/out; echo; echo colour is $COLOUR"]
    env: [{ name: COLOUR, valueFrom: { configMapKeyRef: { name: settings, key: colour } } }]
    volumeMounts: *mounts
  volumes:
  - { name: scratch, emptyDir: {} }
  - { name: settings, configMap: { name: settings } }
  - { name: password, secret: { secretName: password } }
  - { name: host, hostPath: { path: /var/e2e, type: DirectoryOrCreate } }
---
apiVersion: v1
kind: Pod
metadata: { name: mounter }
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: mounter
    image: e2e.local/web:docker
    command: [sh, -c, "mkdir -p /shared/inner && mount -t tmpfs none /shared/inner && echo seen > /shared/inner/file && sleep 3600"]
    securityContext: { privileged: true }
    volumeMounts: [{ name: shared, mountPath: /shared, mountPropagation: Bidirectional }]
  volumes: [{ name: shared, hostPath: { path: /var/e2e-shared, type: DirectoryOrCreate } }]
---
apiVersion: v1
kind: Pod
metadata: { name: watcher }
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - name: watcher
    image: e2e.local/web:docker
    command: [sleep, "3600"]
    volumeMounts: [{ name: shared, mountPath: /shared, mountPropagation: HostToContainer }]
  volumes: [{ name: shared, hostPath: { path: /var/e2e-shared, type: DirectoryOrCreate } }]
---
apiVersion: batch/v1
kind: Job
metadata: { name: job }
spec:
  completions: 2
  parallelism: 2
  template:
    spec:
      restartPolicy: Never
      containers: [{ name: main, image: "e2e.local/web:docker", command: [sh, -c, "echo done"] }]
"#;

pub fn volumes_mount_propagation_and_jobs_work(cluster: &Cluster) {
    cluster.apply(PODS);
    cluster.wait_for(&["logs", "volumes"], |log| {
        log.contains("bluesesamebluesesame") && log.contains("colour is blue")
    });
    assert_eq!(cluster.shell(FIRST, &["cat", "/var/e2e/out"]), "bluesesame");
    cluster.wait_for(&["exec", "watcher", "--", "cat", "/shared/inner/file"], |file| file.trim() == "seen");
    cluster.kubectl(&["exec", "mounter", "--", "umount", "/shared/inner"]);
    cluster.kubectl(&["wait", "--for=condition=complete", "job/job", "--timeout=60s"]);
    let all =
        ["pod/volumes", "pod/mounter", "pod/watcher", "job/job", "configmap/settings", "secret/password"];
    cluster.kubectl(&[&["delete", "--now"], &all[..]].concat());
}

/// A StatefulSet with a claim, and a LoadBalancer Service.
pub const NOTES: &str = include_str!("../applications/notes.yaml");

pub fn claims_load_balancers_and_metrics_work_by_default(cluster: &Cluster) {
    cluster.apply(NOTES);
    cluster.kubectl(&["create", "service", "loadbalancer", "ssh", "--tcp=22"]);
    cluster.wait_for(&["events", "--for=service/ssh"], |events| events.contains("22/tcp is reserved"));
    let address = cluster.api().replace("6443", "80");
    assert!(eventually("the load balancer", || web::fetch(&address)).contains("started"));
    cluster.expect(0, &["status", "--verbose"], &["`default/ssh` has no address", "CAPACITY"]);
    cluster.expect(0, &["audit"], &["default/notes", "80/tcp"]);
    cluster.expect(2, &["down"], &["default/data-notes-0 (", "nothing was changed"]);
    cluster.wait_for(&["top", "pods", "-n", "kube-system"], |pods| pods.contains("etcd"));
    cluster.kubectl(&["delete", "statefulset/notes", "service/notes", "service/ssh", "pvc/data-notes-0"]);
    cluster.wait_for(&["get", "persistentvolumes"], str::is_empty);
    assert_eq!(cluster.shell(FIRST, &["ls", "/var/volumes"]), "");
}
