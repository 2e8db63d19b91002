//! The connection on which one primary reports its writes: its replication stream, or, where that
//! is forbidden, the invalidations of client-side caching.

use super::changes::Applier;
use crate::ToolError;
use crate::deployment::Failure;
use crate::import::checkpoint::StreamPosition;
use crate::import::commands::{Commands, request};
use crate::reply::{items, text};
use client::Stream;
use std::io::{BufReader, Write};
use std::time::{Duration, Instant};
use upstream::{Answer, Next, Peer, Requests, announce_capabilities};
use wire::Code;

/// The interval between `REPLCONF ACK`s. The source drops a replica after a minute of silence.
const ACKNOWLEDGE_EVERY: Duration = Duration::from_secs(1);
/// How many commands of one primary are applied before the next primary's.
const COMMANDS_PER_POLL: usize = 1024;
const INVALIDATION_CHANNEL: &[u8] = b"__redis__:invalidate";

pub(super) enum Link {
    Replication(Box<Replication>),
    Tracking(Peer),
}

/// A primary's reply to `PSYNC`.
pub(super) enum SyncStart {
    /// With the replication ID, if it has changed.
    Partial(Option<String>),
    /// With the replication ID and the offset of the snapshot that follows.
    Full(String, u64),
    /// The primary lacks the command or denies it to this user.
    Forbidden(ToolError),
}

pub(super) fn request_sync(
    peer: &mut Peer,
    known: Option<&StreamPosition>,
) -> Result<SyncStart, Failure> {
    announce_capabilities(peer).map_err(Failure::transient)?;
    let (id, next_offset) = match known {
        Some(position) => (position.id.as_str(), (position.offset + 1).to_string()),
        None => ("?", "-1".to_owned()),
    };
    let psync = request(&[b"PSYNC", id.as_bytes(), next_offset.as_bytes()]);
    let answer = peer.send(&psync).and_then(|()| peer.spoken_line());
    let answer = answer.map_err(Failure::transient)?;
    let words: Vec<&str> = answer.split(' ').collect();
    match words[..] {
        ["+CONTINUE"] => Ok(SyncStart::Partial(None)),
        ["+CONTINUE", id] => Ok(SyncStart::Partial(Some(id.to_owned()))),
        ["+FULLRESYNC", id, offset] => match offset.parse() {
            Ok(offset) => Ok(SyncStart::Full(id.to_owned(), offset)),
            Err(_) => Err(Failure::Fatal(peer.nonsense().into())),
        },
        _ => {
            let error = answer.trim_start_matches('-');
            match Code::of(error) {
                Code::Generic | Code::NoPerm => {
                    Ok(SyncStart::Forbidden(peer.refused(error).into()))
                }
                _ => Err(Failure::transient(peer.refused(error))),
            }
        }
    }
}

/// A replication stream after its snapshot. Reading it never blocks.
pub(super) struct Replication {
    requests: Requests<BufReader<Stream>>,
    commands: Commands,
    /// The primary, for messages.
    name: String,
    /// `None` until the first acknowledgement, before which a primary may send nothing.
    acknowledged: Option<Instant>,
}

impl Replication {
    pub(super) fn new(peer: Peer, position: &StreamPosition) -> Result<Replication, Failure> {
        let socket = peer.input.get_ref().socket();
        let switched = socket.set_nonblocking(true);
        switched.map_err(|error| Failure::transient(ToolError::step(&peer.name)(error)))?;
        Ok(Replication {
            requests: Requests::new(peer.input, position.offset),
            commands: Commands::new(position.db),
            name: peer.name,
            acknowledged: None,
        })
    }

    /// Applies the commands that have arrived, up to a limit. Returns whether there were any.
    pub(super) fn poll(
        &mut self,
        position: &mut StreamPosition,
        applier: &mut Applier<'_>,
    ) -> Result<bool, Failure> {
        let mut count = 0;
        let is_due = |at: Instant| at.elapsed() >= ACKNOWLEDGE_EVERY;
        let mut must_acknowledge = self.acknowledged.is_none_or(is_due);
        while count < COMMANDS_PER_POLL && !must_acknowledge {
            match self.requests.read_next().map_err(Failure::transient)? {
                Next::Command => count += 1,
                Next::Quiet => break,
                Next::End(_) => {
                    return Err(Failure::transient(ToolError::new(format!(
                        "the {} closed the connection; check its log and \
                         client-output-buffer-limit",
                        self.name
                    ))));
                }
            }
            let (raw, args) = (self.requests.raw(), self.requests.args());
            applier.note_received(raw.len());
            must_acknowledge = self.commands.take(raw, args, applier)?;
            if !self.commands.in_transaction() {
                position.offset = self.requests.at();
                position.db = self.commands.db;
            }
        }
        if must_acknowledge {
            // Only what the target has applied is acknowledged.
            applier.drain()?;
            self.acknowledge(position.offset)?;
        }
        Ok(count > 0 || must_acknowledge)
    }

    pub(super) fn acknowledge(&mut self, offset: u64) -> Result<(), Failure> {
        self.acknowledged = Some(Instant::now());
        let ack = request(&[b"REPLCONF", b"ACK", offset.to_string().as_bytes()]);
        let sent = self.requests.input().get_mut().write_all(&ack);
        sent.map_err(|error| Failure::transient(ToolError::step(&self.name)(error)))
    }
}

/// Asks to be told the name of each key that changes. Returns the error if that is refused.
pub(super) fn start_tracking(peer: &mut Peer) -> Result<Result<(), ToolError>, Failure> {
    let id = match peer.call(&[b"CLIENT", b"ID"]).map_err(Failure::transient)? {
        Answer::Integer(id) => id.to_string(),
        Answer::Error(text) => return Ok(Err(peer.refused(&text).into())),
        _ => return Err(Failure::Fatal(peer.nonsense().into())),
    };
    // RESP2 has no push messages, so the connection redirects them to its own subscription.
    let track: [&[u8]; 6] = [
        b"CLIENT",
        b"TRACKING",
        b"ON",
        b"BCAST",
        b"REDIRECT",
        id.as_bytes(),
    ];
    for command in [&track[..], &[b"SUBSCRIBE", INVALIDATION_CHANNEL]] {
        if let Answer::Error(text) = peer.call(command).map_err(Failure::transient)? {
            return Ok(Err(peer.refused(&text).into()));
        }
    }
    Ok(Ok(()))
}

/// What a primary has reported since it was last asked.
#[derive(Default)]
pub(super) struct Invalidations {
    /// They do not name their databases.
    pub(super) keys: Vec<Vec<u8>>,
    pub(super) has_flushed: bool,
}

/// Reads the messages that precede the reply to a `PING`.
pub(super) fn read_invalidations(peer: &mut Peer) -> Result<Invalidations, Failure> {
    peer.send(&request(&[b"PING"]))
        .map_err(Failure::transient)?;
    let mut found = Invalidations::default();
    loop {
        let reply = peer.answer().map_err(Failure::transient)?;
        match items(&reply) {
            [_kind, _channel, Answer::Null] => found.has_flushed = true,
            [_kind, _channel, keys] => {
                let keys = items(keys).iter().filter_map(text);
                found.keys.extend(keys.map(<[u8]>::to_vec));
            }
            _ => return Ok(found),
        }
    }
}
