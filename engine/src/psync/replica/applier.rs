//! Pipelines the primary's commands to core 0 over a socket pair and checks the replies.
//!
//! A full socket applies backpressure to the primary. Memory is bounded by one batch plus the largest request.

use crate::psync::upstream::{Answer, Peer, UpstreamError};
use crate::telemetry::logging::UserData;
use shards::wire::put_request;
use std::collections::{HashSet, VecDeque};
use std::io::{self, Write};
use std::os::unix::net::UnixStream;

/// A batch is sent when it is so long.
const BATCH_BYTES: usize = 64 * 1024;
/// Requests that may be without an answer.
const OWED_MAX: usize = 4096;
/// Different refusals that are told of.
const TOLD_MAX: usize = 64;
/// What is kept of a request's name, for that.
const NAME_BYTES: usize = 16;

/// Refusals after which nothing can be right any more: what was refused is missing.
const HOPELESS: [&str; 9] = ["OOM", "MISCONF", "BUSY", "LOADING", "EXECABORT", "NOAUTH", "NOPERM", "READONLY", "NOREPLICAS"];

/// A request without an answer.
struct PendingReply {
    /// Where it ends in all that was ever handed over.
    end: u64,
    name: [u8; NAME_BYTES],
}

/// The link thread's connection to core 0.
pub(super) struct Applier {
    peer: Peer<UnixStream>,
    gathered: Vec<u8>,
    /// Bytes that the socket has taken since the beginning.
    sent: u64,
    owed: VecDeque<PendingReply>,
    /// Something was lost or refused that must not be missing.
    is_spoilt: bool,
    /// The connection is gone.
    is_lost: bool,
    has_emptied: bool,
    told: HashSet<String>,
}

impl Applier {
    pub(super) fn new(socket: UnixStream) -> Applier {
        Applier {
            peer: Peer::over(socket, "local server"),
            gathered: Vec::new(),
            sent: 0,
            owed: VecDeque::new(),
            is_spoilt: false,
            is_lost: false,
            has_emptied: false,
            told: HashSet::new(),
        }
    }

    /// Hands a request on; `name` is its first word.
    pub(super) fn put(&mut self, name: &[u8], raw: &[u8]) -> Result<(), UpstreamError> {
        self.gathered.extend_from_slice(raw);
        let mut kept = [0; NAME_BYTES];
        let length = name.len().min(NAME_BYTES);
        kept[..length].copy_from_slice(&name[..length]);
        self.owed.push_back(PendingReply { end: self.sent + self.gathered.len() as u64, name: kept });
        if self.gathered.len() >= BATCH_BYTES {
            self.flush()?;
        }
        while self.owed.len() > OWED_MAX {
            self.flush()?;
            self.settle()?;
        }
        Ok(())
    }

    /// The same for a request of these words.
    pub(super) fn say(&mut self, words: &[&[u8]]) -> Result<(), UpstreamError> {
        let mut raw = Vec::new();
        put_request(&mut raw, words);
        self.put(words[0], &raw)
    }

    /// Sends what was gathered. Answers are read as long as they stand in the way: who is not read does not read either.
    pub(super) fn flush(&mut self) -> Result<(), UpstreamError> {
        let flushed = self.send();
        if flushed.is_err() {
            // What was not sent is not answered.
            self.owed.retain(|owed| owed.end <= self.sent);
            self.is_spoilt = true;
        }
        flushed
    }

    fn send(&mut self) -> Result<(), UpstreamError> {
        let gathered = std::mem::take(&mut self.gathered);
        let mut rest = &gathered[..];
        while !rest.is_empty() {
            let mut taken = self.send_now(rest)?;
            if taken == 0 {
                let first = self.owed.front().expect("what is sent is owed an answer").end;
                if first <= self.sent {
                    self.settle()?;
                    continue;
                }
                // Nothing is owed yet, so that the rest of this one request will be read.
                taken = (first - self.sent) as usize;
                self.peer.send(&rest[..taken])?;
            }
            self.sent += taken as u64;
            rest = &rest[taken..];
        }
        self.gathered = gathered;
        self.gathered.clear();
        self.gathered.shrink_to(2 * BATCH_BYTES);
        Ok(())
    }

    fn send_now(&mut self, bytes: &[u8]) -> Result<usize, UpstreamError> {
        let stream = self.peer.input.get_mut();
        let sent = stream.set_nonblocking(true).and_then(|()| stream.write(bytes));
        stream.set_nonblocking(false).map_err(UpstreamError::step("internal socket"))?;
        match sent {
            Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => Ok(0),
            sent => sent.map_err(UpstreamError::step("internal socket")),
        }
    }

    /// Sends what was gathered and reads every answer: whatever was handed on is done, and as durable as this server makes it.
    pub(super) fn drain(&mut self) -> Result<(), UpstreamError> {
        self.flush()?;
        while !self.owed.is_empty() {
            self.settle()?;
        }
        if self.is_spoilt { Err(UpstreamError::new("some replicated commands were not applied")) } else { Ok(()) }
    }

    /// Waits until all that was sent is done, whatever is answered: nothing of it comes later. Whether it was all that was handed on, and was
    /// carried out.
    pub(super) fn finish(&mut self) -> bool {
        let _ = self.flush();
        while !self.owed.is_empty() && !self.is_lost {
            let _ = self.settle();
        }
        !self.is_spoilt
    }

    /// Reads the oldest answer.
    fn settle(&mut self) -> Result<(), UpstreamError> {
        let answer = self.peer.answer();
        let settled = match (answer, self.owed.pop_front()) {
            (Ok(answer), Some(PendingReply { name, .. })) => self.judge(&name, &answer),
            (Err(trouble), _) => {
                self.is_lost = true;
                Err(trouble)
            }
            (Ok(_), None) => Err(self.peer.nonsense()),
        };
        self.is_spoilt |= settled.is_err();
        settled
    }

    fn judge(&mut self, name: &[u8], answer: &Answer) -> Result<(), UpstreamError> {
        match answer {
            Answer::Array(answers) => answers.iter().try_for_each(|answer| self.judge(name, answer)),
            Answer::Error(why) => {
                let name = String::from_utf8_lossy(name.split(|byte| *byte == 0).next().unwrap_or_default()).to_ascii_uppercase();
                let code = why.split(' ').next().unwrap_or_default();
                let why = format!("{code} {}", UserData(why[code.len()..].trim_start()));
                if HOPELESS.contains(&code) || ["SELECT", "SWAPDB"].contains(&name.as_str()) {
                    return Err(UpstreamError::new(format!("cannot apply {name}: {why}")));
                }
                self.tell(&name, &why);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Tells people, once for each kind, what could not be carried out.
    pub(super) fn tell(&mut self, name: &str, why: &str) {
        self.report_skipped(name, why, "from the primary");
    }

    /// Logs the first skipped item of each kind and reason.
    pub(super) fn report_skipped(&mut self, name: &str, why: &str, location: &str) {
        if self.told.len() < TOLD_MAX && self.told.insert(format!("{name} {why}")) {
            tracing::error!("skipped {name} {location}; data may differ: {why}");
        }
    }

    /// Waits until all that was handed on is durable. Only where anything is logged.
    pub(super) fn make_durable(&mut self) -> Result<(), UpstreamError> {
        self.drain()?;
        if let Answer::Error(why) = self.peer.call(&[b"WAITAOF", b"1", b"0", b"0"])? {
            // A log that has just begun has no moment from which on anything is safe.
            tracing::debug!("cannot sync replicated data to disk: {why}");
        }
        Ok(())
    }

    /// Whether this server holds any keys.
    pub(super) fn has_keys(&mut self) -> Result<bool, UpstreamError> {
        self.drain()?;
        Ok(self.peer.key_counts()?.iter().any(|(_, keys)| *keys > 0))
    }

    /// Removes everything there is.
    pub(super) fn empty(&mut self) -> Result<(), UpstreamError> {
        // They come back, and are given what there is then.
        self.say(&[b"CLIENT", b"KILL", b"TYPE", b"replica"])?;
        self.say(&[b"FLUSHALL"])?;
        self.drain()?;
        self.has_emptied = true;
        self.say(&[b"FUNCTION", b"FLUSH"])?;
        self.drain()
    }

    /// Whether that was refused before anything was removed.
    pub(super) fn has_kept(&self) -> bool {
        !self.has_emptied && !self.is_lost
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::{BufRead, BufReader, Read};
    use std::thread;

    /// Answers each request with `answer`, and reads nothing while it is not read.
    fn answers(socket: UnixStream, answer: &'static [u8]) -> thread::JoinHandle<usize> {
        thread::spawn(move || {
            let (mut input, mut output, mut count) = (BufReader::new(socket.try_clone().expect("a socket")), socket, 0);
            let mut line = String::new();
            while input.read_line(&mut line).expect("text") > 0 {
                let words: usize = line.trim_end().trim_start_matches('*').parse().expect("a request");
                for _ in 0..words {
                    line.clear();
                    input.read_line(&mut line).expect("text");
                    let length: u64 = line.trim_end().trim_start_matches('$').parse().expect("a length");
                    io::copy(&mut input.by_ref().take(length + 2), &mut io::sink()).expect("a word");
                }
                line.clear();
                count += 1;
                output.write_all(answer).expect("it is read");
            }
            count
        })
    }

    #[test]
    fn answers_longer_than_sockets_hold_do_not_stop_it() {
        let (ours, theirs) = UnixStream::pair().expect("sockets");
        let long: &'static [u8] = Box::leak(format!("$300000\r\n{}\r\n", "x".repeat(300_000)).into_bytes().into_boxed_slice());
        let other = answers(theirs, long);
        let mut inlet = Applier::new(ours);
        for _ in 0..200 {
            inlet.say(&[b"GETDEL", &[b'k'; 2000]]).expect("it goes on");
        }
        inlet.say(&[b"SET", b"k", &vec![b'v'; 1 << 20]]).expect("it goes on");
        inlet.drain().expect("all are answered");
        drop(inlet);
        assert_eq!(other.join().expect("it ended"), 201);
    }

    #[test]
    fn what_is_refused_for_want_of_room_is_not_passed_over() {
        for (answer, is_trouble) in
            [(&b"-OOM no\r\n"[..], true), (b"*1\r\n-OOM no\r\n", true), (b"-WRONGTYPE no\r\n", false), (b":1\r\n", false)]
        {
            let (ours, theirs) = UnixStream::pair().expect("sockets");
            let other = answers(theirs, answer);
            let mut inlet = Applier::new(ours);
            inlet.say(&[b"APPEND", b"k", b"v"]).expect("it is gathered");
            inlet.say(&[b"APPEND", b"k", b"w"]).expect("it is gathered");
            assert_eq!(inlet.drain().is_err(), is_trouble);
            assert_eq!(inlet.finish(), !is_trouble);
            assert!(inlet.owed.is_empty(), "nothing is left behind");
            drop(inlet);
            other.join().expect("it ended");
        }
    }
}
