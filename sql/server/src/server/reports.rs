//! Reports slow and traced statements to the engine, which has the slow log and the exporter.
//!
//! A statement only adds itself to a bounded queue. A task removes the constants from its text and
//! sends it. Each reply has the engine's current settings.

use sql_executor::normalize;
use sql_storage::Storage;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use tokio::sync::mpsc;

/// Further statements are not reported.
const QUEUED_MAX: usize = 1024;
const BATCH_MAX: usize = 64;
/// How much of a statement is retained. It is cut again after its constants are removed.
const TEXT_BYTES_MAX: usize = 8 << 10;
/// The pause after each batch, which limits the cost of logging every statement.
const BATCH_INTERVAL: Duration = Duration::from_millis(10);
/// How often the settings are read while there is nothing to report.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A longer comment is not searched for a `traceparent`.
const COMMENT_BYTES_MAX: usize = 4096;
const TRACEPARENT_BYTES: usize = 55;

pub(super) struct Reports {
    /// The least time of a statement that may have to be reported: zero if spans are exported, and
    /// otherwise the slow log's threshold.
    watched_from_ns: AtomicU64,
    slow_from_ns: AtomicU64,
    trace_sample: AtomicU64,
    exports_spans: AtomicBool,
    queue: mpsc::Sender<Report>,
}

/// One execution of a statement.
pub(super) struct Execution<'a> {
    /// Counts the statements of the process.
    pub(super) number: u64,
    pub(super) ns: u64,
    pub(super) text: &'a str,
    /// The client's message, which may have other statements too.
    pub(super) message: &'a str,
    pub(super) sqlstate: Option<&'static str>,
    /// The `traceparent` of its HTTP request.
    pub(super) parent: Option<&'a str>,
}

/// Who ran a statement.
pub(super) struct Origin {
    pub(super) peer: SocketAddr,
    pub(super) application: String,
    pub(super) database: String,
}

pub(super) struct Report {
    is_slow: bool,
    is_traced: bool,
    ended: SystemTime,
    ns: u64,
    origin: Origin,
    /// It still has its constants.
    text: String,
    sqlstate: &'static str,
    parent: String,
}

impl Reports {
    /// Nothing is reported until [`Self::send`] has read the settings.
    pub(super) fn new() -> (Self, mpsc::Receiver<Report>) {
        let (queue, queued) = mpsc::channel(QUEUED_MAX);
        let reports = Self {
            watched_from_ns: u64::MAX.into(),
            slow_from_ns: u64::MAX.into(),
            trace_sample: 0.into(),
            exports_spans: false.into(),
            queue,
        };
        (reports, queued)
    }

    /// Whether [`Self::consider`] must see a statement that took this long.
    pub(super) fn is_watched(&self, ns: u64) -> bool {
        ns >= self.watched_from_ns.load(Relaxed)
    }

    /// Queues the statement if it is slow or traced.
    pub(super) fn consider(&self, execution: &Execution, origin: impl FnOnce() -> Origin) {
        let is_slow = execution.ns >= self.slow_from_ns.load(Relaxed);
        let mut parent = None;
        let mut is_traced = false;
        if self.exports_spans.load(Relaxed) {
            parent = commented_parent(execution.text)
                .or_else(|| commented_parent(execution.message))
                .or(execution.parent);
            is_traced = parent.is_some() || self.is_sampled(execution.number);
        }
        if (is_slow || is_traced)
            && let Ok(slot) = self.queue.try_reserve()
        {
            let text = execution.text;
            slot.send(Report {
                is_slow,
                is_traced,
                ended: SystemTime::now(),
                ns: execution.ns,
                origin: origin(),
                text: text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned(),
                sqlstate: execution.sqlstate.unwrap_or_default(),
                parent: parent.unwrap_or_default().to_owned(),
            });
        }
    }

    fn is_sampled(&self, number: u64) -> bool {
        // Taking every nth would always choose the same statement of a repeated transaction.
        let scrambled = number.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 32;
        scrambled.checked_rem(self.trace_sample.load(Relaxed)) == Some(0)
    }

    /// Sends the queued statements, forever. A batch that the engine does not take is dropped.
    pub(super) async fn send(&self, mut queued: mpsc::Receiver<Report>, storage: &Storage) {
        let mut batch = Vec::new();
        loop {
            let fields: Vec<_> = batch.drain(..).flat_map(Report::into_fields).collect();
            if let Ok([slower_than_us, trace_sample, exports_spans]) =
                storage.report_statements(&fields).await
            {
                self.configure(slower_than_us, trace_sample, exports_spans == 1);
            }
            tokio::time::sleep(BATCH_INTERVAL).await;
            _ = tokio::time::timeout(POLL_INTERVAL, queued.recv_many(&mut batch, BATCH_MAX)).await;
        }
    }

    /// A negative threshold turns the slow log off.
    fn configure(&self, slower_than_us: i64, trace_sample: i64, exports_spans: bool) {
        let slow_from_ns =
            u64::try_from(slower_than_us).map_or(u64::MAX, |us| us.saturating_mul(1000));
        let watched_from_ns = if exports_spans { 0 } else { slow_from_ns };
        self.slow_from_ns.store(slow_from_ns, Relaxed);
        self.trace_sample.store(trace_sample as u64, Relaxed);
        self.exports_spans.store(exports_spans, Relaxed);
        self.watched_from_ns.store(watched_from_ns, Relaxed);
    }
}

impl Report {
    /// In the order of the engine's `telemetry::sql_statements`.
    fn into_fields(self) -> [String; 10] {
        let ended = self.ended.duration_since(UNIX_EPOCH).unwrap_or_default();
        let started_unix_ns = (ended.as_nanos() as u64).saturating_sub(self.ns);
        let (_, text) = normalize(&self.text);
        [
            u8::from(self.is_slow).to_string(),
            u8::from(self.is_traced).to_string(),
            started_unix_ns.to_string(),
            self.ns.to_string(),
            self.origin.peer.to_string(),
            self.origin.application,
            self.origin.database,
            text,
            self.sqlstate.to_owned(),
            self.parent,
        ]
    }
}

/// The sampled `traceparent` in a sqlcommenter comment at the end or at the start of the text. The
/// gateway checks the rest of its format.
fn commented_parent(sql: &str) -> Option<&str> {
    let sql = sql.trim_ascii().trim_end_matches(';').trim_ascii_end();
    let trailing = sql.strip_suffix("*/").and_then(|rest| {
        let start = rest.floor_char_boundary(rest.len().saturating_sub(COMMENT_BYTES_MAX));
        Some(rest[start..].rsplit_once("/*")?.1)
    });
    let leading = sql.strip_prefix("/*").and_then(|rest| {
        let end = rest.floor_char_boundary(COMMENT_BYTES_MAX);
        Some(rest[..end].split_once("*/")?.0)
    });
    let comments = trailing.into_iter().chain(leading);
    let mut pairs = comments.flat_map(|comment| comment.split(','));
    let quoted = pairs.find_map(|pair| pair.trim_ascii().strip_prefix("traceparent="))?;
    let parent = quoted.strip_circumfix('\'', '\'')?;
    let flags = parent.get(TRACEPARENT_BYTES - 2..TRACEPARENT_BYTES)?;
    let is_sampled = u8::from_str_radix(flags, 16).is_ok_and(|flags| flags & 1 == 1);
    is_sampled.then_some(parent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::prelude::*;

    const PARENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    #[test]
    fn a_parent_is_read_only_from_an_outer_comment() {
        for (template, is_found) in [
            (
                "SELECT 1 /*action='a',traceparent='P',tracestate='b'*/",
                true,
            ),
            ("SELECT 1 /* a='b',\ntraceparent='P' */ ;\n", true),
            ("SELECT 1; /*traceparent='P'*/", true),
            ("/*traceparent='P'*/ SELECT 1 /* other */", true),
            ("SELECT $$/*traceparent='P'*/$$", false),
            ("SELECT 1 /*other_traceparent='P'*/", false),
            ("SELECT 1 /*traceparent='00-01'*/", false),
        ] {
            let sql = template.replace('P', PARENT);
            assert_eq!(commented_parent(&sql), is_found.then_some(PARENT), "{sql}");
            assert_eq!(commented_parent(&sql.replace("-01'", "-00'")), None);
        }
    }

    #[test]
    fn random_comments_give_a_sampled_parent_or_none() {
        let long = "é".repeat(COMMENT_BYTES_MAX / 2);
        let parts = [
            "/*",
            "*/",
            "traceparent=",
            "'",
            ",",
            ";",
            "é",
            PARENT,
            &long,
        ];
        let mut rng = StdRng::seed_from_u64(1);
        for _ in 0..2000 {
            let body: String = (0..6).map(|_| *parts.choose(&mut rng).unwrap()).collect();
            let sql = format!("/*traceparent='{body}'*/");
            assert!(commented_parent(&sql).is_none_or(|parent| parent.contains(PARENT)));
        }
    }

    #[test]
    fn the_queue_is_bounded_and_a_sample_is_even() {
        let (reports, queued) = Reports::new();
        let run = |count| {
            for number in 0..count {
                let execution = Execution {
                    number,
                    ns: 1,
                    text: "SELECT 1",
                    message: "",
                    sqlstate: None,
                    parent: None,
                };
                reports.consider(&execution, || Origin {
                    peer: ([127, 0, 0, 1], 1).into(),
                    application: String::new(),
                    database: String::new(),
                });
            }
            queued.len()
        };
        reports.configure(10, 100, false);
        assert!(!reports.is_watched(9_999) && reports.is_watched(10_000));
        assert_eq!(run(10_000), 0);
        reports.configure(-1, 100, true);
        assert!((70..130).contains(&run(10_000)));
        reports.configure(0, 0, false);
        assert_eq!(run(10_000), QUEUED_MAX);
    }
}
