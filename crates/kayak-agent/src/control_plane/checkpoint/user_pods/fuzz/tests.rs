use kayak_core::node::checkpoint::user_pods::CHECKPOINT_ANNOTATION;
use kayak_cri::v1::Container;
use kayak_cri::{CONTAINER_NAME, POD_NAME, POD_NAMESPACE, POD_UID};
use serde_json::json;

use super::*;

#[path = "../../../../../../../fuzz/mutation.rs"]
mod mutation;

const VARIANTS: u64 = 3000;

fn valid_inputs() -> Vec<Vec<u8>> {
    let labels =
        [(POD_NAMESPACE, "home"), (POD_NAME, "web"), (POD_UID, "1"), (CONTAINER_NAME, "kube-apiserver")];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned()));
    let container =
        Container { id: "a".into(), created_at: 7, labels: labels.into(), ..Container::default() };
    let list = ListContainersResponse { containers: vec![container.clone(), container] };
    let pod = json!({
        "metadata": { "name": "web", "namespace": "home", "annotations": { CHECKPOINT_ANNOTATION: "true" } },
        "spec": {
            "containers": [{ "name": "a", "env": [{ "name": "A", "value": "b" }] }],
            "volumes": [{ "name": "a", "secret": { "secretName": "a", "optional": true } }],
        },
        "status": { "phase": "Running", "conditions": [{ "type": "Ready", "status": "True" }] },
    });
    let record = json!({ "of": { "pod": "web", "uid": "1", "created_at": 7 }, "files": { "pod.json": "0" } });
    let decrypted = json!({ "identity": { "namespace": "home", "name": "web", "of_daemon_set": false },
        "pod": {}, "files": { "files/a": { "mode": 256, "content": "YQ==" } } });
    let key = NodeKey::new(&[7; 32]).unwrap();
    vec![
        list.encode_to_vec(),
        pod.to_string().into(),
        record.to_string().into(),
        json!({ "data": { "a": "YQ==" }, "binaryData": { "b": "YQ==" } }).to_string().into(),
        key.encrypt(b"context", decrypted.to_string().into()).unwrap(),
        decrypted.to_string().into(),
    ]
}

#[test]
fn damaged_input_does_not_panic() {
    mutation::run(valid_inputs(), VARIANTS, decode);
}

/// Otherwise the other test would only try early errors.
#[test]
fn valid_input_is_accepted() {
    let [list, pod, record, objects, encrypted, decrypted] = valid_inputs().try_into().unwrap();
    assert_eq!(ListContainersResponse::decode(&*list).unwrap().containers.len(), 2);
    let pod = object::<Pod>(&pod).unwrap();
    assert!(resolve(&pod, "n-1", "/d", &Sources::default()).is_ok());
    assert!(serde_json::from_slice::<generation::Record>(&record).is_ok());
    let secret = object::<Secret>(&objects).unwrap();
    assert!(Sources::default().add(Kind::Secret, "name", &secret).is_ok());
    assert!(NodeKey::new(&[7; 32]).unwrap().decrypt(b"context", &encrypted).unwrap() == decrypted);
    assert!(Decrypted::parse(&decrypted).is_ok());
}
