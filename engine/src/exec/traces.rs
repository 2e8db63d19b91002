//! Follows slow and traced requests until their replies are sent.
//!
//! A trace starts after execution, and the connection's core tracks the reply until it is sent. For
//! a forwarded request, the executing core sends its sample after the response. Untraced requests
//! cost one check.

use crate::exec::context::WorkerContext;
use crate::exec::executor::{Executor, error_prefix};
use crate::net::connection::{Connection, Modes};
use base::request::{Arrival, ReplyHandle};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::command::properties::{Attribute, properties_of};
use shards::wal::Lsn;
use telemetry::request_trace::{Times, Trace, TraceCompletion, TraceSample};

/// Maximum active traces per core. Beyond it, only execution time is recorded.
const ACTIVE_MAX: usize = 256;

/// Maximum finished traces awaiting collection.
const FINISHED_MAX: usize = 1024;

struct ActiveTrace {
    conn: ConnId,
    /// The reply's sequence number, if it was queued behind others.
    sequence_number: Option<u32>,
    stage: Stage,
    /// When the current stage began.
    since_ns: u64,
    parent: Box<str>,
    sample: TraceSample,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// Waiting for other cores.
    Remote,
    /// Waiting for this core's WAL.
    Syncing(Lsn),
    /// Waiting to be sent.
    Sending,
}

/// The caller's trace span for a request.
pub(super) struct Span {
    /// W3C's `traceparent`.
    parent: String,
    began_ns: u64,
}

impl Span {
    /// Starts a span if the gateway requested tracing. `GATEWAY` commands themselves are not
    /// traced.
    #[inline]
    pub(super) fn begin(
        conn: &Connection,
        command: u16,
        executor: &mut Executor,
        kernel: &impl Kernel,
    ) -> Option<Span> {
        let names = conn.names.as_ref().filter(|_| {
            conn.modes.has(Modes::TRACED) && !properties_of(command).has(Attribute::Gateway)
        })?;
        executor.trace_next();
        Some(Span {
            parent: names.trace.clone(),
            began_ns: kernel.stamp_ns(),
        })
    }
}

/// A request that is slow, sampled or in a span.
pub(super) struct Traced {
    pub(super) command: u16,
    /// The LSN that its reply waits for.
    pub(super) until: Lsn,
    pub(super) span: Option<Span>,
    pub(super) arrival: Arrival,
}

/// One core's active and finished traces.
#[derive(Default)]
pub(crate) struct ActiveTraces {
    active: Vec<ActiveTrace>,
    finished: Vec<Trace>,
}

impl ActiveTraces {
    /// Whether no trace is active.
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.active.is_empty()
    }

    /// Traces the request just executed or started, whose reply is the connection's newest unsent
    /// one.
    #[cold]
    pub(super) fn trace_request<K: Kernel>(
        &mut self,
        cx: &mut WorkerContext<'_, K>,
        conn: &Connection,
        request: Traced,
        reply: &[u8],
    ) {
        let Traced {
            command,
            until,
            span,
            arrival,
        } = request;
        let sample = cx.executor.noticed.take();
        // An empty reply can also mean that it was already delivered or is suppressed.
        let is_away = reply.is_empty()
            && conn
                .newest_reply()
                .is_some_and(|sequence| conn.owes(sequence));
        let mut follow = |parent: &str, sample: TraceSample| {
            if is_away {
                self.begin_remote_trace(conn, parent, sample)
            } else {
                self.follow(conn, until, parent, sample)
            }
        };
        let Some(Span { parent, began_ns }) = span else {
            if let Some(sample) = sample {
                follow("", sample.arrived(arrival));
            }
            return;
        };
        // Queued commands are traced as part of `EXEC`.
        if reply == b"+QUEUED\r\n" {
            return;
        }
        let sample = sample
            .filter(|sample| sample.command == command)
            .unwrap_or_else(|| {
                let ended_ns = cx.kernel.stamp_ns();
                let apply_ns = if is_away {
                    0
                } else {
                    ended_ns.saturating_sub(began_ns)
                };
                let error = error_prefix(reply);
                let times = Times {
                    apply_ns,
                    ..Times::default()
                };
                Box::new(TraceSample {
                    command,
                    db: conn.db,
                    error,
                    times,
                    ended_ns,
                    ..TraceSample::default()
                })
            });
        follow(
            &parent,
            TraceSample {
                is_traced: true,
                ..sample.arrived(arrival)
            },
        );
    }

    /// Starts tracing a connection's newest reply, for a local request that needs the WAL to be
    /// durable up to `until`.
    pub(crate) fn follow(
        &mut self,
        conn: &Connection,
        until: Lsn,
        parent: &str,
        sample: TraceSample,
    ) {
        let stage = if until == Lsn(0) {
            Stage::Sending
        } else {
            Stage::Syncing(until)
        };
        self.put(conn.id, conn.newest_reply(), stage, parent, sample);
    }

    /// Starts tracing a connection's newest reply, for a request that runs on other cores.
    fn begin_remote_trace(&mut self, conn: &Connection, parent: &str, sample: TraceSample) {
        self.put(conn.id, conn.newest_reply(), Stage::Remote, parent, sample);
    }

    fn put(
        &mut self,
        conn: ConnId,
        sequence_number: Option<u32>,
        stage: Stage,
        parent: &str,
        sample: TraceSample,
    ) {
        if self.active.len() < ACTIVE_MAX {
            self.active.push(ActiveTrace {
                conn,
                sequence_number,
                stage,
                since_ns: sample.ended_ns,
                parent: parent.into(),
                sample,
            });
        }
    }

    /// Records the executing core's sample. Its response has either arrived already or awaits that
    /// core's WAL.
    pub(crate) fn on_remote_sample(
        &mut self,
        conn: &Connection,
        sequence: u32,
        sample: TraceSample,
        now_ns: u64,
    ) {
        let is_match =
            |trace: &ActiveTrace| trace.conn == conn.id && trace.sequence_number == Some(sequence);
        if !self.active.iter().any(is_match) {
            self.put(
                conn.id,
                Some(sequence),
                Stage::Remote,
                "",
                TraceSample::default(),
            );
        }
        let Some(trace) = self.active.iter_mut().find(|trace| is_match(trace)) else {
            return;
        };
        let answered_ns = if trace.stage == Stage::Sending {
            trace.since_ns
        } else {
            now_ns
        };
        // The executing core's measurements are more exact than those made here.
        trace.stage = Stage::Remote;
        trace.since_ns = sample.ended_ns;
        trace.sample = TraceSample {
            is_traced: sample.is_traced || trace.sample.is_traced,
            ..sample
        };
        if !conn.owes(sequence) {
            trace.end_remote_stage(answered_ns);
        }
    }

    /// Records the reply to a request that involved other cores.
    #[cold]
    pub(crate) fn answered(&mut self, handle: ReplyHandle, reply: &[u8], now_ns: u64) {
        let is_match = |trace: &&mut ActiveTrace| {
            trace.conn == handle.conn && trace.sequence_number == Some(handle.sequence)
        };
        for trace in self.active.iter_mut().filter(is_match) {
            trace.sample.error = error_prefix(reply);
            trace.end_remote_stage(now_ns);
        }
    }

    /// Records that this core's WAL is durable up to `safe`.
    #[cold]
    pub(crate) fn synced(&mut self, safe: Lsn, now_ns: u64) {
        for trace in &mut self.active {
            if matches!(trace.stage, Stage::Syncing(until) if until <= safe) {
                trace.sample.times.sync_ns = now_ns.saturating_sub(trace.since_ns);
                trace.stage = Stage::Sending;
                trace.since_ns = now_ns;
            }
        }
    }

    /// Removes and returns the traces whose replies were sent. Call it once the connection's ready
    /// output is flushed.
    fn sent(&mut self, conn: &Connection, now_ns: u64) -> Vec<ActiveTrace> {
        let has_left =
            |sequence_number: u32| conn.sequence_front.wrapping_sub(sequence_number) as i32 > 0;
        let is_sent = |trace: &ActiveTrace| {
            let has_left = match trace.stage {
                Stage::Remote => false,
                // A reply is released only once its WAL entry is durable.
                Stage::Syncing(_) => trace.sequence_number.is_some_and(has_left),
                Stage::Sending => trace.sequence_number.is_none_or(has_left),
            };
            trace.conn == conn.id && has_left
        };
        let mut sent: Vec<ActiveTrace> =
            self.active.extract_if(.., |trace| is_sent(trace)).collect();
        for ActiveTrace {
            stage,
            since_ns,
            sample: TraceSample { times, .. },
            ..
        } in &mut sent
        {
            *(if *stage == Stage::Sending {
                &mut times.send_ns
            } else {
                &mut times.sync_ns
            }) = now_ns.saturating_sub(*since_ns);
        }
        sent
    }

    /// Ends the traces of replies that were sent. Returns the timings that belong in each core's
    /// slow log.
    #[cold]
    pub(crate) fn finish<K: Kernel>(
        &mut self,
        cx: &WorkerContext<'_, K>,
        conn: &Connection,
        iteration_ns: u64,
    ) -> Vec<(CoreId, TraceCompletion)> {
        if !self.active.iter().any(|trace| trace.conn == conn.id) {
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
        let client_addr = conn.peer_text(cx.kernel, &cx.executor.settings);
        let client_name = conn
            .names
            .as_ref()
            .map_or_else(String::new, |names| names.name.clone());
        let now_unix_ns = (cx.now.wall.0 * 1000 + u64::from(cx.now.wall_us_part)) * 1000
            + now_ns.saturating_sub(iteration_ns);
        let mut completions = Vec::new();
        for ActiveTrace {
            parent,
            sample:
                TraceSample {
                    slow,
                    is_traced,
                    command,
                    db,
                    error,
                    times,
                    ..
                },
            ..
        } in ended
        {
            if let Some(slow) = slow {
                let update = TraceCompletion {
                    slow: slow.id,
                    times,
                    client_addr: client_addr.clone(),
                    client_name: client_name.clone(),
                };
                completions.push((slow.core, update));
            }
            if is_traced && self.finished.len() < FINISHED_MAX {
                let came_unix_ns = now_unix_ns.saturating_sub(times.total_ns());
                self.finished.push(Trace {
                    parent,
                    command,
                    db,
                    error,
                    core: cx.id,
                    came_unix_ns,
                    times,
                });
            }
        }
        completions
    }

    /// Drops the traces of a closed connection.
    #[cold]
    pub(crate) fn forget(&mut self, conn: ConnId) {
        self.active.retain(|trace| trace.conn != conn);
    }

    /// Removes and returns the finished traces.
    pub(crate) fn take_finished(&mut self) -> Vec<Trace> {
        std::mem::take(&mut self.finished)
    }
}

impl ActiveTrace {
    /// Ends the remote stage. The time counts as a hop, or as a sync if the reply awaited the other
    /// core's WAL.
    fn end_remote_stage(&mut self, now_ns: u64) {
        if self.stage == Stage::Remote {
            let TraceSample {
                times, is_syncing, ..
            } = &mut self.sample;
            *(if *is_syncing {
                &mut times.sync_ns
            } else {
                &mut times.hop_ns
            }) += now_ns.saturating_sub(self.since_ns);
            self.stage = Stage::Sending;
            self.since_ns = now_ns;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::request::{Arrival, Departure};
    use netio::{ListenerId, MonotonicNs};
    use telemetry::request_trace::Times;
    use telemetry::slowlog::SlowlogRef;

    fn connection() -> Connection {
        Connection::new(
            ConnId {
                index: 0,
                generation: 0,
            },
            1,
            ListenerId(0),
            MonotonicNs(0),
        )
    }

    /// A sample that started at 1000 ns and ran for 10 ns.
    fn ran() -> TraceSample {
        TraceSample {
            slow: Some(SlowlogRef {
                core: CoreId(0),
                id: 1,
            }),
            times: Times {
                apply_ns: 10,
                ..Times::default()
            },
            ended_ns: 1010,
            ..TraceSample::default()
        }
    }

    const ARRIVAL: Arrival = Arrival {
        came_ns: 900,
        parse_ns: 30,
    };

    fn ended(traces: &mut ActiveTraces, conn: &Connection, now_ns: u64) -> Vec<[u64; 6]> {
        traces
            .sent(conn, now_ns)
            .iter()
            .map(|trace| trace.sample.times.parts())
            .collect()
    }

    #[test]
    fn times_waits_for_the_wal_and_earlier_replies() {
        let mut conn = connection();
        let mut traces = ActiveTraces::default();
        traces.follow(&conn, Lsn(0), "", ran().arrived(ARRIVAL));
        let first = conn.reserve_reply();
        conn.queue_reply(Lsn(7), b"x", Lsn(0));
        traces.follow(&conn, Lsn(7), "", ran().arrived(ARRIVAL));
        assert_eq!(
            ended(&mut traces, &conn, 1050),
            [[30, 70, 0, 10, 0, 40]],
            "only the first reply is ready"
        );
        traces.synced(Lsn(6), 1100);
        traces.synced(Lsn(7), 1200);
        conn.release_ready(Lsn(7));
        assert_eq!(
            ended(&mut traces, &conn, 1300),
            [[0; 6]; 0],
            "an earlier reply is pending"
        );
        conn.settle_reply(first, b"y", Lsn(7));
        assert_eq!(ended(&mut traces, &conn, 1400), [[30, 70, 0, 10, 190, 200]]);
        assert!(traces.is_empty());
    }

    #[test]
    fn hop_time_is_separate_from_remote_wal_sync() {
        let departure = Departure {
            arrival: ARRIVAL,
            sent_ns: 950,
        };
        for is_syncing in [false, true] {
            let mut conn = connection();
            let mut traces = ActiveTraces::default();
            let sequence = conn.reserve_reply();
            let handle = ReplyHandle {
                conn: conn.id,
                sequence,
            };
            let sample = TraceSample {
                is_syncing,
                ..ran().with_hop_times(departure)
            };
            if is_syncing {
                traces.on_remote_sample(&conn, sequence, sample, 1100);
                traces.answered(handle, b"x", 1200);
                conn.settle_reply(sequence, b"x", Lsn(0));
            } else {
                conn.settle_reply(sequence, b"x", Lsn(0));
                traces.on_remote_sample(&conn, sequence, sample, 1200);
            }
            let expected = if is_syncing {
                [30, 20, 50, 10, 190, 5]
            } else {
                [30, 20, 240, 10, 0, 5]
            };
            assert_eq!(ended(&mut traces, &conn, 1205), [expected]);
        }
    }

    #[test]
    fn active_traces_are_bounded_and_dropped_with_their_connection() {
        let conn = connection();
        let mut traces = ActiveTraces::default();
        (0..2 * ACTIVE_MAX).for_each(|_| traces.follow(&conn, Lsn(1), "", ran()));
        assert_eq!(traces.active.len(), ACTIVE_MAX);
        traces.forget(conn.id);
        assert!(traces.is_empty());
    }
}
