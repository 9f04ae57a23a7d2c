//! The dashboard in Chromium. Its screenshots are left in `target/*/tmp/e2e/applications`.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use serde_json::{Value, json};

use super::{HOME, SERVER, curl, file};
use crate::cluster::{Cluster, Running, eventually, expect, succeed, until_printed};

const DRIVER: &str = "http://127.0.0.1:9515";

/// A WebDriver session on the desktop.
struct Browser {
    session: String,
    _driver: Running,
}

fn request(url: &str, body: &Value) -> Command {
    let mut curl = HOME.desktop.command("curl");
    curl.args(["-sS", "--fail-with-body", "--noproxy", "*", "--json", &body.to_string(), url]);
    curl
}

impl Browser {
    fn start() -> Self {
        // All processes of the browser end with their PID namespace.
        let mut driver = HOME.desktop.command("setpriv");
        driver.args([
            "--pdeathsig=KILL",
            "unshare",
            "--pid",
            "--mount-proc",
            "--kill-child",
            "chromedriver",
            "--port=9515",
            "--silent",
        ]);
        let driver = Running(driver.spawn().unwrap());
        // The tests run as root, for which Chromium has no sandbox.
        let options = json!({ "args": ["--headless", "--no-sandbox", "--disable-gpu", "--no-proxy-server", "--hide-scrollbars"] });
        let new = json!({ "capabilities": { "alwaysMatch": { "goog:chromeOptions": options } } });
        let answer = until_printed("sessionId", || request(&format!("{DRIVER}/session"), &new));
        let id = answer.split('"').skip_while(|word| *word != "sessionId").nth(2).unwrap();
        Self { session: format!("{DRIVER}/session/{id}"), _driver: driver }
    }

    fn send(&self, command: &str, body: &Value) -> Value {
        serde_json::from_str::<Value>(&succeed(&mut request(&format!("{}/{command}", self.session), body)))
            .unwrap()["value"]
            .take()
    }

    fn evaluate(&self, expression: &str) -> Value {
        self.send("execute/sync", &json!({ "script": format!("return {expression}"), "args": [] }))
    }

    fn open(&self, url: &str) {
        self.send("url", &json!({ "url": url }));
    }

    fn follow(&self, link: &str) {
        self.wait_for(&[link]);
        self.open(
            self.evaluate(&format!("[...document.links].find(it => it.text == '{link}').href"))
                .as_str()
                .unwrap(),
        );
    }

    fn wait_for(&self, words: &[&str]) -> String {
        eventually(&words.join(", "), || {
            let text = self.evaluate("document.body.innerText").as_str().unwrap().to_owned();
            if words.iter().all(|word| text.contains(word)) { Ok(text) } else { Err(text) }
        })
    }

    fn take_screenshots(&self, page: &str) {
        let tools = |command: &str, parameters: Value| {
            self.send("goog/cdp/execute", &json!({ "cmd": command, "params": parameters }))
        };
        for (scheme, width) in [("dark", 390), ("light", 1200)] {
            tools(
                "Emulation.setEmulatedMedia",
                json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] }),
            );
            tools(
                "Emulation.setDeviceMetricsOverride",
                json!({ "width": width, "height": 1200, "deviceScaleFactor": 1, "mobile": false }),
            );
            let overflows =
                "[...document.querySelectorAll('html, section')].some(it => it.scrollWidth > it.clientWidth)";
            assert_eq!(self.evaluate(overflows), false, "{page} at {width}");
            std::fs::write(
                file("screenshot"),
                tools("Page.captureScreenshot", json!({}))["data"].as_str().unwrap(),
            )
            .unwrap();
            let image = Command::new("base64").args(["-d", &file("screenshot")]).output().unwrap().stdout;
            std::fs::write(file(&format!("{page}-{scheme}.png")), image).unwrap();
        }
    }
}

/// Returns the process and its first link.
fn serve(cluster: &Cluster, kubeconfig: &str) -> (Running, String) {
    let mut command =
        cluster.command(&["dashboard", "--no-open", "--listen", SERVER, "--kubeconfig", kubeconfig]);
    let mut process = Running(command.stdout(Stdio::piped()).spawn().unwrap());
    let link = BufReader::new(process.0.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
    (process, link)
}

pub fn dashboard_shows_what_the_viewer_may_see(cluster: &Cluster) {
    let browser = Browser::start();
    let (server, link) = serve(cluster, cluster.assets().join("auth/kubeconfig").to_str().unwrap());
    for header in ["Host: evil.example", "Origin: http://evil.example"] {
        expect(22, &mut curl(&["-f", "-H", header, &link]), &["403"]);
    }
    browser.open(&link);
    expect(22, &mut curl(&["-f", &link]), &["403"]);
    browser.wait_for(&["is healthy", "CPU of worker-0", "Leader", "kube-apiserver"]);
    cluster.kube_system(&["scale", "deployment/coredns", "--replicas=0"]);
    browser.wait_for(&["is unhealthy", "kayak up --revert deployment/coredns"]);
    cluster.kubectl(&[
        "run",
        "evil",
        "--image",
        crate::image::WEB,
        "--",
        "sh",
        "-c",
        "echo '<b>bold</b>'; sleep 1000",
    ]);
    browser.take_screenshots("cluster");
    cluster.kayak(&["up", "--revert", "deployment/coredns"]);
    for (link, word) in [
        ("Events", "Scheduled"),
        ("Workloads", "data-redis-0"),
        ("redis-0", "MiB"),
        ("Workloads", "evil"),
        ("evil", "<b>bold</b>"),
    ] {
        browser.follow(link);
        browser.wait_for(&[word]);
        browser.take_screenshots(&link.to_lowercase());
    }
    cluster.kubectl(&["delete", "pod/evil", "--now"]);
    drop(server);
    browser.wait_for(&["out of date"]);

    let anna = crate::cluster::empty_directory("anna").join("kubeconfig");
    cluster.kayak(&[
        "kubeconfig",
        "--for",
        "anna",
        "--role",
        "view",
        "--namespace",
        "default",
        "-o",
        anna.to_str().unwrap(),
    ]);
    let (_server, link) = serve(cluster, anna.to_str().unwrap());
    browser.open(&link);
    browser.follow("Workloads");
    assert!(!browser.wait_for(&["redis-0"]).contains("coredns"));
    browser.follow("Cluster");
    assert!(!browser.wait_for(&["nodes is forbidden"]).contains("controller-0"));
}
