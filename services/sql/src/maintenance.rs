//! Background work, in slices. Deadlines drive it, so it continues after a restart or failover and
//! stops on an idle database.

use crate::layout::{DROPPED, SCRATCH, STAGED, TransactionId};
use crate::leases::expire_leases;
use crate::request::Request;
use crate::state::{load, state};
use crate::{REPLY_BYTES, apply, large_commit};
use store::{Args, Context, KeyRange, Result, Revision, Value};

/// Nobody waits for a dropped range, so its deletion is paced to leave the core to clients.
const DELETE_KEYS_MAX: usize = 256;
const DELETE_BYTES: usize = REPLY_BYTES;
const DELETE_INTERVAL_MS: u64 = 2;
const COMPACT_INTERVAL_MS: u64 = 1000;
/// How many abandoned parts are deleted at once.
const DISCARDED_PARTS_MAX: u64 = 64;
/// How many dropped ranges wait for compaction at the same time.
const AWAITED_DROPS_MAX: usize = 1024;

/// The discriminant is the deadline's ID on disk.
#[derive(Clone, Copy)]
pub(crate) enum Task {
    /// Applies a large commit.
    Apply = 0,
    /// Deletes dropped ranges and abandoned staged parts.
    Delete = 1,
    /// Discards history that no snapshot needs.
    Compact = 2,
}

impl Task {
    /// Does not postpone a task that is already scheduled.
    pub(crate) fn schedule(self, ctx: &mut Context<'_>) -> Result<()> {
        let id = [self as u8];
        if ctx.deadline(&id).is_some() {
            return Ok(());
        }
        let delay_ms = match self {
            Task::Apply => 0,
            Task::Delete => DELETE_INTERVAL_MS,
            Task::Compact => COMPACT_INTERVAL_MS,
        };
        ctx.set_deadline(&id, ctx.now() + delay_ms)
    }
}

/// Runs the task of a deadline, which schedules itself again if it has more to do.
pub(crate) fn run(ctx: &mut Context<'_>, id: &[u8]) -> Result<()> {
    load(ctx)?;
    if id == [Task::Apply as u8] {
        apply::apply_next_part(ctx)
    } else if id == [Task::Delete as u8] {
        delete_slice(ctx)
    } else {
        compact(ctx)
    }
}

fn delete_slice(ctx: &mut Context<'_>) -> Result<()> {
    Task::Compact.schedule(ctx)?;
    // A large commit may still write to a range that it drops. `compact` restarts this task.
    let has_large_commit = !large_commit::applying(ctx).is_empty();
    if has_large_commit || state(ctx).pending.applying().next().is_some() {
        return Ok(());
    }
    if let Some(key) = abandoned_part(ctx) {
        Task::Delete.schedule(ctx)?;
        delete_parts_from(ctx, &key);
        return Ok(());
    }

    let Some((row_key, end)) = ctx.rows(&KeyRange::prefix(DROPPED)).next() else {
        return Ok(());
    };
    let row_key = row_key.to_vec();
    let end = end.to_vec();
    if drop_revision(ctx, &row_key)? <= ctx.compacted() {
        return discard_slice(ctx, &row_key, &end);
    }
    // Deleting a key moves it to the history, whose memory gives way to new data at once. That is
    // not worth reading it from the disk. `compact` restarts this task.
    if ctx.has_cold_keys() {
        return Ok(());
    }
    delete_keys(ctx, &row_key, end)
}

/// The key of a part ends with its index.
fn delete_parts_from(ctx: &mut Context<'_>, key: &[u8]) {
    match key.split_last_chunk() {
        Some((prefix, index)) => {
            let last_index = u64::from_be_bytes(*index).saturating_add(DISCARDED_PARTS_MAX - 1);
            ctx.discard_rows(key, &[prefix, &last_index.to_be_bytes()].concat());
        }
        None => _ = ctx.delete_row(key),
    }
}

/// If the range has no revision yet, it and the following ones get a new one. No large commit may
/// be in progress, because snapshots would not see its drops.
fn drop_revision(ctx: &mut Context<'_>, row_key: &[u8]) -> Result<Revision> {
    if let Some(revision) = state(ctx).leases.drops.get(row_key) {
        return Ok(*revision);
    }
    // The drop itself need not have made a revision that separates the snapshots.
    ctx.put(SCRATCH, b"", 0)?;
    ctx.delete(SCRATCH);
    let revision = ctx.revision();
    let rows = ctx.rows(&KeyRange::prefix(DROPPED)).take(AWAITED_DROPS_MAX);
    for key in Vec::from_iter(rows.map(|(key, _)| key.to_vec())) {
        state(ctx).leases.drops.entry(key).or_insert(revision);
    }
    Ok(revision)
}

/// Removes the first leaves of a range that no snapshot can read.
fn discard_slice(ctx: &mut Context<'_>, row_key: &[u8], end: &[u8]) -> Result<()> {
    let start = &row_key[DROPPED.len()..];
    let mut slice_end = ctx.end_of_slice(start, end);
    let rest_key = [DROPPED, &slice_end].concat();
    // The rest starts at a leaf, so that the next slice does not read the preceding table's.
    if *slice_end < *end {
        match ctx.row(&rest_key) {
            None => {
                ctx.put_row(&rest_key, end)?;
                let revision = state(ctx).leases.drops[row_key];
                state(ctx).leases.drops.insert(rest_key, revision);
            }
            // Another dropped range starts there. Only a faulty client makes them overlap.
            Some(_) => slice_end = end.to_vec(),
        }
    }
    end_drop(ctx, row_key);
    Task::Delete.schedule(ctx)?;
    ctx.discard(start, &slice_end);
    Ok(())
}

fn end_drop(ctx: &mut Context<'_>, row_key: &[u8]) {
    ctx.delete_row(row_key);
    state(ctx).leases.drops.remove(row_key);
}

/// Deletes the first keys of a range, and keeps them for older snapshots.
fn delete_keys(ctx: &mut Context<'_>, row_key: &[u8], end: Vec<u8>) -> Result<()> {
    let dropped = KeyRange {
        start: row_key[DROPPED.len()..].to_vec(),
        end: Some(end),
    };
    let mut keys = Vec::new();
    let mut bytes = 0;
    for entry in ctx.range(&dropped).take(DELETE_KEYS_MAX) {
        if bytes >= DELETE_BYTES {
            break;
        }
        bytes += entry.key.len() + entry.value.len();
        keys.push(entry.key.to_vec());
    }
    if keys.is_empty() {
        end_drop(ctx, row_key);
    }
    for key in &keys {
        ctx.delete(key);
    }
    Task::Delete.schedule(ctx)
}

/// The key of the first staged part, if its transaction can no longer commit.
fn abandoned_part(ctx: &mut Context<'_>) -> Option<Vec<u8>> {
    let (key, _) = ctx.rows(&KeyRange::prefix(STAGED)).next()?;
    let key = key.to_vec();
    if let Some(id) = TransactionId::decode(&key[STAGED.len()..]) {
        // A transaction that was prepared under an earlier leader is not in the lock table.
        let state = state(ctx);
        if state.locks.contains(id) || state.pending.contains(id) {
            return None;
        }
    }
    Some(key)
}

fn compact(ctx: &mut Context<'_>) -> Result<()> {
    expire_leases(ctx);
    let now = ctx.now();
    let latest = ctx.revision();
    let applying = large_commit::applying(ctx);
    let oldest_snapshot = state(ctx).leases.oldest_snapshot(now, latest);
    let horizon = state(ctx).applied.oldest_needed(&applying, oldest_snapshot);
    // New snapshots read the ranges of a large commit at its base.
    assert!(applying.iter().all(|large| horizon <= large.base()));
    if horizon > ctx.compacted() {
        ctx.compact(horizon)?;
    }

    // The store may have compacted further by itself, to stay within its budget.
    let compacted = ctx.compacted();
    let state = state(ctx);
    state.applied.forget_through(compacted);
    state.moves.forget_through(compacted);
    state.timeline.forget_through(compacted);

    let has_rows = |prefix| ctx.rows(&KeyRange::prefix(prefix)).next().is_some();
    if has_rows(STAGED) || has_rows(DROPPED) {
        Task::Delete.schedule(ctx)?;
    }
    if ctx.compacted() < ctx.revision() {
        Task::Compact.schedule(ctx)?;
    }
    Ok(())
}

/// `SQL.DESTROY`.
pub(crate) fn destroy(ctx: &mut Context<'_>, args: &mut Args<'_>) -> Result<Value> {
    let mut request = Request::parse(ctx, args)?;
    ctx.destroy();
    request.awaits_wal = true;
    request.reply(ctx, Value::Null)
}

#[cfg(test)]
mod tests {
    use crate::SERVICE;
    use crate::leases::LEASE_MS;
    use crate::tests::{line, result};
    use std::sync::Arc;
    use store::spill::{Spill, Sweep};
    use store::testing::MemorySpill;
    use store::{Attempt, Outcome, Stores};

    /// A leader whose leaves are on disk, and a follower whose leaves are in memory.
    struct Group {
        leader: Stores,
        follower: Stores,
        log: Arc<MemorySpill>,
        now: u64,
    }

    impl Group {
        fn run(&mut self, snapshot: u64, request: &str) -> String {
            let line = line(1, snapshot, request);
            let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
            let mut commands = SERVICE.commands.iter();
            let command = commands.find(|own| own.name.as_bytes() == args[0]).unwrap();
            let attempt = Attempt::default();
            let outcome = self
                .leader
                .execute(&SERVICE, command, 0, &args[1..], self.now, &attempt);
            self.replicate();
            match outcome {
                Ok(Outcome::Reply(reply)) => result(&reply.to_string()),
                Ok(Outcome::Wait(..)) => unreachable!(),
                Err(error) => error.code.to_owned(),
            }
        }

        fn advance(&mut self, ms: u64) {
            let end = self.now + ms;
            while let Some(due) = self.leader.due().filter(|due| *due <= end) {
                self.now = self.now.max(due);
                self.leader.maintain(self.now);
                self.replicate();
            }
            self.now = end;
        }

        fn replicate(&mut self) {
            for (id, effects) in self.leader.effects() {
                self.follower.replay(id, effects).unwrap();
            }
            assert_eq!(self.leader.digest(|_| true), self.follower.digest(|_| true));
        }

        fn spill(&mut self) {
            let log: Arc<dyn Spill> = self.log.clone();
            assert!(self.leader.sweep(&mut Sweep {
                log: &log,
                spills_all: false,
                bytes: usize::MAX,
                visits: usize::MAX,
                candidate_bytes: 0,
                is_refused: false,
            }));
        }
    }

    #[test]
    fn a_cold_range_is_dropped_unread_once_no_snapshot_needs_it() {
        const ROWS: u64 = 600;
        let mut group = Group {
            leader: Stores::new(&[SERVICE]),
            follower: Stores::new(&[SERVICE]),
            log: Arc::default(),
            now: 1,
        };
        let value = "x".repeat(3000);
        group.run(0, "commit BLOCK 0 0 0 PUT a 1 PUT z 2");
        for number in 0..ROWS {
            group.run(0, &format!("commit BLOCK 0 0 0 PUT m{number:03} {value}"));
        }
        group.advance(2 * LEASE_MS);
        // The first lap only notes that the leaves were not used since.
        group.spill();
        group.spill();
        assert!(group.log.entries() >= ROWS as usize);

        let snapshot = 2 + ROWS;
        group.run(0, "commit BLOCK 0 0 0 DROP m n");
        for _ in 0..6 {
            group.run(0, &format!("renew {snapshot}"));
            group.advance(LEASE_MS / 2);
        }
        assert_eq!(group.run(snapshot, "get 0 m300"), format!("[{value}]"));

        let reads = group.log.reads();
        group.advance(2 * LEASE_MS);
        assert!(group.log.reads() - reads <= 2);
        assert_eq!(group.log.entries(), 0);
        assert_eq!(group.run(snapshot, "get 0 m300"), "COMPACTED");
        assert_eq!(
            group.run(0, "get 0 a m000 m300 m599 z"),
            "[1 nil nil nil 2]"
        );
        assert_eq!(group.leader.due(), None);
    }
}
