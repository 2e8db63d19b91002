//! Server-side command latencies from `LATENCY HISTOGRAM`. Histograms can be merged across commands
//! and subtracted across time.

use crate::reply::{field, number, pairs};
use std::collections::BTreeMap;
use wire::Value;

/// Non-cumulative command counts, keyed by each bucket's upper bound in microseconds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Histogram {
    buckets: BTreeMap<u64, u64>,
}

impl Histogram {
    /// Parses the histogram of each command in the reply.
    pub(crate) fn read_all(reply: &Value) -> BTreeMap<String, Histogram> {
        pairs(reply)
            .filter_map(|(command, value)| {
                Some((command, Histogram::read(field(value, "histogram_usec")?)))
            })
            .collect()
    }

    /// Converts from cumulative counts.
    fn read(value: &Value) -> Histogram {
        let mut before = 0;
        let mut buckets = BTreeMap::new();
        for (bound, count) in pairs(value)
            .filter_map(|(bound, count)| Some((bound.parse::<u64>().ok()?, number(count)? as u64)))
        {
            buckets.insert(bound, count.saturating_sub(before));
            before = count;
        }
        Histogram { buckets }
    }

    pub(crate) fn add(&mut self, other: &Histogram) {
        for (bound, count) in &other.buckets {
            *self.buckets.entry(*bound).or_default() += count;
        }
    }

    /// The counts added since `earlier`, or all counts if the statistics were reset.
    pub(crate) fn since(&self, earlier: &Histogram) -> Histogram {
        let was_reset = earlier
            .buckets
            .iter()
            .any(|(bound, count)| self.buckets.get(bound).copied().unwrap_or(0) < *count);
        if was_reset {
            return self.clone();
        }
        let new = |(bound, count): (&u64, &u64)| {
            (
                *bound,
                count - earlier.buckets.get(bound).copied().unwrap_or(0),
            )
        };
        Histogram {
            buckets: self.buckets.iter().map(new).collect(),
        }
    }

    /// The upper bound in microseconds of the bucket at quantile `share`; `None` if the histogram
    /// is empty.
    pub(crate) fn quantile(&self, share: f64) -> Option<u64> {
        let total: u64 = self.buckets.values().sum();
        let wanted = (total as f64 * share).ceil().max(1.0) as u64;
        let mut seen = 0;
        self.buckets
            .iter()
            .find(|(_, count)| {
                seen += **count;
                seen >= wanted
            })
            .map(|(bound, _)| *bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> BTreeMap<String, Histogram> {
        Histogram::read_all(&Value::take(text.as_bytes()).unwrap().unwrap().0)
    }

    /// A reply in RESP2, for one command.
    fn get_histogram(counts: &[(u64, u64)]) -> BTreeMap<String, Histogram> {
        let counts: String = counts
            .iter()
            .map(|(bound, count)| format!(":{bound}\r\n:{count}\r\n"))
            .collect();
        let length = counts.matches(':').count();
        read(&format!(
            "*2\r\n+get\r\n*4\r\n+calls\r\n:9\r\n+histogram_usec\r\n*{length}\r\n{counts}"
        ))
    }

    #[test]
    fn quantiles_are_bucket_bounds() {
        let get = &get_histogram(&[(1, 50), (2, 98), (64, 99), (4096, 100)])["get"];
        assert_eq!(
            [0.5, 0.51, 0.99, 0.999].map(|share| get.quantile(share)),
            [Some(1), Some(2), Some(64), Some(4096)]
        );
        assert_eq!(Histogram::default().quantile(0.5), None);
    }

    #[test]
    fn subtracts_earlier_counts() {
        let earlier = &get_histogram(&[(1, 50)])["get"];
        let later = &get_histogram(&[(1, 50), (8, 60)])["get"];
        assert_eq!(later.since(earlier).quantile(0.01), Some(8));
        assert_eq!(earlier.since(later), *earlier, "after a reset");
    }

    #[test]
    fn merges_histograms() {
        let mut all = get_histogram(&[(1, 1)])["get"].clone();
        all.add(&get_histogram(&[(512, 1)])["get"]);
        assert_eq!([all.quantile(0.5), all.quantile(1.0)], [Some(1), Some(512)]);
    }
}
