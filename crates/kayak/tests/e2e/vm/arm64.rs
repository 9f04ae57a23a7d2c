//! The binary and the bundle of `make arm64`, on an emulated processor.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kayak_bundle::Bundle;
use kayak_engine::host::dirs::Dirs;

use super::{Model, TARGET, Vm};
use crate::cluster::{empty_directory, show, succeed};
use crate::image;
use crate::measure::record;

/// The processor of a Raspberry Pi 4. `scripts/build-vm-arm64` builds the machine.
const BOARD: Model = Model {
    name: "vm-arm64",
    qemu: &["qemu-system-aarch64", "-machine", "virt", "-cpu", "cortex-a72"],
    kernel_arguments: "console=ttyAMA0",
};
const EMULATOR: &str = "/usr/bin/qemu-aarch64-static";
/// `e_machine` of an ELF file.
const AARCH64: [u8; 2] = [183, 0];

fn built(file: &str) -> PathBuf {
    Path::new(TARGET).join("arm64").join(file)
}

pub fn every_program_runs() {
    let version = succeed(Command::new(EMULATOR).arg(built("kayak")).arg("--version"));
    assert!(version.starts_with("kayak "), "{version}");

    let bundle = Bundle::open(&Dirs::from_env().cache.join("arm64/bundle")).unwrap();
    let mut programs = BTreeSet::new();
    for image in bundle.images() {
        let root = empty_directory("arm64-image").join("root");
        bundle.unpack(image.reference(), root.as_path().try_into().unwrap()).unwrap();
        let files = succeed(Command::new("find").args([".", "-type", "f"]).current_dir(&root));
        fs::copy(EMULATOR, root.join("emulator")).unwrap();
        for file in files.lines() {
            let mut header = Vec::new();
            File::open(root.join(file)).unwrap().take(20).read_to_end(&mut header).unwrap();
            if !header.starts_with(b"\x7fELF") {
                continue;
            }
            assert_eq!(header[18..], AARCH64, "{file} in {}", image.reference());
            if !file.contains(".so") && programs.insert(file.to_owned()) {
                assert_starts(&root, file);
            }
        }
    }
    assert!(programs.iter().any(|program| program.ends_with("/runc")), "{programs:?}");
    record(&format!("{} programs of {} images start", programs.len(), bundle.images().len()));
}

/// Some programs refuse the flag, and `pause` waits; none may crash or lack a library.
fn assert_starts(root: &Path, program: &str) {
    let mut command = Command::new("unshare");
    command.args([
        "--map-root-user",
        "--net",
        "--ipc",
        "--uts",
        "--pid",
        "--fork",
        "timeout",
        "--kill-after=1",
        "10",
    ]);
    command.arg("chroot").arg(root).args(["/emulator", program, "--version"]);
    let text = show(&command.stdin(Stdio::null()).output().unwrap());
    let faults = [
        "uncaught target signal",
        "error while loading",
        "Error while loading",
        "qemu-aarch64",
        // What Go prints when it crashes. `setcap` calls an unknown flag a "fatal error", too.
        "panic:",
        "\ngoroutine ",
        "\nruntime stack:",
        "unshare:",
        "chroot:",
    ];
    assert!(!faults.iter().any(|fault| text.contains(fault)), "{program}: {text}");
}

pub fn cluster_comes_up_and_serves_a_page() {
    let web =
        image::docker_archive_for("example/web:1", "arm64", &Path::new(TARGET).join("vm-arm64/busybox"));
    let mut vm = Vm::new(
        &BOARD,
        &[
            (&built("kayak"), "usr/bin/kayak"),
            (&built("bundle.tar.zst"), "root/bundle.tar.zst"),
            (&web, "root/web.tar"),
        ],
    );
    vm.boot();
    assert_eq!(vm.sh("uname -m"), "aarch64\n");
    vm.step("kayak bundle import bundle.tar.zst");
    vm.sh("echo 'network: { publish: [eth0] }' >cluster.yaml");
    vm.step("kayak up -c cluster.yaml");
    vm.serve_example_page();
    let (pods, agent_log) = vm.pods_and_agent_log();
    vm.step("kayak down --yes");
    crate::pivot::assert_nothing_restarted(&pods, &agent_log);
}
