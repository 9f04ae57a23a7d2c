//! CNCF's distribution, set up as public registries are: logins give tokens, and blobs come from another host.
//!
//! The registry listens on a Unix socket. A frontend has its certificate, issues its tokens, serves its storage, and injects
//! faults.

pub(crate) mod frontend;
mod tokens;

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;

use frontend::Frontend;

pub(crate) const USER: &str = "anna";
pub(crate) const PASSWORD: &str = "open-sesame-65-and-more";
/// Anyone may pull the repositories with this prefix.
pub(crate) const PUBLIC: &str = "public/";

/// The registry itself.
pub(crate) struct Process(Child);

impl Process {
    /// Starts it in a directory, and returns the address that it listens at.
    pub(crate) fn start(directory: &Path, config: &str) -> (Self, String) {
        fs::write(directory.join("registry.yaml"), config).unwrap();
        let mut process = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/docker-registry"));
        process.args(["serve", "registry.yaml"]).current_dir(directory).stderr(Stdio::piped());
        let mut process = Self(process.spawn().expect("needs `make target/docker-registry`"));
        let mut log = BufReader::new(process.0.stderr.take().unwrap()).lines().map_while(Result::ok);
        let address = log
            .find_map(|line| Some(line.split_once("listening on ")?.1.split([',', '"']).next()?.to_owned()));
        // A full pipe would block the registry.
        std::thread::spawn(move || log.count());
        (process, address.expect("the registry has ended"))
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // Both fail only if the process has ended.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Serves the API at `api`, also under the host `names`, and blobs at `storage`. Writes their certificate to `tls.crt`.
pub(crate) fn with_tokens(
    directory: &Path,
    api: TcpListener,
    storage: TcpListener,
    names: &[&str],
) -> (Process, Arc<Frontend>) {
    let [api_address, storage_address] = [&api, &storage].map(|listener| listener.local_addr().unwrap());
    let addresses = [api_address, storage_address].map(|address| address.ip().to_string());
    let names: Vec<_> = names.iter().map(ToString::to_string).chain(addresses).collect();
    let frontend = Arc::new(Frontend::new(directory, names));
    let config = serde_json::json!({
        "version": 0.1,
        "log": { "accesslog": { "disabled": true } },
        "storage": { "filesystem": { "rootdirectory": "storage" } },
        "middleware": { "storage": [{ "name": "redirect", "options": { "baseurl": format!("https://{storage_address}") } }] },
        "auth": { "token": {
            "realm": format!("https://{api_address}/token"),
            "service": tokens::SERVICE,
            "issuer": tokens::SERVICE,
            "rootcertbundle": "tls.crt",
        } },
        "http": { "net": "unix", "addr": frontend::SOCKET, "secret": "test" },
    });
    let (process, _) = Process::start(directory, &config.to_string());
    frontend.listen(api);
    frontend.listen(storage);
    (process, frontend)
}
