//! The commits of a distributed database that a store has prepared, or has not applied in full.
//!
//! Such a commit may turn out to belong in a reader's snapshot, so a read that overlaps its writes
//! must wait for it. It keeps its locks, even if its client's lease expires.
//!
//! Invariant: a transaction has a pending row exactly if it is in the table and not
//! [`Phase::Marked`]. A new leader loads the table from those rows.

use crate::layout::{PENDING, TransactionId, number, pack, pack_args, unpack};
use crate::lock_table::END_TRANSACTION;
use crate::operation::{self, Operation};
use crate::overlay::PartIndex;
use crate::state::{release_locks, state};
use crate::timeline::Timestamp;
use crate::validation::Ranges;
use std::collections::BTreeMap;
use std::ops::Index;
use store::{Args, Context, Error, KeyRange, Result, Store};

/// Every read examines all pending commits.
const PENDING_MAX: usize = 4096;
/// The timestamp in the row of a transaction that is [`Phase::Logged`].
const NO_TIMESTAMP: Timestamp = 0;
/// The primary in the row of one that is [`Phase::Applying`], about which nobody needs to ask.
pub(crate) const UNUSED_PRIMARY: u64 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Prepared at the primary, in memory only. Losing that aborts the transaction.
    Marked,
    /// Prepared in a row, and *in doubt*: only `SQL.FINISH` can end it. The primary is in this
    /// phase too, from its decision on.
    Logged,
    /// Committed, with staged parts left to apply.
    Applying(Timestamp),
}

pub(crate) struct Pending {
    pub(crate) phase: Phase,
    /// The number of the store that decides.
    pub(crate) primary: u64,
    /// See [`Operation::Counted`].
    pub(crate) is_counted: bool,
    /// See [`Operation::Tracked`].
    pub(crate) lists_all_moves: bool,
    /// The commit timestamp is above this one, so snapshots up to here need not wait.
    pub(crate) after: Timestamp,
    /// Zero if it was prepared under an earlier leader, which makes it look old enough to resolve.
    pub(crate) prepared_ms: u64,
    pub(crate) writes: Ranges,
    /// While it is applied, this lets readers go on.
    pub(crate) parts: Option<PartIndex>,
}

impl Pending {
    pub(crate) fn new(phase: Phase, primary: u64, operations: &[Operation<'_>]) -> Pending {
        Pending {
            phase,
            primary,
            is_counted: operations.contains(&Operation::Counted),
            lists_all_moves: operations.contains(&Operation::Tracked),
            after: match phase {
                Phase::Applying(timestamp) => timestamp - 1,
                Phase::Marked | Phase::Logged => 0,
            },
            prepared_ms: 0,
            parts: None,
            writes: Ranges::written_by(operations),
        }
    }

    pub(crate) fn writes_key(&self, key: &[u8]) -> bool {
        self.writes.contains(key)
    }

    pub(crate) fn writes_within(&self, range: &KeyRange) -> bool {
        self.writes.overlaps_range(range)
    }
}

#[derive(Default)]
pub(crate) struct PendingTable(BTreeMap<TransactionId, Pending>);

impl PendingTable {
    pub(crate) fn load(store: &Store) -> Result<PendingTable> {
        let mut table = BTreeMap::new();
        for (key, value) in store.rows(&KeyRange::prefix(PENDING)) {
            let row = PendingRow::decode(value);
            let operations = row.operations()?;
            let phase = match row.timestamp {
                NO_TIMESTAMP => Phase::Logged,
                timestamp => Phase::Applying(timestamp),
            };
            if let Some(id) = TransactionId::decode(&key[PENDING.len()..]) {
                table.insert(id, Pending::new(phase, row.primary, &operations));
            }
        }
        Ok(PendingTable(table))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn contains(&self, id: TransactionId) -> bool {
        self.0.contains_key(&id)
    }

    pub(crate) fn phase_of(&self, id: TransactionId) -> Option<Phase> {
        self.0.get(&id).map(|pending| pending.phase)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (TransactionId, &Pending)> {
        self.0.iter().map(|(id, pending)| (*id, pending))
    }

    pub(crate) fn in_doubt(&self) -> impl Iterator<Item = (TransactionId, &Pending)> {
        self.iter()
            .filter(|(_, pending)| pending.phase == Phase::Logged)
    }

    pub(crate) fn applying(&self) -> impl Iterator<Item = (TransactionId, Timestamp)> {
        self.iter().filter_map(|(id, pending)| match pending.phase {
            Phase::Applying(timestamp) => Some((id, timestamp)),
            Phase::Marked | Phase::Logged => None,
        })
    }

    pub(crate) fn check_capacity(&self) -> Result<()> {
        if self.0.len() >= PENDING_MAX {
            return Err(Error::too_large(format!(
                "a store has at most {PENDING_MAX} commits in progress"
            )));
        }
        Ok(())
    }

    /// Prepares a transaction in memory. The other phases need a row.
    pub(crate) fn mark(&mut self, id: TransactionId, pending: Pending) {
        debug_assert_eq!(pending.phase, Phase::Marked);
        let previous = self.0.insert(id, pending);
        debug_assert!(previous.is_none(), "a transaction is prepared once");
    }

    /// Removes a transaction only if it is [`Phase::Marked`]. Returns whether it was.
    pub(crate) fn unmark(&mut self, id: TransactionId) -> bool {
        let is_marked = self.phase_of(id) == Some(Phase::Marked);
        if is_marked {
            self.0.remove(&id);
        }
        is_marked
    }
}

impl Index<TransactionId> for PendingTable {
    type Output = Pending;

    fn index(&self, id: TransactionId) -> &Pending {
        &self.0[&id]
    }
}

/// The value of a pending row.
pub(crate) struct PendingRow<'a> {
    timestamp: Timestamp,
    pub(crate) primary: u64,
    /// The arguments of the operations that are neither staged nor applied.
    arguments: Vec<&'a [u8]>,
}

impl<'a> PendingRow<'a> {
    pub(crate) fn decode(value: &'a [u8]) -> PendingRow<'a> {
        let mut fields = unpack(value);
        PendingRow {
            timestamp: fields.next().map_or(0, number),
            primary: fields.next().map_or(0, number),
            arguments: fields.collect(),
        }
    }

    pub(crate) fn operations(&self) -> Result<Vec<Operation<'_>>> {
        operation::parse(Args::new(&self.arguments))
    }
}

/// Writes the row of a transaction, and enters it in the table. `operations` are those of
/// `pending`, as arguments.
pub(crate) fn log(
    ctx: &mut Context<'_>,
    id: TransactionId,
    pending: Pending,
    operations: Args<'_>,
) -> Result<()> {
    let timestamp = match pending.phase {
        Phase::Marked => unreachable!("a marked transaction has no row"),
        Phase::Logged => NO_TIMESTAMP,
        Phase::Applying(timestamp) => timestamp,
    };
    let mut row = Vec::new();
    pack(&mut row, &timestamp.to_be_bytes());
    pack(&mut row, &pending.primary.to_be_bytes());
    pack_args(&mut row, operations)?;
    ctx.put_row(&id.with_prefix(PENDING), &row)?;
    state(ctx).pending.0.insert(id, pending);
    Ok(())
}

/// Logs that `operations` have been applied, and that only the staged parts are left.
pub(crate) fn log_applying(
    ctx: &mut Context<'_>,
    id: TransactionId,
    timestamp: Timestamp,
    operations: &[Operation<'_>],
) -> Result<()> {
    let mut arguments: Vec<&[u8]> = Vec::new();
    for operation in operations {
        if let Operation::Hold(start, end) = *operation {
            arguments.extend([b"HOLD", start, end]);
        }
    }
    if operations.contains(&Operation::Tracked) {
        arguments.push(b"TRACKED");
    }
    let arguments = Args::new(&arguments);
    let remaining = operation::parse(arguments)?;
    let mut pending = Pending::new(Phase::Applying(timestamp), UNUSED_PRIMARY, &remaining);
    pending.parts = state(ctx).part_indexes.take(id);
    log(ctx, id, pending, arguments)
}

/// Ends a transaction in this store, after it has been applied or aborted.
pub(crate) fn end_transaction(ctx: &mut Context<'_>, id: TransactionId) {
    if let Some(pending) = state(ctx).pending.0.remove(&id) {
        let had_row = ctx.delete_row(&id.with_prefix(PENDING));
        debug_assert_eq!(had_row, pending.phase != Phase::Marked);
    }
    release_locks(ctx, id, END_TRANSACTION);
}
