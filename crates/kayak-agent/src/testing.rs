//! Helpers for tests of several modules.

use std::net::IpAddr;
use std::process::Command;
use std::sync::Arc;

use kayak_core::node::NodeConfig;
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::ServerConfig;
use rustls_pki_types::PrivateKeyDer;
use tokio_rustls::TlsAcceptor;

pub(crate) type Authority = CertifiedIssuer<'static, KeyPair>;

pub(crate) fn authority() -> Authority {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

/// Returns the acceptor of a TLS server with a certificate for `name`.
pub(crate) fn acceptor(authority: &Authority, name: &str) -> TlsAcceptor {
    let key = KeyPair::generate().unwrap();
    let params = CertificateParams::new(vec![name.to_owned()]).unwrap();
    let certificate = params.signed_by(&key, authority).unwrap();
    let key = PrivateKeyDer::try_from(key.serialize_der()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_single_cert(vec![certificate.der().clone()], key)
        .unwrap();
    TlsAcceptor::from(Arc::new(config))
}

/// Returns the configuration of a worker without units, frontends and pod network.
pub(crate) fn node_config() -> NodeConfig {
    NodeConfig {
        services: kayak_core::node::services::Mode::Nodes,
        publishes_with_others: false,
        metrics: false,
        packages: None,
        cluster: "test".into(),
        name: "cp-1".into(),
        address: IpAddr::from([10, 0, 0, 2]),
        second_address: None,
        interface: None,
        hosts: [].into(),
        nameservers: vec![],
        sysctls: [].into(),
        units: vec![],
        frontends: vec![],
        pod_network: None,
        api_address: IpAddr::from([10, 244, 255, 255]),
        kubeconfig: "/nonexistent".into(),
        controller: None,
        candidate: None,
        joined: false,
        moved: Vec::new(),
    }
}

/// Returns whether the test runs in a new network namespace. At first it does not, and this runs it there: then the caller
/// returns at once. `test` is the test's full name.
pub(crate) fn runs_in_network_namespace(test: &str) -> bool {
    const VARIABLE: &str = "KAYAK_TEST_IN_NAMESPACE";
    if std::env::var_os(VARIABLE).is_some() {
        return true;
    }
    let again = Command::new("unshare")
        .args(["--net", "--map-root-user"])
        .arg(std::env::current_exe().unwrap())
        .args(["--exact", test])
        .env(VARIABLE, "1")
        .output()
        .unwrap();
    let stdout = String::from_utf8_lossy(&again.stdout);
    assert!(again.status.success() && stdout.contains("1 passed"), "{stdout}");
    false
}

/// Runs `ip`, and returns its output.
pub(crate) fn ip(arguments: &str) -> String {
    let output = Command::new("ip").args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}
