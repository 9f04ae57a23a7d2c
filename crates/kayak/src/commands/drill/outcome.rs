//! The result of a drill: JSON for scripts, a table for people.

use std::time::{Duration, Instant};

use kayak_core::cluster::Cluster;
use kayak_core::node::released;
use kayak_core::operations::drill::Promised;
use kayak_engine::operations::drill::{Interruption, Measured, Target, Unhealthy};
use serde::Serialize;

use crate::context::Context;
use crate::error::CommandError;
use crate::output::{self, Output};

/// What happened after a fault, in seconds since then.
pub struct Timeline {
    pub at: Instant,
    /// When the broken component worked again.
    pub back: Option<f64>,
    /// When the cluster was healthy.
    pub well: Option<f64>,
    /// How long the repair was delayed, for the user to look at the fault.
    pub held: Duration,
    pub unhealthy: Vec<Unhealthy>,
}

/// All times are seconds since the fault.
#[derive(Serialize)]
pub struct Outcome {
    fault: &'static str,
    nodes: Vec<String>,
    recovered: bool,
    writes: Interruption,
    reads: Interruption,
    back: Option<f64>,
    well: Option<f64>,
    held: f64,
    /// The number of acknowledged objects.
    acknowledged: usize,
    /// Acknowledged objects that do not exist; null if unknown.
    lost: Option<Vec<String>>,
    #[serde(flatten, serialize_with = "released::unhealthy")]
    unhealthy: Vec<Unhealthy>,
    /// The limits on an otherwise idle machine.
    promised: Promised,
}

impl Outcome {
    pub fn new(
        Target { fault, nodes }: Target,
        cluster: &Cluster,
        timeline: Timeline,
        measured: Measured,
        end: Instant,
    ) -> Self {
        let Timeline { at, back, well, held, mut unhealthy } = timeline;
        let lost = match measured.lost {
            Ok(lost) => Some(lost),
            Err(reason) => {
                let what = "every acknowledged object exists".to_owned();
                unhealthy.push(Unhealthy { what, reason: Some(reason) });
                None
            }
        };
        Self {
            fault: fault.name,
            nodes,
            recovered: unhealthy.is_empty() && well.is_some() && lost.as_ref().is_some_and(Vec::is_empty),
            writes: measured.writes.interruption(at, end),
            reads: measured.reads.interruption(at, end),
            back,
            well,
            held: held.as_secs_f64(),
            acknowledged: measured.acknowledged,
            lost,
            unhealthy,
            promised: fault.promised(cluster),
        }
    }

    /// Returns an error unless the cluster has recovered.
    pub fn failure(&self) -> Option<CommandError> {
        if self.recovered {
            return None;
        }
        self.unhealthy.iter().for_each(report);
        let lost = self.lost.as_deref().unwrap_or_default();
        let message = if lost.is_empty() {
            format!("the cluster has not recovered from `{}`", self.fault)
        } else {
            format!("acknowledged by the API, and lost by `{}`: {}", self.fault, lost.join(", "))
        };
        Some(CommandError::failed(message).hint("`kayak status` names the repair; usually it is `kayak up`"))
    }

    fn row(&self) -> [String; 9] {
        let again = |interruption: Interruption| match interruption.again {
            None => "never".to_owned(),
            Some(0.0) => "at once".to_owned(),
            Some(after) => seconds(after),
        };
        let after = |after: Option<f64>| after.map_or_else(|| "never".to_owned(), seconds);
        let objects = match self.lost.as_deref() {
            Some([]) => format!("{}, none lost", self.acknowledged),
            Some(lost) => format!("{}, {} lost", self.acknowledged, lost.len()),
            None => "?".into(),
        };
        [
            self.fault.into(),
            super::some(&self.nodes),
            again(self.writes),
            seconds(self.writes.gap),
            again(self.reads),
            seconds(self.reads.gap),
            after(self.back),
            after(self.well),
            objects,
        ]
    }

    /// Describes what took longer than promised.
    fn late(&self) -> impl Iterator<Item = String> {
        let Promised { writes, back, well } = self.promised;
        let promised = [
            ("no write was answered for", writes, Some(self.writes.gap)),
            ("it worked again after", back, self.back),
            ("the cluster was healthy after", well, self.well),
        ];
        promised.into_iter().filter_map(|(what, promised, took)| {
            let (promised, took) = (f64::from(promised?), took? - self.held);
            let text = format!("{}: {what} {took:.1} s, and {promised} s are promised", self.fault);
            (took > promised).then_some(text)
        })
    }
}

fn seconds(seconds: f64) -> String {
    format!("{seconds:.1} s")
}

pub fn report(unhealthy: &Unhealthy) {
    output::note(&output::verdict(&unhealthy.what, Some(false), unhealthy.reason.as_deref()));
}

/// Prints the outcomes as a table.
pub fn print(cx: &Context, outcomes: &[Outcome]) {
    if cx.output == Output::Json {
        return;
    }
    let head =
        ["FAULT", "NODE", "WRITES AGAIN", "GAP", "READS AGAIN", "GAP", "WORKS AGAIN", "HEALTHY", "OBJECTS"];
    output::note("");
    output::table(head, outcomes.iter().map(Outcome::row));
    output::note(
        "\nTimes count from the fault. AGAIN: without a pause of a second from then on. GAP: the longest time without an \
         answer of any controller.",
    );
    for outcome in outcomes {
        outcome.late().for_each(|late| output::note(&late));
        if outcome.held >= 1.0 {
            let text = format!(
                "{}: the repair was delayed by {:.0} s, for you to look at the fault",
                outcome.fault, outcome.held
            );
            output::note(&text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outcome() -> Outcome {
        Outcome {
            fault: "etcd",
            nodes: vec!["controller-1".into()],
            recovered: true,
            writes: Interruption { gap: 2.52, again: Some(2.44) },
            reads: Interruption { gap: 0.31, again: Some(0.0) },
            back: Some(4.0),
            well: Some(12.0),
            held: 0.0,
            acknowledged: 87,
            lost: Some(Vec::new()),
            unhealthy: Vec::new(),
            promised: Promised { writes: Some(10), back: None, well: Some(9) },
        }
    }

    #[test]
    fn json_has_the_fields_of_all_releases() {
        let unhealthy = vec![Unhealthy { what: "DNS".into(), reason: Some("no answer".into()) }];
        let times = |gap, again| serde_json::json!({ "gap": gap, "again": again });
        let listed = serde_json::json!([{ "what": "DNS", "reason": "no answer", "because": "no answer" }]);
        let expected = serde_json::json!({
            "fault": "etcd", "nodes": ["controller-1"], "recovered": true, "writes": times(2.52, 2.44), "reads": times(0.31, 0.0),
            "back": 4.0, "well": 12.0, "held": 0.0, "acknowledged": 87, "lost": [], "unhealthy": listed, "unwell": listed,
            "promised": { "writes": 10, "back": null, "well": 9 },
        });
        assert_eq!(serde_json::json!(Outcome { unhealthy, ..outcome() }), expected);
    }

    #[test]
    fn rows_show_interruptions_and_recovery() {
        let row = outcome().row();
        assert_eq!(
            row,
            [
                "etcd",
                "controller-1",
                "2.4 s",
                "2.5 s",
                "at once",
                "0.3 s",
                "4.0 s",
                "12.0 s",
                "87, none lost"
            ]
        );
        let (never, lost) =
            (Interruption { gap: 60.0, again: None }, Some(vec!["kayak-drill-000007".to_owned()]));
        let row = Outcome { writes: never, well: None, lost, ..outcome() }.row();
        assert_eq!((row[2].as_str(), row[7].as_str(), row[8].as_str()), ("never", "never", "87, 1 lost"));
    }

    #[test]
    fn delayed_repairs_do_not_count_as_late() {
        let late = |outcome: &Outcome| outcome.late().collect::<Vec<_>>();
        assert_eq!(late(&outcome()), ["etcd: the cluster was healthy after 12.0 s, and 9 s are promised"]);
        assert_eq!(late(&Outcome { held: 5.0, ..outcome() }), [""; 0]);
    }

    #[test]
    fn incomplete_recovery_is_an_error() {
        assert!(outcome().failure().is_none());
        let message = |outcome: Outcome| outcome.failure().unwrap().message();
        let unhealthy = Outcome { recovered: false, ..outcome() };
        assert_eq!(message(unhealthy), "the cluster has not recovered from `etcd`");
        let lost = Outcome { recovered: false, lost: Some(vec!["kayak-drill-000007".into()]), ..outcome() };
        assert!(message(lost).contains("kayak-drill-000007"));
    }
}
