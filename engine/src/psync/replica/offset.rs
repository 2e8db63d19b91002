//! Replication offset tracking, `PSYNC` reply parsing and reconnect backoff. Performs no I/O.

use crate::psync::notes::Note;
use std::borrow::Cow;
use std::time::Duration;
use upstream::{CommandClass, UpstreamError, replay_arguments, search_definition};
use wire::{Args, put_request};

/// A position from which a partial resync can start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamPosition {
    /// The replication ID.
    pub(crate) id: String,
    /// The replication offset.
    pub(crate) offset: u64,
    /// The database selected at that offset.
    pub(crate) db: u32,
    /// See [`Note::ScanBegins`].
    pub(crate) is_mid_scan: bool,
    /// A key or a command of this stream could not be applied.
    pub(crate) has_skipped: bool,
}

impl StreamPosition {
    /// Whether any other replica with this position has the same data.
    pub(super) fn is_exact(&self) -> bool {
        !self.is_mid_scan && !self.has_skipped
    }
}

/// How a sync begins.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SyncStart {
    /// A partial resync. The replication ID may have changed.
    Partial(StreamPosition),
    /// A full sync, followed by the stream from this position.
    Full(StreamPosition),
}

impl SyncStart {
    /// Parses the reply to a `PSYNC` for `position`. The error is the reply's text.
    pub(super) fn of(answer: &str, position: Option<&StreamPosition>) -> Result<SyncStart, String> {
        let arguments: Vec<&str> = answer.split(' ').collect();
        match (&arguments[..], position) {
            (["+CONTINUE"], Some(position)) => Ok(SyncStart::Partial(position.clone())),
            (["+CONTINUE", id], Some(position)) => Ok(SyncStart::Partial(StreamPosition {
                id: (*id).to_owned(),
                ..position.clone()
            })),
            (["+FULLRESYNC", id, offset], _) => match offset.parse() {
                Ok(offset) => Ok(SyncStart::Full(StreamPosition {
                    id: (*id).to_owned(),
                    offset,
                    db: 0,
                    is_mid_scan: false,
                    has_skipped: false,
                })),
                Err(_) => Err(answer.to_owned()),
            },
            _ => Err(answer.trim_start_matches('-').to_owned()),
        }
    }
}

/// How to handle a replicated command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action<'a> {
    /// Apply these bytes.
    Apply(Cow<'a, [u8]>),
    /// Send our offset to the primary.
    Acknowledge,
    /// Ignore it.
    Nothing,
    /// Apply this encoded [`Note::Definitions`].
    Define(&'a [u8]),
    /// Delete this key, because the command replaces it with a value that cannot be stored.
    Remove(&'a [u8]),
    /// Skip it, for this reason.
    Skip(&'static str),
    /// Note that the primary has data that it does not send.
    Omission,
}

/// The applied position. It does not advance inside a transaction.
#[derive(Debug)]
pub(super) struct OffsetTracker {
    pub(super) position: StreamPosition,
    /// The selected database while a transaction is open.
    txn_db: Option<u32>,
    /// That transaction began with [`Note::GroupBegins`], and includes those of the stream.
    is_grouped: bool,
}

impl OffsetTracker {
    pub(super) fn new(position: StreamPosition) -> OffsetTracker {
        OffsetTracker {
            position,
            txn_db: None,
            is_grouped: false,
        }
    }

    /// Processes the command encoded as `raw`, which ends at `offset`.
    pub(super) fn take<'a>(
        &mut self,
        raw: &'a [u8],
        args: Args<'a>,
        offset: u64,
    ) -> Result<Action<'a>, UpstreamError> {
        let verbatim = Action::Apply(Cow::Borrowed(raw));
        let mut db = self.txn_db.unwrap_or(self.position.db);
        let rewritten = |args: Vec<&[u8]>| {
            let mut request = Vec::new();
            put_request(&mut request, &args);
            Action::Apply(Cow::Owned(request))
        };
        let definition = search_definition(args);
        let class = match definition {
            Some(_) => CommandClass::Change,
            None => CommandClass::of(args)?,
        };
        let action = match class {
            CommandClass::Select(selected) => {
                db = selected;
                verbatim
            }
            CommandClass::Begin | CommandClass::End if self.is_grouped => Action::Nothing,
            CommandClass::Begin => {
                self.txn_db = Some(db);
                return Ok(verbatim);
            }
            CommandClass::End => {
                self.txn_db = None;
                verbatim
            }
            CommandClass::Change | CommandClass::Tell => {
                let args = definition.or_else(|| replay_arguments(args));
                args.map_or(verbatim, rewritten)
            }
            CommandClass::Remove(key) => Action::Remove(key),
            CommandClass::Acknowledge => Action::Acknowledge,
            CommandClass::Nothing => match Note::of(args) {
                Some(Note::Definitions(_)) => Action::Define(args.get(1)),
                Some(Note::Item { key, prefix }) => {
                    rewritten(vec![b"CACHE.ANNOTATE", &key, &prefix])
                }
                Some(Note::Erasure) => rewritten(vec![b"REPLCONF", b"erasure"]),
                Some(Note::Omission) => Action::Omission,
                Some(Note::GroupBegins) => {
                    self.is_grouped = true;
                    self.txn_db = Some(db);
                    rewritten(vec![b"MULTI"])
                }
                Some(Note::GroupEnds) if std::mem::take(&mut self.is_grouped) => {
                    self.txn_db = None;
                    rewritten(vec![b"EXEC"])
                }
                Some(note @ (Note::ScanBegins | Note::ScanEnds)) => {
                    self.position.is_mid_scan = note == Note::ScanBegins;
                    Action::Nothing
                }
                // A replica of release 0.3.0 may have handed over its position inside a group.
                Some(Note::GroupEnds) | None => Action::Nothing,
            },
            CommandClass::Unusable(reason) => Action::Skip(reason),
        };
        match &mut self.txn_db {
            Some(txn_db) => *txn_db = db,
            None => {
                self.position.offset = offset;
                self.position.db = db;
            }
        }
        Ok(action)
    }
}

/// Capped exponential backoff.
#[derive(Debug, Default)]
pub(super) struct Backoff(u32);

impl Backoff {
    const FIRST: Duration = Duration::from_millis(100);
    const LONGEST: Duration = Duration::from_secs(3);

    pub(super) fn next(&mut self) -> Duration {
        let pause = (Backoff::FIRST * 2u32.pow(self.0)).min(Backoff::LONGEST);
        self.0 = (self.0 + 1).min(8);
        pause
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::{Limits, Parsed, parse};

    fn position(id: &str, offset: u64, db: u32) -> StreamPosition {
        StreamPosition {
            id: id.to_owned(),
            offset,
            db,
            is_mid_scan: false,
            has_skipped: false,
        }
    }

    #[test]
    fn partial_resync_needs_a_known_position() {
        let known = position("a", 7, 3);
        assert_eq!(
            SyncStart::of("+CONTINUE", Some(&known)),
            Ok(SyncStart::Partial(known.clone()))
        );
        assert_eq!(
            SyncStart::of("+CONTINUE b", Some(&known)),
            Ok(SyncStart::Partial(position("b", 7, 3)))
        );
        assert_eq!(
            SyncStart::of("+FULLRESYNC c 99", Some(&known)),
            Ok(SyncStart::Full(position("c", 99, 0)))
        );
        assert!(SyncStart::of("+CONTINUE", None).is_err());
        assert!(SyncStart::of("+FULLRESYNC c many", None).is_err());
        assert_eq!(
            SyncStart::of("-NOMASTERLINK not now", None),
            Err("NOMASTERLINK not now".into())
        );
    }

    /// Processes commands of ten stream bytes each, and describes the resulting actions.
    fn take(track: &mut OffsetTracker, commands: &[&str]) -> Vec<String> {
        let mut actions = Vec::new();
        for command in commands {
            let mut raw = Vec::new();
            let mut spans = Vec::new();
            put_request(
                &mut raw,
                &command.split(' ').map(str::as_bytes).collect::<Vec<_>>(),
            );
            std::assert_matches!(
                parse(&raw, &Limits::OPEN, &mut spans),
                Parsed::Request { .. }
            );
            let offset = track.position.offset + 10;
            actions.push(
                match track
                    .take(&raw, Args::new(&raw, &spans), offset)
                    .expect("SELECT has a valid number")
                {
                    Action::Apply(bytes) if *bytes == raw[..] => "applied".to_owned(),
                    other => format!("{other:?}"),
                },
            );
        }
        actions
    }

    #[test]
    fn position_never_advances_inside_a_transaction() {
        let mut track = OffsetTracker::new(position("a", 0, 0));
        assert_eq!(
            take(&mut track, &["SELECT 2", "SET k v", "PING"]),
            ["applied", "applied", "Nothing"]
        );
        assert_eq!(track.position, position("a", 30, 2));
        assert_eq!(
            take(&mut track, &["MULTI", "INCR a", "SELECT 5", "INCR b"]),
            ["applied"; 4]
        );
        assert_eq!(
            track.position,
            position("a", 30, 2),
            "a resync from here replays the whole transaction"
        );
        assert_eq!(take(&mut track, &["EXEC"]), ["applied"]);
        assert_eq!(track.position, position("a", 40, 5));
        assert_eq!(take(&mut track, &["REPLCONF GETACK *"]), ["Acknowledge"]);
        assert_eq!(
            take(&mut track, &["TS.ADD k"]),
            ["Skip(\"unsupported command\")"]
        );
    }

    #[test]
    fn backoff_doubles_up_to_a_cap() {
        let mut backoff = Backoff::default();
        let pauses: Vec<u128> = (0..20).map(|_| backoff.next().as_millis()).collect();
        assert_eq!(pauses[..6], [100, 200, 400, 800, 1600, 3000]);
        assert_eq!(pauses[19], 3000);
    }
}
