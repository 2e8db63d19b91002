//! Per-stage timing of slow and traced requests.

use crate::slowlog::SlowlogRef;
use base::request::{Arrival, Departure};
use base::slot_map::CoreId;
use shards::Db;

/// One request's time per stage, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Times {
    /// Parsing the whole batch, which precedes any execution.
    pub parse_ns: u64,
    /// Waiting to be executed or forwarded.
    pub queue_ns: u64,
    /// The round trip to another core, including queueing there.
    pub hop_ns: u64,
    /// Execution.
    pub apply_ns: u64,
    /// Waiting for the WAL commit.
    pub sync_ns: u64,
    /// Waiting for earlier replies and the socket.
    pub send_ns: u64,
}

impl Times {
    /// The stage names, in order.
    pub const NAMES: [&'static str; 6] = ["parse", "queue", "hop", "apply", "sync", "send"];

    /// The stage durations, in the order of [`Times::NAMES`].
    pub fn parts(&self) -> [u64; 6] {
        [
            self.parse_ns,
            self.queue_ns,
            self.hop_ns,
            self.apply_ns,
            self.sync_ns,
            self.send_ns,
        ]
    }

    /// The time from the arrival of the request's last byte until its reply was sent.
    pub fn total_ns(&self) -> u64 {
        self.parts().iter().sum()
    }
}

/// The executing core's measurements of a slow or traced request.
#[derive(Clone, Debug, Default)]
pub struct TraceSample {
    /// The request's slow log entry, if any.
    pub slow: Option<SlowlogRef>,
    /// Whether to export a trace.
    pub is_traced: bool,
    /// The command's number.
    pub command: u16,
    /// Its database.
    pub db: Db,
    /// The error prefix, if the request failed.
    pub error: Option<Box<str>>,
    /// The stages measured so far.
    pub times: Times,
    /// When execution ended.
    pub ended_ns: u64,
    /// The reply awaits a commit on the executing core.
    pub is_syncing: bool,
}

impl TraceSample {
    /// Fills in the parse and queue times of a locally executed request.
    pub fn arrived(mut self, arrival: Arrival) -> TraceSample {
        let waited_ns = self
            .ended_ns
            .saturating_sub(self.times.apply_ns)
            .saturating_sub(arrival.came_ns);
        self.times.parse_ns = arrival.parse_ns.min(waited_ns);
        self.times.queue_ns = waited_ns - self.times.parse_ns;
        self
    }

    /// Fills in the parse, queue and hop times of a request forwarded from another core.
    pub fn with_hop_times(mut self, departure: Departure) -> TraceSample {
        let Departure { arrival, sent_ns } = departure;
        self.times.hop_ns = self
            .ended_ns
            .saturating_sub(self.times.apply_ns)
            .saturating_sub(sent_ns);
        self.times.parse_ns = arrival.parse_ns;
        self.times.queue_ns = sent_ns
            .saturating_sub(arrival.came_ns)
            .saturating_sub(arrival.parse_ns);
        self
    }
}

/// Samples requests for tracing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Tracer {
    /// The sampling interval in requests; 0 disables sampling.
    pub every: u32,
    passed: u32,
}

impl Tracer {
    /// Whether to trace the current sample, which represents `requests` requests.
    pub fn is_due(&mut self, requests: u32) -> bool {
        self.passed = self.passed.saturating_add(requests);
        let is_due = self.every > 0 && self.passed >= self.every;
        if is_due {
            self.passed = 0;
        }
        is_due
    }
}

/// A finished trace.
#[derive(Clone, Debug)]
pub struct Trace {
    /// The caller's W3C `traceparent`; empty for a root span.
    pub parent: Box<str>,
    /// See [`TraceSample`].
    pub command: u16,
    /// See [`TraceSample`].
    pub db: Db,
    /// See [`TraceSample`].
    pub error: Option<Box<str>>,
    /// The connection's core.
    pub core: CoreId,
    /// The arrival time in Unix nanoseconds.
    pub came_unix_ns: u64,
    /// The time per stage.
    pub times: Times,
}

/// Data added to a slow log entry after its reply is sent.
#[derive(Clone, Debug)]
pub struct TraceCompletion {
    /// The entry's ID.
    pub slow: u64,
    /// The time per stage.
    pub times: Times,
    /// The client's address.
    pub client_addr: String,
    /// The client's name.
    pub client_name: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tracer_samples_at_its_interval() {
        let mut tracer = Tracer {
            every: 1000,
            ..Tracer::default()
        };
        assert_eq!((0..1000).filter(|_| tracer.is_due(64)).count(), 62);
        tracer.every = 0;
        assert!(!(0..1000).any(|_| tracer.is_due(64)));
    }
}
