//! Remembers the row counts that estimates have missed, for later plans with the same scans and
//! joins.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};

use crate::lock;

const ENTRIES_MAX: usize = 16_384;
/// A corrected plan may never count those rows again, so an observation cannot last.
const LIFETIME: Duration = Duration::from_secs(600);
/// Closer estimates are not recorded.
const ERROR_FACTOR: f64 = 2.0;

/// Observed row counts by signature.
#[derive(Default)]
pub(crate) struct Feedback(Mutex<HashMap<u64, (f64, Instant)>>);

impl Feedback {
    pub(crate) fn record(&self, signature: u64, estimated: f64, actual: f64) {
        let actual = actual.max(1.0);
        if actual.max(estimated) < ERROR_FACTOR * actual.min(estimated) {
            return;
        }
        let mut entries = lock(&self.0);
        if entries.len() >= ENTRIES_MAX {
            let mut times: Vec<_> = entries.values().map(|(_, recorded)| *recorded).collect();
            let median = *times.select_nth_unstable(ENTRIES_MAX / 2).1;
            entries.retain(|_, (_, recorded)| *recorded > median);
        }
        entries.insert(signature, (actual, Instant::now()));
    }

    pub(super) fn rows(&self, signature: u64) -> Option<f64> {
        lock(&self.0)
            .get(&signature)
            .filter(|(_, recorded)| recorded.elapsed() < LIFETIME)
            .map(|(rows, _)| *rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_large_errors_are_kept_and_only_the_newest() {
        let feedback = Feedback::default();
        feedback.record(0, 100.0, 150.0);
        assert_eq!(feedback.rows(0), None);
        (0..=ENTRIES_MAX as u64).for_each(|signature| feedback.record(signature, 100.0, 0.0));
        assert_eq!(
            [0, ENTRIES_MAX as u64].map(|signature| feedback.rows(signature)),
            [None, Some(1.0)]
        );
        assert!(lock(&feedback.0).len() <= ENTRIES_MAX / 2);
    }
}
