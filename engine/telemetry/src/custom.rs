//! The metrics that WebAssembly functions report.
//!
//! The number of series is limited. At a limit, a new series replaces the one that was updated
//! longest ago, so those of deleted functions make way.

use super::prometheus::{Sample, Scrape, catalog};
use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

const LIBRARY_SERIES_MAX: usize = 256;
const LIBRARIES_MAX: usize = 64;

/// One value that a function reported.
#[derive(Debug)]
pub struct CustomSample {
    /// The function's library, or `sql:` and its database.
    pub library: String,
    pub is_counter: bool,
    pub name: String,
    pub value: f64,
}

#[derive(Default)]
pub struct CustomMetrics(Mutex<Recent<String, Series>>);

/// Values by whether the metric is a counter, and its name.
type Series = Recent<(bool, String), f64>;

impl CustomMetrics {
    pub fn record(&self, samples: impl IntoIterator<Item = CustomSample>) {
        let mut libraries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for CustomSample {
            library,
            is_counter,
            name,
            value,
        } in samples
        {
            let known = libraries
                .touch(library, LIBRARIES_MAX)
                .touch((is_counter, name), LIBRARY_SERIES_MAX);
            *known = if is_counter { *known + value } else { value };
        }
    }

    pub fn collect(&self, out: &mut Scrape) {
        let libraries = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        for (metric, wants_counters) in [
            (catalog::FUNCTION_COUNTER_TOTAL, true),
            (catalog::FUNCTION_GAUGE, false),
        ] {
            let series = libraries.entries.iter().flat_map(|(library, (_, series))| {
                let wanted = series
                    .entries
                    .iter()
                    .filter(|((is_counter, _), _)| *is_counter == wants_counters);
                wanted.map(|((_, name), (_, value))| {
                    (vec![library.clone(), name.clone()], Sample::Float(*value))
                })
            });
            out.add_series(metric, series.collect());
        }
    }
}

/// A map that forgets its least recently used entry when it is full.
#[derive(Default)]
struct Recent<K, V> {
    entries: BTreeMap<K, (u64, V)>,
    uses: u64,
}

impl<K: Ord + Clone, V: Default> Recent<K, V> {
    fn touch(&mut self, key: K, entries_max: usize) -> &mut V {
        if self.entries.len() == entries_max && !self.entries.contains_key(&key) {
            let oldest = self
                .entries
                .iter()
                .min_by_key(|(_, (used, _))| *used)
                .map(|(key, _)| key.clone());
            oldest.and_then(|oldest| self.entries.remove(&oldest));
        }
        self.uses += 1;
        let (used, value) = self.entries.entry(key).or_default();
        *used = self.uses;
        value
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prometheus::Format;

    #[test]
    fn a_library_with_too_many_series_displaces_only_its_own() {
        let sample = |library: &str, is_counter, name: &str| CustomSample {
            library: library.into(),
            is_counter,
            name: name.into(),
            value: 2.0,
        };
        let metrics = CustomMetrics::default();
        let mut scrape = Scrape::default();
        metrics.record(
            [true, true, false, false].map(|is_counter| sample("modest", is_counter, "hits")),
        );
        metrics.record((0..1000).map(|number| sample("greedy", true, &format!("n{number}"))));
        metrics.collect(&mut scrape);
        let text = scrape.into_text(Format::Prometheus);
        assert!(
            text.contains("corewheel_function_counter_total{library=\"modest\",name=\"hits\"} 4"),
            "{text}"
        );
        assert!(
            text.contains("corewheel_function_gauge{library=\"modest\",name=\"hits\"} 2"),
            "{text}"
        );
        assert_eq!(
            (text.matches("greedy").count(), text.contains("n999")),
            (LIBRARY_SERIES_MAX, true)
        );
    }
}
