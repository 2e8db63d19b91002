//! The newest payloads of the stream, from which a member resumes.

use crate::{StreamPayload, StreamPosition};
use std::collections::VecDeque;
use std::sync::Arc;

pub(super) struct Backlog {
    /// The position before the first payload, and that after the last.
    start: StreamPosition,
    end: StreamPosition,
    payloads: VecDeque<Arc<StreamPayload>>,
    bytes: usize,
}

/// The memory that a payload takes.
pub(super) fn memory_bytes(payload: &StreamPayload) -> usize {
    size_of::<StreamPayload>() + payload.payload.bytes.len()
}

fn advance(position: &mut StreamPosition, payload: &StreamPayload) {
    assert_eq!(payload.sequence, position.sequence + 1);
    *position = StreamPosition {
        term: payload.term,
        sequence: payload.sequence,
        offset: position.offset + payload.payload.bytes.len() as u64,
    };
}

impl Backlog {
    pub(super) fn starting_at(position: StreamPosition) -> Backlog {
        Backlog {
            start: position,
            end: position,
            payloads: VecDeque::new(),
            bytes: 0,
        }
    }

    pub(super) fn end(&self) -> StreamPosition {
        self.end
    }

    pub(super) fn push(&mut self, payload: Arc<StreamPayload>, bytes_max: usize) {
        advance(&mut self.end, &payload);
        self.bytes += memory_bytes(&payload);
        self.payloads.push_back(payload);
        while self.bytes > bytes_max
            && let Some(oldest) = self.payloads.pop_front()
        {
            self.bytes -= memory_bytes(&oldest);
            advance(&mut self.start, &oldest);
        }
    }

    /// The term of the payload with this number, if every later one is retained. A term has one
    /// leader, so two members that agree on it have the same payloads up to there.
    pub(super) fn term_at(&self, sequence: u64) -> Option<u64> {
        match sequence.checked_sub(self.start.sequence)? {
            0 => Some(self.start.term),
            count => Some(self.payloads.get(count as usize - 1)?.term),
        }
    }

    /// The payloads after one for which [`Backlog::term_at`] has an answer.
    pub(super) fn after(&self, sequence: u64) -> impl Iterator<Item = &Arc<StreamPayload>> {
        self.payloads
            .range((sequence - self.start.sequence) as usize..)
    }
}
