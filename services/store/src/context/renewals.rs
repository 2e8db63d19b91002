//! When a store's leases were last renewed. Only the leader knows this, so a renewal writes no log
//! and needs no sync.

use crate::Context;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct Renewals {
    times: BTreeMap<u64, u64>,
    /// The IDs to forget if the running transaction commits.
    ended: Vec<u64>,
}

impl Renewals {
    pub(crate) fn end_transaction(&mut self, commits: bool) {
        self.ended
            .drain(..)
            .filter(|_| commits)
            .for_each(|id| _ = self.times.remove(&id));
    }
}

impl Context<'_> {
    /// Notes the current time for `id`, without logging it. Unlike the [`Context::cache`], it
    /// survives rollbacks. It is lost only where the service's resume hook runs, which must make up
    /// for that.
    pub fn renew(&mut self, id: u64) {
        assert!(self.is_writable, "only the leader can renew");
        self.renewals
            .times
            .insert(id, self.now.max(self.renewed_at(id)));
    }

    /// The time of the last [`Context::renew`], or zero.
    pub fn renewed_at(&self, id: u64) -> u64 {
        self.renewals.times.get(&id).copied().unwrap_or(0)
    }

    /// Forgets `id` when the transaction commits. The service must call it for every ID that it no
    /// longer needs.
    pub fn end_renewals(&mut self, id: u64) {
        self.renewals.ended.push(id);
    }
}
