//! The commits of a distributed database that a store has not applied in full. A read that overlaps
//! one must wait for it.

use crate::commit::{self, Operation};
use crate::layout::{CATALOG, DECISIONS, HIGHEST, PENDING, TransactionId, number, pack, unpack};
use crate::ledger::{self, Counts};
use crate::maintenance::Task;
use crate::state::{release_locks, state};
use crate::timeline::Timestamp;
use std::collections::BTreeMap;
use store::{Args, Context, FeatureLevel, KeyRange, Result, Store};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Prepared in the primary's memory.
    Marked,
    /// Prepared in a row, and in doubt.
    Logged,
    /// Committed, with staged parts left to apply.
    Applying(Timestamp),
}

pub(crate) struct Pending {
    pub(crate) phase: Phase,
    pub(crate) primary: u64,
    /// See [`Operation::Counted`].
    pub(crate) is_counted: bool,
    /// Its timestamp is above this one.
    pub(crate) after: Timestamp,
    /// Zero if it was prepared under an earlier leader.
    pub(crate) since_ms: u64,
    /// The starts and ends of what it writes, sorted and disjoint.
    ranges: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Pending {
    pub(crate) fn new(phase: Phase, primary: u64, operations: &[Operation<'_>]) -> Pending {
        let point = |key: &[u8]| Some((key.to_vec(), [key, &[0]].concat()));
        let mut ranges =
            Vec::from_iter(operations.iter().filter_map(|operation| match *operation {
                Operation::Put(key, _) | Operation::Delete(key) => point(key),
                Operation::ChangeCatalog => point(CATALOG),
                Operation::Hold(start, end) => Some((start.to_vec(), end.to_vec())),
                _ => None,
            }));
        ranges.sort_unstable();
        ranges.dedup_by(|next, kept| {
            let touches = next.0 <= kept.1;
            if touches && next.1 > kept.1 {
                std::mem::swap(&mut kept.1, &mut next.1);
            }
            touches
        });
        let after = if let Phase::Applying(timestamp) = phase {
            timestamp - 1
        } else {
            0
        };
        Pending {
            phase,
            primary,
            is_counted: operations.contains(&Operation::Counted),
            after,
            since_ms: 0,
            ranges,
        }
    }

    /// Whether it writes a key from `start` up to `end`, or without an end, `start` itself.
    pub(crate) fn overlaps(&self, start: &[u8], end: Option<&[u8]>) -> bool {
        let next = self.ranges.get(
            self.ranges
                .partition_point(|(_, own_end)| **own_end <= *start),
        );
        next.is_some_and(|(own_start, _)| {
            end.map_or(**own_start <= *start, |end| **own_start < *end)
        })
    }
}

/// A row's timestamp or zero, its primary, and the arguments of its operations.
fn decode(row: &[u8]) -> (Timestamp, u64, Vec<&[u8]>) {
    let mut fields = unpack(row);
    (
        fields.next().map_or(0, number),
        fields.next().map_or(0, number),
        fields.collect(),
    )
}

pub(crate) fn log(
    ctx: &mut Context<'_>,
    id: TransactionId,
    timestamp: Timestamp,
    primary: u64,
    mut operations: Args<'_>,
) -> Result<()> {
    let mut row = Vec::new();
    [timestamp, primary]
        .iter()
        .for_each(|number| pack(&mut row, &number.to_be_bytes()));
    while !operations.is_empty() {
        pack(&mut row, operations.bytes("operation")?);
    }
    ctx.put_row(&id.after(PENDING), &row)
}

pub(crate) fn load(store: &Store) -> Result<BTreeMap<TransactionId, Pending>> {
    let mut all = BTreeMap::new();
    for (key, row) in store.rows(&KeyRange::prefix(PENDING)) {
        let (timestamp, primary, operations) = decode(row);
        let operations = commit::parse(&mut Args::new(&operations), FeatureLevel::LATEST)?;
        let phase = if timestamp == 0 {
            Phase::Logged
        } else {
            Phase::Applying(timestamp)
        };
        all.extend(
            TransactionId::decode(&key[PENDING.len()..])
                .map(|id| (id, Pending::new(phase, primary, &operations))),
        );
    }
    Ok(all)
}

/// Commits a transaction that is [`Phase::Logged`].
pub(crate) fn commit_logged(
    ctx: &mut Context<'_>,
    id: TransactionId,
    timestamp: Timestamp,
) -> Result<()> {
    let row = ctx.row(&id.after(PENDING)).unwrap_or_default().to_vec();
    let (_, primary, arguments) = decode(&row);
    let operations = commit::parse(&mut Args::new(&arguments), FeatureLevel::LATEST)?;
    let is_primary = ctx.row(&id.after(DECISIONS)).is_some();
    if operations.contains(&Operation::Counted) && !is_primary {
        ledger::add(ctx, primary, Counts::ONE_APPLIED)?;
    }
    commit(ctx, id, timestamp, &operations)
}

/// Applies the operations now, and any staged parts in the background. Those lie within the
/// operations' `HOLD` ranges.
pub(crate) fn commit(
    ctx: &mut Context<'_>,
    id: TransactionId,
    timestamp: Timestamp,
    operations: &[Operation<'_>],
) -> Result<()> {
    commit::record_moves(ctx, operations);
    apply(ctx, timestamp, operations)?;
    // A row may have gone to another store while its key stays in use.
    if !operations.contains(&Operation::Tracked) {
        let revision = ctx.revision();
        state(ctx).moves.forget_through(revision);
    }
    let mut rest: Vec<&[u8]> = Vec::new();
    for operation in operations {
        if let Operation::Hold(start, end) = operation {
            rest.extend([b"HOLD", *start, *end]);
        }
    }
    if rest.is_empty() {
        remove(ctx, id);
        return Ok(());
    }
    rest.extend(
        operations
            .contains(&Operation::Tracked)
            .then_some(&b"TRACKED"[..]),
    );
    log(ctx, id, timestamp, 0, Args::new(&rest))?;
    let pending = Pending::new(
        Phase::Applying(timestamp),
        0,
        &commit::parse(&mut Args::new(&rest), FeatureLevel::LATEST)?,
    );
    state(ctx).pending.insert(id, pending);
    Task::Apply.schedule(ctx)
}

/// Applies a staged part of the commit that has the fewest left.
pub(crate) fn apply_staged(ctx: &mut Context<'_>) -> Result<()> {
    let applying = state(ctx).pending.iter().filter_map(|(id, own)| {
        if let Phase::Applying(at) = own.phase {
            Some((*id, at))
        } else {
            None
        }
    });
    let shortest = Vec::from_iter(applying)
        .into_iter()
        .min_by_key(|(id, _)| ctx.rows(&id.parts()).len());
    let Some((id, timestamp)) = shortest else {
        return Ok(());
    };
    if !commit::take_part(ctx, id, |ctx, operations| apply(ctx, timestamp, operations))? {
        if ctx
            .row(&id.after(PENDING))
            .is_some_and(|row| !row.ends_with(b"TRACKED"))
        {
            let revision = ctx.revision();
            state(ctx).moves.forget_through(revision);
        }
        remove(ctx, id);
    }
    Task::Apply.schedule(ctx)
}

/// Ends a transaction in this store.
pub(crate) fn remove(ctx: &mut Context<'_>, id: TransactionId) {
    if state(ctx).pending.remove(&id).is_some() {
        ctx.delete_row(&id.after(PENDING));
        ctx.wake_waiters();
    }
    release_locks(ctx, id, 0);
}

fn apply(ctx: &mut Context<'_>, timestamp: Timestamp, operations: &[Operation<'_>]) -> Result<()> {
    let revision = ctx.next_revision();
    commit::apply(ctx, operations, &timestamp.to_be_bytes())?;
    if ctx.revision() == revision {
        if timestamp > state(ctx).timeline.highest() {
            ctx.put_row(HIGHEST, &timestamp.to_be_bytes())?;
        }
        state(ctx).timeline.push(revision, timestamp);
    }
    state(ctx).timeline.observe(timestamp);
    Ok(())
}
