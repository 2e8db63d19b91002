//! The main metrics: the last hour in five-second intervals, and the rest of the last day in
//! minutes.
//!
//! Each core adds its share to a shared table on the first periodic tick of an interval. Only
//! intervals with a share from every core are reported, so a stalled core leaves a gap and not a
//! wrong total.

use super::metrics::{Latency, Metrics};
use serde_json::{Value, json};
use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

const INTERVAL_MS: u64 = 5000;
const MINUTE_MS: u64 = 60_000;
const HOUR_MS: u64 = 60 * MINUTE_MS;
const DAY_MS: u64 = 24 * HOUR_MS;

/// Maximum samples per read, which bounds the time that the lock is held.
const PAGE_SAMPLES_MAX: usize = 60;

/// The shared table.
#[derive(Debug, Default)]
pub struct MetricsHistory(Mutex<Intervals>);

/// By the Unix time in milliseconds at which an interval ended. All of `minutes` precede all of
/// `recent`.
#[derive(Debug, Default)]
struct Intervals {
    minutes: BTreeMap<u64, Interval>,
    recent: BTreeMap<u64, Interval>,
}

/// The sums over one or more five-second intervals.
#[derive(Clone, Debug, Default)]
struct Interval {
    /// How many intervals were added to the first.
    merged: u64,
    commands_per_s: f64,
    hits: u64,
    misses: u64,
    memory_bytes: u64,
    latency: Latency,
    /// The busy fraction of each core.
    load: BTreeMap<u16, f64>,
}

/// One core's cumulative counters and memory usage.
#[derive(Debug, Default)]
pub struct Reading {
    time_ms: u64,
    commands: u64,
    busy_ns: u64,
    hits: u64,
    misses: u64,
    memory_bytes: u64,
    latency: Latency,
}

impl Reading {
    pub fn new(
        time_ms: u64,
        metrics: &Metrics,
        (hits, misses): (u64, u64),
        memory_bytes: u64,
    ) -> Reading {
        let mut latency = Latency::default();
        metrics
            .commands
            .iter()
            .filter_map(|count| count.latency.as_ref())
            .for_each(|each| latency.merge(each));
        Reading {
            time_ms,
            commands: metrics.commands_total,
            busy_ns: metrics.busy_ns,
            hits,
            misses,
            memory_bytes,
            latency,
        }
    }

    /// Whether a new interval has begun since this reading.
    pub fn is_outdated(&self, now_ms: u64) -> bool {
        self.time_ms / INTERVAL_MS != now_ms / INTERVAL_MS
    }
}

impl MetricsHistory {
    /// Adds the difference between two readings of a core. Counters that were reset in between
    /// count as zero.
    pub fn record(&self, core: u16, before: &Reading, now: &Reading) {
        let end_ms = now.time_ms - now.time_ms % INTERVAL_MS;
        let mut intervals = self.lock();
        if before.time_ms == 0 {
            return;
        }
        if now.time_ms <= before.time_ms {
            // The clock was set back.
            intervals.minutes.retain(|time_ms, _| *time_ms <= end_ms);
            return intervals.recent.retain(|time_ms, _| *time_ms <= end_ms);
        }
        let seconds = (now.time_ms - before.time_ms) as f64 / 1e3;
        let interval = intervals.recent.entry(end_ms).or_default();
        interval.commands_per_s += now.commands.saturating_sub(before.commands) as f64 / seconds;
        interval.hits += now.hits.saturating_sub(before.hits);
        interval.misses += now.misses.saturating_sub(before.misses);
        interval.memory_bytes += now.memory_bytes;
        interval.load.insert(
            core,
            (now.busy_ns.saturating_sub(before.busy_ns) as f64 / 1e9 / seconds).min(1.0),
        );
        for (bound, count) in now.latency.counted() {
            let earlier = before
                .latency
                .counted()
                .find(|(each, _)| *each == bound)
                .map_or(0, |(_, count)| count);
            interval
                .latency
                .record_many(bound - 1, count.saturating_sub(earlier));
        }
        intervals.expire(end_ms);
    }

    /// The first page of samples later than `after_ms`, as a JSON array.
    pub fn page(&self, after_ms: u64, cores: usize) -> Value {
        let intervals = self.lock();
        let later = [&intervals.minutes, &intervals.recent]
            .into_iter()
            .flat_map(|table| table.range(after_ms.saturating_add(1)..));
        let complete = later.filter(|(_, interval)| interval.load.len() == cores);
        let page: Vec<_> = complete
            .take(PAGE_SAMPLES_MAX)
            .map(|(time_ms, interval)| (*time_ms, interval.clone()))
            .collect();
        drop(intervals);
        page.iter()
            .map(|(time_ms, interval)| interval.to_json(*time_ms))
            .collect()
    }

    fn lock(&self) -> MutexGuard<'_, Intervals> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Intervals {
    /// Merges the intervals that are an hour old into their minutes, and drops the minutes that are
    /// a day old.
    fn expire(&mut self, now_ms: u64) {
        while let Some(oldest) = self
            .recent
            .first_entry()
            .filter(|oldest| oldest.key() + HOUR_MS <= now_ms)
        {
            let (time_ms, mut interval) = oldest.remove_entry();
            if let Some(minute) = self
                .minutes
                .last_entry()
                .filter(|minute| minute.key().div_ceil(MINUTE_MS) == time_ms.div_ceil(MINUTE_MS))
            {
                // An interval that lacks a core's share must not enter a sum.
                match minute.get().load.len().cmp(&interval.load.len()) {
                    Ordering::Greater => continue,
                    Ordering::Equal => interval.merge(&minute.remove()),
                    Ordering::Less => drop(minute.remove()),
                }
            }
            self.minutes.insert(time_ms, interval);
        }
        while let Some(oldest) = self
            .minutes
            .first_entry()
            .filter(|oldest| oldest.key() + DAY_MS <= now_ms)
        {
            oldest.remove();
        }
    }
}

impl Interval {
    fn merge(&mut self, other: &Interval) {
        self.merged += other.merged + 1;
        self.commands_per_s += other.commands_per_s;
        self.hits += other.hits;
        self.misses += other.misses;
        self.memory_bytes += other.memory_bytes;
        self.latency.merge(&other.latency);
        self.load
            .values_mut()
            .zip(other.load.values())
            .for_each(|(load, other)| *load += other);
    }

    fn to_json(&self, time_ms: u64) -> Value {
        let quantile = |share| Some(self.latency.quantile(share)).filter(|ns| *ns > 0);
        let round = |value: f64| (value * 1e4).round() / 1e4;
        let reads = self.hits + self.misses;
        let count = self.merged + 1;
        json!({
            "time_ms": time_ms,
            "interval_ms": count * INTERVAL_MS,
            "commands_per_s": round(self.commands_per_s / count as f64),
            "reads": reads,
            "hit_rate": (reads > 0).then(|| round(self.hits as f64 / reads as f64)),
            "memory_bytes": self.memory_bytes / count,
            "p50_ns": quantile(0.5),
            "p99_ns": quantile(0.99),
            "p999_ns": quantile(0.999),
            "core_load": self
                .load
                .values()
                .map(|load| round(load / count as f64))
                .collect::<Value>(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reading(step: u64) -> Reading {
        Reading {
            time_ms: step * INTERVAL_MS,
            commands: step * 50,
            hits: step * 3,
            misses: step,
            memory_bytes: 7,
            ..Reading::default()
        }
    }

    #[test]
    fn a_sample_sums_the_differences_of_all_cores() {
        let history = MetricsHistory::default();
        let mut before = reading(1);
        let mut now = reading(2);
        before.latency.record_many(1_000_000, 500);
        now.latency.merge(&before.latency);
        now.latency.record_many(1000, 50);
        now.busy_ns = 2_500_000_000;
        history.record(1, &before, &now);
        assert_eq!(history.page(0, 2), json!([]));
        history.record(0, &reading(1), &reading(2));
        let expected = json!([{
            "time_ms": 10_000,
            "interval_ms": 5000,
            "commands_per_s": 20.0,
            "reads": 8,
            "hit_rate": 0.75,
            "memory_bytes": 14,
            "p50_ns": 1024,
            "p99_ns": 1024,
            "p999_ns": 1024,
            "core_load": [0.0, 0.5]
        }]);
        assert_eq!(
            (history.page(0, 2), history.page(10_000, 2)),
            (expected, json!([]))
        );
    }

    #[test]
    fn one_day_is_retained_and_a_clock_step_discards_the_future() {
        let history = MetricsHistory::default();
        let lengths = || {
            Some(history.lock()).map(|intervals| (intervals.minutes.len(), intervals.recent.len()))
        };
        (0..18_000).for_each(|step| history.record(0, &reading(step), &reading(step + 1)));
        assert_eq!(lengths(), Some((23 * 60, 720)));
        assert_eq!(
            history.page(0, 1).as_array().unwrap().len(),
            PAGE_SAMPLES_MAX
        );
        history.record(0, &reading(18_000), &reading(17_160));
        assert_eq!(lengths(), Some((23 * 60 - 10, 0)));
    }

    #[test]
    fn a_minute_is_the_mean_of_its_complete_intervals() {
        let history = MetricsHistory::default();
        for step in 12..800 {
            history.record(
                0,
                &reading(step),
                &Reading {
                    memory_bytes: step,
                    ..reading(step + 1)
                },
            );
            if step != 12 && step != 18 {
                history.record(1, &reading(step), &reading(step + 1));
            }
        }
        let expected = json!({
            "time_ms": 120_000,
            "interval_ms": 50_000,
            "commands_per_s": 20.0,
            "reads": 80,
            "hit_rate": 0.75,
            "memory_bytes": 25,
            "p50_ns": null,
            "p99_ns": null,
            "p999_ns": null,
            "core_load": [0.0, 0.0]
        });
        let page = history.page(0, 2);
        assert_eq!(
            (&page[0], &page[1]["interval_ms"]),
            (&expected, &json!(60_000))
        );
    }
}
