use super::*;

fn pod(name: &str, node: &str, address: &str) -> Value {
    json!({
        "metadata": { "namespace": "a", "name": name, "uid": format!("uid-{name}") },
        "spec": { "nodeName": node },
        "status": { "podIPs": [{ "ip": address }] },
    })
}

fn objects(pods: &[Value]) -> Objects {
    Objects::of(&[], &[json!({ "metadata": { "name": "a" } })], pods)
}

fn sandbox(name: &str, address: &str) -> Sandbox {
    let owner = Owner::new("a", name, &format!("uid-{name}"), |_| None);
    Sandbox { link: format!("veth-{name}"), addresses: vec![address.parse().unwrap()], owner: Some(owner) }
}

fn owners(view: &View<'_>) -> Vec<String> {
    view.owners().iter().map(|(address, uid)| format!("{address} {uid}")).collect()
}

#[test]
fn other_nodes_know_a_new_owner_once_the_former_one_has_lost_its_claim() {
    // After a reboot, `new` gets the address that the API still shows for `old`.
    let mut pods =
        [pod("old", "one", "10.0.0.2"), pod("new", "one", "10.0.0.3"), pod("far", "two", "10.0.1.2")];
    let (before, sandboxes) = (objects(&pods), [sandbox("new", "10.0.0.2")]);
    let here = View::new("one", &before, &sandboxes);
    assert_eq!(owners(&here), ["10.0.0.2 uid-new", "10.0.1.2 uid-far"]);
    assert_eq!(here.progress("veth-new"), Progress::Known);
    let claims = here.claims();
    assert_eq!(claims.iter().map(|it| it.name.as_str()).collect::<Vec<_>>(), ["old", "new"]);

    let mut publish = |index: usize| {
        pods[index]["status"]["conditions"] = claims[index].patch()["status"]["conditions"].clone();
        objects(&pods)
    };
    let (ambiguous, after) = (publish(1), publish(0));
    let published = View::new("one", &after, &sandboxes).progress("veth-new");
    let knows =
        |view: &View<'_>| view.endpoints.iter().any(|it| Progress::Published(it.token()) == published);
    let there = View::new("two", &ambiguous, &[]);
    assert!(owners(&there).is_empty() && !knows(&there));
    let there = View::new("two", &after, &[]);
    assert!(owners(&there) == ["10.0.0.2 uid-new"] && knows(&there));
    assert_eq!(View::new("one", &after, &sandboxes).claims(), []);
}

#[test]
fn single_node_publishes_nothing() {
    let (objects, sandboxes) = (objects(&[pod("new", "one", "")]), [sandbox("new", "10.0.0.2")]);
    assert_eq!(View::new("one", &objects, &sandboxes).claims(), []);
}

#[test]
fn pod_with_the_name_of_a_former_one_is_unknown() {
    let (objects, mut sandboxes) = (objects(&[pod("db-0", "one", "")]), [sandbox("db-0", "10.0.0.2")]);
    sandboxes[0].owner = Some(Owner::new("a", "db-0", "another", |_| None));
    assert_eq!(View::new("one", &objects, &sandboxes).progress("veth-db-0"), Progress::Unknown);
}

#[test]
fn only_static_pods_take_the_permissions_of_an_original() {
    let owner = |source: &'static str| {
        let annotation = |name: &str| Some(if name == ORIGINAL_ANNOTATION { "vpn" } else { source });
        let Owner { name, uid, .. } = Owner::new("a", "copy", "1", annotation);
        (name, uid)
    };
    assert_eq!(owner("file"), ("vpn".into(), None));
    assert_eq!(owner("api"), ("copy".into(), Some("1".into())));
}
