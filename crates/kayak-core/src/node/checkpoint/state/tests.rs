use super::*;

const SECOND: Duration = Duration::from_secs(1);
const NEEDS: [Need; 2] = [Need::Api, Need::Leader];
const STATES: [State; 3] = [State::Empty, State::Kept, State::Active];
const OWN: [Own; 5] =
    [Own::Unknown, Own::Missing, Own::Starting, Own::Serving { kept: false }, Own::Serving { kept: true }];
const REMOTE: [Remote; 3] = [Remote::Unknown, Remote::Missing, Remote::Serves];

/// All states under all conditions, before and after each timeout.
fn everything() -> impl Iterator<Item = (Need, State, Seen, Lasting)> {
    let flags = [false, true];
    let times = [0, 2, 3, 9, 10, 24, 25, 59, 60].map(Duration::from_secs);
    let mut all = Vec::new();
    for need in NEEDS {
        for state in STATES {
            for own in OWN {
                for remote in REMOTE {
                    for (checkpoint_serves, can_start) in
                        flags.iter().flat_map(|serves| flags.map(|can_start| (*serves, can_start)))
                    {
                        for time in times {
                            let seen = Seen { own, checkpoint_serves, remote, can_start };
                            all.push((need, state, seen, Lasting { missed: time, steady: time }));
                        }
                    }
                }
            }
        }
    }
    all.into_iter()
}

/// Own instance, other nodes, seconds; the actions for the states empty, kept and active.
type Row = (Own, Remote, u64, [Action; 3]);

fn assert_rows(need: Need, rows: &[Row]) {
    for (own, remote, seconds, wanted) in rows {
        let seen = Seen { own: *own, checkpoint_serves: false, remote: *remote, can_start: true };
        let time = Duration::from_secs(*seconds);
        let lasting = Lasting { missed: time, steady: time };
        let done = STATES.map(|state| decide(need, state, &seen, &lasting));
        assert_eq!(done, *wanted, "{need:?}, {own:?}, {remote:?} for {seconds} s");
    }
}

#[test]
fn api_server_runs_until_its_successor_serves() {
    use Action::{Keep, Place, Retry, Wait, Withdraw};
    use Remote::{Missing, Serves, Unknown};
    assert_rows(
        Need::Api,
        &[
            (Own::Unknown, Missing, 60, [Wait, Wait, Wait]),
            (Own::Missing, Missing, 2, [Wait, Wait, Wait]),
            (Own::Missing, Missing, 3, [Wait, Place, Wait]),
            (Own::Missing, Missing, 60, [Wait, Place, Retry]),
            (Own::Missing, Serves, 60, [Wait, Wait, Wait]),
            (Own::Missing, Unknown, 60, [Wait, Wait, Wait]),
            (Own::Starting, Missing, 9, [Wait, Wait, Wait]),
            (Own::Starting, Missing, 10, [Wait, Place, Wait]),
            (Own::Starting, Missing, 60, [Wait, Place, Retry]),
            (Own::Starting, Serves, 60, [Wait, Wait, Wait]),
            (Own::Serving { kept: false }, Missing, 2, [Wait, Wait, Wait]),
            (Own::Serving { kept: false }, Missing, 3, [Keep, Keep, Keep]),
            (Own::Serving { kept: false }, Unknown, 3, [Keep, Keep, Keep]),
            (Own::Serving { kept: true }, Missing, 2, [Wait, Wait, Wait]),
            (Own::Serving { kept: true }, Missing, 3, [Wait, Wait, Withdraw]),
            (Own::Serving { kept: true }, Serves, 3, [Wait, Wait, Withdraw]),
        ],
    );
}

#[test]
fn leader_runs_until_another_one_leads() {
    use Action::{Keep, Place, Retry, Wait, Withdraw};
    use Remote::{Missing, Serves, Unknown};
    assert_rows(
        Need::Leader,
        &[
            (Own::Unknown, Serves, 60, [Wait, Wait, Wait]),
            (Own::Missing, Missing, 3, [Wait, Place, Wait]),
            (Own::Missing, Unknown, 60, [Wait, Wait, Wait]),
            (Own::Missing, Serves, 0, [Wait, Wait, Withdraw]),
            (Own::Starting, Missing, 24, [Wait, Wait, Wait]),
            (Own::Starting, Missing, 25, [Wait, Place, Wait]),
            (Own::Starting, Missing, 60, [Wait, Place, Retry]),
            (Own::Starting, Serves, 0, [Wait, Wait, Withdraw]),
            (Own::Serving { kept: false }, Serves, 3, [Keep, Keep, Keep]),
            (Own::Serving { kept: true }, Serves, 3, [Wait, Wait, Withdraw]),
        ],
    );
}

#[test]
fn unknown_observations_cause_no_action() {
    for (need, state, seen, lasting) in everything() {
        let done = decide(need, state, &seen, &lasting);
        if seen.own == Own::Unknown {
            assert_eq!(done, Action::Wait, "{need:?} {state:?} {seen:?}");
        }
        if seen.remote == Remote::Unknown {
            assert!(!matches!(done, Action::Place | Action::Retry), "{need:?} {state:?} {seen:?}");
        }
    }
}

#[test]
fn only_healthy_instances_are_kept_and_only_replaced_checkpoints_withdrawn() {
    for (need, state, seen, lasting) in everything() {
        let own_serves = matches!(seen.own, Own::Serving { .. }) && lasting.steady >= STEADY;
        match decide(need, state, &seen, &lasting) {
            Action::Withdraw => {
                let led = need == Need::Leader && seen.remote == Remote::Serves;
                assert!(state == State::Active && (own_serves || led), "{need:?} {state:?} {seen:?}");
            }
            Action::Keep => assert!(own_serves, "{need:?} {state:?} {seen:?}"),
            Action::Place => {
                assert!(state == State::Kept && !own_serves && !seen.checkpoint_serves, "{need:?} {seen:?}");
            }
            Action::Retry => {
                assert!(state == State::Active && !seen.checkpoint_serves && seen.can_start);
            }
            Action::Wait => {}
        }
    }
}

#[test]
fn without_etcd_the_api_server_starts_late() {
    let seen =
        Seen { own: Own::Missing, checkpoint_serves: false, remote: Remote::Missing, can_start: false };
    let at = |missed| decide(Need::Api, State::Kept, &seen, &Lasting { missed, steady: Duration::ZERO });
    assert_eq!(at(WITHOUT_DEPENDENCY.saturating_sub(SECOND)), Action::Wait);
    assert_eq!(at(WITHOUT_DEPENDENCY), Action::Place);
}

#[test]
fn only_the_api_server_starts_at_boot() {
    let placed = |need| STATES.map(|state| is_placed_at_boot(need, state));
    assert_eq!(placed(Need::Api), [false, true, true]);
    assert_eq!(placed(Need::Leader), [false, false, false]);
}

#[test]
fn unknown_observations_keep_the_timers() {
    let mut memory = Memory::default();
    let seen = |own, remote| Seen { own, checkpoint_serves: false, remote, can_start: true };
    let mut see = |own, remote, now: u64| memory.see(&seen(own, remote), Duration::from_secs(now));
    assert_eq!(see(Own::Missing, Remote::Missing, 5).missed, Duration::ZERO);
    assert_eq!(see(Own::Unknown, Remote::Missing, 7).missed, 2 * SECOND);
    assert_eq!(see(Own::Missing, Remote::Unknown, 8).missed, 3 * SECOND);
    assert_eq!(see(Own::Missing, Remote::Serves, 9).missed, Duration::ZERO);
    assert_eq!(see(Own::Missing, Remote::Unknown, 10).missed, Duration::ZERO);
    assert_eq!(see(Own::Serving { kept: false }, Remote::Missing, 11).steady, Duration::ZERO);
    assert_eq!(see(Own::Unknown, Remote::Missing, 12).steady, SECOND);
    assert_eq!(see(Own::Serving { kept: false }, Remote::Missing, 14).steady, 3 * SECOND);
    assert_eq!(see(Own::Starting, Remote::Missing, 15), Lasting::default());
}

#[test]
fn leader_lives_while_it_renews_its_lease() {
    let mut lease = LeaseMemory::default();
    let mut see = |holder, renewal, now| lease.see("cp-1", holder, renewal, Duration::from_secs(now));
    assert_eq!(see(Some("cp-2_a"), "1", 0), Remote::Unknown, "it may be dead");
    assert_eq!(see(Some("cp-2_a"), "1", 3), Remote::Unknown);
    assert_eq!(see(Some("cp-2_a"), "1", 4), Remote::Missing);
    assert_eq!(see(Some("cp-2_a"), "2", 5), Remote::Serves);
    assert_eq!(see(Some("cp-2_a"), "2", 16), Remote::Serves);
    assert_eq!(see(Some("cp-2_a"), "2", 17), Remote::Missing);
    assert_eq!(see(Some("cp-1_b"), "3", 18), Remote::Missing, "it is on this node");
    assert_eq!(see(Some(""), "4", 19), Remote::Missing);
    assert_eq!(see(None, "", 20), Remote::Missing);
    assert_eq!(see(Some("cp-10_b"), "5", 21), Remote::Unknown, "a new holder");
    assert_eq!(see(Some("cp-10_b"), "6", 22), Remote::Serves);
}
