//! Pipelines requests to the target and matches each reply to its request. Memory is bounded by a few batches plus the largest request.

use super::report::Tally;
use crate::tools::ToolError;
use engine::psync::upstream::{Answer, Peer, put_store};
use shards::rdb::Value;
use shards::wire::put_request;
use std::collections::{HashSet, VecDeque};

/// A batch is sent when it is so long,
const BATCH_BYTES: usize = 128 * 1024;
/// or of so many requests.
const BATCH_REQUESTS: usize = 512;
/// Batches sent whose replies have not been read. Their replies fit what a server and two sockets hold, so nobody waits in a circle.
const BATCHES_MAX: usize = 4;
/// What is kept of a refusal for the table.
const REASON_CHARS_MAX: usize = 80;

/// A request that awaits its reply.
#[derive(Debug)]
pub(crate) enum Sent {
    /// The database of the requests behind it.
    Select(u32),
    /// A key to be stored.
    Key(u32),
    /// A library of functions.
    Library,
    /// A command of the importer itself, which must succeed.
    Required,
    /// A command of the source, named in upper case.
    Command { db: u32, name: Vec<u8> },
}

/// The connection to the target and its requests in flight.
pub(crate) struct Pipeline {
    peer: Peer,
    gathered: Vec<u8>,
    waiting: Vec<Sent>,
    under_way: VecDeque<Vec<Sent>>,
    db: Option<u32>,
    /// The databases for which the target has accepted `SELECT`.
    confirmed: HashSet<u32>,
}

impl Pipeline {
    pub(crate) fn new(peer: Peer) -> Pipeline {
        Pipeline { peer, gathered: Vec::new(), waiting: Vec::new(), under_way: VecDeque::new(), db: None, confirmed: HashSet::new() }
    }

    /// Stores a value, in place of what is there only if `replace`.
    pub(crate) fn store(
        &mut self,
        db: u32,
        key: &[u8],
        value: &Value<'_>,
        expires_at_ms: Option<u64>,
        replace: bool,
        tally: &mut Tally,
    ) -> Result<(), ToolError> {
        self.select(db, tally)?;
        if let Value::Other(_) = value {
            return Ok(());
        }
        put_store(&mut self.gathered, key, value, expires_at_ms, replace);
        self.sent(Sent::Key(db), tally)
    }

    /// Loads a library of functions, in place of the one of its name only if `replace`.
    pub(crate) fn library(&mut self, code: &[u8], replace: bool, tally: &mut Tally) -> Result<(), ToolError> {
        let (anew, once): ([&[u8]; 4], [&[u8]; 3]) = ([b"FUNCTION", b"LOAD", b"REPLACE", code], [b"FUNCTION", b"LOAD", code]);
        put_request(&mut self.gathered, if replace { &anew } else { &once });
        self.sent(Sent::Library, tally)
    }

    /// Sends a command whose failure ends the import.
    pub(crate) fn require(&mut self, db: u32, args: &[&[u8]], tally: &mut Tally) -> Result<(), ToolError> {
        self.select(db, tally)?;
        put_request(&mut self.gathered, args);
        self.sent(Sent::Required, tally)
    }

    /// Sends a command of the source.
    pub(crate) fn command(&mut self, db: u32, args: &[&[u8]], tally: &mut Tally) -> Result<(), ToolError> {
        self.select(db, tally)?;
        put_request(&mut self.gathered, args);
        self.sent(Sent::Command { db, name: args[0].to_ascii_uppercase() }, tally)
    }

    /// Drains the pipeline and returns the connection for direct use.
    pub(crate) fn peer(&mut self, tally: &mut Tally) -> Result<&mut Peer, ToolError> {
        self.drain(tally)?;
        self.db = None;
        Ok(&mut self.peer)
    }

    /// Drops unsent requests and unread replies, so that the connection is usable after an error.
    pub(crate) fn discard(&mut self) -> Result<(), ToolError> {
        self.gathered.clear();
        self.waiting.clear();
        for _ in self.under_way.drain(..).flatten() {
            self.peer.answer()?;
        }
        Ok(())
    }

    fn select(&mut self, db: u32, tally: &mut Tally) -> Result<(), ToolError> {
        if self.db != Some(db) {
            put_request(&mut self.gathered, &[b"SELECT", db.to_string().as_bytes()]);
            self.waiting.push(Sent::Select(db));
            // Requests pipelined after a rejected SELECT would run in the previous database.
            if !self.confirmed.contains(&db) {
                self.drain(tally)?;
                self.confirmed.insert(db);
            }
            self.db = Some(db);
        }
        Ok(())
    }

    fn sent(&mut self, sent: Sent, tally: &mut Tally) -> Result<(), ToolError> {
        self.waiting.push(sent);
        if self.gathered.len() < BATCH_BYTES && self.waiting.len() < BATCH_REQUESTS {
            return Ok(());
        }
        self.flush(tally)
    }

    /// Sends what was gathered.
    pub(crate) fn flush(&mut self, tally: &mut Tally) -> Result<(), ToolError> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        if self.under_way.len() == BATCHES_MAX {
            self.settle(tally)?;
        }
        self.peer.send(&self.gathered)?;
        self.gathered.clear();
        self.gathered.shrink_to(2 * BATCH_BYTES);
        self.under_way.push_back(std::mem::take(&mut self.waiting));
        Ok(())
    }

    /// Sends what was gathered and reads every reply: whatever was asked so far is done, and as durable as the target makes it.
    pub(crate) fn drain(&mut self, tally: &mut Tally) -> Result<(), ToolError> {
        self.flush(tally)?;
        while !self.under_way.is_empty() {
            self.settle(tally)?;
        }
        Ok(())
    }

    /// Reads the replies of the oldest batch.
    fn settle(&mut self, tally: &mut Tally) -> Result<(), ToolError> {
        let Some(batch) = self.under_way.pop_front() else { return Ok(()) };
        let mut result = Ok(());
        for sent in batch {
            let answer = self.peer.answer()?;
            result = result.and_then(|()| self.note(sent, answer, tally));
        }
        result
    }

    fn note(&mut self, sent: Sent, answer: Answer, tally: &mut Tally) -> Result<(), ToolError> {
        match (sent, answer) {
            (Sent::Select(_), Answer::Status(_)) => {}
            (Sent::Select(db), Answer::Error(text)) if text.contains("out of range") => {
                return Err(ToolError::new(format!(
                    "the {} has no database {db}; start it with more (--set databases=COUNT)",
                    self.peer.name
                )));
            }
            (Sent::Key(db), Answer::Status(_)) => tally.db(db).stored += 1,
            (Sent::Key(db), Answer::Null) => tally.db(db).kept += 1,
            (Sent::Key(db), Answer::Error(text)) if text.starts_with("BUSYKEY") => tally.db(db).kept += 1,
            (Sent::Library, Answer::Bulk(_)) => tally.libraries.stored += 1,
            (Sent::Library, Answer::Error(text)) if text.starts_with("ERR Library '") && text.ends_with("already exists") => {
                tally.libraries.kept += 1;
            }
            (sent, Answer::Error(text)) => return self.note_refusal(&sent, &text, tally),
            (Sent::Required, _) => {}
            (Sent::Command { db, .. }, _) => tally.db(db).commands += 1,
            _ => return Err(self.peer.nonsense().into()),
        }
        Ok(())
    }

    /// Some refusals are of one request; others mean that nothing will go well from here on.
    fn note_refusal(&mut self, sent: &Sent, text: &str, tally: &mut Tally) -> Result<(), ToolError> {
        const HOPELESS: [&str; 10] =
            ["OOM", "MISCONF", "NOAUTH", "NOPERM", "READONLY", "LOADING", "MOVED", "CLUSTERDOWN", "MASTERDOWN", "NOREPLICAS"];
        let code = text.split(' ').next().unwrap_or_default();
        if HOPELESS.contains(&code) {
            return Err(self.peer.refused(text).into());
        }
        let reason: String = text.chars().take(REASON_CHARS_MAX).collect();
        match sent {
            Sent::Key(db) => {
                tally.db(*db).skipped += 1;
                tally.skip("key", &reason);
            }
            Sent::Library => tally.skip("function library", &reason),
            Sent::Command { name, .. } => {
                let reason = if reason.starts_with("ERR unknown command") { "the target has no such command" } else { &reason };
                tally.skip(&format!("command {}", name.escape_ascii()), reason);
            }
            Sent::Select(_) | Sent::Required => return Err(self.peer.refused(text).into()),
        }
        Ok(())
    }
}
