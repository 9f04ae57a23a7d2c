//! Compares this decoder of certificate requests with Go's, on generated and malformed requests.

use std::fs::File;
use std::io::Write as _;
use std::net::IpAddr;
use std::path::Path;
use std::process::{Command, Stdio};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use fastrand::Rng;
use rcgen::{KeyPair, PublicKeyData as _, SigningKey as _};
use serde::Deserialize;

use super::Decision;
use super::request::Request;
use super::serving::decide;
use super::testing::spec;

const REQUESTS: usize = 6000;
const OWN: (&str, [&str; 2]) = ("cp-1", ["10.0.0.2", "fd00::2"]);

/// A request as Go reads it.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Seen {
    organizations: Option<Vec<String>>,
    common_name: String,
    parts: usize,
    names: Option<Vec<String>>,
    addresses: Option<Vec<IpAddr>>,
    others: usize,
}

#[test]
fn go_reads_accepted_requests_identically() {
    let mut generator = Generator { rng: Rng::with_seed(14), key: KeyPair::generate().unwrap(), rate: 0 };
    let requests: Vec<_> = (0..REQUESTS).map(|_| generator.text()).collect();
    let (kubelets, seen) = read_with_go(&requests);
    assert_eq!(decision(&kubelets), Decision::Approve, "{}", String::from_utf8_lossy(&kubelets));

    let (mut approved, mut for_others) = (0, 0);
    for (text, seen) in requests.iter().zip(&seen) {
        let shown = || format!("{}\n{seen:?}", String::from_utf8_lossy(text));
        if let Ok(request) = Request::read(text) {
            let seen = seen.as_ref().unwrap_or_else(|| panic!("Go rejects {}", shown()));
            let organizations = request.organization.into_iter().collect::<Vec<_>>();
            assert_eq!(seen.parts, 1 + organizations.len(), "{}", shown());
            assert_eq!(seen.organizations.clone().unwrap_or_default(), organizations, "{}", shown());
            assert_eq!(seen.common_name, request.common_name, "{}", shown());
            assert_eq!(seen.names.clone().unwrap_or_default(), request.names, "{}", shown());
            assert_eq!(seen.addresses.clone().unwrap_or_default(), request.addresses, "{}", shown());
            assert_eq!(seen.others, 0, "{}", shown());
        }
        let is_own = seen.as_ref().is_some_and(Seen::is_own);
        if decision(text) == Decision::Approve {
            assert!(is_own, "{}", shown());
            approved += 1;
        } else if seen.is_some() && !is_own {
            for_others += 1;
        }
    }
    assert!(
        approved > REQUESTS / 20 && for_others > REQUESTS / 20,
        "{approved} approved, {for_others} for others"
    );
}

impl Seen {
    /// Whether a certificate would be for the node `cp-1` alone.
    fn is_own(&self) -> bool {
        let (node, addresses) = OWN;
        let is_own = |address: &IpAddr| addresses.iter().any(|own| own.parse() == Ok(*address));
        self.organizations.as_deref() == Some(&["system:nodes".to_owned()])
            && self.common_name == format!("system:node:{node}")
            && self.parts == 2
            && self.names.iter().flatten().all(|name| name == node)
            && self.addresses.iter().flatten().all(is_own)
            && self.others == 0
    }
}

fn decision(text: &[u8]) -> Decision {
    let (node, addresses) = OWN;
    let usages = ["digital signature", "server auth"];
    let spec = spec(&format!("system:node:{node}"), &["system:nodes"], &usages, text.to_vec());
    decide(&spec, &[(node.to_owned(), format!("{node},{}", addresses.join(",")))].into())
}

/// Returns a kubelet's request, and the given requests as Go reads them.
fn read_with_go(requests: &[Vec<u8>]) -> (Vec<u8>, Vec<Option<Seen>>) {
    let scratch = tempfile::tempdir().unwrap();
    let input = scratch.path().join("requests");
    let mut file = File::create(&input).unwrap();
    for text in requests {
        writeln!(file, "{}", BASE64.encode(text)).unwrap();
    }
    let program = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/control_plane/approver/differential");
    let output = Command::new("go")
        .args(["run", "main.go"])
        .current_dir(program)
        // The program needs only the standard library. Settings for other builds must not apply.
        .envs([("GOFLAGS", ""), ("GOWORK", "off"), ("GOTOOLCHAIN", "local"), ("GOPROXY", "off")])
        .stdin(Stdio::from(File::open(input).unwrap()))
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let text = String::from_utf8(output.stdout).unwrap();
    let (first, rest) = text.split_once('\n').unwrap();
    let seen: Vec<_> = rest.lines().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!(seen.len(), requests.len());
    (BASE64.decode(serde_json::from_str::<String>(first).unwrap()).unwrap(), seen)
}

/// Generates requests of which most are almost valid.
struct Generator {
    rng: Rng,
    key: KeyPair,
    /// How many of 1,000 elements of DER are malformed.
    rate: u32,
}

const OWN_NAME: &[u8] = b"\x82\x04cp-1";
const OWN_ADDRESS: &[u8] = b"\x87\x04\x0a\x00\x00\x02";
/// Names and addresses of other nodes, and other kinds of names.
const NAMES: [&[u8]; 9] = [
    b"\x82\x04cp-2",
    b"\x82\x0akubernetes",
    b"\x82\x05cp-1\0",
    b"\x87\x04\x0a\x00\x00\x03",
    b"\x87\x10\0\0\0\0\0\0\0\0\0\0\xff\xff\x0a\x00\x00\x02",
    b"\x87\x08\x0a\x00\x00\x02\xff\xff\xff\xff",
    b"\x81\x06a@cp-1",
    b"\x86\x0chttps://cp-1",
    b"\x88\x03\x2a\x03\x04",
];
const COMMON_NAME: &[u8] = b"\x06\x03\x55\x04\x03";
const ORGANIZATION: &[u8] = b"\x06\x03\x55\x04\x0a";
const COUNTRY: &[u8] = b"\x06\x03\x55\x04\x06";
const EXTENSION_REQUEST: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x09\x0e";
const CHALLENGE_PASSWORD: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x09\x07";
const SUBJECT_ALT_NAME: &[u8] = b"\x06\x03\x55\x1d\x11";
const BASIC_CONSTRAINTS: &[u8] = b"\x06\x03\x55\x1d\x13";
const CRITICAL: &[u8] = b"\x01\x01\xff";

impl Generator {
    fn chance(&mut self, one_in: u32) -> bool {
        self.rng.u32(..one_in) == 0
    }

    fn text(&mut self) -> Vec<u8> {
        self.rate = if self.chance(3) { 60 } else { 0 };
        let exact = self.chance(8);
        let der = self.request(exact);
        let text = pem("CERTIFICATE REQUEST", "CERTIFICATE REQUEST", &der, 64);
        if exact || self.chance(2) { text.into_bytes() } else { self.change_text(&text, &der) }
    }

    /// Encodes an element of DER, malformed at the current `rate`.
    fn element(&mut self, tag: u8, parts: &[&[u8]]) -> Vec<u8> {
        let mut content = parts.concat();
        let wrong = self.rng.u32(..1000) < self.rate;
        let (kind, byte) = (self.rng.u32(..6), self.rng.u8(..));
        if wrong && kind == 0 {
            content.push(byte);
        }
        let length = content.len();
        let [.., high, low] = length.to_be_bytes();
        let mut element = match (length, wrong, kind) {
            (0..0x80, true, 1) => vec![tag, 0x81, low],
            (_, true, 2) => vec![tag, 0x83, 0, high, low],
            (_, true, 3) => vec![tag, 0x80],
            (_, true, 4) => vec![byte, 0x82, high, low],
            (0..0x80, ..) => vec![tag, low],
            (0x80..0x100, ..) => vec![tag, 0x81, low],
            _ => vec![tag, 0x82, high, low],
        };
        element.extend(content);
        if wrong && kind == 5 {
            element.push(byte);
        }
        element
    }

    fn request(&mut self, exact: bool) -> Vec<u8> {
        let subject = self.subject(exact);
        let attributes = self.attributes(exact);
        let key = self.key.subject_public_key_info();
        let info = self.element(0x30, &[b"\x02\x01\x00", &subject, &key, &attributes]);
        let signature = self.key.sign(&info).unwrap();
        let signature = self.element(3, &[&[0], &signature]);
        let algorithm = self.element(0x30, &[b"\x06\x08\x2a\x86\x48\xce\x3d\x04\x03\x02"]);
        self.element(0x30, &[&info, &algorithm, &signature])
    }

    fn subject(&mut self, exact: bool) -> Vec<u8> {
        let mut parts = vec![(ORGANIZATION, "system:nodes"), (COMMON_NAME, "system:node:cp-1")];
        let others = [
            (COMMON_NAME, "system:node:cp-2"),
            (COMMON_NAME, "system:node:cp-1\0"),
            (COMMON_NAME, ""),
            (ORGANIZATION, "system:masters"),
            (ORGANIZATION, "system:nodes"),
            (COUNTRY, "XX"),
        ];
        while !exact && self.chance(4) {
            let (at, other) = (self.rng.usize(..=parts.len()), others[self.rng.usize(..others.len())]);
            parts.insert(at, other);
        }
        if !exact && self.chance(12) {
            self.rng.shuffle(&mut parts);
        }
        let text = if self.chance(2) { 0x0c } else { 0x13 };
        let mut written = Vec::new();
        for (kind, value) in parts {
            // IA5String, TeletexString, BMPString, and OCTET STRING, which is not a text.
            let text =
                if !exact && self.chance(12) { [0x16, 0x14, 0x1e, 0x04][self.rng.usize(..4)] } else { text };
            let value = self.element(text, &[value.as_bytes()]);
            written.push(self.element(0x30, &[kind, &value]));
        }
        let together = !exact && self.chance(12);
        let sets: Vec<_> = if together { vec![written.concat()] } else { written };
        let sets: Vec<u8> = sets.iter().flat_map(|set| self.element(0x31, &[set])).collect();
        self.element(0x30, &[&sets])
    }

    fn attributes(&mut self, exact: bool) -> Vec<u8> {
        let mut attributes = self.extension_request(exact);
        while !exact && self.chance(6) {
            let more = if self.chance(3) {
                let password = self.element(0x31, &[b"\x0c\x01a"]);
                self.element(0x30, &[CHALLENGE_PASSWORD, &password])
            } else {
                self.extension_request(false)
            };
            attributes = if self.chance(2) { [more, attributes] } else { [attributes, more] }.concat();
        }
        self.element(0xa0, &[&attributes])
    }

    fn extension_request(&mut self, exact: bool) -> Vec<u8> {
        let mut lists = Vec::new();
        while lists.is_empty() || (!exact && self.chance(12)) {
            let mut extensions = Vec::new();
            while extensions.is_empty() || (!exact && self.chance(8)) {
                extensions.extend(self.extension(exact));
            }
            lists.extend(self.element(0x30, &[&extensions]));
        }
        let set = self.element(0x31, &[&lists]);
        self.element(0x30, &[EXTENSION_REQUEST, &set])
    }

    fn extension(&mut self, exact: bool) -> Vec<u8> {
        let mut names = [OWN_NAME, OWN_ADDRESS].concat();
        while !exact && self.chance(6) {
            names.extend(NAMES[self.rng.usize(..NAMES.len())]);
        }
        let names = self.element(0x30, &[&names]);
        let value = self.element(4, &[&names]);
        let kind = if !exact && self.chance(12) { BASIC_CONSTRAINTS } else { SUBJECT_ALT_NAME };
        let critical = if !exact && self.chance(12) { CRITICAL } else { &[] };
        self.element(0x30, &[kind, critical, &value])
    }

    /// Changes the PEM of a request, or adds another request.
    fn change_text(&mut self, text: &str, der: &[u8]) -> Vec<u8> {
        const LABEL: &str = "CERTIFICATE REQUEST";
        let label = [LABEL, "X", "NEW CERTIFICATE REQUEST", "", "CERTIFICATE REQUEST-"][self.rng.usize(..5)];
        let width = [1, 63, 65, 76, 10_000][self.rng.usize(..5)];
        let other = self.request(false);
        let other = pem(LABEL, LABEL, &other, 64);
        let mut changed = match self.rng.u32(..14) {
            0 => pem(LABEL, label, der, 64) + &other,
            1 => pem(label, LABEL, der, 64) + &other,
            2 => pem(label, label, der, 64) + &other,
            3 => pem(LABEL, LABEL, der, width),
            4 => format!("{text}{other}"),
            5 => text.replace('\n', "\r\n"),
            6 => text.replacen("-----\n", "-----\nA: b\n\n", 1),
            7 => text.replacen("-----END", &format!("{other}-----END"), 1),
            8 => format!("-----BEGIN {LABEL}-----\n{text}"),
            9 => text.trim_end().to_owned(),
            10 => format!("{text}\n"),
            11 => format!(" {text}"),
            12 => text.replacen("-----\n", "----- \n", 1) + &other,
            _ => text.to_owned(),
        }
        .into_bytes();
        while self.chance(4) {
            let (at, byte) = (self.rng.usize(..changed.len()), b"\n\r -=A\0\xff"[self.rng.usize(..8)]);
            match self.rng.u32(..3) {
                0 => changed[at] = byte,
                1 => changed.insert(at, byte),
                _ => drop(changed.remove(at)),
            }
        }
        changed
    }
}

fn pem(begin: &str, end: &str, der: &[u8], width: usize) -> String {
    let text = BASE64.encode(der);
    let lines = text.as_bytes().chunks(width).map(|line| String::from_utf8_lossy(line) + "\n");
    format!("-----BEGIN {begin}-----\n{}-----END {end}-----\n", lines.collect::<String>())
}
