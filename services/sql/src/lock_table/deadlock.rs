//! The wait-for graph of one store.
//!
//! A waiter waits for the holders of conflicting locks, and for conflicting waiters ahead of it in
//! the queue. A cycle of holders is a deadlock. A cycle through a queue is not, because one of its
//! requests can go ahead of its turn. No store sees a cycle that spans several, so clients search
//! [`LockTable::wait_edges`] for those.

use super::{Claim, LockTable};
use crate::layout::TransactionId;
use std::collections::BTreeSet;

/// Which reasons to wait a search follows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Edges {
    Holders,
    HoldersAndQueues,
}

impl LockTable {
    /// Whether the claim waits, directly or not, for its own transaction.
    pub(super) fn closes_cycle(&self, claim: Claim<'_>, edges: Edges) -> bool {
        let mut unvisited = vec![claim];
        let mut seen = BTreeSet::new();
        // The waiters whose own edges lead nowhere new. Following them would make a search through
        // a long queue quadratic.
        let mut covered = BTreeSet::<TransactionId>::new();
        while let Some(waiting) = unvisited.pop() {
            if covered.contains(&waiting.id) {
                continue;
            }
            let mut others = Vec::from_iter(self.blockers(waiting.id, waiting.key, waiting.mode));
            if edges == Edges::HoldersAndQueues {
                others.extend(self.queued_before(waiting));
                let ahead = self.queue_before(waiting).iter();
                covered.extend(ahead.filter(|id| waiting.mode.covers(self.waiters[id].mode)));
            }
            for other in others {
                if other == claim.id {
                    return true;
                }
                if seen.insert(other)
                    && let Some(next) = self.waiting_claim(other, claim.now)
                {
                    unvisited.push(next);
                }
            }
        }
        false
    }

    /// Each waiter with the holders in its way. One that no holder blocks is paired with the first
    /// in its way in the queue.
    pub(crate) fn wait_edges(
        &self,
        now: u64,
    ) -> impl Iterator<Item = (TransactionId, TransactionId)> {
        let waiters = self.waiters.keys();
        let claims = waiters.filter_map(move |id| self.waiting_claim(*id, now));
        claims.flat_map(|claim| {
            let holders = self.blockers(claim.id, claim.key, claim.mode);
            let first_queued = if self.is_blocked(claim) {
                None
            } else {
                self.queued_before(claim).next()
            };
            holders
                .chain(first_queued)
                .map(move |other| (claim.id, other))
        })
    }
}
