//! Events that [`reconcile`](crate::reconcile::reconcile) and its parts report.

use kayak_core::node::{released, shutdown};
use kayak_core::object::ObjectId;
use kayak_core::plan::{Check, Edit, PhaseId, Skipped};
use serde::Serialize;

/// `LeftAlone` and `Stale` are edits and objects that stay until the user names them, `RemovalSkipped` says that without an
/// API nothing is removed, and `Stopped` that phases remain.
#[derive(Debug, Clone, Serialize)]
#[serde(tag = "event", rename_all = "kebab-case")]
pub enum Event {
    PhaseStarted {
        phase: PhaseId,
    },
    PhaseDone {
        phase: PhaseId,
        seconds: f64,
    },
    StepStarted {
        step: String,
    },
    StepDone {
        step: String,
        seconds: f64,
    },
    Waiting {
        check: Check,
        #[serde(flatten, serialize_with = "released::reason")]
        reason: String,
    },
    Holds {
        check: Check,
        seconds: f64,
    },
    LeftAlone {
        object: ObjectId,
        edits: Vec<Edit>,
    },
    Stale {
        object: ObjectId,
    },
    Skipped {
        skipped: Skipped,
    },
    RemovalSkipped,
    ImagesPrepared {
        seconds: f64,
    },
    /// Bytes of the bundle.
    Sending {
        machine: String,
        sent: u64,
        total: u64,
    },
    Stopped {
        after: PhaseId,
    },
    Evicts {
        node: String,
        pod: String,
        loses: Option<String>,
    },
    Draining {
        node: String,
        #[serde(flatten, serialize_with = "released::reason")]
        reason: String,
    },
    StoppingPods {
        node: String,
        #[serde(flatten)]
        progress: shutdown::Progress,
    },
    /// A restored claim whose data are gone.
    EmptyVolume {
        claim: String,
        node: String,
    },
    /// A restored claim whose volume is on a machine that joined.
    RemoteVolume {
        claim: String,
        node: String,
    },
    WebhooksSuspended {
        configuration: String,
    },
    WebhooksResumed {
        configuration: String,
    },
}

pub type Listener<'a> = &'a (dyn Fn(Event) + Sync);
