//! Pipelines requests to the target and matches each reply to its request. Memory is bounded by a
//! few batches plus the largest request.

use super::report::Tally;
use crate::ToolError;
use crate::value::Value;
use std::collections::{HashSet, VecDeque};
use upstream::{Answer, Peer, Storing};
use wire::error::is_unknown_command;
use wire::{Code, ServerError, put_request};

/// A batch is sent when it reaches this size.
const BATCH_BYTES: usize = 128 * 1024;
/// A batch is also sent when it has this many requests.
const BATCH_REQUESTS: usize = 512;
/// Maximum batches in flight. Their replies fit in the server's and the sockets' buffers, which
/// prevents a deadlock.
const BATCHES_MAX: usize = 4;
/// The maximum length of an error message in the report.
const REASON_CHARS_MAX: usize = 80;

/// A request that awaits its reply.
#[derive(Debug)]
pub(crate) enum Sent {
    /// A `SELECT` for the requests that follow.
    Select(u32),
    /// A key to be stored.
    Key(u32),
    /// A function library.
    Library,
    /// A command of the importer itself, which must succeed.
    Required,
    /// A command of the source, named in upper case.
    Command { db: u32, name: Vec<u8> },
}

/// The connection to the target and its requests in flight.
pub(crate) struct Pipeline {
    peer: Peer,
    buffer: Vec<u8>,
    waiting: Vec<Sent>,
    in_flight: VecDeque<Vec<Sent>>,
    db: Option<u32>,
    /// The databases for which the target has accepted `SELECT`.
    confirmed: HashSet<u32>,
    /// `None` until a key has had a use count.
    accepts_use_counts: Option<bool>,
}

impl Pipeline {
    pub(crate) fn new(peer: Peer) -> Pipeline {
        Pipeline {
            peer,
            buffer: Vec::new(),
            waiting: Vec::new(),
            in_flight: VecDeque::new(),
            db: None,
            confirmed: HashSet::new(),
            accepts_use_counts: None,
        }
    }

    /// Stores a value.
    pub(crate) fn store(
        &mut self,
        db: u32,
        key: &[u8],
        value: &Value<'_>,
        mut storing: Storing,
        tally: &mut Tally,
    ) -> Result<(), ToolError> {
        self.select(db, tally)?;
        if let Value::Other(_) = value {
            return Ok(());
        }
        if storing.usage.use_count().is_some() && !self.accepts_use_counts(tally)? {
            storing.usage.frequency = None;
        }
        value.put_store(&mut self.buffer, key, storing);
        self.sent(Sent::Key(db), tally)
    }

    fn accepts_use_counts(&mut self, tally: &mut Tally) -> Result<bool, ToolError> {
        if self.accepts_use_counts.is_none() {
            self.drain(tally)?;
            self.accepts_use_counts = Some(self.peer.accepts_use_counts()?);
        }
        Ok(self.accepts_use_counts == Some(true))
    }

    /// Loads a function library. Overwrites one of the same name only if `replace` is set.
    pub(crate) fn library(
        &mut self,
        code: &[u8],
        replace: bool,
        tally: &mut Tally,
    ) -> Result<(), ToolError> {
        let replacing: [&[u8]; 4] = [b"FUNCTION", b"LOAD", b"REPLACE", code];
        let once: [&[u8]; 3] = [b"FUNCTION", b"LOAD", code];
        put_request(&mut self.buffer, if replace { &replacing } else { &once });
        self.sent(Sent::Library, tally)
    }

    /// Sends a command whose failure ends the import.
    pub(crate) fn require(
        &mut self,
        db: u32,
        args: &[&[u8]],
        tally: &mut Tally,
    ) -> Result<(), ToolError> {
        self.select(db, tally)?;
        put_request(&mut self.buffer, args);
        self.sent(Sent::Required, tally)
    }

    /// Sends a command of the source.
    pub(crate) fn command(
        &mut self,
        db: u32,
        args: &[&[u8]],
        tally: &mut Tally,
    ) -> Result<(), ToolError> {
        self.select(db, tally)?;
        put_request(&mut self.buffer, args);
        self.sent(
            Sent::Command {
                db,
                name: args[0].to_ascii_uppercase(),
            },
            tally,
        )
    }

    /// Drains the pipeline and returns the connection for direct use.
    pub(crate) fn peer(&mut self, tally: &mut Tally) -> Result<&mut Peer, ToolError> {
        self.drain(tally)?;
        self.db = None;
        Ok(&mut self.peer)
    }

    /// Drops unsent requests and unread replies, so that the connection is usable after an error.
    pub(crate) fn discard(&mut self) -> Result<(), ToolError> {
        self.buffer.clear();
        self.waiting.clear();
        for _ in self.in_flight.drain(..).flatten() {
            self.peer.answer()?;
        }
        Ok(())
    }

    fn select(&mut self, db: u32, tally: &mut Tally) -> Result<(), ToolError> {
        if self.db != Some(db) {
            put_request(&mut self.buffer, &[b"SELECT", db.to_string().as_bytes()]);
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
        if self.buffer.len() < BATCH_BYTES && self.waiting.len() < BATCH_REQUESTS {
            return Ok(());
        }
        self.flush(tally)
    }

    /// Sends the buffered requests.
    pub(crate) fn flush(&mut self, tally: &mut Tally) -> Result<(), ToolError> {
        if self.waiting.is_empty() {
            return Ok(());
        }
        if self.in_flight.len() == BATCHES_MAX {
            self.read_batch(tally)?;
        }
        self.peer.send(&self.buffer)?;
        self.buffer.clear();
        self.buffer.shrink_to(2 * BATCH_BYTES);
        self.in_flight.push_back(std::mem::take(&mut self.waiting));
        Ok(())
    }

    /// Sends the buffered requests and reads all replies. Every request is then applied, and as
    /// durable as the target makes it.
    pub(crate) fn drain(&mut self, tally: &mut Tally) -> Result<(), ToolError> {
        self.flush(tally)?;
        while !self.in_flight.is_empty() {
            self.read_batch(tally)?;
        }
        Ok(())
    }

    /// Reads the replies of the oldest batch.
    fn read_batch(&mut self, tally: &mut Tally) -> Result<(), ToolError> {
        let Some(batch) = self.in_flight.pop_front() else {
            return Ok(());
        };
        let mut result = Ok(());
        for sent in batch {
            let answer = self.peer.answer()?;
            result = result.and_then(|()| self.handle_reply(sent, answer, tally));
        }
        result
    }

    fn handle_reply(
        &mut self,
        sent: Sent,
        answer: Answer,
        tally: &mut Tally,
    ) -> Result<(), ToolError> {
        match (sent, answer) {
            (Sent::Select(_), Answer::Status(_)) => {}
            (Sent::Select(db), Answer::Error(text)) if is_missing_database(&text) => {
                return Err(ToolError::new(format!(
                    "the {} has no database {db}; start it with more (--set databases=COUNT)",
                    self.peer.name
                )));
            }
            (Sent::Key(db), Answer::Status(_)) => tally.db(db).stored += 1,
            (Sent::Key(db), Answer::Null) => tally.db(db).kept += 1,
            (Sent::Key(db), Answer::Error(text)) if Code::of(&text) == Code::BusyKey => {
                tally.db(db).kept += 1
            }
            (Sent::Library, Answer::Bulk(_)) => tally.libraries.stored += 1,
            (Sent::Library, Answer::Error(text))
                if matches!(ServerError::parse(&text), ServerError::LibraryExists { .. }) =>
            {
                tally.libraries.kept += 1;
            }
            (sent, Answer::Error(text)) => return self.handle_error(&sent, &text, tally),
            (Sent::Required, _) => {}
            (Sent::Command { db, .. }, _) => tally.db(db).commands += 1,
            _ => return Err(self.peer.nonsense().into()),
        }
        Ok(())
    }

    /// Handles an error reply. Some errors skip one request; others would affect all later ones,
    /// and end the import.
    fn handle_error(
        &mut self,
        sent: &Sent,
        text: &str,
        tally: &mut Tally,
    ) -> Result<(), ToolError> {
        const FATAL: [Code; 9] = [
            Code::OutOfMemory,
            Code::Misconf,
            Code::NoAuth,
            Code::NoPerm,
            Code::ReadOnly,
            Code::Loading,
            Code::ClusterDown,
            Code::MasterDown,
            Code::NoReplicas,
        ];
        let code = Code::of(text);
        if matches!(code, Code::Moved | Code::Ask) {
            return Err(ToolError::new(format!(
                "the import is incomplete: the target is part of a sharded cluster, and another \
                 server owns some keys ({text}); import into a single group, and add the others \
                 afterwards"
            )));
        }
        if FATAL.contains(&code) {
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
                let reason = if is_unknown_command(text) {
                    "the target has no such command"
                } else {
                    &reason
                };
                tally.skip(&format!("command {}", name.escape_ascii()), reason);
            }
            Sent::Select(_) | Sent::Required => return Err(self.peer.refused(text).into()),
        }
        Ok(())
    }
}

/// Whether `SELECT` failed because of the database's number.
fn is_missing_database(error: &str) -> bool {
    matches!(
        ServerError::parse(error),
        ServerError::DatabaseOutOfRange | ServerError::NotInt32 | ServerError::NotInteger
    )
}
