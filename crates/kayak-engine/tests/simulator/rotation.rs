//! `kayak certs rotate-ca`: each step is interrupted anywhere, and continued.

use kayak_core::pki::{Authority, RotationStep, pem_blocks};
use kayak_engine::driver::Cause;
use kayak_engine::operations::rotate::next_step;
use kayak_engine::store::asset_dir;
use kayak_engine::store::keystore::recorded_rotation;
use serde_json::json;

use crate::converged::OwnersFields;
use crate::machine::{Ending, Machine, UpRequest};
use crate::sim::{Fault, every_last_point};

async fn rotate(machine: &Machine) -> Result<Option<RotationStep>, Cause> {
    let cluster = machine.handle(asset_dir::read(&machine.kept())?);
    let reconcile = async |named| machine.up(&UpRequest { named, ..UpRequest::default() }).await;
    next_step(&cluster, &machine.kept(), false, reconcile).await
}

#[tokio::test(start_paused = true)]
async fn each_step_is_completed_wherever_killed_and_no_secret_loses_its_key() {
    let mut start = Machine::running(&UpRequest::default()).await;
    let secret = json!({ "apiVersion": "v1", "kind": "Secret", "metadata": { "name": "a", "namespace": "default" }, "type": "Opaque" });
    let (secret, old) = (start.create(&secret), start.keys());
    let is_encrypted_again =
        |it: &Machine| it.sim.etcd(|etcd| !etcd.objects[&secret].owned_by("writer").is_empty());
    let has_old_key = |it: &Machine| {
        it.keys().encryption_key().unwrap().expose().contains(old.encryption_key().unwrap().expose())
    };
    for step in RotationStep::ALL {
        let mut whole = start.copy();
        assert_eq!(whole.operate(None, rotate).await, Ending::Done);
        let count = whole.sim.passed();
        for point in (0..8).chain(every_last_point(4, count)) {
            let mut machine = start.copy();
            machine.operate(Some((point, Fault::Kill)), rotate).await;
            let context = format!("{step:?}, interrupted {:#?}", machine.cuts);
            assert!(has_old_key(&machine) || is_encrypted_again(&machine), "{context}");
            let recorded = recorded_rotation(&machine.kept()).unwrap();
            let is_done = recorded.map_or(!has_old_key(&machine), |it| it.step == step && it.done.is_some());
            if !is_done {
                machine.sim.begin(None);
                assert_eq!(Box::pin(rotate(&machine)).await.unwrap(), Some(step), "{context}");
            }
            machine.assert_converged(&UpRequest::default(), &OwnersFields::new()).await;
            for ca in Authority::ALL {
                let trusted = pem_blocks(machine.keys().ca(ca).unwrap());
                let old_at = trusted.iter().position(|it| it == old.ca(ca).unwrap());
                let expected = match step {
                    RotationStep::Trust => (2, Some(0)),
                    RotationStep::Issue => (2, Some(1)),
                    RotationStep::Drop => (1, None),
                };
                assert_eq!((trusted.len(), old_at), expected, "{context}");
            }
        }
        start = whole;
    }
    assert!(!has_old_key(&start) && recorded_rotation(&start.kept()).unwrap().is_none());
}
