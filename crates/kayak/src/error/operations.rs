//! Hints for errors of the engine's operations.

use kayak_engine::operations::OperationError;

use super::{Kind, advise};

pub fn advice(error: &OperationError) -> (Kind, Vec<String>) {
    let (kind, hint): (_, String) = match error {
        OperationError::File(error) => return advise(error),
        OperationError::Driver(error) => return advise(error),
        OperationError::Assets(error) => return advise(error),
        OperationError::Key(error) => return advise(error),
        OperationError::Remote(error) => return advise(error),
        OperationError::Plan(error) => return advise(error),
        OperationError::NotLost(error) => return advise(error),
        OperationError::NoApi(_) => (Kind::Failed, "run `kayak recover` first".into()),
        OperationError::NoNode(_) => (Kind::Usage, "`kayak node list` shows the nodes".into()),
        OperationError::NoSeries => (Kind::Usage, "name some, or use `--all`".into()),
        OperationError::NeededForMajority(_) => {
            let hint = "name other nodes; `kayak stop` and `kayak resume` restart the whole cluster";
            return (Kind::Failed, vec![hint.into()]);
        }
        OperationError::NoEtcdData(_) => {
            (Kind::Usage, "name a snapshot, or a data directory that holds `member/snap/db`".into())
        }
        OperationError::Answers { .. } => (
            Kind::Usage,
            "start this machine's node with `kayak resume`, or run `kayak stop` on that machine".into(),
        ),
        OperationError::OtherCluster { .. } => (
            Kind::Usage,
            "name a copy of the cluster's own assets, or a rendering with its `tls` directory".into(),
        ),
        OperationError::KeepData(_) => {
            (Kind::Usage, "start all machines, or give up the lost ones with `kayak recover --lost`".into())
        }
        OperationError::NoPeer { .. } => (Kind::Usage, "name one of them".into()),
        OperationError::NoManifest(_) => (
            Kind::Failed,
            "remove the node with `kayak node remove` on another controller, and join again".into(),
        ),
        OperationError::OwnCas => (Kind::Usage, "only CAs that kayak has issued can be replaced".into()),
        OperationError::Promoted { nodes, label } => (
            Kind::Usage,
            format!(
                "make them workers until the last step: `kayak kubectl label node {} {label}-`",
                nodes.join(" ")
            ),
        ),
        OperationError::TooSoon { .. } => {
            (Kind::Usage, "`--now` does not wait, and `--help` says what that costs".into())
        }
        OperationError::NotFollowed(nodes) => {
            let start = "start them with `kayak resume` on their machines, and try again in a minute";
            let remove = format!(
                "or remove them, so that they join again later: `kayak node remove {}`; nothing was changed",
                nodes[0]
            );
            return (Kind::Failed, vec![start.into(), remove]);
        }
        OperationError::NoMajority { others, .. } => {
            let lost = format!(
                "if all of them are lost, `kayak recover --lost {}` takes over with this one's data; nothing was changed",
                others.join(",")
            );
            return (Kind::Failed, vec!["start the other controllers that are left".into(), lost]);
        }
        OperationError::ManagerAlive(_) => (
            Kind::Usage,
            "to retire that machine, run `kayak stop` there, and this command a minute later".into(),
        ),
        OperationError::Unmanaged(_) => {
            (Kind::Usage, "remove them with `kayak node remove`, and let their machines join later".into())
        }
    };
    (kind, vec![format!("{hint}; nothing was changed")])
}
