//! Splitting batches into fragments, and reassembling them from committed entries.

use super::record::{Body, Checkpoint, Command, Entry, Fragment, payload_bytes};
use crate::{Batch, Payload};
use std::collections::VecDeque;
use std::sync::Arc;

/// Produces the fragments of one term.
#[derive(Default)]
pub(crate) struct Splitter {
    next_number: u64,
    /// The rest of the current batch.
    payloads: VecDeque<Payload>,
    /// The bytes of the first payload that are in earlier fragments.
    offset: usize,
}

impl Splitter {
    pub(crate) fn is_idle(&self) -> bool {
        self.payloads.is_empty()
    }

    pub(crate) fn start(&mut self, batch: Vec<Payload>) {
        assert!(self.is_idle(), "batches do not interleave");
        self.payloads = batch.into();
    }

    pub(crate) fn next(&mut self, mut capacity: usize, time_ms: u64) -> Fragment {
        let continues = self.offset > 0;
        let mut pieces = Vec::new();
        while let Some(payload) = self.payloads.front().filter(|_| capacity > 0) {
            let length = capacity.min(payload.bytes.len() - self.offset);
            capacity = capacity.saturating_sub(length + size_of::<Payload>());
            if length == payload.bytes.len() {
                pieces.extend(self.payloads.pop_front());
                continue;
            }
            pieces.push(Payload {
                bytes: payload.bytes[self.offset..][..length].to_vec(),
                slots: payload.slots.clone(),
                ..*payload
            });
            self.offset += length;
            if self.offset == payload.bytes.len() {
                self.offset = 0;
                self.payloads.pop_front();
            }
        }
        self.next_number += 1;
        Fragment {
            number: self.next_number - 1,
            time_ms,
            continues,
            last: self.is_idle(),
            pieces,
        }
    }
}

/// Turns consecutive entries into batches.
pub(crate) struct Assembler {
    checkpoint: Checkpoint,
    partial: Vec<Arc<Fragment>>,
    time_ms: u64,
}

/// A whole batch, whose payloads are still in the log's fragments.
pub(crate) struct Fragments {
    index: u64,
    term: u64,
    time_ms: u64,
    fragments: Vec<Arc<Fragment>>,
}

impl Fragments {
    pub(crate) fn bytes(&self) -> usize {
        let fragments = self.fragments.iter();
        fragments
            .map(|fragment| payload_bytes(&fragment.pieces))
            .sum()
    }

    /// Copies the payloads.
    pub(crate) fn join(self) -> Batch {
        let mut payloads: Vec<Payload> = Vec::new();
        for fragment in self.fragments {
            let mut pieces = fragment.pieces.iter();
            if fragment.continues
                && let (Some(payload), Some(piece)) = (payloads.last_mut(), pieces.next())
            {
                payload.bytes.extend_from_slice(&piece.bytes);
            }
            payloads.extend(pieces.cloned());
        }
        Batch {
            index: self.index,
            term: self.term,
            time_ms: self.time_ms,
            payloads,
        }
    }
}

impl Assembler {
    /// `checkpoint` must not be within a batch.
    pub(crate) fn new(checkpoint: Checkpoint) -> Assembler {
        Assembler {
            checkpoint,
            partial: Vec::new(),
            time_ms: 0,
        }
    }

    pub(crate) fn index(&self) -> u64 {
        self.checkpoint.position.index
    }

    /// Returns nothing within a batch, so replay can restart after any index that it returns.
    pub(crate) fn push(&mut self, entry: &Entry) -> Option<Batch> {
        self.collect(entry).map(Fragments::join)
    }

    /// [`Assembler::push`] without the copy, which another thread can then make.
    pub(crate) fn collect(&mut self, entry: &Entry) -> Option<Fragments> {
        if entry.position.term != self.checkpoint.position.term {
            self.partial.clear();
        }
        let mut complete = self.partial.is_empty();
        if self.checkpoint.advance(entry)
            && let Body::Command(Command::Fragment(fragment)) = &entry.body
        {
            self.partial.push(fragment.clone());
            self.time_ms = fragment.time_ms;
            complete = fragment.last;
        }
        complete.then(|| Fragments {
            index: entry.position.index,
            term: entry.position.term,
            time_ms: self.time_ms,
            fragments: std::mem::take(&mut self.partial),
        })
    }
}
