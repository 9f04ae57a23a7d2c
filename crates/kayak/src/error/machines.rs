//! Hints for errors about `machines`.

use crate::error::Kind;
use kayak_core::cluster::ResolveError;
use kayak_engine::driver::Unreachable;
use kayak_engine::driver::machines::MachinesError;
use std::error::Error;

/// Returns the kind and the hints of an error about machines.
pub fn advice(error: &(dyn Error + 'static)) -> Option<(Kind, Vec<String>)> {
    let mut causes = std::iter::successors(Some(error), |error| (*error).source());
    let (kind, hint) = match error.downcast_ref() {
        _ if matches!(error.downcast_ref(), Some(ResolveError::Placement(_))) => {
            (Kind::Usage, "change the configuration; `kayak node list` shows the nodes; nothing was changed")
        }
        Some(MachinesError::NoMachines | MachinesError::LocalCluster) => (
            Kind::Usage,
            "restore the setting, or move the cluster with `kayak backup`, `down` and `restore --config`; nothing was changed",
        ),
        Some(MachinesError::OtherCluster(_) | MachinesError::OtherMachine { .. }) => (
            Kind::Usage,
            "correct `name` and `connect`; if the cluster was created again, `kayak down --this-machine` on your laptop removes the former \
             one's keys; nothing was changed",
        ),
        Some(MachinesError::Moved(_)) => {
            (Kind::Usage, "correct `connect`, or give the new machine another `name`; nothing was changed")
        }
        Some(MachinesError::Lost) => (
            Kind::Usage,
            "keep a present controller in the configuration until the new ones have joined; if all are lost, see \
             docs/machines.md; nothing was changed",
        ),
        Some(MachinesError::Removed(_)) => {
            (Kind::Usage, "run `kayak down --this-machine` there first; nothing was changed")
        }
        Some(MachinesError::Outdated) => (
            Kind::Usage,
            "run `kayak plan --config FILE` with the cluster's present configuration; nothing was changed",
        ),
        Some(MachinesError::Changed) => (Kind::Failed, "run the command again; nothing was changed"),
        Some(MachinesError::Container(_)) => (Kind::Usage, "run `kayak stop` first, which keeps all data"),
        Some(MachinesError::Other(_)) => return None,
        None if !causes.any(<dyn Error>::is::<Unreachable>) => return None,
        Some(MachinesError::Unreachable(_)) | None => (
            Kind::Failed,
            "start the machine, or check its `connect`; if it is lost for good, remove or replace it in `machines` (docs/machines.md)",
        ),
    };
    Some((kind, vec![hint.into()]))
}
