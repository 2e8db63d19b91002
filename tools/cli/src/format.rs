//! Human-readable formatting of sizes, counts and durations.

use std::time::Duration;

/// `16.5 MiB`
pub(crate) fn bytes(count: u64) -> String {
    let units = [
        ("TiB", 1_u64 << 40),
        ("GiB", 1 << 30),
        ("MiB", 1 << 20),
        ("KiB", 1 << 10),
    ];
    match units.iter().find(|(_, unit)| count >= *unit) {
        Some((name, unit)) => format!("{:.1} {name}", count as f64 / *unit as f64),
        None => format!("{count} B"),
    }
}

/// `12.3k`: a count or a rate.
pub(crate) fn count(count: f64) -> String {
    match count {
        1e9.. => format!("{:.1}G", count / 1e9),
        1e6.. => format!("{:.1}M", count / 1e6),
        1e4.. => format!("{:.1}k", count / 1e3),
        _ => format!("{count:.0}"),
    }
}

/// `850 us`, `1.5 ms`, `2.0 s`
pub(crate) fn micros(us: f64) -> String {
    match us {
        1e6.. => format!("{:.1} s", us / 1e6),
        1e3.. => format!("{:.1} ms", us / 1e3),
        10.0.. => format!("{us:.0} us"),
        _ => format!("{us:.1} us"),
    }
}

/// `3 days 4 hours`: the two largest units.
pub(crate) fn span(seconds: u64) -> String {
    let units = [
        ("day", 86_400),
        ("hour", 3_600),
        ("minute", 60),
        ("second", 1),
    ];
    let mut rest = seconds;
    let mut words = Vec::new();
    for (name, unit) in units {
        let count = rest / unit;
        rest %= unit;
        if count > 0 {
            words.push(format!(
                "{count} {name}{}",
                if count == 1 { "" } else { "s" }
            ));
        } else if !words.is_empty() {
            break;
        }
    }
    words.truncate(2);
    if words.is_empty() {
        "0 seconds".to_owned()
    } else {
        words.join(" ")
    }
}

/// `12 %`
pub(crate) fn percent(share: f64) -> String {
    format!("{:.0} %", share * 100.0)
}

/// A sparkline with one character per value in `0..=1`.
pub(crate) fn strip(shares: impl Iterator<Item = f64>) -> String {
    const LEVELS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    shares
        .map(|share| LEVELS[((share.clamp(0.0, 1.0) * 8.0) as usize).min(7)])
        .collect()
}

/// Parses `1s`, `500ms`, `2m` or a number of seconds.
pub(crate) fn read_span(text: &str) -> Result<Duration, String> {
    let end = text
        .find(|c: char| !c.is_ascii_digit() && c != '.')
        .unwrap_or(text.len());
    let number: f64 = text[..end]
        .parse()
        .map_err(|_| format!("invalid duration `{text}`; examples: 1s, 500ms, 2m"))?;
    let unit = match &text[end..] {
        "" | "s" => 1.0,
        "ms" => 1e-3,
        "m" => 60.0,
        other => return Err(format!("unknown time unit `{other}`; expected ms, s or m")),
    };
    let seconds = number * unit;
    if !(0.05..=86_400.0).contains(&seconds) {
        return Err(format!("`{text}` must be between 50ms and 24 hours"));
    }
    Ok(Duration::from_secs_f64(seconds))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_quantities() {
        assert_eq!(
            [bytes(12), bytes(1536), bytes(3 << 30)],
            ["12 B", "1.5 KiB", "3.0 GiB"]
        );
        assert_eq!(
            [count(999.6), count(12_345.0), count(2.5e6)],
            ["1000", "12.3k", "2.5M"]
        );
        assert_eq!(
            [micros(1.25), micros(850.0), micros(1500.0), micros(2e6)],
            ["1.2 us", "850 us", "1.5 ms", "2.0 s"]
        );
        assert_eq!(
            [span(0), span(61), span(3_600), span(3 * 86_400 + 5)],
            ["0 seconds", "1 minute 1 second", "1 hour", "3 days"]
        );
        assert_eq!(strip([0.0, 0.5, 0.99, 7.0].into_iter()), "▁▅██");
    }

    #[test]
    fn parses_durations_with_units() {
        assert_eq!(read_span("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(read_span("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(read_span("2m"), Ok(Duration::from_secs(120)));
        for wrong in ["", "s", "1h", "0", "1ms", "-1"] {
            assert!(read_span(wrong).is_err(), "{wrong}");
        }
    }
}
