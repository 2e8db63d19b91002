//! Places a push message among a connection's pending replies, where a single-threaded server would
//! have sent it.
//!
//! By default a push follows all pending replies, so an invalidation never overtakes the read that
//! it invalidates. It is attached to an earlier reply if that request caused it, or if the last
//! request is blocked and may never complete.

use crate::net::connection::{Connection, Modes, Pending, Stalls};
use std::collections::BTreeMap;

/// Determines whether a push may overtake earlier ones.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PushKind {
    /// Must stay behind earlier publications.
    Publication,
    /// Commutes with other pushes.
    Invalidation,
}

/// Pushes that follow replies which have not arrived yet. The client's output limit bounds them.
#[derive(Default)]
pub(crate) struct AttachedPushes {
    by_reply: BTreeMap<u32, Vec<u8>>,
    bytes: usize,
    /// The blocking request that is being served.
    serving: Option<u32>,
    /// The newest reply that precedes a publication of another client.
    published_after: Option<u32>,
}

impl AttachedPushes {
    /// Takes the pushes that follow a reply.
    pub(crate) fn take(&mut self, sequence: u32) -> Option<Vec<u8>> {
        self.serving.take_if(|serving| *serving == sequence);
        self.by_reply
            .remove(&sequence)
            .inspect(|pushes| self.bytes -= pushes.len())
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }
}

impl Connection {
    /// Makes later pushes wait for the reply of a blocking request.
    pub(crate) fn hold_pushes(&mut self, sequence: u32) {
        if self.modes.has(Modes::CACHES) || self.modes.has(Modes::LISTENER) {
            self.ear.get_or_insert_default().attached.serving = Some(sequence);
        }
    }

    /// Attaches a push to a pending reply and returns the bytes now waiting, or `None` if it takes
    /// the default place.
    pub(super) fn attach_push(
        &mut self,
        push: &[u8],
        kind: PushKind,
        cause: Option<u32>,
    ) -> Option<usize> {
        let newest = self.newest_reply()?;
        // The reply to `EXEC` can have several parts, which nothing may split.
        let is_answering = self.modes.has(Modes::ANSWERING);
        let cause = cause.filter(|cause| self.owes(*cause) && !(is_answering && *cause == newest));
        let is_blocked = self.stalls.has(Stalls::WAIT) && !is_answering && self.owes(newest);
        let attached = &mut self.ear.get_or_insert_default().attached;
        let overtakes = |cause: u32| {
            attached
                .published_after
                .is_some_and(|after| cause.wrapping_sub(after) as i32 <= 0)
        };
        let cause = cause.filter(|cause| kind == PushKind::Invalidation || !overtakes(*cause));
        if cause.is_none() && kind == PushKind::Publication {
            attached.published_after = Some(newest);
        }
        let sequence = match cause {
            Some(cause) => cause,
            None if is_blocked && attached.serving == Some(newest) => newest,
            None if is_blocked && self.pending.len() > 1 => newest.wrapping_sub(1),
            None => return None,
        };
        if let Pending::Ready(reply) | Pending::Parked(_, reply) =
            &mut self.pending[sequence.wrapping_sub(self.sequence_front) as usize]
        {
            reply.extend_from_slice(push);
            self.pending_bytes += push.len();
        } else {
            attached
                .by_reply
                .entry(sequence)
                .or_default()
                .extend_from_slice(push);
            attached.bytes += push.len();
        }
        Some(self.pending_bytes + attached.bytes)
    }
}
