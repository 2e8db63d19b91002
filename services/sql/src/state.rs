//! A database's unlogged state: locks, leases and pinned snapshots. A restart or failover loses it
//! and starts a new epoch.

use crate::holds::{self, Finished};
use crate::home::{self, Clock};
use crate::layout::{HIGHEST, TransactionId, number};
use crate::lock_table::LockTable;
use crate::moves::Moves;
use crate::pending::{self, Pending, Phase};
use crate::timeline::Timeline;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use store::{Context, Error, Result, Revision};

/// How long locks and snapshots outlive their client's last renewal.
pub(crate) const LEASE_MS: u64 = 10_000;
const CLIENTS_MAX: usize = 4096;
/// Every read examines all pending commits.
const PENDING_MAX: usize = 4096;

#[derive(Default)]
pub(crate) struct State {
    /// Zero until the first request.
    pub(crate) epoch: u64,
    pub(crate) locks: LockTable,
    pub(crate) moves: Moves,
    pub(crate) finished: Finished,
    pub(crate) timeline: Timeline,
    pub(crate) pending: BTreeMap<TransactionId, Pending>,
    /// The numbers and clients of the transactions that this store, as their primary, has reported
    /// as aborted.
    pub(crate) aborted: BTreeSet<(u64, u64)>,
    /// Only the home store of a distributed database has one.
    pub(crate) clock: Option<Clock>,
    is_loaded: bool,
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

/// Restores the parts of a new state that follow from the store's rows.
pub(crate) fn load(ctx: &mut Context<'_>) -> Result<()> {
    if !state(ctx).is_loaded {
        let (pending, timeline) = (
            pending::load(ctx)?,
            Timeline::starting_at(ctx.row(HIGHEST).map_or(0, number)),
        );
        *state(ctx) = State {
            pending,
            timeline,
            clock: home::is_home(ctx).then(Clock::default),
            is_loaded: true,
            ..State::default()
        };
    }
    Ok(())
}

/// Another leader may have served reads at timestamps that this state has not seen, without logging
/// anything.
pub(crate) fn resume(ctx: &mut Context<'_>) -> Result<()> {
    if state(ctx).timeline.seen() > 0 {
        *state(ctx) = State::default();
    }
    Ok(())
}

impl State {
    pub(crate) fn phase_of(&self, id: TransactionId) -> Option<Phase> {
        self.pending.get(&id).map(|pending| pending.phase)
    }

    pub(crate) fn check_pending_limit(&self) -> Result<()> {
        let is_full = self.pending.len() >= PENDING_MAX;
        if is_full {
            Err(Error::too_large(format!(
                "a store has at most {PENDING_MAX} commits in progress"
            )))
        } else {
            Ok(())
        }
    }

    pub(crate) fn renew(&mut self, client: u64, now: u64) -> Result<&mut Lease> {
        if !self.leases.contains_key(&client) {
            if self.leases.len() >= CLIENTS_MAX {
                return Err(Error::too_large(format!(
                    "a database serves at most {CLIENTS_MAX} SQL processes"
                )));
            }
            // A node runs one front end at a time, so its earlier ones have exited.
            self.leases
                .iter_mut()
                .filter(|(other, _)| *other >> 32 == client >> 32)
                .for_each(|(_, lease)| lease.expires_ms = 0);
        }
        let lease = self.leases.entry(client).or_default();
        lease.expires_ms = now + LEASE_MS;
        Ok(lease)
    }

    /// The oldest revision that a client may still read. A new snapshot is safe for one lease,
    /// within which its client pins it.
    pub(crate) fn horizon(&mut self, now: u64, latest: Revision) -> Revision {
        if self
            .samples
            .back()
            .is_none_or(|(_, revision)| *revision != latest)
        {
            self.samples.push_back((now, latest));
        }
        let is_old = |sample: &&(u64, Revision)| sample.0 + LEASE_MS <= now;
        while self.samples.get(1).filter(is_old).is_some() {
            self.samples.pop_front();
        }
        let by_age = self
            .samples
            .front()
            .filter(is_old)
            .map_or(0, |(_, revision)| *revision);
        self.leases
            .values()
            .filter_map(|lease| lease.oldest_snapshot)
            .fold(by_age, Revision::min)
    }
}

/// Ends the transactions of clients whose lease has run out.
pub(crate) fn expire_leases(ctx: &mut Context<'_>) {
    let now = ctx.now();
    let expired: Vec<_> = state(ctx)
        .leases
        .extract_if(.., |_, lease| lease.expires_ms <= now)
        .collect();
    for (client, _) in expired {
        state(ctx)
            .locks
            .transactions_of(client)
            .into_iter()
            .for_each(|id| release_locks(ctx, id, 0));
    }
}

/// Releases the locks taken since a savepoint; zero ends the transaction. A commit that is logged
/// but not applied keeps its locks.
pub(crate) fn release_locks(ctx: &mut Context<'_>, id: TransactionId, savepoint: u64) {
    if state(ctx).phase_of(id) == Some(Phase::Marked) {
        state(ctx).pending.remove(&id);
        ctx.wake_waiters();
    }
    if state(ctx).phase_of(id).is_none() && holds::active(ctx).iter().all(|hold| hold.id != id) {
        state(ctx).locks.release(id, savepoint);
        wake_waiters(ctx);
    }
}

pub(crate) fn wake_waiters(ctx: &mut Context<'_>) {
    if state(ctx).locks.has_waiters() {
        ctx.wake_waiters();
    }
}
