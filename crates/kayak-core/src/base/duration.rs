//! Durations in flags and settings.

/// Parses a duration such as `30d` into seconds. The error says what is expected.
pub fn seconds(text: &str) -> Result<i64, &'static str> {
    const UNITS: [(char, i64); 4] = [('d', 86_400), ('h', 3_600), ('m', 60), ('s', 1)];
    let parse = |(unit, seconds)| text.strip_suffix(unit)?.parse::<i64>().ok()?.checked_mul(seconds);
    // More than 1000 years would overflow a date.
    let total = UNITS.into_iter().find_map(parse).filter(|total| (1..=86_400 * 365_000).contains(total));
    total.ok_or("a number above zero and `d`, `h`, `m` or `s`, such as `30d`")
}

/// Formats an age like kubectl.
pub fn age(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds}s"),
        120..7_200 => format!("{}m", seconds / 60),
        7_200..172_800 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}
