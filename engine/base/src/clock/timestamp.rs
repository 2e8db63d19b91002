//! Parsing and formatting of timestamps, which are held as Unix milliseconds.

use std::ops::Range;
use time::format_description::BorrowedFormatItem;
use time::format_description::well_known::{Iso8601, Rfc2822, Rfc3339};
use time::macros::format_description;
use time::{Duration, OffsetDateTime};

/// Bare numbers in this range are Unix seconds. As milliseconds they would be dates before 1974.
const UNIX_SECONDS: Range<u64> = 1_000_000_000..100_000_000_000;

/// The spellings accepted beside the standard ones: SQL style, and the output of `date` in the C
/// and English locales.
const FORMATS: [&[BorrowedFormatItem<'_>]; 3] = [
    format_description!(
        version = 2,
        "[year]-[month]-[day][first [T] [ ]][hour]:[minute][optional [:[second][optional [[first \
         [.] [,]][subsecond]]]]][optional [ ]][offset_hour sign:mandatory][optional [[optional \
         [:]][offset_minute]]]"
    ),
    format_description!(
        version = 2,
        "[weekday repr:short] [first [[month repr:short] [day padding:none]] [[day padding:none] \
         [month repr:short]]] [first [[hour repr:12]:[minute]:[second] [period]] \
         [[hour]:[minute]:[second]]] [offset_hour sign:mandatory][optional [[offset_minute]]] \
         [year]"
    ),
    format_description!(
        version = 2,
        "[weekday repr:short] [day padding:none] [month repr:short] [year] \
         [first [[hour repr:12]:[minute]:[second] [period]] [[hour]:[minute]:[second]]] \
         [offset_hour sign:mandatory][optional [[offset_minute]]]"
    ),
];

/// Parses a date and time with a UTC offset, a Unix time, or an age such as `5 minutes ago`.
///
/// # Errors
/// If the text is invalid or ambiguous. A time without an offset is ambiguous, and so is a zone
/// abbreviation such as `CST`.
pub fn parse(text: &str) -> Result<u64, String> {
    parse_at(text.trim(), super::boot::now().wall.0).ok_or_else(|| {
        format!(
            "invalid or ambiguous time `{text}`: expected a time since 1970 with Z, UTC or a \
             numeric offset (2026-11-21T16:55:12Z, 2026-11-21 17:55:12 +01:00), Unix seconds or \
             milliseconds, or an age (5 minutes ago)"
        )
    })
}

fn parse_at(text: &str, now_ms: u64) -> Option<u64> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) {
        return text.parse().ok().map(|number| {
            if UNIX_SECONDS.contains(&number) {
                number * 1000
            } else {
                number
            }
        });
    }
    if let Some(age) = text.strip_suffix(" ago") {
        return now_ms.checked_sub(parse_span(age)?);
    }
    let unix = format_description!(version = 2, "@[unix_timestamp][optional [.[subsecond]]]");
    let mut spelled = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if spelled.starts_with(|first: char| first.is_ascii_digit()) {
        spelled.make_ascii_uppercase();
    }
    let spelled = ["UTC", "GMT", "Z"]
        .iter()
        .fold(spelled, |spelled, zone| spelled.replace(zone, "+0000"));
    let parsed = (OffsetDateTime::parse(text, &Rfc3339).ok())
        .or_else(|| {
            FORMATS
                .iter()
                .chain([&unix])
                .find_map(|format| OffsetDateTime::parse(&spelled, format).ok())
        })
        .or_else(|| OffsetDateTime::parse(text, &Iso8601::PARSING).ok())
        .or_else(|| {
            OffsetDateTime::parse(&spelled, &Rfc2822)
                .ok()
                .filter(|_| spelled.ends_with(|last: char| last.is_ascii_digit()))
        })?;
    u64::try_from(parsed.unix_timestamp_nanos().div_euclid(1_000_000)).ok()
}

/// Formats a timestamp as RFC 3339 in UTC, with milliseconds. Saturates at the end of the
/// year 9999.
pub fn show(ms: u64) -> String {
    let time = OffsetDateTime::UNIX_EPOCH.saturating_add(Duration::milliseconds(
        i64::try_from(ms).unwrap_or(i64::MAX),
    ));
    time.format(format_description!(
        "[year]-[month]-[day]T[hour]:[minute]:[second].[subsecond digits:3]Z"
    ))
    .expect("all components exist")
}

/// Formats a timestamp for use in a file name. The names sort chronologically.
pub fn name(ms: u64) -> String {
    show(ms).replace([':', '-'], "").replace('.', "")
}

/// Whether `text` has the form of a [`name`].
pub fn is_name(text: &str) -> bool {
    text.replace(|character: char| character.is_ascii_digit(), "0") == "00000000T000000000Z"
}

/// Parses a duration such as `7d`, `12h`, `30m`, `90s` or `5 minutes` into milliseconds.
pub fn parse_span(text: &str) -> Option<u64> {
    let (count, unit) = text.split_at(text.find(char::is_alphabetic)?);
    let unit_ms = match unit {
        "d" | "day" | "days" => 86_400_000,
        "h" | "hour" | "hours" => 3_600_000,
        "m" | "min" | "minute" | "minutes" => 60_000,
        "s" | "sec" | "second" | "seconds" => 1000,
        _ => return None,
    };
    count.trim_end().parse::<u64>().ok()?.checked_mul(unit_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_round_trip() {
        for (text, ms) in [
            ("1970-01-01T00:00:00Z", 0),
            ("2000-02-29T23:59:59.999Z", 951_868_799_999),
            ("2026-11-21T16:55:12.123Z", 1_795_280_112_123),
            ("2026-11-21T17:55:12.123+01:00", 1_795_280_112_123),
            ("1795280112123", 1_795_280_112_123),
        ] {
            assert_eq!(parse(text), Ok(ms), "{text}");
        }
        assert_eq!(show(1_795_280_112_123), "2026-11-21T16:55:12.123Z");
        assert_eq!(name(1_795_280_112_123), "20261121T165512123Z");
        // Every day of four centuries, and the leap days among them.
        for day in 0..146_097 {
            let ms = day * 86_400_000 + 12_345_678;
            assert_eq!(parse(&show(ms)), Ok(ms));
        }
    }

    const SPELLINGS: [&str; 16] = [
        "2026-11-21 16:55:00 UTC",
        "2026-11-21t16:55z",
        "2026-11-21T17:55:00+0100",
        "2026-11-21 11:55:00.000 -05",
        "2026-11-21 22:25:00 +05:30",
        "2026-11-21T16:55:00,000000000+00:00",
        "20261121T165500Z",
        "Sat Nov 21 16:55:00 UTC 2026",
        "Sat Nov 21 04:55:00 PM UTC 2026",
        "Sat 21 Nov 2026 04:55:00 PM UTC",
        "Sat, 21 Nov 2026 17:55:00 +0100",
        "Sat, 21 Nov 2026 16:55:00 GMT",
        "@1795280100",
        "1795280100",
        "5 minutes ago",
        "300s ago",
    ];

    #[test]
    fn common_spellings_are_accepted() {
        for text in SPELLINGS {
            assert_eq!(
                parse_at(text, 1_795_280_400_000),
                Some(1_795_280_100_000),
                "{text}"
            );
        }
        assert_eq!(parse("@1795280100.25"), Ok(1_795_280_100_250));
        assert_eq!(
            parse("Sun Nov  1 04:00:00 UTC 2026"),
            parse("2026-11-01T04:00:00Z")
        );
        for text in [
            "Sat Nov 21 16:55:00 CST 2026",
            "Sat, 21 Nov 2026 16:55:00 CST",
            "2026-11-21 16:55:00 UTC+1",
            "2026-02-30T00:00:00Z",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
        assert_eq!(show(u64::MAX), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn a_stray_character_is_rejected_at_any_position() {
        for text in SPELLINGS {
            for at in 0..=text.len() {
                let mangled = format!("{}é{}", &text[..at], &text[at..]);
                assert!(parse(&mangled).is_err(), "{mangled}");
            }
        }
    }

    #[test]
    fn ambiguous_or_out_of_range_times_are_rejected() {
        for text in [
            "",
            "yesterday",
            "2026-11-21",
            "2026-11-21T16:55:12",
            "16:55:12",
            "1969-12-31T23:59:59Z",
            "99999999999999999999",
        ] {
            assert!(parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn spans_have_a_unit() {
        assert_eq!(
            ["7d", "12h", "30m", "90s", "0d"].map(parse_span),
            [604_800_000, 43_200_000, 1_800_000, 90_000, 0].map(Some)
        );
        assert_eq!(
            ["7", "d", "", "-1d", "1.5h", "300000000000d"].map(parse_span),
            [None; 6]
        );
    }
}
