//! Retries with a limit on the time without progress.

use crate::error::{Backoff, Error, Result};
use std::time::{Duration, Instant};

/// Repeats `step` after transient errors. It sets its argument when it has made progress, which
/// resets the limit and the backoff.
pub(super) fn retry<T>(limit: Duration, mut step: impl FnMut(&mut bool) -> Result<T>) -> Result<T> {
    let mut outage = None;
    loop {
        let mut has_progressed = false;
        let error = match step(&mut has_progressed) {
            Err(error @ Error::Transient(_)) => error,
            result => return result,
        };
        if has_progressed {
            outage = None;
        }
        let (since, backoff) = outage.get_or_insert_with(|| (Instant::now(), Backoff::default()));
        if since.elapsed() >= limit {
            return Err(Error::Fatal(format!(
                "{error} (retried for {} s)",
                limit.as_secs()
            )));
        }
        backoff.wait(&error);
    }
}
