//! Limits, and argument readers that enforce them.

use std::ops::RangeInclusive;
use store::{Args, Error, Result};

/// Applies to results too.
pub(crate) const PAYLOAD_BYTES_MAX: usize = 1024 * 1024;
pub(crate) const SCHEDULE_PAYLOAD_BYTES_MAX: usize = 64 * 1024;
pub(crate) const KEY_BYTES_MAX: usize = 1024;
/// Applies to schedule names, cron expressions and time zones.
pub(crate) const TEXT_BYTES_MAX: usize = 256;
/// Longer error text is truncated, so that a long stack trace cannot prevent reporting a failure.
pub(crate) const ERROR_BYTES_MAX: usize = 4096;
pub(crate) const SCHEDULES_MAX: usize = 100_000;
pub(crate) const PAGE_ITEMS_MAX: u64 = 1000;
pub(crate) const ATTEMPTS_MAX: u64 = 1_000_000;
/// 100 years. Keeps sums of times from overflowing.
pub(crate) const DURATION_MS_MAX: u64 = 36_525 * 86_400_000;

pub(crate) fn bytes<'a>(args: &mut Args<'a>, what: &str, limit: usize) -> Result<&'a [u8]> {
    let bytes = args.bytes(what)?;
    if bytes.len() > limit {
        return Err(Error::too_large(format!(
            "the {what} has {} bytes; the limit is {limit}",
            bytes.len()
        )));
    }
    Ok(bytes)
}

pub(crate) fn text<'a>(args: &mut Args<'a>, what: &str) -> Result<&'a str> {
    str::from_utf8(bytes(args, what, TEXT_BYTES_MAX)?)
        .map_err(|_| Error::syntax(format!("the {what} is not valid UTF-8")))
}

pub(crate) fn number(args: &mut Args<'_>, what: &str, range: RangeInclusive<u64>) -> Result<u64> {
    let number = u64::try_from(args.integer(what)?)
        .ok()
        .filter(|number| range.contains(number));
    number.ok_or_else(|| {
        Error::syntax(format!(
            "{what} must be from {} to {}",
            range.start(),
            range.end()
        ))
    })
}

pub(crate) fn duration(args: &mut Args<'_>, what: &str) -> Result<u64> {
    number(args, what, 0..=DURATION_MS_MAX)
}
