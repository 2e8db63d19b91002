//! The slow log. The number and size of entries are bounded.

use crate::large_commands::{LargeCommand, LargeCommands, Measure};
use crate::redaction::{shortened_to, shown};
use crate::request_trace::{Times, TraceCompletion};
use base::slot_map::CoreId;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use wire::Args;

/// Maximum arguments per entry and bytes per argument, as in Redis.
const ARGS_MAX: usize = 32;
const ARG_BYTES_MAX: usize = 128;

/// One slow request.
#[derive(Clone, Debug)]
pub struct SlowRequest {
    /// Unique in this process, and increasing across all cores.
    pub id: u64,
    /// Unix time in milliseconds.
    pub at_ms: u64,
    /// How long it ran.
    pub ns: u64,
    /// Its arguments, shortened.
    pub args: Vec<Vec<u8>>,
    /// The time per stage. Stages other than execution are added later, and not for every request.
    pub times: Times,
    /// The client's address, empty until its reply has been sent when the request came from another
    /// core.
    pub client_addr: String,
    /// The client's name.
    pub client_name: String,
}

impl SlowRequest {
    fn new(args: Args<'_>, ns: u64, at_ms: u64) -> SlowRequest {
        let times = Times {
            apply_ns: ns,
            ..Times::default()
        };
        SlowRequest {
            id: 0,
            at_ms,
            ns,
            args: shorten_all(args),
            times,
            client_addr: String::new(),
            client_name: String::new(),
        }
    }
}

/// Entries that the connection's core has yet to log, the newest first.
pub type Deferred = VecDeque<SlowRequest>;

/// Identifies a slow log entry for later completion.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlowlogRef {
    /// The core that has the entry.
    pub core: CoreId,
    /// The entry's ID.
    pub id: u64,
}

/// The slow requests of one core.
#[derive(Debug)]
pub struct Slowlog {
    core: CoreId,
    requests: VecDeque<SlowRequest>,
    entries_max: usize,
    slower_than_ns: u64,
    /// The next ID. Shared by all cores, so that entries with equal timestamps are ordered.
    id_next: Arc<AtomicU64>,
    /// Part of a cross-shard command is running.
    is_muted: bool,
    deferred: Option<Deferred>,
    pub large: LargeCommands,
}

impl Slowlog {
    /// Creates one core's empty log. `id_next` is shared by all cores.
    pub fn new(core: CoreId, id_next: Arc<AtomicU64>) -> Slowlog {
        Slowlog {
            core,
            requests: VecDeque::new(),
            entries_max: 0,
            slower_than_ns: u64::MAX,
            id_next,
            is_muted: false,
            deferred: None,
            large: LargeCommands::default(),
        }
    }

    /// Sets the threshold and maximum length. A negative threshold disables the log.
    pub fn configure(&mut self, slower_than_us: i64, entries_max: usize) {
        self.slower_than_ns =
            u64::try_from(slower_than_us).map_or(u64::MAX, |us| us.saturating_mul(1000));
        self.entries_max = entries_max;
        self.requests.truncate(entries_max);
    }

    /// The minimum duration of a logged request.
    pub fn slower_than_ns(&self) -> u64 {
        self.slower_than_ns
    }

    /// Whether a request of this duration is logged.
    #[inline]
    pub fn is_slow(&self, ns: u64) -> bool {
        ns >= self.slower_than_ns
    }

    /// Logs a request and assigns its ID.
    #[cold]
    pub fn note(&mut self, args: Args<'_>, ns: u64, at_ms: u64) -> SlowlogRef {
        self.insert(SlowRequest::new(args, ns, at_ms))
    }

    /// Logs a complete entry and assigns its ID.
    pub fn insert(&mut self, entry: SlowRequest) -> SlowlogRef {
        let id = self.id_next.fetch_add(1, Ordering::Relaxed);
        self.requests.push_front(SlowRequest { id, ..entry });
        self.requests.truncate(self.entries_max);
        SlowlogRef {
            core: self.core,
            id,
        }
    }

    /// Adds the final timings and client details to an entry, if it is still in the log.
    pub fn complete(&mut self, completion: TraceCompletion) {
        self.large.set_client(
            completion.slow,
            &completion.client_addr,
            &completion.client_name,
        );
        if let Some(slow) = self
            .requests
            .iter_mut()
            .find(|slow| slow.id == completion.slow)
        {
            slow.times = completion.times;
            slow.client_addr = completion.client_addr;
            slow.client_name = completion.client_name;
        }
    }

    /// Logs a command whose request or reply is large, unless the log is muted. `entry` is what
    /// the same command has been logged as already.
    #[cold]
    pub fn note_sizes(
        &mut self,
        (command, args): (u16, Args<'_>),
        sizes: &[(Measure, usize)],
        at_ms: u64,
        mut entry: Option<SlowlogRef>,
    ) -> Option<SlowlogRef> {
        for (measure, bytes) in sizes.iter().copied() {
            if self.is_muted || !self.large.is_large(measure, bytes) {
                continue;
            }
            let SlowlogRef { id, .. } = *entry.get_or_insert_with(|| SlowlogRef {
                core: self.core,
                id: self.id_next.fetch_add(1, Ordering::Relaxed),
            });
            let args = shown(command, args);
            let large = LargeCommand {
                id,
                at_ms,
                bytes,
                args: shorten_each(args.iter().map(|arg| &**arg), args.len()),
                client_addr: String::new(),
                client_name: String::new(),
            };
            self.large.push(measure, large);
        }
        entry
    }

    /// The newest entry, so that the caller can add client details.
    pub fn newest(&mut self) -> Option<&mut SlowRequest> {
        self.requests.front_mut()
    }

    /// Like [`Slowlog::note`], unless the log is muted or deferring.
    pub fn record(&mut self, args: Args<'_>, ns: u64, at_ms: u64) -> Option<SlowlogRef> {
        if self.is_muted {
            return None;
        }
        let Some(entries) = &mut self.deferred else {
            return Some(self.note(args, ns, at_ms));
        };
        entries.push_front(SlowRequest::new(args, ns, at_ms));
        entries.truncate(self.entries_max);
        None
    }

    /// Returns the previous setting.
    #[inline]
    pub fn set_muted(&mut self, is_muted: bool) -> bool {
        std::mem::replace(&mut self.is_muted, is_muted)
    }

    /// Collects new entries in `entries`, which [`Slowlog::end_deferring`] gives back. Calls do not
    /// nest.
    #[inline]
    pub fn begin_deferring(&mut self, entries: &mut Deferred) {
        self.deferred = Some(std::mem::take(entries));
    }

    #[inline]
    pub fn end_deferring(&mut self, entries: &mut Deferred) {
        *entries = self.deferred.take().unwrap_or_default();
    }

    /// Logs deferred entries for their client.
    #[cold]
    pub fn adopt(&mut self, entries: &Deferred, addr: &str, name: &str) {
        for entry in entries.iter().rev() {
            self.insert(SlowRequest {
                client_addr: addr.to_owned(),
                client_name: name.to_owned(),
                ..entry.clone()
            });
        }
    }

    /// The entries, newest first.
    pub fn requests(&self) -> impl ExactSizeIterator<Item = &SlowRequest> {
        self.requests.iter()
    }

    /// Removes all entries.
    pub fn clear(&mut self) {
        self.requests.clear();
    }
}

fn shorten_all(args: Args<'_>) -> Vec<Vec<u8>> {
    shorten_each(args.iter_from(0), args.len())
}

fn shorten_each<'a>(args: impl Iterator<Item = &'a [u8]>, len: usize) -> Vec<Vec<u8>> {
    let count = if len > ARGS_MAX { ARGS_MAX - 1 } else { len };
    let mut shown: Vec<Vec<u8>> = args.take(count).map(shorten).collect();
    if count < len {
        shown.push(format!("... ({} more arguments)", len - count).into_bytes());
    }
    shown
}

fn shorten(arg: &[u8]) -> Vec<u8> {
    shortened_to(arg, ARG_BYTES_MAX).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::Span;

    #[test]
    fn entries_and_arguments_are_bounded() {
        let ids = Arc::new(AtomicU64::new(5));
        let mut log = Slowlog::new(CoreId(1), ids.clone());
        log.configure(10, 2);
        assert!(!log.is_slow(9_999) && log.is_slow(10_000));
        let bytes = vec![b'x'; 1000];
        let long = [Span {
            start: 0,
            len: 1000,
        }];
        let many = [Span { start: 0, len: 1 }; 40];
        log.note(Args::new(&bytes, &long), 1, 0);
        log.note(Args::new(&bytes, &many), 2, 0);
        ids.fetch_add(1, Ordering::Relaxed);
        log.note(Args::new(&bytes, &long), 3, 0);
        let kept: Vec<&SlowRequest> = log.requests().collect();
        assert_eq!(
            kept.iter().map(|slow| slow.id).collect::<Vec<_>>(),
            [8, 6],
            "newest first, and another core took the ID between them"
        );
        assert!(kept[0].args[0].ends_with(b"... (872 more bytes)"));
        assert_eq!(kept[1].args.len(), 32);
        assert_eq!(kept[1].args[31], b"... (9 more arguments)");
        log.configure(-1, 2);
        assert!(!log.is_slow(u64::MAX - 1));
    }
}
