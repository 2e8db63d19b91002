//! A database's unlogged state: locks, leases and pinned snapshots. A restart or failover loses it and starts a new epoch.

use crate::holds::{self, Finished};
use crate::layout::TransactionId;
use crate::lock_table::LockTable;
use crate::moves::Moves;
use std::collections::{BTreeMap, VecDeque};
use store::{Context, Error, Result, Revision};

/// How long locks and snapshots outlive their client's last renewal.
pub(crate) const LEASE_MS: u64 = 10_000;
const CLIENTS_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct State {
    /// Zero until the first request.
    pub(crate) epoch: u64,
    pub(crate) locks: LockTable,
    pub(crate) moves: Moves,
    pub(crate) finished: Finished,
    leases: BTreeMap<u64, Lease>,
    /// Recent times with the store's revision.
    samples: VecDeque<(u64, Revision)>,
}

#[derive(Default)]
pub(crate) struct Lease {
    expires_ms: u64,
    pub(crate) oldest_snapshot: Option<Revision>,
}

pub(crate) fn state<'a>(ctx: &'a mut Context<'_>) -> &'a mut State {
    ctx.cache()
}

impl State {
    pub(crate) fn renew(&mut self, client: u64, now: u64) -> Result<&mut Lease> {
        if !self.leases.contains_key(&client) {
            if self.leases.len() >= CLIENTS_MAX {
                return Err(Error::too_large(format!("a database serves at most {CLIENTS_MAX} SQL processes")));
            }
            // A node runs one front end at a time, so its earlier ones have exited.
            self.leases.iter_mut().filter(|(other, _)| *other >> 32 == client >> 32).for_each(|(_, lease)| lease.expires_ms = 0);
        }
        let lease = self.leases.entry(client).or_default();
        lease.expires_ms = now + LEASE_MS;
        Ok(lease)
    }

    /// The oldest revision that a client may still read. A new snapshot is safe for one lease, within which its client pins it.
    pub(crate) fn horizon(&mut self, now: u64, latest: Revision) -> Revision {
        if self.samples.back().is_none_or(|(_, revision)| *revision != latest) {
            self.samples.push_back((now, latest));
        }
        let is_old = |sample: &&(u64, Revision)| sample.0 + LEASE_MS <= now;
        while self.samples.get(1).filter(is_old).is_some() {
            self.samples.pop_front();
        }
        let by_age = self.samples.front().filter(is_old).map_or(0, |(_, revision)| *revision);
        self.leases.values().filter_map(|lease| lease.oldest_snapshot).fold(by_age, Revision::min)
    }
}

/// Ends the transactions of clients whose lease has run out.
pub(crate) fn expire_leases(ctx: &mut Context<'_>) {
    let now = ctx.now();
    let expired: Vec<_> = state(ctx).leases.extract_if(.., |_, lease| lease.expires_ms <= now).collect();
    for (client, _) in expired {
        state(ctx).locks.transactions_of(client).into_iter().for_each(|id| release_locks(ctx, id, 0));
    }
}

/// Releases the locks taken since a savepoint; zero ends the transaction. A commit that is being applied keeps its locks.
pub(crate) fn release_locks(ctx: &mut Context<'_>, id: TransactionId, savepoint: u64) {
    if holds::active(ctx).iter().all(|hold| hold.id != id) {
        state(ctx).locks.release(id, savepoint);
        wake_waiters(ctx);
    }
}

pub(crate) fn wake_waiters(ctx: &mut Context<'_>) {
    if state(ctx).locks.has_waiters() {
        ctx.wake_waiters();
    }
}
