//! Replication offset tracking, `PSYNC` reply parsing and reconnect backoff. Performs no I/O.

use crate::psync::upstream::{CommandClass, UpstreamError, replay_arguments};
use shards::wire::{Args, put_request};
use std::borrow::Cow;
use std::time::Duration;

/// A position from which a partial resync can start.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct StreamPosition {
    /// The stream's name.
    pub(super) id: String,
    /// So many bytes of it came before.
    pub(super) offset: u64,
    /// The database that is selected there.
    pub(super) db: u32,
}

/// How a sync begins.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum SyncStart {
    /// The stream goes on where we were. It may have another name by now.
    Goes(StreamPosition),
    /// All keys come, and then the stream from here on.
    Anew(StreamPosition),
}

impl SyncStart {
    /// By the answer to `PSYNC`, which was asked with `place`. Of a refusal, its words.
    pub(super) fn of(answer: &str, place: Option<&StreamPosition>) -> Result<SyncStart, String> {
        let words: Vec<&str> = answer.split(' ').collect();
        match (&words[..], place) {
            (["+CONTINUE"], Some(place)) => Ok(SyncStart::Goes(place.clone())),
            (["+CONTINUE", id], Some(place)) => Ok(SyncStart::Goes(StreamPosition { id: (*id).to_owned(), ..place.clone() })),
            (["+FULLRESYNC", id, offset], _) => match offset.parse() {
                Ok(offset) => Ok(SyncStart::Anew(StreamPosition { id: (*id).to_owned(), offset, db: 0 })),
                Err(_) => Err(answer.to_owned()),
            },
            _ => Err(answer.trim_start_matches('-').to_owned()),
        }
    }
}

/// How to handle a replicated command.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action<'a> {
    /// It is handed on, in this form.
    Hand(Cow<'a, [u8]>),
    /// The other server is told how far we are.
    Acknowledge,
    /// Nothing.
    Nothing,
    /// It is left out, for this reason.
    Leave(&'static str),
}

/// The applied position. It does not advance inside a transaction.
#[derive(Debug)]
pub(super) struct OffsetTracker {
    pub(super) place: StreamPosition,
    /// The database selected in the transaction that has begun.
    inside: Option<u32>,
}

impl OffsetTracker {
    pub(super) fn new(place: StreamPosition) -> OffsetTracker {
        OffsetTracker { place, inside: None }
    }

    /// Takes a command that came as `raw` and ends at `offset`.
    pub(super) fn take<'a>(&mut self, raw: &'a [u8], args: Args<'a>, offset: u64) -> Result<Action<'a>, UpstreamError> {
        let as_it_came = Action::Hand(Cow::Borrowed(raw));
        let mut db = self.inside.unwrap_or(self.place.db);
        let deed = match CommandClass::of(args)? {
            CommandClass::Select(selected) => {
                db = selected;
                as_it_came
            }
            CommandClass::Begin => {
                self.inside = Some(db);
                return Ok(as_it_came);
            }
            CommandClass::End => {
                self.inside = None;
                as_it_came
            }
            CommandClass::Change | CommandClass::Tell => replay_arguments(args).map_or(as_it_came, |args| {
                let mut request = Vec::new();
                put_request(&mut request, &args);
                Action::Hand(Cow::Owned(request))
            }),
            CommandClass::Remove(key) => {
                let mut gone = Vec::new();
                put_request(&mut gone, &[b"DEL", key]);
                Action::Hand(Cow::Owned(gone))
            }
            CommandClass::Acknowledge => Action::Acknowledge,
            CommandClass::Nothing => Action::Nothing,
            CommandClass::Unusable(reason) => Action::Leave(reason),
        };
        match &mut self.inside {
            Some(inside) => *inside = db,
            None => (self.place.offset, self.place.db) = (offset, db),
        }
        Ok(deed)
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
    use shards::wire::{Limits, Parsed, parse};

    fn place(id: &str, offset: u64, db: u32) -> StreamPosition {
        StreamPosition { id: id.to_owned(), offset, db }
    }

    #[test]
    fn a_stream_goes_on_only_from_a_known_place() {
        let known = place("a", 7, 3);
        assert_eq!(SyncStart::of("+CONTINUE", Some(&known)), Ok(SyncStart::Goes(known.clone())));
        assert_eq!(SyncStart::of("+CONTINUE b", Some(&known)), Ok(SyncStart::Goes(place("b", 7, 3))));
        assert_eq!(SyncStart::of("+FULLRESYNC c 99", Some(&known)), Ok(SyncStart::Anew(place("c", 99, 0))));
        assert!(SyncStart::of("+CONTINUE", None).is_err());
        assert!(SyncStart::of("+FULLRESYNC c many", None).is_err());
        assert_eq!(SyncStart::of("-NOMASTERLINK not now", None), Err("NOMASTERLINK not now".into()));
    }

    /// Takes commands of ten bytes of stream each, and says what became of them.
    fn take(track: &mut OffsetTracker, commands: &[&str]) -> Vec<String> {
        let mut said = Vec::new();
        for command in commands {
            let (mut raw, mut spans) = (Vec::new(), Vec::new());
            put_request(&mut raw, &command.split(' ').map(str::as_bytes).collect::<Vec<_>>());
            assert!(matches!(parse(&raw, &Limits::OPEN, &mut spans), Parsed::Request { .. }));
            let offset = track.place.offset + 10;
            said.push(match track.take(&raw, Args::new(&raw, &spans), offset).expect("numbers are numbers") {
                Action::Hand(bytes) if *bytes == raw[..] => "handed".to_owned(),
                other => format!("{other:?}"),
            });
        }
        said
    }

    #[test]
    fn the_place_is_never_in_the_middle_of_a_transaction() {
        let mut track = OffsetTracker::new(place("a", 0, 0));
        assert_eq!(take(&mut track, &["SELECT 2", "SET k v", "PING"]), ["handed", "handed", "Nothing"]);
        assert_eq!(track.place, place("a", 30, 2));
        assert_eq!(take(&mut track, &["MULTI", "INCR a", "SELECT 5", "INCR b"]), ["handed"; 4]);
        assert_eq!(track.place, place("a", 30, 2), "who goes on from here does all of it");
        assert_eq!(take(&mut track, &["EXEC"]), ["handed"]);
        assert_eq!(track.place, place("a", 40, 5));
        assert_eq!(take(&mut track, &["REPLCONF GETACK *"]), ["Acknowledge"]);
        assert_eq!(take(&mut track, &["JSON.SET k"]), ["Leave(\"unsupported command\")"]);
    }

    #[test]
    fn tries_become_rarer_up_to_a_bound() {
        let mut patience = Backoff::default();
        let pauses: Vec<u128> = (0..20).map(|_| patience.next().as_millis()).collect();
        assert_eq!(pauses[..6], [100, 200, 400, 800, 1600, 3000]);
        assert_eq!(pauses[19], 3000);
    }
}
