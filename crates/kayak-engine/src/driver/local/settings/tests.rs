use super::*;

/// Creates the sysctls in a scratch directory, with the value 0.
fn machine(scratch: &tempfile::TempDir, of: fn(&Utf8Path) -> Settings) -> Settings {
    let scratch = Utf8Path::from_path(scratch.path()).unwrap();
    let machine = Settings { root: scratch.join("sys"), ..of(scratch) };
    for (name, _) in &machine.changes {
        let path = machine.root.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, "0\n").unwrap();
    }
    machine
}

fn values(machine: &Settings) -> Vec<String> {
    let paths = machine.changes.iter().map(|(name, _)| machine.root.join(name));
    paths.filter_map(|path| std::fs::read_to_string(path).ok()).collect()
}

#[test]
fn last_cluster_restores_forwarding() {
    let scratch = tempfile::tempdir().unwrap();
    let machine = machine(&scratch, Settings::forwarding_ipv4);
    machine.apply("one").unwrap();
    machine.apply("one").unwrap();
    machine.apply("two").unwrap();
    assert_eq!(values(&machine), ["1"]);
    machine.release("one").unwrap();
    assert_eq!(values(&machine), ["1"]);
    machine.release("two").unwrap();
    assert_eq!(values(&machine), ["0\n"]);
    machine.release("two").unwrap();
    assert!(!machine.directory.exists());
}

#[test]
fn router_advertisements_are_accepted_while_the_machine_forwards() {
    let scratch = tempfile::tempdir().unwrap();
    let run = Utf8Path::from_path(scratch.path()).unwrap();
    let root = run.join("sys");
    let conf = root.join(IPV6_CONF);
    for (name, value) in [
        ("all/forwarding", "0"),
        ("default/forwarding", "0"),
        ("default/accept_ra", "1"),
        ("eth0/forwarding", "0"),
        ("eth0/accept_ra", "1"),
        ("tun0/forwarding", "1"),
        ("tun0/accept_ra", "0"),
    ] {
        let path = conf.join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, format!("{value}\n")).unwrap();
    }
    let read = |name: &str| std::fs::read_to_string(conf.join(name)).unwrap().trim().to_owned();
    let machine = || Settings {
        directory: run.join("before"),
        root: root.clone(),
        changes: forwarding_ipv6(&root).unwrap(),
    };
    machine().apply("one").unwrap();
    assert_eq!(
        ["all/forwarding", "eth0/accept_ra", "tun0/accept_ra", "default/accept_ra"].map(read),
        ["1", "2", "0", "1"]
    );
    // The kernel writes `all/forwarding` to every link.
    for link in ["default", "eth0", "tun0"] {
        std::fs::write(conf.join(link).join("forwarding"), "1\n").unwrap();
    }
    // A link that was created meanwhile.
    std::fs::create_dir_all(conf.join("kayak-one")).unwrap();
    std::fs::write(conf.join("kayak-one/accept_ra"), "1\n").unwrap();
    machine().release("one").unwrap();
    let forwarding = ["all", "default", "eth0", "tun0"].map(|link| read(&format!("{link}/forwarding")));
    assert_eq!(forwarding, ["0", "0", "0", "1"]);
    assert_eq!(["eth0/accept_ra", "tun0/accept_ra", "kayak-one/accept_ra"].map(read), ["1", "0", "1"]);
    assert!(!machine().directory.exists());
}

#[test]
fn limits_are_raised_but_not_lowered() {
    let scratch = tempfile::tempdir().unwrap();
    let machine = machine(&scratch, Settings::inotify);
    machine.apply("one").unwrap();
    assert_eq!(values(&machine), ["8192"]);
    machine.release("one").unwrap();
    assert_eq!(values(&machine), ["0\n"]);
    std::fs::write(machine.root.join(INOTIFY[0]), "100000\n").unwrap();
    machine.apply("one").unwrap();
    assert_eq!(values(&machine), ["100000\n"]);
}

#[test]
fn only_the_last_cluster_restores_values() {
    let scratch = tempfile::tempdir().unwrap();
    let machine = machine(&scratch, Settings::forwarding_ipv4);
    let run = Utf8Path::from_path(scratch.path()).unwrap();
    machine.apply("one").unwrap();
    assert_eq!(to_restore(run, "one").unwrap(), [("net/ipv4/ip_forward".into(), "0".into())].into());
    assert!(to_restore(run, "two").unwrap().is_empty());
    machine.apply("two").unwrap();
    assert!(to_restore(run, "one").unwrap().is_empty());
}

#[test]
fn values_that_another_cluster_needs_are_no_leftovers() {
    let scratch = tempfile::tempdir().unwrap();
    let run = Utf8Path::from_path(scratch.path()).unwrap();
    assert!(unused_values(run).unwrap().contains_key("kernel/panic"));
    machine(&scratch, Settings::kubelet).apply("two").unwrap();
    let values = unused_values(run).unwrap();
    assert!(!values.contains_key("kernel/panic") && values.contains_key(INOTIFY[0]));
}

#[test]
fn other_network_namespaces_neither_keep_forwarding_nor_stay_recorded() {
    let scratch = tempfile::tempdir().unwrap();
    let run = Utf8Path::from_path(scratch.path()).unwrap();
    let other = Settings::new(run.join(".forwarding-1"), &[], Change::ByNodes);
    other.apply("two").unwrap();
    machine(&scratch, Settings::forwarding_ipv4).apply("one").unwrap();
    assert!(to_restore(run, "one").unwrap().contains_key(FORWARDING_IPV4[0]));
    Settings::all(run).unwrap().iter().for_each(|settings| settings.release("two").unwrap());
    assert!(!other.directory.exists());
}

#[test]
fn clusters_start_and_end_at_the_same_time() {
    let scratch = tempfile::tempdir().unwrap();
    let machine = &machine(&scratch, Settings::forwarding_ipv4);
    std::thread::scope(|scope| {
        for cluster in ["one", "two"] {
            scope.spawn(move || {
                for _ in 0..100 {
                    machine.apply(cluster).unwrap();
                    assert_eq!(values(machine), ["1"]);
                    machine.release(cluster).unwrap();
                }
            });
        }
    });
    assert_eq!(values(machine), ["0\n"]);
}

#[test]
fn changes_of_kubelets_are_reverted() {
    let scratch = tempfile::tempdir().unwrap();
    let machine = machine(&scratch, Settings::kubelet);
    let path = |name: &str| machine.root.join(name);
    std::fs::remove_file(path("vm/panic_on_oom")).unwrap();
    machine.apply("one").unwrap();
    assert_eq!(values(&machine), ["0\n"; 5]);
    for name in ["vm/overcommit_memory", "kernel/panic", "kernel/panic_on_oops"] {
        std::fs::write(path(name), "10\n").unwrap();
    }
    // The values are already changed when the second cluster starts.
    machine.apply("two").unwrap();
    machine.release("one").unwrap();
    assert_eq!(std::fs::read(path("kernel/panic")).unwrap(), b"10\n");
    machine.release("two").unwrap();
    assert_eq!(values(&machine), ["0\n"; 5]);
    assert!(!path("vm/panic_on_oom").exists());
    assert!(!machine.directory.exists());
}
