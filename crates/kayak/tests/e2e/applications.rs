//! Real applications on a home server, used from another machine of the LAN. Their manifests are in `tests/applications`.

pub mod dashboard;
pub mod monitoring;

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

use serde_json::json;

use crate::cluster::{
    Cluster, FIRST, Running, empty_directory, eventually, expect, scratch, succeed, until_printed,
};
use crate::image;
use crate::netns::Netns;
use crate::scan::accepts;
use crate::status::wait_until_healthy;

const REPOSITORY: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");
const MANIFESTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/applications");
const TOOLS: &str = "e2e.local/tools:1";
/// The server's address on the LAN.
const SERVER: &str = "192.0.2.1";
const ISSUER: &str = "https://192.0.2.1:8443";

struct Home {
    server: Netns,
    desktop: Netns,
    /// On an interface that is not published.
    neighbour: Netns,
}

static HOME: LazyLock<Home> = LazyLock::new(|| {
    let home = Home { server: Netns::new(), desktop: Netns::new(), neighbour: Netns::new() };
    home.server.link("lan", &home.desktop, &[["192.0.2.1/24", "192.0.2.2/24"]]);
    home.server.link("other", &home.neighbour, &[["198.51.100.1/24", "198.51.100.2/24"]]);
    home.desktop.ip("route add default via 192.0.2.1");
    home.neighbour.ip("route add default via 198.51.100.1");
    home
});

fn file(name: &str) -> String {
    scratch().join("applications").join(name).to_str().unwrap().into()
}

pub fn bring_up() -> Cluster {
    succeed(Command::new(format!("{REPOSITORY}/scripts/build-test-tools")).arg(file("")));
    let pair =
        rcgen::generate_simple_self_signed([SERVER.into(), "shop.example".into(), "*.shop.example".into()])
            .unwrap();
    std::fs::write(file("tls.crt"), pair.cert.pem()).unwrap();
    std::fs::write(file("tls.key"), pair.signing_key.serialize_pem()).unwrap();
    let oidc = json!({ "issuer": ISSUER, "clientId": "kubernetes", "usernameClaim": "email", "certificateAuthority": pair.cert.pem() });
    let settings = format!(
        "  publish: [lan]\nworkers: 1\ningress: {{ enabled: true }}\nmetrics: {{ prometheusNamespace: monitoring }}\napi:\n  oidc: {oidc}\n"
    );
    let cluster = Cluster::new("e2e-apps", 30, &settings).on(&HOME.server);
    // The server's namespace has no way out.
    cluster.write_config(&cluster.read_config().replace("egress: false", "nameservers: []"));
    succeed(&mut crate::cluster::kayak(&["bundle", "build", "--add-ons=skipper"]));
    cluster.up();
    cluster.load_web_image();
    let tools = image::docker_archive_of(TOOLS, std::fs::read(file("layer.tar")).unwrap());
    cluster.kayak(&["image", "load", tools.to_str().unwrap()]);
    cluster.kubectl(&[
        "create",
        "secret",
        "tls",
        "tls",
        "--cert",
        &file("tls.crt"),
        "--key",
        &file("tls.key"),
    ]);
    for name in ["database", "cron-job", "shop", "issuer"] {
        cluster.kubectl(&["apply", "-f", &format!("{MANIFESTS}/{name}.yaml")]);
    }
    cluster
}

/// On the desktop, where all names lead to the server.
fn curl(arguments: &[&str]) -> Command {
    let mut curl = HOME.desktop.command("curl");
    curl.args([
        "-sS",
        "--noproxy",
        "*",
        "--max-time",
        "5",
        "--cacert",
        &file("tls.crt"),
        "--connect-to",
        "::192.0.2.1:",
    ])
    .args(arguments);
    curl
}

fn reaches(from: &Netns, address: &str) -> bool {
    from.run(|| accepts(address.parse::<std::net::SocketAddr>().unwrap()))
}

pub fn ingress_is_published_on_the_lan_only(cluster: &Cluster) {
    for url in ["http://shop.example", "https://shop.example", "https://any.shop.example"] {
        until_printed("hello", || curl(&[url]));
    }
    cluster.wait_for(&["get", "ingress/shop"], |ingress| ingress.contains(SERVER));
    eventually("the first message of a WebSocket", || {
        let mut socket = HOME.desktop.run(|| TcpStream::connect((SERVER, 80)).unwrap());
        socket.set_read_timeout(Some(Duration::from_secs(2))).unwrap();
        socket.write_all(b"GET / HTTP/1.1\r\nHost: chat.shop.example\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n").unwrap();
        BufReader::new(socket)
            .lines()
            .map_while(Result::ok)
            .find(|line| line == "greeting")
            .ok_or_else(|| "none".to_owned())
    });
    assert!(reaches(&HOME.server, "192.0.2.1:80"));
    assert!(!reaches(&HOME.neighbour, "192.0.2.1:80") && !reaches(&HOME.neighbour, "198.51.100.1:80"));
    assert!(!reaches(&HOME.desktop, "192.0.2.1:6443") && !reaches(&HOME.desktop, "10.253.30.2:6443"));
    cluster.expect(0, &["audit"], &["kube-system/skipper", SERVER, "80/tcp, 443/tcp"]);

    let annotate = |routes: &str| {
        cluster.kubectl(&[
            "annotate",
            "--overwrite",
            "ingress/shop",
            &format!("zalando.org/skipper-routes={routes}"),
        ]);
    };
    annotate(
        r#"a: PathRegexp("/token") -> static("/", "/var/run/secrets/kubernetes.io/serviceaccount") -> <shunt>"#,
    );
    until_printed("503", || curl(&["-i", "http://shop.example/token"]));
    annotate(r#"b: PathRegexp("/me") && ClientIP("192.0.2.2") -> inlineContent("the desktop") -> <shunt>"#);
    until_printed("the desktop", || curl(&["http://shop.example/me"]));

    let program = HOME.server.run(|| TcpListener::bind("0.0.0.0:81").unwrap());
    cluster.kubectl(&[
        "expose",
        "deployment/shop",
        "--name=direct",
        "--type=LoadBalancer",
        "--port=81",
        "--target-port=8080",
    ]);
    cluster
        .wait_for(&["events", "--for=service/direct"], |events| events.contains("the machine uses port 81"));
    drop(program);
    until_printed("hello", || curl(&["http://192.0.2.1:81"]));
    cluster.kubectl(&[
        "patch",
        "service/direct",
        "-p",
        r#"{"spec":{"loadBalancerSourceRanges":["192.0.2.128/25"]}}"#,
    ]);
    until_printed("Failed to connect", || curl(&["http://192.0.2.1:81"]));
}

/// The Go tests of `components/skipper` have the details. This one adds the API, with the controller's rights.
pub fn ingress_routes_by_the_specification_and_refuses_unknown_protections(cluster: &Cluster) {
    let create =
        |name: &str, arguments: &[&str]| cluster.kubectl(&[&["create", "ingress", name], arguments].concat());
    create("any-host", &["--rule=/admin/users*=missing:80"]);
    create("open", &["--rule=wiki.example/*=shop:80"]);
    create(
        "admin",
        &["--rule=wiki.example/admin*=shop:80", "--annotation=nginx.ingress.kubernetes.io/auth-type=basic"],
    );
    cluster.wait_for(&["describe", "ingress/admin"], |text| {
        text.contains("Refused") && text.contains("is not supported")
    });
    cluster.wait_for(&["events", "--for=ingress/any-host"], |events| {
        events.contains("`missing` does not exist")
    });
    until_printed("hello", || curl(&["http://wiki.example/"]));
    expect(0, &mut curl(&["-i", "http://wiki.example/admin/users"]), &["503", "refused"]);
    expect(0, &mut curl(&["-i", "http://192.0.2.1/admin/users"]), &["503", "no endpoints"]);
    expect(0, &mut curl(&["--http2-prior-knowledge", "http://wiki.example/"]), &["hello"]);
    expect(0, &mut curl(&["--insecure", "https://wiki.example/"]), &["hello"]);
    assert!(!cluster.kubectl(&["get", "ingress/admin"]).contains(SERVER));

    cluster.kubectl(&["annotate", "ingress/admin", "nginx.ingress.kubernetes.io/auth-type-"]);
    cluster.wait_for(&["get", "ingress/admin"], |ingress| ingress.contains(SERVER));
    // The web server has no such file.
    until_printed("404", || curl(&["-i", "http://wiki.example/admin/users"]));
    cluster.kubectl(&["delete", "ingress", "any-host", "open", "admin"]);
}

pub fn chart_with_webhook_and_ingress_controller_is_installed(cluster: &Cluster) {
    let helm = |arguments: &[&str]| {
        let mut helm = HOME.server.command(&file("conda/bin/helm"));
        succeed(
            helm.env_clear()
                .env("HOME", file(""))
                .env("KUBECONFIG", cluster.assets().join("auth/kubeconfig"))
                .args(arguments),
        );
    };
    helm(&["install", "widgets", &format!("{MANIFESTS}/chart"), "--wait", "--timeout=90s"]);
    for (colour, verdict) in [("red", "denied the request"), ("blue", "created")] {
        let widget = json!({ "apiVersion": "example.com/v1", "kind": "Widget", "metadata": { "name": colour }, "spec": { "colour": colour } });
        until_printed(verdict, || cluster.apply_command(&widget.to_string()));
    }
    until_printed("hello", || curl(&["http://other.example:8000"]));
    cluster.wait_for(&["get", "ingress/other"], |ingress| ingress.contains(SERVER));
    expect(0, &mut curl(&["-i", "http://other.example"]), &["404"]);
    helm(&["uninstall", "widgets"]);
}

pub fn autoscaler_follows_the_load(cluster: &Cluster) {
    let replicas = |count| {
        cluster.wait_for(&["get", "deployment/shop", "-o", "jsonpath={.status.readyReplicas}"], |now| {
            now == count
        })
    };
    let load = Running(
        curl(&["--rate", "300/s", "http://shop.example/?[1-30000]"])
            .stdout(std::process::Stdio::null())
            .spawn()
            .unwrap(),
    );
    replicas("3");
    drop(load);
    replicas("1");
}

/// Logs in as a browser does, and returns the ID token.
fn log_in() -> String {
    let parameter = |url: &str, name: &str| {
        url.split_once(name).expect(url).1.split('&').next().unwrap().trim().to_owned()
    };
    let redirect =
        |arguments: &[&str]| curl(&[&["-o", "/dev/null", "-w", "%{redirect_url}"], arguments].concat());
    let start = format!(
        "{ISSUER}/auth?client_id=kubernetes&response_type=id_token&scope=openid+email&nonce=1&redirect_uri={ISSUER}/healthz"
    );
    let id = parameter(&until_printed("authRequestID=", || redirect(&[&start])), "authRequestID=");
    let form = format!("id={id}&username=test-user@{SERVER}&password=verysecure");
    let callback = succeed(&mut redirect(&["-d", &form, &format!("{ISSUER}/login/username")]));
    parameter(&succeed(&mut redirect(&[&callback])), "id_token=")
}

pub fn users_log_in_with_single_sign_on(cluster: &Cluster) {
    let (token, server, ca) =
        (log_in(), format!("--server=https://{}", cluster.api()), cluster.assets().join("tls/ca.crt"));
    let list_pods = |token: &str| {
        cluster.kubectl_command(&[
            "--kubeconfig=/dev/null",
            &server,
            "--certificate-authority",
            ca.to_str().unwrap(),
            "--token",
            token,
            "get",
            "pods",
        ])
    };
    until_printed(r#"User "oidc:test-user@zitadel.ch" cannot list"#, || list_pods(&token));
    cluster.kubectl(&[
        "create",
        "rolebinding",
        "sso",
        "--clusterrole=view",
        "--user=oidc:test-user@zitadel.ch",
    ]);
    until_printed("redis-0", || list_pods(&token));
    expect(1, &mut list_pods(&token[..token.len() - 4]), &["must be logged in"]);

    let before = cluster.read_config();
    let configure = |expression: &str| {
        let issuer = json!({ "url": ISSUER, "audiences": ["kubernetes"], "certificateAuthority": std::fs::read_to_string(file("tls.crt")).unwrap() });
        let jwt = json!({ "jwt": [{ "issuer": issuer, "claimMappings": { "username": { "expression": expression } } }] });
        cluster.write_config(&format!("{}authentication: {jwt}\n", before.split_once("oidc: ").unwrap().0));
    };
    configure("claims.sub +");
    cluster.expect(1, &["up", "--config", cluster.config()], &["kube-apiserver"]);
    expect(0, &mut list_pods(&token), &["redis-0"]);
    configure("'staff:' + claims.sub");
    cluster.up();
    until_printed(r#"User "staff:id1" cannot list"#, || list_pods(&token));
}

pub fn database_survives_power_loss_and_a_move_to_another_disk(cluster: &Cluster) {
    let redis = |command: &[&str], answer: &str| {
        cluster.wait_for(&[&["exec", "redis-0", "--", "redis-cli"], command].concat(), |text| {
            text.trim() == answer
        })
    };
    // The CronJob has written it.
    redis(&["exists", "runs"], "1");
    redis(&["set", "word", "kept"], "OK");
    cluster.cut_power(&[FIRST, "worker-0"]);
    cluster.kayak(&["resume"]);
    redis(&["get", "word"], "kept");

    let disk = empty_directory("disk");
    let config = cluster.read_config().replace("nameservers: []", "egress: false");
    cluster.write_config(&format!("{config}storage: {{ path: {} }}\n", disk.display()));
    let refusal = cluster.expect(2, &["up", "--config", cluster.config()], &["mv -T"]);
    cluster.kayak(&["stop"]);
    assert_eq!(succeed(HOME.server.command("nft").args(["list", "tables"])), "");
    succeed(Command::new("mv").arg("-T").args(refusal.split('`').filter(|part| part.starts_with('/'))));
    cluster.up();
    redis(&["get", "word"], "kept");
    until_printed("hello", || curl(&["https://shop.example"]));
    cluster.expect(2, &["down"], &["disk/e2e-apps_worker-0", "default/data-redis-0"]);
}

pub fn disabled_parts_are_removed(cluster: &Cluster) {
    let config = cluster
        .read_config()
        .replace("enabled: true", "enabled: false")
        .replace("prometheusNamespace: monitoring", "server: false");
    cluster.write_config(
        &config
            .replace("publish: [lan]", "loadBalancer: { enabled: false }")
            .replace("storage: {", "storage: { enabled: false,"),
    );
    cluster.up();
    let left = cluster.kube_system(&[
        "get",
        "daemonsets,deployments,services,clusterroles,apiservices,ingressclasses,storageclasses",
        "-o",
        "name",
    ]);
    for name in ["skipper", "metrics", "local-path", "kayak-monitoring"] {
        assert!(!left.contains(name), "{name}: {left}");
    }
    cluster.wait_for(&["get", "service/issuer"], |service| service.contains("<pending>"));
    assert!(!succeed(HOME.server.command("nft").args(["list", "tables"])).contains("publish"));
    cluster.assert_plan_is_empty();
    wait_until_healthy(cluster);
}

/// The server is a node, and the desktop finds the addresses of Services by ARP and NDP.
pub fn addresses_of_services_are_announced_on_the_lan() {
    let (server, desktop) = (Netns::new(), Netns::new());
    server.link("lan", &desktop, &[["192.0.2.1/24", "192.0.2.2/24"], ["fd00:31::1/64", "fd00:31::2/64"]]);
    let settings =
        "  mode: host\n  interface: lan\n  loadBalancer: { addresses: [192.0.2.240/30, 'fd00:31::f0'] }\n";
    let cluster = Cluster::dual_stack("e2e-pool", 31, false, settings).on(&server);
    cluster.up();
    crate::web::start_on_nodes(&cluster, &[FIRST]);
    let patch = r#"{"spec":{"type":"LoadBalancer","ports":[{"port":22,"targetPort":8080}]}}"#;
    cluster.kubectl(&["patch", "service/web-controller-0", "--type=merge", "-p", patch]);
    for address in ["192.0.2.240:22", "[fd00:31::f0]:22"] {
        assert!(eventually(address, || desktop.run(|| crate::web::fetch(address))).contains("hello"));
    }
    cluster.assert_plan_is_empty();
    cluster.cut_power(&[FIRST]);
    drop(cluster);
    let left = server.ip("address");
    assert!(!left.contains(".240") && !left.contains("::f0/"), "{left}");
}
