//! Ends the [two-phase commits](crate::two_phase) that their coordinators have left unfinished.
//!
//! A client learns of one from a `PENDING` error or from `SQL.SWEEP`. It asks the primary with
//! `SQL.RESOLVE`, and passes the answer to `SQL.FINISH`. Its side is in
//! `sql/storage/src/database/resolution.rs`.
//!
//! | Failure | What is left | Outcome |
//! | --- | --- | --- |
//! | The coordinator dies before the decision | Prepared stores | The primary aborts when asked |
//! | It dies after the decision | The decision | The primary gives its timestamp |
//! | The primary's leader changes before the decision | No mark and no locks | The decision fails |
//! | Another store's leader changes | Its pending row | The new leader loads it, still in doubt |
//!
//! An abort is not logged: having no decision means the same. So the primary must make a decision
//! impossible before it reports an abort, and keep a decision until no store can ask for it.

use crate::BATCH_KEYS_MAX;
use crate::args::{flag, list};
use crate::layout::{DECISIONS, TransactionId, number};
use crate::leases::{LEASE_MS, expire_leases};
use crate::ledger;
use crate::lock_table::END_TRANSACTION;
use crate::request::Request;
use crate::state::{release_locks, state};
use crate::timeline::Timestamp;
use std::collections::BTreeSet;
use store::{Args, Context, KeyRange, Result, Store, Value, array};

/// The outcome of an aborted transaction, in place of a commit timestamp.
const ABORTED: Timestamp = 0;
const ABORTED_TRANSACTIONS_MAX: usize = 4096;
/// A coordinator that is alive has deleted its decision long before this age.
const ABANDONED_AFTER_MS: u64 = LEASE_MS;

/// The primary's record that a transaction has committed.
pub(crate) struct Decision {
    timestamp: Timestamp,
    decided_ms: u64,
    /// The stores that must apply it.
    stores: Vec<u64>,
}

impl Decision {
    pub(crate) fn log(
        ctx: &mut Context<'_>,
        id: TransactionId,
        timestamp: Timestamp,
        stores: Vec<u64>,
    ) -> Result<()> {
        debug_assert!(!state(ctx).aborted.contains(id));
        let decision = Decision {
            timestamp,
            decided_ms: ctx.now(),
            stores,
        };
        ctx.put_row(&id.with_prefix(DECISIONS), &decision.encode())
    }

    /// `None` unless this store is the primary of a commit that some store may still ask about.
    pub(crate) fn timestamp_of(store: &Store, id: TransactionId) -> Option<Timestamp> {
        store.row(&id.with_prefix(DECISIONS)).map(number)
    }

    fn encode(&self) -> Vec<u8> {
        let fields = [&self.timestamp, &self.decided_ms]
            .into_iter()
            .chain(&self.stores);
        fields.flat_map(|field| field.to_be_bytes()).collect()
    }

    fn decode(row: &[u8]) -> Option<Decision> {
        let mut fields = row.chunks(size_of::<u64>()).map(number);
        Some(Decision {
            timestamp: fields.next()?,
            decided_ms: fields.next()?,
            stores: fields.collect(),
        })
    }
}

/// The youngest transactions that this store, as their primary, has reported as aborted. A delayed
/// lock request could register one again, which must not let it commit.
#[derive(Default)]
pub(crate) struct AbortedTransactions {
    /// Numbers before clients, so that the oldest transaction is the first.
    ids: BTreeSet<(u64, u64)>,
}

impl AbortedTransactions {
    pub(crate) fn contains(&self, id: TransactionId) -> bool {
        self.ids.contains(&(id.number, id.client))
    }

    fn insert(&mut self, id: TransactionId) {
        self.ids.insert((id.number, id.client));
        if self.ids.len() > ABORTED_TRANSACTIONS_MAX {
            self.ids.pop_first();
        }
    }
}

/// `SQL.RESOLVE`, at the primary, returns a transaction's commit timestamp, or 0 if it is aborted.
/// An undecided one is aborted if `force` is set or its locks are gone, and otherwise gives null.
pub(crate) fn resolve(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    let id = request.id;
    let force = flag(args, "force")?;
    // A dead coordinator's transactions thereby leave the lock table.
    expire_leases(ctx);
    // Either answer waits for the WAL. The decision may not be durable yet, and a deposed leader
    // may be unaware of one.
    if let Some(timestamp) = Decision::timestamp_of(ctx, id) {
        return request.reply_durably(ctx, timestamp.into());
    }
    let may_still_commit = state(ctx).locks.contains(id);
    if may_still_commit && !force {
        return request.reply(ctx, Value::Null);
    }
    state(ctx).aborted.insert(id);
    release_locks(ctx, id, END_TRANSACTION);
    request.reply_durably(ctx, ABORTED.into())
}

/// `SQL.SWEEP` deletes the listed decisions, which all their stores have durably applied.
///
/// It returns `[client, transaction, primary, age]` for the transactions in doubt, and
/// `[client, transaction, stores]` for the decisions that their coordinators have left behind. With
/// `LEDGER`, it does [`ledger::adjust_and_list`] instead.
pub(crate) fn sweep(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let request = Request::parse(ctx, args)?;
    if args.keyword("LEDGER") {
        let entries = ledger::adjust_and_list(ctx, args)?;
        // A count that a leader change could still revert would look like a lost commit.
        return request.reply_durably(ctx, entries);
    }
    // These deletions need not be durable. A decision that returns is finished once more.
    for id in list(args, BATCH_KEYS_MAX, TransactionId::parse)? {
        ctx.delete_row(&id.with_prefix(DECISIONS));
    }

    let now = ctx.now();
    let mut in_doubt = Vec::new();
    for (id, pending) in state(ctx).pending.in_doubt() {
        let age_ms = now.abs_diff(pending.prepared_ms);
        in_doubt.push(array![id.client, id.number, pending.primary, age_ms]);
    }
    let mut abandoned = Vec::new();
    for (key, row) in ctx.rows(&KeyRange::prefix(DECISIONS)).take(BATCH_KEYS_MAX) {
        if let Some(id) = TransactionId::decode(&key[DECISIONS.len()..])
            && let Some(decision) = Decision::decode(row)
            && now.abs_diff(decision.decided_ms) >= ABANDONED_AFTER_MS
        {
            let stores = Value::from_iter(decision.stores);
            abandoned.push(array![id.client, id.number, stores]);
        }
    }
    request.reply(ctx, array![in_doubt, abandoned])
}
