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
