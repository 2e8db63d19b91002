//! Lets operations of one core share a lock round, if they need the same locks.
//!
//! Such operations would wait for each other anyway, at two round trips each. So only one round per
//! set of locks is in flight. Operations that arrive meanwhile queue here, and become the *members*
//! of the next. A lone operation starts in the iteration in which it arrives.
//!
//! Members are [scripts](super::scripts) or [blocking pops](super::pops).
//!
//! # Invariants
//!
//! 1. Nothing joins a round after its lock requests are sent. A later client may have seen, on
//!    another shard, a write that follows those requests in the request order.
//! 2. The members of one connection run in their order. If one has to be rerun, so do those after
//!    it; see [`crate::txn::multi::session`].
//! 3. A round's writes form one group in each WAL, and all its replies wait for them.

use super::{CrossShardOp, Origin, Strategy};
use crate::runtime::core::Core;
use crate::txn::Transactions;
use crate::txn::multi::Transaction;
use crate::txn::multi::outcome::Outcome;
use base::request::{DbKey, ReplyHandle};
use base::slot_map::CoreId;
use netio::Kernel;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

/// The most members of one round. Other work on its keys or shards waits for all of them.
const MEMBERS_MAX: usize = 32;

/// What a round locks, in ascending order.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum LockSet {
    Shards(Arc<[CoreId]>),
    Keys(Arc<[DbKey]>),
}

/// An operation of one request, whose connection is stalled.
pub(super) struct Member {
    pub(super) handle: ReplyHandle,
    pub(super) transaction: Transaction,
}

/// The part of a [`CrossShardOp`] that only a shared round uses.
#[derive(Default)]
pub(super) struct Round {
    /// Set while the next round for these locks must wait.
    locks: Option<LockSet>,
    /// The pops, or the scripts that have yet to start.
    pub(super) members: VecDeque<Member>,
    /// The scripts that have run before the operation's current one.
    pub(super) finished: Vec<(Member, Outcome)>,
    /// When the first script started.
    pub(super) started_ns: u64,
}

impl Round {
    pub(super) fn is_open(&self) -> bool {
        self.locks.is_some()
    }

    pub(super) fn handles(&self) -> impl Iterator<Item = ReplyHandle> {
        let finished = self.finished.iter().map(|(member, _)| member);
        let members = self.members.iter().chain(finished);
        members.map(|member| member.handle)
    }
}

/// The operations of one core that wait for a round. The connections' reply windows bound them.
#[derive(Default)]
pub(in crate::txn) struct RoundQueues {
    /// A set of locks has an entry while its round is open, or ready to start.
    queues: BTreeMap<LockSet, VecDeque<Member>>,
    ready: VecDeque<LockSet>,
}

impl RoundQueues {
    /// The queue for these locks. Whatever is added to it gets a round.
    pub(super) fn queue(&mut self, locks: LockSet) -> &mut VecDeque<Member> {
        match self.queues.entry(locks) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                self.ready.push_back(entry.key().clone());
                entry.insert(VecDeque::new())
            }
        }
    }

    /// Lets the next round start, with the `unstarted` members first.
    pub(super) fn close(&mut self, round: &mut Round, unstarted: VecDeque<Member>) {
        let Some(locks) = round.locks.take() else {
            return debug_assert!(unstarted.is_empty());
        };
        let queue = self.queues.get_mut(&locks).expect("its round is open");
        for member in unstarted.into_iter().rev() {
            queue.push_front(member);
        }
        if queue.is_empty() {
            self.queues.remove(&locks);
        } else {
            self.ready.push_back(locks);
        }
    }

    /// Opens the next round that can start.
    fn open(&mut self) -> Option<Round> {
        loop {
            let locks = self.ready.pop_front()?;
            let queue = self.queues.get_mut(&locks).expect("it is ready");
            // Its members have started alone.
            if queue.is_empty() {
                self.queues.remove(&locks);
                continue;
            }
            return Some(Round {
                members: queue.drain(..queue.len().min(MEMBERS_MAX)).collect(),
                locks: Some(locks),
                ..Round::default()
            });
        }
    }

    pub(in crate::txn) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub(in crate::txn) fn handles(&self) -> impl Iterator<Item = ReplyHandle> {
        self.queues.values().flatten().map(|member| member.handle)
    }
}

impl Transactions {
    /// Whether [`Core::start_rounds`] has work.
    #[inline]
    pub(crate) fn has_ready_rounds(&self) -> bool {
        !self.rounds.ready.is_empty()
    }
}

impl<K: Kernel> Core<K> {
    /// Sends the lock requests of the rounds that can start. Call just before a publication, when
    /// all requests that could join have arrived.
    #[inline(never)]
    pub(crate) fn start_rounds(&mut self) {
        while let Some(round) = self.txn.rounds.open() {
            let first = &round.members[0];
            let mut transaction = first.transaction.clone();
            let (origin, strategy) = match round.locks.as_ref().expect("it is open") {
                // The pops differ in nothing that a participant checks.
                LockSet::Keys(_) => {
                    self.count_further_members(round.members.len() - 1);
                    (Origin::Command, Strategy::Dependent)
                }
                LockSet::Shards(cores) => {
                    // The participants read the cold keys of all scripts before they grant.
                    if round.members.len() > 1 {
                        let members = round.members.iter();
                        let requests = members.map(|member| member.transaction.requests[0].clone());
                        transaction.requests = requests.collect();
                    }
                    (Origin::Transaction, Strategy::Transfer(cores.to_vec()))
                }
            };
            let op = self.request_locks(first.handle, transaction, origin, strategy);
            op.round = round;
        }
    }

    /// Counts operations that have shared the lock requests of another.
    pub(super) fn count_further_members(&mut self, count: usize) {
        self.executor.metrics.joints += count as u64;
        self.executor.metrics.joints_ordered += count as u64;
    }

    /// Gives all queued operations their place in the request order. Call before a change such as
    /// `CLIENT PAUSE` is acknowledged, which no admitted request may follow.
    pub(crate) fn start_queued_operations(&mut self) {
        let mut queued = Vec::new();
        for (locks, queue) in &mut self.txn.rounds.queues {
            queued.extend(queue.drain(..).map(|member| (locks.clone(), member)));
        }
        for (locks, member) in queued {
            self.start_alone(&locks, member);
        }
    }

    /// A participant has rejected a round. Each member starts again alone, to get the answer that
    /// is due to itself.
    pub(super) fn dissolve_round(&mut self, mut op: CrossShardOp) {
        self.unlock_all(&mut op);
        let locks = op.round.locks.clone().expect("it is in its lock round");
        self.txn.rounds.close(&mut op.round, VecDeque::new());
        for member in op.round.members {
            self.start_alone(&locks, member);
        }
    }

    fn start_alone(&mut self, locks: &LockSet, member: Member) {
        let (origin, strategy) = match locks {
            LockSet::Shards(cores) => (Origin::Transaction, Strategy::Transfer(cores.to_vec())),
            LockSet::Keys(_) => {
                self.register_wait(member.handle);
                (Origin::Command, Strategy::Dependent)
            }
        };
        self.request_locks(member.handle, member.transaction, origin, strategy);
    }
}
