//! Deletes this core's items that have a tag, or makes them stale, a slice at a time.

use crate::runtime::core::Core;
use crate::tags::{Cursor, Invalidation, Progress, Step};
use netio::Kernel;
use shards::{Deadline, PartitionId};

/// The work of one slice, in lookups of a tag. It takes about 200 microseconds.
const SLICE_LOOKUPS: usize = 2048;
/// Deleting an item takes about as long as this many lookups.
const LOOKUPS_PER_ITEM: usize = 8;

impl<K: Kernel> Core<K> {
    /// Runs this core's next slice. The response waits for the commit of all earlier writes, since
    /// a failover could otherwise bring back an item that another client has just deleted.
    pub(crate) fn invalidate_step(&mut self, step: &Step) -> Option<Progress> {
        let is_writable = self.member.is_leading()
            && !self.is_read_only()
            && !self.executor.journal.refuses_all();
        if !is_writable {
            return None;
        }
        let invalidation = &*step.invalidation;
        let partitions = self.placement.partitions_of(self.id);
        let mut cursor = step.cursor_of(self.id).unwrap_or_else(|| {
            let shard = &mut self.executor.shard;
            shard.invalidate_fills(invalidation.db, &invalidation.tags);
            Cursor::at(partitions.start, shard.tagged_arrivals())
        });
        let mut progress = Progress::of(self.id, cursor);
        let mut budget = if self.may_write_stores() {
            SLICE_LOOKUPS
        } else {
            0
        };
        while cursor.arrival < self.executor.shard.tagged_arrivals() && budget > 0 {
            self.revisit_arrival(invalidation, &mut cursor, &mut budget, &mut progress)?;
        }
        while cursor.partition < partitions.end && budget > 0 {
            let partition = PartitionId(cursor.partition);
            let is_served = self.may_invalidate_in(partition);
            let has_more = cursor.tag < invalidation.tags.len()
                && self.executor.shard.has_tags_in(invalidation.db, partition);
            if is_served && has_more {
                self.invalidate_some(invalidation, &mut cursor, &mut budget, &mut progress);
            } else {
                progress.covered.extend(is_served.then_some(partition));
                cursor = Cursor::at(cursor.partition + 1, cursor.arrival);
            }
        }
        progress.next = cursor;
        progress.has_work_left = cursor.partition < partitions.end
            || cursor.arrival < self.executor.shard.tagged_arrivals();
        self.executor.depend_on_all();
        Some(progress)
    }

    /// A write to a partition that is about to move could be left behind.
    fn may_invalidate_in(&self, partition: PartitionId) -> bool {
        !self.shared.groups.is_sharded() || self.moves.serves_partition(partition)
    }

    /// Handles the cursor's arrival, and advances it. `None` if the item is moving between groups.
    fn revisit_arrival(
        &mut self,
        invalidation: &Invalidation,
        cursor: &mut Cursor,
        budget: &mut usize,
        progress: &mut Progress,
    ) -> Option<()> {
        let now = self.now_ms();
        let shard = &self.executor.shard;
        let Some(place) = shard.tagged_arrival(cursor.arrival) else {
            let first = self.placement.partitions_of(self.id).start;
            *cursor = Cursor::at(first, shard.tagged_arrivals());
            return Some(());
        };
        let keys = match place.db == invalidation.db {
            true => shard.tagged_keys_at(place, &invalidation.tags, now),
            false => Vec::new(),
        };
        if !keys.is_empty() && !self.may_invalidate_in(place.partition) {
            return None;
        }
        if self.invalidate_keys(invalidation, &keys, progress) {
            cursor.arrival += 1;
            *budget = budget.saturating_sub(1 + keys.len() * LOOKUPS_PER_ITEM);
        } else {
            *budget = 0;
        }
        Some(())
    }

    /// Handles items of the cursor's tag in its partition, and advances it.
    fn invalidate_some(
        &mut self,
        invalidation: &Invalidation,
        cursor: &mut Cursor,
        budget: &mut usize,
        progress: &mut Progress,
    ) {
        let db = invalidation.db;
        let now = self.now_ms();
        let found = self.executor.shard.tagged_keys(
            (db, PartitionId(cursor.partition)),
            (invalidation.tags[cursor.tag], cursor.key_hash),
            budget.div_ceil(LOOKUPS_PER_ITEM),
            now,
        );
        if !self.invalidate_keys(invalidation, &found.keys, progress) {
            *budget = 0;
            return;
        }
        *budget = budget.saturating_sub(1 + found.visited * LOOKUPS_PER_ITEM);
        cursor.key_hash = found.next.unwrap_or(0);
        cursor.tag += usize::from(found.next.is_none());
    }

    /// Does nothing and returns `false` if a key is locked. The next slice then tries again.
    fn invalidate_keys(
        &mut self,
        invalidation: &Invalidation,
        keys: &[Box<[u8]>],
        progress: &mut Progress,
    ) -> bool {
        let holds = &self.executor.holds;
        if keys.iter().any(|key| holds.is_held(invalidation.db, key)) {
            return false;
        }
        let now = self.now_ms();
        for key in keys {
            progress.items += u64::from(self.invalidate_item(invalidation, key, now));
        }
        // Only now, because a blocked client that is served may change the other keys.
        self.run_key_hooks();
        true
    }

    /// Returns whether the item has changed.
    fn invalidate_item(&mut self, invalidation: &Invalidation, key: &[u8], now: u64) -> bool {
        let db = invalidation.db;
        let executor = &mut self.executor;
        let shard = &executor.shard;
        let hashed = shard.key(key);
        let stale_until = invalidation.stale_ms.map(|ms| Deadline(now + ms));
        // An item on disk is deleted instead, since reading it would hold up the core.
        let stale = stale_until.and_then(|at| Some((at, shard.stale_prefix(db, &hashed, now)?)));
        let Some((stale_until, prefix)) = stale else {
            executor.run_internal(db, &[b"DEL", key], now);
            return true;
        };
        let was_fresh = shard.item_prefix(db, &hashed, now) != Some(&prefix[..]);
        let deadline = shard
            .peek_metadata(db, &hashed, now)
            .and_then(|found| found.deadline);
        // Even a stale item is written, which ends the lease of its refill.
        executor.run_internal(db, &[b"CACHE.ANNOTATE", key, &prefix], now);
        if deadline.is_none_or(|deadline| deadline > stale_until) {
            executor.set_expiry(db, key, stale_until, now);
        }
        was_fresh
    }
}
