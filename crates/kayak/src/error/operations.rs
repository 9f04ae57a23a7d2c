//! Hints for errors of the engine's operations.

use kayak_engine::operations::OperationError;

use super::{Kind, advise};

pub fn advice(error: &OperationError) -> (Kind, Vec<String>) {
    let (kind, hint): (_, String) = match error {
        OperationError::File(error) => return advise(error),
        OperationError::Driver(error) => return advise(error),
        OperationError::NoNode(_) => (Kind::Usage, "`kayak node list` shows the nodes".into()),
        OperationError::NoSeries => (Kind::Usage, "name some, or use `--all`".into()),
        OperationError::NeededForMajority(_) => {
            let hint = "name other nodes; `kayak stop` and `kayak resume` restart the whole cluster";
            return (Kind::Failed, vec![hint.into()]);
        }
    };
    (kind, vec![format!("{hint}; nothing was changed")])
}
