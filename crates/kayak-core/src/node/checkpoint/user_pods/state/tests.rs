use super::*;

const STATES: [State; 3] = [State::Empty, State::Kept, State::Active];
const OWN: [Own; 7] = [
    Own::Unknown,
    Own::Missing,
    Own::Started,
    Own::Running { healthy: false, kept: false },
    Own::Running { healthy: false, kept: true },
    Own::Running { healthy: true, kept: false },
    Own::Running { healthy: true, kept: true },
];
const APIS: [Api; 3] = [Api::Unknown, Api::Down, Api::Serves];
const BINDINGS: [Binding; 3] = [Binding::Unknown, Binding::Bound, Binding::Gone];

/// All states under all conditions, before and after each timeout.
fn everything() -> impl Iterator<Item = (State, Seen, Lasting)> {
    let times = [0, 2, 3, 9, 10, 14, 15, 359, 360].map(Duration::from_secs);
    let mut all = Vec::new();
    for state in STATES {
        for own in OWN {
            for api in APIS {
                for binding in BINDINGS {
                    for time in times {
                        let lasting = Lasting { missed: time, running: time, healthy: time };
                        all.push((state, Seen { own, api, binding }, lasting));
                    }
                }
            }
        }
    }
    all.into_iter()
}

/// Pod, API, binding, seconds; the actions for the states empty, kept and active.
type Row = (Own, Api, Binding, u64, [Action; 3]);

#[test]
fn each_state_under_each_condition() {
    use Action::{Forget, Keep, Place, Wait, Withdraw};
    use Api::{Down, Serves};
    use Binding::{Bound, Gone};
    let healthy = Own::Running { healthy: true, kept: false };
    let kept = Own::Running { healthy: true, kept: true };
    let unhealthy = Own::Running { healthy: false, kept: false };
    let rows: [Row; 22] = [
        (Own::Unknown, Down, Binding::Unknown, 360, [Wait, Wait, Wait]),
        (Own::Unknown, Serves, Bound, 360, [Wait, Wait, Wait]),
        (Own::Missing, Down, Binding::Unknown, 14, [Wait, Wait, Wait]),
        (Own::Missing, Down, Binding::Unknown, 15, [Wait, Place, Wait]),
        (Own::Missing, Api::Unknown, Binding::Unknown, 360, [Wait, Wait, Wait]),
        (Own::Missing, Serves, Binding::Unknown, 360, [Wait, Wait, Wait]),
        (Own::Missing, Serves, Bound, 360, [Wait, Wait, Wait]),
        (Own::Missing, Serves, Gone, 0, [Wait, Forget, Forget]),
        (Own::Started, Down, Binding::Unknown, 359, [Wait, Wait, Wait]),
        (Own::Started, Down, Binding::Unknown, 360, [Wait, Place, Wait]),
        (Own::Started, Serves, Bound, 0, [Wait, Wait, Withdraw]),
        (Own::Started, Serves, Gone, 0, [Wait, Forget, Forget]),
        (unhealthy, Serves, Bound, 2, [Wait, Wait, Wait]),
        (unhealthy, Serves, Bound, 3, [Wait, Wait, Withdraw]),
        (unhealthy, Down, Binding::Unknown, 3, [Wait, Wait, Withdraw]),
        (healthy, Serves, Bound, 9, [Wait, Wait, Withdraw]),
        (healthy, Serves, Bound, 10, [Keep, Keep, Withdraw]),
        (healthy, Serves, Binding::Unknown, 10, [Wait, Wait, Withdraw]),
        (healthy, Down, Binding::Unknown, 360, [Wait, Wait, Withdraw]),
        (kept, Serves, Bound, 10, [Wait, Wait, Withdraw]),
        (kept, Serves, Gone, 10, [Wait, Forget, Forget]),
        (Own::Unknown, Serves, Gone, 0, [Wait, Forget, Forget]),
    ];
    for (own, api, binding, seconds, wanted) in rows {
        let time = Duration::from_secs(seconds);
        let lasting = Lasting { missed: time, running: time, healthy: time };
        let done = STATES.map(|state| decide(state, &Seen { own, api, binding }, &lasting));
        assert_eq!(done, wanted, "{own:?}, {api:?}, {binding:?} for {seconds} s");
    }
}

#[test]
fn a_generation_is_lost_only_on_the_apis_own_word() {
    for (state, seen, lasting) in everything() {
        let done = decide(state, &seen, &lasting);
        assert_eq!(
            done == Action::Forget,
            seen.binding == Binding::Gone && state != State::Empty,
            "{state:?} {seen:?} {lasting:?}"
        );
    }
}

#[test]
fn checkpoint_runs_only_without_an_api_and_until_the_pod_runs() {
    for (state, seen, lasting) in everything() {
        match decide(state, &seen, &lasting) {
            Action::Place => {
                assert!(matches!(seen.own, Own::Missing | Own::Started), "{state:?} {seen:?}");
                assert_eq!((state, seen.api, seen.binding), (State::Kept, Api::Down, Binding::Unknown));
                assert!(lasting.missed >= MISSING);
            }
            Action::Withdraw => {
                assert_eq!(state, State::Active);
                let runs = matches!(seen.own, Own::Running { .. }) && lasting.running >= RUNNING;
                assert!(runs || (seen.own, seen.binding) == (Own::Started, Binding::Bound), "{seen:?}");
            }
            Action::Keep => {
                assert_eq!(seen.own, Own::Running { healthy: true, kept: false });
                assert!(seen.binding == Binding::Bound && lasting.healthy >= HEALTHY, "{seen:?} {lasting:?}");
            }
            Action::Wait | Action::Forget => {}
        }
    }
}

#[test]
fn unknown_observations_keep_the_timers() {
    let mut memory = Memory::default();
    let mut see = |own, api, now: u64| {
        let seen = Seen { own, api, binding: Binding::Unknown };
        let lasting = memory.see(&seen, Duration::from_secs(now));
        [lasting.missed, lasting.running, lasting.healthy].map(|lasting| lasting.as_secs())
    };
    let healthy = Own::Running { healthy: true, kept: true };
    let unhealthy = Own::Running { healthy: false, kept: true };
    assert_eq!(see(Own::Missing, Api::Unknown, 1), [0, 0, 0]);
    assert_eq!(see(Own::Missing, Api::Down, 2), [0, 0, 0]);
    assert_eq!(see(Own::Unknown, Api::Down, 4), [2, 0, 0]);
    assert_eq!(see(Own::Missing, Api::Unknown, 5), [3, 0, 0]);
    assert_eq!(see(Own::Missing, Api::Serves, 6), [0, 0, 0]);
    assert_eq!(see(healthy, Api::Serves, 7), [0, 0, 0]);
    assert_eq!(see(Own::Unknown, Api::Down, 9), [0, 2, 2]);
    assert_eq!(see(unhealthy, Api::Down, 10), [0, 3, 0]);
    assert_eq!(see(Own::Started, Api::Down, 11), [0, 0, 0]);
    assert_eq!(see(Own::Started, Api::Down, 13), [2, 0, 0]);
}
