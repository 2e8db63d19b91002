//! Per-stage timing of slow and traced requests.
//!
//! A trace starts after execution, and the connection's core tracks the reply until it is sent. For a forwarded request, the
//! executing core sends its sample after the response. Untraced requests cost one check.

use crate::exec::context::WorkerContext;
use crate::exec::executor::first_word_of_error;
use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::CoreId;
use crate::net::connection::Connection;
use crate::telemetry::slowlog::SlowlogRef;
use netio::{ConnId, Kernel};
use shards::Db;
use shards::wal::Lsn;

/// Maximum active traces per core. Beyond it, only execution time is recorded.
const UNDER_WAY_MAX: usize = 256;
/// Maximum finished traces awaiting collection.
const FINISHED_MAX: usize = 1024;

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

    /// The parts, in that order.
    pub fn parts(&self) -> [u64; 6] {
        [self.parse_ns, self.queue_ns, self.hop_ns, self.apply_ns, self.sync_ns, self.send_ns]
    }

    /// From the arrival of its last byte until its reply was sent.
    pub fn total_ns(&self) -> u64 {
        self.parts().iter().sum()
    }
}

/// A batch's arrival and parse time.
#[derive(Clone, Copy, Debug, Default)]
pub struct Arrival {
    /// The start of the iteration that received it.
    pub came_ns: u64,
    /// The time spent parsing the batch.
    pub parse_ns: u64,
}

/// When requests left for another core.
#[derive(Clone, Copy, Debug, Default)]
pub struct Departure {
    /// When the requests arrived.
    pub arrival: Arrival,
    /// When they were put on the mesh queue.
    pub sent_ns: u64,
}

/// The executing core's measurements of a slow or traced request.
#[derive(Clone, Debug, Default)]
pub struct TraceSample {
    /// Where it is in the slow log.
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
    /// Fills in what came before it ran.
    pub(crate) fn arrived(mut self, arrival: Arrival) -> TraceSample {
        let waited_ns = self.ended_ns.saturating_sub(self.times.apply_ns).saturating_sub(arrival.came_ns);
        self.times.parse_ns = arrival.parse_ns.min(waited_ns);
        self.times.queue_ns = waited_ns - self.times.parse_ns;
        self
    }

    /// The same where it came by a lane.
    pub(crate) fn hopped(mut self, departure: Departure) -> TraceSample {
        let Departure { arrival, sent_ns } = departure;
        self.times.hop_ns = self.ended_ns.saturating_sub(self.times.apply_ns).saturating_sub(sent_ns);
        self.times.parse_ns = arrival.parse_ns;
        self.times.queue_ns = sent_ns.saturating_sub(arrival.came_ns).saturating_sub(arrival.parse_ns);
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
    /// Whether the request is traced that is being looked at, which stands for so many.
    pub(crate) fn is_due(&mut self, requests: u32) -> bool {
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

struct ActiveTrace {
    conn: ConnId,
    /// Its reply's number, if it was queued behind others.
    place: Option<u32>,
    stage: Stage,
    /// When the current stage began.
    since_ns: u64,
    parent: Box<str>,
    noticed: TraceSample,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting for other cores.
    Away,
    /// Waiting for this core's WAL.
    Syncing(Lsn),
    /// Waiting to be sent.
    Sending,
}

/// One core's active and finished traces.
#[derive(Default)]
pub(crate) struct ActiveTraces {
    under_way: Vec<ActiveTrace>,
    finished: Vec<Trace>,
}

impl ActiveTraces {
    /// Whether there is nobody to follow.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.under_way.is_empty()
    }

    /// Follows the newest reply of a connection: to a request that this core has run and whose log is to be durable up to `until`.
    pub(crate) fn follow(&mut self, conn: &Connection, until: Lsn, parent: &str, noticed: TraceSample) {
        let stage = if until == Lsn(0) { Stage::Sending } else { Stage::Syncing(until) };
        self.put(conn.id, conn.newest_reply(), stage, parent, noticed);
    }

    /// The same for a request that is with other cores.
    pub(crate) fn send_off(&mut self, conn: &Connection, parent: &str, noticed: TraceSample) {
        self.put(conn.id, conn.newest_reply(), Stage::Away, parent, noticed);
    }

    fn put(&mut self, conn: ConnId, place: Option<u32>, stage: Stage, parent: &str, noticed: TraceSample) {
        if self.under_way.len() < UNDER_WAY_MAX {
            self.under_way.push(ActiveTrace { conn, place, stage, since_ns: noticed.ended_ns, parent: parent.into(), noticed });
        }
    }

    /// Another core tells of a request that it has run. Its answer came before this, or waits there for the log.
    pub(crate) fn hear(&mut self, conn: &Connection, sequence: u32, noticed: TraceSample, now_ns: u64) {
        let is_it = |journey: &ActiveTrace| journey.conn == conn.id && journey.place == Some(sequence);
        if !self.under_way.iter().any(is_it) {
            self.put(conn.id, Some(sequence), Stage::Away, "", TraceSample::default());
        }
        let Some(journey) = self.under_way.iter_mut().find(|journey| is_it(journey)) else { return };
        let answered_ns = if journey.stage == Stage::Sending { journey.since_ns } else { now_ns };
        // What was measured here while it was away is less exact.
        (journey.stage, journey.since_ns) = (Stage::Away, noticed.ended_ns);
        journey.noticed = TraceSample { is_traced: noticed.is_traced || journey.noticed.is_traced, ..noticed };
        if !conn.owes(sequence) {
            journey.come_home(answered_ns);
        }
    }

    /// What other cores have a part in is answered.
    #[cold]
    pub(crate) fn answered(&mut self, ticket: ReplyHandle, reply: &[u8], now_ns: u64) {
        let is_it = |journey: &&mut ActiveTrace| journey.conn == ticket.conn && journey.place == Some(ticket.sequence);
        for journey in self.under_way.iter_mut().filter(is_it) {
            journey.noticed.error = first_word_of_error(reply);
            journey.come_home(now_ns);
        }
    }

    /// This core's log is durable up to `safe`.
    #[cold]
    pub(crate) fn synced(&mut self, safe: Lsn, now_ns: u64) {
        for journey in &mut self.under_way {
            if matches!(journey.stage, Stage::Syncing(until) if until <= safe) {
                journey.noticed.times.sync_ns = now_ns.saturating_sub(journey.since_ns);
                (journey.stage, journey.since_ns) = (Stage::Sending, now_ns);
            }
        }
    }

    /// Everything has been sent to a connection that was ready. Whose reply was among it.
    fn sent(&mut self, conn: &Connection, now_ns: u64) -> Vec<ActiveTrace> {
        let has_left = |place: u32| conn.sequence_front.wrapping_sub(place) as i32 > 0;
        let is_there = |journey: &ActiveTrace| {
            let has_left = match journey.stage {
                Stage::Away => false,
                // Only what the log has may leave.
                Stage::Syncing(_) => journey.place.is_some_and(has_left),
                Stage::Sending => journey.place.is_none_or(has_left),
            };
            journey.conn == conn.id && has_left
        };
        let mut there: Vec<ActiveTrace> = self.under_way.extract_if(.., |journey| is_there(journey)).collect();
        for ActiveTrace { stage, since_ns, noticed: TraceSample { times, .. }, .. } in &mut there {
            *(if *stage == Stage::Sending { &mut times.send_ns } else { &mut times.sync_ns }) = now_ns.saturating_sub(*since_ns);
        }
        there
    }

    /// Ends the traces of replies that were sent. Returns the timings that belong in each core's slow log.
    #[cold]
    pub(crate) fn finish<K: Kernel>(
        &mut self,
        cx: &WorkerContext<'_, K>,
        conn: &Connection,
        turn_ns: u64,
    ) -> Vec<(CoreId, TraceCompletion)> {
        if !self.under_way.iter().any(|journey| journey.conn == conn.id) {
            return Vec::new();
        }
        if conn.sending || !conn.output.is_empty() {
            return Vec::new();
        }
        let now_ns = cx.kernel.stamp_ns();
        let ended = self.sent(conn, now_ns);
        if ended.is_empty() {
            return Vec::new();
        }
        let (client_addr, client_name) =
            (conn.peer_text(cx.kernel, &cx.executor.settings), conn.names.as_ref().map_or_else(String::new, |names| names.name.clone()));
        let now_unix_ns = (cx.now.wall.0 * 1000 + u64::from(cx.now.wall_us_part)) * 1000 + now_ns.saturating_sub(turn_ns);
        let mut completions = Vec::new();
        for ActiveTrace { parent, noticed: TraceSample { slow, is_traced, command, db, error, times, .. }, .. } in ended {
            if let Some(slow) = slow {
                let fate = TraceCompletion { slow: slow.id, times, client_addr: client_addr.clone(), client_name: client_name.clone() };
                completions.push((slow.core, fate));
            }
            if is_traced && self.finished.len() < FINISHED_MAX {
                let came_unix_ns = now_unix_ns.saturating_sub(times.total_ns());
                self.finished.push(Trace { parent, command, db, error, core: cx.id, came_unix_ns, times });
            }
        }
        completions
    }

    /// A client is gone.
    #[cold]
    pub(crate) fn forget(&mut self, conn: ConnId) {
        self.under_way.retain(|journey| journey.conn != conn);
    }

    /// The traces that are finished. They are told once.
    pub(crate) fn take_finished(&mut self) -> Vec<Trace> {
        std::mem::take(&mut self.finished)
    }
}

impl ActiveTrace {
    /// It was on its way, or waited for another core's log.
    fn come_home(&mut self, now_ns: u64) {
        if self.stage == Stage::Away {
            let TraceSample { times, is_syncing, .. } = &mut self.noticed;
            *(if *is_syncing { &mut times.sync_ns } else { &mut times.hop_ns }) += now_ns.saturating_sub(self.since_ns);
            (self.stage, self.since_ns) = (Stage::Sending, now_ns);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use netio::{ListenerId, MonotonicNs};

    fn connection() -> Connection {
        Connection::new(ConnId { index: 0, generation: 0 }, 1, ListenerId(0), MonotonicNs(0))
    }

    /// Began at 1000 and ran for 10.
    fn ran() -> TraceSample {
        TraceSample {
            slow: Some(SlowlogRef { core: CoreId(0), id: 1 }),
            times: Times { apply_ns: 10, ..Times::default() },
            ended_ns: 1010,
            ..TraceSample::default()
        }
    }

    const ARRIVAL: Arrival = Arrival { came_ns: 900, parse_ns: 30 };

    fn ended(journeys: &mut ActiveTraces, conn: &Connection, now_ns: u64) -> Vec<[u64; 6]> {
        journeys.sent(conn, now_ns).iter().map(|journey| journey.noticed.times.parts()).collect()
    }

    #[test]
    fn a_reply_waits_for_the_log_and_for_those_before_it() {
        let (mut conn, mut journeys) = (connection(), ActiveTraces::default());
        journeys.follow(&conn, Lsn(0), "", ran().arrived(ARRIVAL));
        let first = conn.reserve_reply();
        conn.queue_reply(Lsn(7), b"x", Lsn(0));
        journeys.follow(&conn, Lsn(7), "", ran().arrived(ARRIVAL));
        assert_eq!(ended(&mut journeys, &conn, 1050), [[30, 70, 0, 10, 0, 40]], "the one that waits for nothing");
        journeys.synced(Lsn(6), 1100);
        journeys.synced(Lsn(7), 1200);
        conn.release_ready(Lsn(7));
        assert_eq!(ended(&mut journeys, &conn, 1300), [[0; 6]; 0], "one before it is owed");
        conn.settle_reply(first, b"y", Lsn(7));
        assert_eq!(ended(&mut journeys, &conn, 1400), [[30, 70, 0, 10, 190, 200]]);
        assert!(journeys.is_empty());
    }

    #[test]
    fn the_way_to_another_core_and_back_is_told_apart_from_its_log() {
        let departure = Departure { arrival: ARRIVAL, sent_ns: 950 };
        for is_syncing in [false, true] {
            let (mut conn, mut journeys) = (connection(), ActiveTraces::default());
            let sequence = conn.reserve_reply();
            let ticket = ReplyHandle { conn: conn.id, sequence };
            let noticed = TraceSample { is_syncing, ..ran().hopped(departure) };
            if is_syncing {
                journeys.hear(&conn, sequence, noticed, 1100);
                journeys.answered(ticket, b"x", 1200);
                conn.settle_reply(sequence, b"x", Lsn(0));
            } else {
                conn.settle_reply(sequence, b"x", Lsn(0));
                journeys.hear(&conn, sequence, noticed, 1200);
            }
            let expected = if is_syncing { [30, 20, 50, 10, 190, 5] } else { [30, 20, 240, 10, 0, 5] };
            assert_eq!(ended(&mut journeys, &conn, 1205), [expected]);
        }
    }

    #[test]
    fn what_is_followed_is_bounded_and_goes_with_its_client() {
        let (conn, mut journeys) = (connection(), ActiveTraces::default());
        (0..2 * UNDER_WAY_MAX).for_each(|_| journeys.follow(&conn, Lsn(1), "", ran()));
        assert_eq!(journeys.under_way.len(), UNDER_WAY_MAX);
        journeys.forget(conn.id);
        assert!(journeys.is_empty());
    }

    #[test]
    fn one_in_so_many_is_traced() {
        let mut tracer = Tracer { every: 1000, ..Tracer::default() };
        assert_eq!((0..1000).filter(|_| tracer.is_due(64)).count(), 62);
        tracer.every = 0;
        assert!(!(0..1000).any(|_| tracer.is_due(64)));
    }
}
