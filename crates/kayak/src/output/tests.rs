use super::*;

#[test]
fn constantly_changing_values_are_no_difference() {
    let shown = |lines: [&str; 2], settled: [&str; 2]| Shown {
        lines: lines.map(str::to_owned).into(),
        settled: settled.map(|line| format!("{line}\n")).concat(),
    };
    let before = shown(["a yes 1", "b  yes 1"], ["a yes ?", "b yes ?"]);
    assert!(differences(&before, &shown(["a yes 2", "b yes 2"], ["a yes ?", "b yes ?"])).is_empty());
    let now = shown(["a yes 3", "b no  3"], ["a yes ?", "b no ?"]);
    assert_eq!(differences(&before, &now), ["- b  yes 1", "+ b no  3"]);
}

/// `tests/e2e/json_fields.rs` checks what a healthy cluster prints.
#[test]
fn renamed_json_fields_also_have_their_released_names() {
    use kayak_core::plan::Check;
    use kayak_engine::cluster::tokens::Listed;
    use kayak_engine::event::Event;
    use kayak_engine::health::status::VipReport;
    use serde_json::json;

    let late = || "late".to_owned();
    for (printed, expected) in [
        (
            json!(Event::Waiting { check: Check::ApiServes, reason: late() }),
            json!({ "event": "waiting", "check": Check::ApiServes, "reason": "late", "because": "late" }),
        ),
        (
            json!(Event::Draining { node: "a".into(), reason: late() }),
            json!({ "event": "draining", "node": "a", "reason": "late", "because": "late" }),
        ),
        (
            json!(VipReport { address: "192.0.2.9".into(), holder: None, reason: Some(late()) }),
            json!({ "address": "192.0.2.9", "holder": null, "reason": "late", "because": "late" }),
        ),
        (
            json!(Listed { id: "a".into(), until: None, expired: true, joins: false, controller: false }),
            json!({ "id": "a", "until": null, "expired": true, "ended": true, "joins": false, "controller": false }),
        ),
    ] {
        assert_eq!(printed, expected);
    }
}
