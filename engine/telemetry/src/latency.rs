//! The latency monitor: the worst spike above the threshold, per event kind and second.
//!
//! Each kind retains [`SAMPLES_MAX`] samples.

use std::collections::VecDeque;

/// Samples retained per event kind, as in Redis.
pub const SAMPLES_MAX: usize = 160;

/// The kind of latency event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum LatencyEventKind {
    /// A command without the `FAST` flag.
    Command,
    /// A command of constant or logarithmic cost.
    FastCommand,
    /// Active expiry.
    ExpireCycle,
    /// Eviction before a write.
    EvictionCycle,
}

impl LatencyEventKind {
    /// The event name used by `LATENCY`.
    pub fn name(self) -> &'static str {
        match self {
            LatencyEventKind::Command => "command",
            LatencyEventKind::FastCommand => "fast-command",
            LatencyEventKind::ExpireCycle => "expire-cycle",
            LatencyEventKind::EvictionCycle => "eviction-cycle",
        }
    }
}

/// One second with a latency spike.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sample {
    /// Unix time in seconds.
    pub at_s: u64,
    /// The highest latency in that second.
    pub ms: u64,
}

/// The history of one event kind.
#[derive(Clone, Debug)]
pub struct Event {
    /// The kind of latency event.
    pub moment: LatencyEventKind,
    /// The samples, oldest first.
    pub samples: VecDeque<Sample>,
    /// The all-time maximum.
    pub ms_max: u64,
}

impl Event {
    /// Merges another core's samples, keeping the highest of each second.
    pub fn merge(&mut self, other: &Event) {
        self.ms_max = self.ms_max.max(other.ms_max);
        let mut all: Vec<Sample> = self.samples.iter().chain(&other.samples).copied().collect();
        all.sort_by_key(|sample| (sample.at_s, std::cmp::Reverse(sample.ms)));
        all.dedup_by_key(|sample| sample.at_s);
        self.samples = all.split_off(all.len().saturating_sub(SAMPLES_MAX)).into();
    }
}

/// A command that takes this long is remembered, whatever the threshold.
pub const LONG_COMMAND_NS: u64 = 2_000_000;

/// One run of a command.
#[derive(Clone, Copy, Debug)]
pub struct CommandTime {
    pub command: u16,
    pub ns: u64,
    /// The clock of the iteration in which it ended.
    pub at_ms: u64,
}

/// One core's latency events.
#[derive(Debug)]
pub struct LatencyMonitor {
    threshold_ns: u64,
    events: Vec<Event>,
    last_long_command: Option<CommandTime>,
}

impl Default for LatencyMonitor {
    fn default() -> LatencyMonitor {
        LatencyMonitor {
            threshold_ns: u64::MAX,
            events: Vec::new(),
            last_long_command: None,
        }
    }
}

impl LatencyMonitor {
    /// Remembers a command if it took at least [`LONG_COMMAND_NS`].
    pub fn note_command(&mut self, run: CommandTime) {
        if run.ns >= LONG_COMMAND_NS {
            self.last_long_command = Some(run);
        }
    }

    /// The latest such command.
    pub fn last_long_command(&self) -> Option<CommandTime> {
        self.last_long_command
    }

    /// Sets the threshold; 0 disables recording.
    pub fn configure(&mut self, threshold_ms: u64) {
        self.threshold_ns = if threshold_ms == 0 {
            u64::MAX
        } else {
            threshold_ms.saturating_mul(1_000_000)
        };
    }

    /// Whether recording is enabled.
    pub fn is_on(&self) -> bool {
        self.threshold_ns != u64::MAX
    }

    /// The minimum duration of a recorded event.
    pub fn threshold_ns(&self) -> u64 {
        self.threshold_ns
    }

    /// Records an event if it reaches the threshold.
    #[cold]
    pub fn note(&mut self, moment: LatencyEventKind, ns: u64, at_ms: u64) {
        if ns < self.threshold_ns {
            return;
        }
        let sample = Sample {
            at_s: at_ms / 1000,
            ms: ns / 1_000_000,
        };
        let index = self
            .events
            .iter()
            .position(|event| event.moment == moment)
            .unwrap_or_else(|| {
                self.events.push(Event {
                    moment,
                    samples: VecDeque::new(),
                    ms_max: 0,
                });
                self.events.len() - 1
            });
        let event = &mut self.events[index];
        event.ms_max = event.ms_max.max(sample.ms);
        match event.samples.back_mut() {
            Some(last) if last.at_s == sample.at_s => last.ms = last.ms.max(sample.ms),
            _ => {
                if event.samples.len() == SAMPLES_MAX {
                    event.samples.pop_front();
                }
                event.samples.push_back(sample);
            }
        }
    }

    /// All recorded events.
    pub fn events(&self) -> &[Event] {
        &self.events
    }

    /// Clears the named events, or all if `names` is empty. Returns the number cleared.
    pub fn reset(&mut self, names: &[String]) -> usize {
        let before = self.events.len();
        self.events.retain(|event| {
            !names.is_empty() && !names.iter().any(|name| name == event.moment.name())
        });
        before - self.events.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_worst_of_a_second_is_kept_and_seconds_are_bounded() {
        let mut monitor = LatencyMonitor::default();
        monitor.note(LatencyEventKind::Command, u64::MAX - 1, 0);
        assert!(monitor.events().is_empty(), "off until configured");
        monitor.configure(10);
        monitor.note(LatencyEventKind::Command, 9_999_999, 0);
        assert!(monitor.events().is_empty());
        for (ms, at_ms) in [(10, 1_000), (30, 1_500), (20, 1_999), (12, 2_000)] {
            monitor.note(LatencyEventKind::Command, ms * 1_000_000, at_ms);
        }
        let samples: Vec<Sample> = monitor.events()[0].samples.iter().copied().collect();
        assert_eq!(
            samples,
            [Sample { at_s: 1, ms: 30 }, Sample { at_s: 2, ms: 12 }]
        );
        for second in 0..1000 {
            monitor.note(LatencyEventKind::ExpireCycle, 10_000_000, second * 1000);
        }
        assert_eq!(monitor.events()[1].samples.len(), SAMPLES_MAX);
        assert_eq!(monitor.reset(&["expire-cycle".into(), "none".into()]), 1);
        assert_eq!(monitor.reset(&[]), 1);
    }

    #[test]
    fn cores_are_merged_second_by_second() {
        let event = |samples: &[(u64, u64)]| Event {
            moment: LatencyEventKind::Command,
            samples: samples
                .iter()
                .map(|(at_s, ms)| Sample {
                    at_s: *at_s,
                    ms: *ms,
                })
                .collect(),
            ms_max: samples.iter().map(|(_, ms)| *ms).max().unwrap_or(0),
        };
        let mut merged = event(&[(1, 10), (3, 30)]);
        merged.merge(&event(&[(1, 50), (2, 20)]));
        assert_eq!(
            Vec::from(merged.samples),
            Vec::from(event(&[(1, 50), (2, 20), (3, 30)]).samples)
        );
        assert_eq!(merged.ms_max, 50);
    }
}
