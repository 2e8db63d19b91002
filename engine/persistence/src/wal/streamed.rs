//! A leader's core in an asynchronous group. Its entries count as committed once the stream has
//! them, except for definitions, which a majority must store first.

use super::buffer::{Payload, WalBuffer};
use crate::asynchronous::definitions::Found;
use replication::{DefinitionUpdate, Handle, Stream};
use shards::wal::Lsn;
use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;

pub(super) struct Streamed {
    pub(super) stream: Arc<Stream>,
    /// The frames whose definitions Raft has yet to commit.
    awaited: VecDeque<RangeInclusive<Lsn>>,
}

impl Streamed {
    pub(super) fn new(stream: Arc<Stream>) -> Streamed {
        Streamed {
            stream,
            awaited: VecDeque::new(),
        }
    }

    /// Proposes a frame's definitions, if it has any. `lsn` is its last LSN within `term`.
    pub(super) fn define(
        &mut self,
        raft: &Handle,
        core: u16,
        term: u64,
        frame: &Payload,
        lsn: Lsn,
    ) {
        let found = Found::in_frame(frame);
        if found.needs_quorum {
            self.awaited.push_back(frame.first..=frame.last());
            let update = DefinitionUpdate {
                term,
                lsn,
                changes: found.changes,
                awaits_followers: found.adopts,
            };
            raft.define(core, update);
        }
    }

    /// Notes that the definitions up to `lsn` are committed, or never will be.
    pub(super) fn settle(&mut self, lsn: Lsn) {
        self.awaited.retain(|frame| *frame.end() > lsn);
    }

    /// The last entry that waits for nothing.
    pub(super) fn committed(&self, buffer: &WalBuffer) -> Lsn {
        match self.awaited.front() {
            Some(frame) => Lsn(frame.start().0 - 1),
            None => buffer.taken(),
        }
    }
}
