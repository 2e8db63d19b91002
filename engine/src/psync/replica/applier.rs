//! Pipelines the primary's commands to core 0 over a socket pair and checks the replies.
//!
//! A full socket applies backpressure to the primary. Memory is bounded by one batch plus the
//! largest request.

use super::skipped::SkipCounters;
use shards::command::find;
use shards::command::properties::{Action, KeyspaceAction};
use std::collections::{HashSet, VecDeque};
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use telemetry::logging::UserData;
use upstream::{Answer, Peer, UpstreamError, is_repeated_definition};
use wire::{Code, put_request};

/// The size at which a batch is sent.
const BATCH_BYTES: usize = 64 * 1024;
/// Maximum requests awaiting a reply.
const PENDING_MAX: usize = 4096;
/// Maximum number of distinct errors to log.
const LOGGED_MAX: usize = 64;
/// Bytes of a command name retained for error messages.
const NAME_BYTES: usize = 16;

/// Errors that mean a write was lost, so replication cannot continue.
const FATAL_ERRORS: [Code; 9] = [
    Code::OutOfMemory,
    Code::Misconf,
    Code::Busy,
    Code::Loading,
    Code::ExecAbort,
    Code::NoAuth,
    Code::NoPerm,
    Code::ReadOnly,
    Code::NoReplicas,
];

/// A request awaiting its reply.
struct PendingReply {
    /// The request's end offset among all bytes submitted.
    end: u64,
    name: [u8; NAME_BYTES],
}

/// The link thread's connection to core 0.
pub(super) struct Applier {
    peer: Peer<UnixStream>,
    batch: Vec<u8>,
    /// Total bytes written to the socket.
    sent: u64,
    pending: VecDeque<PendingReply>,
    /// A write was lost or rejected.
    has_failed: bool,
    /// The connection is gone.
    is_lost: bool,
    has_emptied: bool,
    logged: HashSet<String>,
    skipped: SkipCounters,
}

impl Applier {
    pub(super) fn new(socket: UnixStream, skipped: SkipCounters) -> Applier {
        Applier {
            peer: Peer::over(socket, "local server"),
            batch: Vec::new(),
            sent: 0,
            pending: VecDeque::new(),
            has_failed: false,
            is_lost: false,
            has_emptied: false,
            logged: HashSet::new(),
            skipped,
        }
    }

    /// Queues an encoded request for the command `name`.
    pub(super) fn put(&mut self, name: &[u8], raw: &[u8]) -> Result<(), UpstreamError> {
        self.batch.extend_from_slice(raw);
        let mut kept = [0; NAME_BYTES];
        let length = name.len().min(NAME_BYTES);
        kept[..length].copy_from_slice(&name[..length]);
        self.pending.push_back(PendingReply {
            end: self.sent + self.batch.len() as u64,
            name: kept,
        });
        if self.batch.len() >= BATCH_BYTES {
            self.flush()?;
        }
        while self.pending.len() > PENDING_MAX {
            self.flush()?;
            self.read_reply()?;
        }
        Ok(())
    }

    /// Encodes and queues a request.
    pub(super) fn put_command(&mut self, words: &[&[u8]]) -> Result<(), UpstreamError> {
        let mut raw = Vec::new();
        put_request(&mut raw, words);
        self.put(words[0], &raw)
    }

    /// Sends the batch. Reads replies when the socket is full, because the server stops reading
    /// while its replies are unread.
    pub(super) fn flush(&mut self) -> Result<(), UpstreamError> {
        let flushed = self.send();
        if flushed.is_err() {
            // Unsent requests get no reply.
            self.pending.retain(|pending| pending.end <= self.sent);
            self.has_failed = true;
        }
        flushed
    }

    fn send(&mut self) -> Result<(), UpstreamError> {
        let batch = std::mem::take(&mut self.batch);
        let mut rest = &batch[..];
        while !rest.is_empty() {
            let mut taken = self.send_now(rest)?;
            if taken == 0 {
                let first = self
                    .pending
                    .front()
                    .expect("every queued request awaits a reply")
                    .end;
                if first <= self.sent {
                    self.read_reply()?;
                    continue;
                }
                // No reply is outstanding, so the server will read the rest of this request.
                taken = (first - self.sent) as usize;
                self.peer.send(&rest[..taken])?;
            }
            self.sent += taken as u64;
            rest = &rest[taken..];
        }
        self.batch = batch;
        self.batch.clear();
        self.batch.shrink_to(2 * BATCH_BYTES);
        Ok(())
    }

    fn send_now(&mut self, bytes: &[u8]) -> Result<usize, UpstreamError> {
        let stream = self.peer.input.get_mut();
        let sent = stream
            .set_nonblocking(true)
            .and_then(|()| stream.write(bytes));
        stream
            .set_nonblocking(false)
            .map_err(UpstreamError::step("internal socket"))?;
        match sent {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted
                ) =>
            {
                Ok(0)
            }
            sent => sent.map_err(UpstreamError::step("internal socket")),
        }
    }

    /// Sends the batch and reads every reply. All requests are then applied, at this server's
    /// durability level.
    pub(super) fn drain(&mut self) -> Result<(), UpstreamError> {
        self.flush()?;
        while !self.pending.is_empty() {
            self.read_reply()?;
        }
        if self.has_failed {
            Err(UpstreamError::new(
                "some replicated commands were not applied",
            ))
        } else {
            Ok(())
        }
    }

    /// Waits for every sent request despite errors, so that none is applied later. Returns whether
    /// all queued requests were applied.
    pub(super) fn finish(&mut self) -> bool {
        let _ = self.flush();
        while !self.pending.is_empty() && !self.is_lost {
            let _ = self.read_reply();
        }
        !self.has_failed
    }

    /// Reads and checks the oldest outstanding reply.
    fn read_reply(&mut self) -> Result<(), UpstreamError> {
        let answer = self.peer.answer();
        let result = match (answer, self.pending.pop_front()) {
            (Ok(answer), Some(PendingReply { name, .. })) => self.check_reply(&name, &answer),
            (Err(error), _) => {
                self.is_lost = true;
                Err(error)
            }
            (Ok(_), None) => Err(self.peer.nonsense()),
        };
        self.has_failed |= result.is_err();
        result
    }

    fn check_reply(&mut self, name: &[u8], answer: &Answer) -> Result<(), UpstreamError> {
        match answer {
            Answer::Array(answers) => answers
                .iter()
                .try_for_each(|answer| self.check_reply(name, answer)),
            Answer::Error(why) if is_repeated_definition(why) => Ok(()),
            Answer::Error(why) => {
                let name = String::from_utf8_lossy(
                    name.split(|byte| *byte == 0).next().unwrap_or_default(),
                )
                .to_ascii_uppercase();
                let code = wire::error::split(why).0;
                let why = format!("{code} {}", UserData(why[code.len()..].trim_start()));
                let action = find(name.as_bytes()).map(|(_, command)| command.properties.action);
                let changes_databases = matches!(
                    action,
                    Some(Action::Select | Action::Keyspace(KeyspaceAction::Swap))
                );
                if FATAL_ERRORS.contains(&Code::of(code)) || changes_databases {
                    return Err(UpstreamError::new(format!("cannot apply {name}: {why}")));
                }
                self.log_skipped(&name, &why);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Counts a skipped command, and logs it once per name and reason.
    pub(super) fn log_skipped(&mut self, name: &str, why: &str) {
        self.report_skipped(name, why, "from the primary");
    }

    /// Unlike a skipped command, this concerns all replicas alike, so their offsets stay
    /// comparable.
    pub(super) fn note_omission(&mut self) {
        if self.skipped.since_full_sync() == 0 {
            tracing::warn!("the primary has data that replicas do not get, such as jobs or locks");
            self.skipped.count();
        }
    }

    pub(super) fn has_skipped(&self) -> bool {
        !self.logged.is_empty()
    }

    /// Counts a skipped item, and logs the first of each kind and reason.
    pub(super) fn report_skipped(&mut self, name: &str, why: &str, location: &str) {
        self.skipped.count();
        if self.logged.len() < LOGGED_MAX && self.logged.insert(format!("{name} {why}")) {
            tracing::error!("skipped {name} {location}; data may differ: {why}");
        }
    }

    /// Waits until all requests are durable. Call only if the WAL is enabled.
    pub(super) fn make_durable(&mut self) -> Result<(), UpstreamError> {
        self.drain()?;
        if let Answer::Error(why) = self.peer.call(&[b"WAITAOF", b"1", b"0", b"0"])? {
            // A log that has just begun has no time after which its entries are known to be
            // durable.
            tracing::debug!("cannot sync replicated data to disk: {why}");
        }
        Ok(())
    }

    /// Whether this server holds any keys.
    pub(super) fn has_keys(&mut self) -> Result<bool, UpstreamError> {
        self.drain()?;
        Ok(self.peer.key_counts()?.iter().any(|(_, keys)| *keys > 0))
    }

    /// Deletes all keys and function libraries.
    pub(super) fn empty(&mut self) -> Result<(), UpstreamError> {
        // Chained replicas reconnect and sync the new dataset.
        self.put_command(&[b"CLIENT", b"KILL", b"TYPE", b"replica"])?;
        self.put_command(&[b"FLUSHALL"])?;
        self.drain()?;
        self.has_emptied = true;
        self.skipped.reset();
        self.put_command(&[b"FUNCTION", b"FLUSH"])?;
        self.drain()
    }

    /// Whether [`Applier::empty`] was rejected before it deleted anything.
    pub(super) fn is_data_intact(&self) -> bool {
        !self.has_emptied && !self.is_lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Read};
    use std::thread;

    /// A mock server that replies with `answer` to each request, and stops reading while its
    /// replies are unread.
    fn answers(socket: UnixStream, answer: &'static [u8]) -> thread::JoinHandle<usize> {
        thread::spawn(move || {
            let mut input = BufReader::new(socket.try_clone().expect("a socket"));
            let mut output = socket;
            let mut count = 0;
            let mut line = String::new();
            while input.read_line(&mut line).expect("text") > 0 {
                let words: usize = line
                    .trim_end()
                    .trim_start_matches('*')
                    .parse()
                    .expect("a request");
                for _ in 0..words {
                    line.clear();
                    input.read_line(&mut line).expect("text");
                    let length: u64 = line
                        .trim_end()
                        .trim_start_matches('$')
                        .parse()
                        .expect("a length");
                    io::copy(&mut input.by_ref().take(length + 2), &mut io::sink())
                        .expect("an argument");
                }
                line.clear();
                count += 1;
                output.write_all(answer).expect("the applier reads replies");
            }
            count
        })
    }

    #[test]
    fn replies_larger_than_the_socket_buffer_do_not_deadlock() {
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        let long: &'static [u8] = Box::leak(
            format!("$300000\r\n{}\r\n", "x".repeat(300_000))
                .into_bytes()
                .into_boxed_slice(),
        );
        let other = answers(theirs, long);
        let mut applier = Applier::new(ours, SkipCounters::default());
        for _ in 0..200 {
            applier
                .put_command(&[b"GETDEL", &[b'k'; 2000]])
                .expect("the request is queued");
        }
        applier
            .put_command(&[b"SET", b"k", &vec![b'v'; 1 << 20]])
            .expect("the request is queued");
        applier.drain().expect("all are answered");
        drop(applier);
        assert_eq!(other.join().expect("the mock server exits"), 201);
    }

    #[test]
    fn oom_errors_are_fatal_and_type_errors_are_not() {
        for (answer, is_fatal) in [
            (&b"-OOM no\r\n"[..], true),
            (b"*1\r\n-OOM no\r\n", true),
            (b"-WRONGTYPE no\r\n", false),
            (b":1\r\n", false),
        ] {
            let (ours, theirs) = UnixStream::pair().expect("sockets");
            let other = answers(theirs, answer);
            let mut applier = Applier::new(ours, SkipCounters::default());
            applier
                .put_command(&[b"APPEND", b"k", b"v"])
                .expect("the request is queued");
            applier
                .put_command(&[b"APPEND", b"k", b"w"])
                .expect("the request is queued");
            assert_eq!(applier.drain().is_err(), is_fatal);
            assert_eq!(applier.finish(), !is_fatal);
            assert!(applier.pending.is_empty(), "no reply is outstanding");
            drop(applier);
            other.join().expect("the mock server exits");
        }
    }
}
