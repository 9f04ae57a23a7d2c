//! What `kayak up` does: a list of phases, computed from the desired and the observed state.

mod check;
mod desired;
mod label;
mod lint;
pub mod look;
mod observed;
mod phase;
mod planner;
mod recover;
mod remove;
mod restart;
mod role;
mod rollout;
mod skipped;
mod waits;

pub use check::Check;
pub use desired::{Desired, EtcdData, Misnamed, Named, Reboot, Recover};
pub use label::{Relabelling, relabelling};
pub use lint::{Violation, lint};
pub use observed::{
    ApiSeen, AssetsSeen, ContainerState, Edit, Fact, NodeSeen, ObjectSeen, Observed, Update, node_id,
};
pub use phase::{Phase, PhaseId, Plan, Skipped, Step};
pub use planner::{is_control_plane, plan, temporary_mirrors};
pub use recover::{DataSeen, NotLost, lost_for_good, survivor};
pub use remove::{is_optional, is_pruned};
