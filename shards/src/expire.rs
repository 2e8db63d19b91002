//! Key expiry: the timer wheel's entries, and the periodic tick.
//!
//! Every *armed* record has exactly one wheel entry, its handle, and entries cannot be cancelled.
//! Extending a TTL therefore changes only the record, and the entry is rescheduled when it fires.
//! Deleting an armed record leaves a *dead* slot until a new record takes it over, its entry fires
//! or a sweep finds it. A sweep starts when dead slots exceed an eighth of the wheel's entries.
//!
//! A hash with field TTLs is armed for the earliest expiry time of the key or any field.

mod dead;

pub(crate) use dead::DeadSlots;

use crate::evict::Victims;
use crate::key::{Db, Key, PartitionId};
use crate::shard::Shard;
use crate::storage::heap::Handle;
use crate::storage::record::{self, Deadline, Record};
use crate::storage::table::Place;
use crate::wheel::{BATCH, Batch};

/// The number and size of dead slots that are tolerated without a sweep.
const DEAD_COUNT_SLACK: usize = 4096;
const DEAD_BYTES_SLACK: usize = 1 << 20;

/// The TTL of an expired key that is revived for a write, unless the write sets another.
const REVIVED_MS: u64 = 1000;

/// A hash field that has expired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ExpiredField<'a> {
    /// The database of its hash.
    pub db: Db,
    /// The key of its hash.
    pub key: &'a [u8],
    /// The field's name.
    pub name: &'a [u8],
}

impl Shard {
    /// Sets whether expired keys are hidden instead of removed, because a primary decides when to
    /// delete or extend them. An expiry time in the past then removes nothing either.
    pub fn keep_expired(&mut self, on: bool) {
        self.keeps_expired = on;
    }

    /// See [`Shard::keep_expired`].
    #[inline]
    pub fn keeps_expired(&self) -> bool {
        self.keeps_expired
    }

    /// Keeps read commands from changing any value, as a follower requires. Implies
    /// [`Shard::keep_expired`].
    pub fn set_passive(&mut self, on: bool) {
        (self.is_passive, self.keeps_expired) = (on, on);
    }

    /// Whether setting this expiry time deletes the key immediately.
    pub(crate) fn ends_at_once(&self, deadline: Deadline, now: u64) -> bool {
        deadline.0 <= now && !self.keeps_expired
    }

    /// Briefly makes an expired but retained key visible again, because the primary is about to
    /// modify it. Returns whether it had expired.
    pub fn revive(&mut self, db: Db, key: &Key<'_>, now: u64) -> bool {
        let Some((_, handle)) = self.locate(db, key) else {
            return false;
        };
        let record = self.raw_record(handle);
        if !record.is_over(now) {
            return false;
        }
        let last_field = record.field_ends().and_then(|ends| ends.last);
        let [key_end, last_field] =
            [record.deadline(), last_field].map(|end| end.filter(|end| end.0 <= now));
        let extended = Some(Deadline(now + REVIVED_MS));
        // A time at which neither the key nor any of its fields had expired.
        let before =
            self.changes_hash_at(db, key, key_end.map_or(now, |end| end.0.saturating_sub(1)));
        let mut revived = key_end.is_some() && self.set_deadline(db, key, extended, before);
        // A hash whose fields are all overdue needs one live field, or RENAME, COPY and PEXPIREAT
        // would not find it.
        if last_field.is_some()
            && let Ok(Some(view)) = self.peek_view(db, key, crate::Kind::Hash, before)
        {
            let mut name = None;
            view.visit_fields(&mut |field| {
                if name.is_none() && field.deadline == last_field {
                    name = Some(field.name.to_vec());
                }
            });
            if let Some(name) = name
                && let Ok(mut editor) = self.edit_fields(db, *key, before)
            {
                editor.set_deadline(&name, extended);
                editor.close();
                revived = true;
            }
        }
        revived
    }

    /// Like [`Shard::revive`], for those of `names` that are overdue fields of a hash. Returns
    /// whether there were any.
    pub fn revive_fields<'n>(
        &mut self,
        db: Db,
        key: &Key<'_>,
        names: impl Iterator<Item = &'n [u8]>,
        now: u64,
    ) -> bool {
        if self.changes_hash_at(db, key, now) == now {
            return false;
        }
        let Ok(mut editor) = self.edit_fields(db, *key, now) else {
            return false;
        };
        let mut revived = false;
        for name in names {
            if editor.get(name).is_some_and(|field| field.is_over(now)) {
                editor.set_deadline(name, Some(Deadline(now + REVIVED_MS)));
                revived = true;
            }
        }
        editor.close();
        revived
    }

    /// Removes what has expired by `now` and continues deferred work, processing at most about
    /// `budget` records. Returns the number still overdue.
    pub fn tick(&mut self, now: u64, budget: usize) -> usize {
        let mut left = budget;
        if !self.keeps_expired {
            left = self.expire_due(now, budget);
        }
        if left > 0 {
            left = left.saturating_sub(self.free_pending_larges(left));
            left = left.saturating_sub(self.free_pending_dbs(left));
        }
        if self.wheel.is_sweeping() {
            self.sweep(left);
        }
        self.evict_in_background(now);
        if self.keeps_expired {
            0
        } else {
            self.wheel.due_len()
        }
    }

    /// Removes every key and field of a partition that has expired by `now`, so that the clock may
    /// go back afterwards. It scans the whole partition.
    #[doc(hidden)]
    pub fn expire_partition(&mut self, partition: PartitionId, now: u64) {
        for db in (0..self.db_count()).map(Db) {
            let mut due = Vec::new();
            if let Some(table) = self.dbs[usize::from(db.0)].table(partition) {
                table.visit(&mut |entry| {
                    let record = self.raw_record(entry.handle);
                    due.extend(
                        record
                            .first_expiry()
                            .filter(|at| at.0 <= now)
                            .map(|_| record.key().to_vec()),
                    );
                });
            }
            for key in due {
                match self.locate(db, &self.key(&key)) {
                    Some((place, handle)) if self.raw_record(handle).is_over(now) => {
                        self.expire_at(db, partition, place, handle)
                    }
                    Some(found) => _ = self.expire_fields(db, partition, found, usize::MAX, now),
                    None => {}
                }
            }
        }
        self.rewind_expiry();
    }

    /// Lets [`Shard::tick`] continue from an earlier time than it has seen.
    #[doc(hidden)]
    pub fn rewind_expiry(&mut self) {
        self.wheel.rewind();
    }

    /// Returns the remaining budget.
    fn expire_due(&mut self, now: u64, budget: usize) -> usize {
        self.wheel.advance(now);
        if self.wheel.due_len() + self.wheel.opening_len() == 0 {
            self.wheel.refresh_next_at();
            return budget;
        }
        let mut left = budget;
        let mut batch = Batch::EMPTY;
        while left > 0 && self.wheel.take_due(&mut batch, left) {
            left = left.saturating_sub(self.fire(&batch, left, now));
        }
        while left > 0 && self.wheel.take_opening(&mut batch, left) {
            left -= batch.ids().len();
            self.reschedule(&batch);
        }
        // Entries that were cascaded late may already be due.
        while left > 0 && self.wheel.take_due(&mut batch, left) {
            left = left.saturating_sub(self.fire(&batch, left, now));
        }
        self.wheel.refresh_next_at();
        left
    }

    /// The earliest time at which [`Shard::tick`] has work; it may be early, but never late. In the
    /// past if deferred work is pending.
    pub fn next_deadline(&self) -> Option<Deadline> {
        if self.has_deferred_work() {
            Some(Deadline(0))
        } else {
            self.next_expiry().map(Deadline)
        }
    }

    #[inline]
    fn has_deferred_work(&self) -> bool {
        !self.pending_free.is_empty()
            || self.larges.has_pending_free()
            || self.wheel.is_sweeping()
            || self.pace.is_behind()
    }

    /// A cheaper [`Shard::next_deadline`], in Unix milliseconds, which may be earlier still.
    #[doc(hidden)]
    #[inline]
    pub fn next_work_ms(&self) -> u64 {
        match self.has_deferred_work() {
            true => 0,
            false if self.keeps_expired => u64::MAX,
            false => self.wheel.next_at_min(),
        }
    }

    /// A lower bound on the expiry times of the keys and fields that active expiry has yet to
    /// remove.
    pub fn next_expiry(&self) -> Option<u64> {
        if self.keeps_expired || self.wheel.is_empty() {
            None
        } else {
            self.wheel.next_at()
        }
    }

    /// The earliest expiry time of a key or any of its fields, even if that time has passed.
    pub fn first_expiry(&self, db: Db, key: &Key<'_>) -> Option<u64> {
        let (_, handle) = self.locate(db, key)?;
        self.raw_record(handle).first_expiry().map(|at| at.0)
    }

    /// The number of records that deferred work has yet to process, such as those of flushed
    /// databases and cascading wheel entries.
    pub fn backlog(&self) -> usize {
        self.wheel.due_len()
            + self.wheel.opening_len()
            + self.larges.pending_free_len()
            + self
                .pending_free
                .iter()
                .map(|keyspace| keyspace.len())
                .sum::<usize>()
    }

    /// Sets whether expired keys are buffered for [`Shard::drain_expired`]. If enabled, the caller
    /// must drain after every command, which adds at most one entry per key, and after every
    /// [`Shard::tick`], which adds at most its budget.
    ///
    /// This also covers hash fields; see [`Shard::drain_expired_fields`]. A command adds at most
    /// the fields of one packed hash, plus those that it names.
    pub fn note_expired(&mut self, noted: bool) {
        self.expired = Victims::noted(noted);
        self.expired_fields = Victims::noted(noted);
    }

    /// Reports each expired key once, in order, for replicas that do not expire keys themselves.
    /// The expiry precedes any change that the command made to the key.
    #[inline]
    pub fn drain_expired(&mut self, take: &mut dyn FnMut(Db, &[u8])) {
        self.expired.drain(take);
    }

    /// Reports each expired hash field once, in order. Fields that expired together with their hash
    /// are reported as one key instead.
    #[inline]
    pub fn drain_expired_fields(&mut self, take: &mut dyn FnMut(ExpiredField<'_>)) {
        let mut key: Option<Vec<u8>> = None;
        self.expired_fields
            .drain(&mut |db, bytes| match key.take() {
                None => key = Some(bytes.to_vec()),
                Some(key) => take(ExpiredField {
                    db,
                    key: &key,
                    name: bytes,
                }),
            });
    }

    /// Records that a field has expired.
    pub(crate) fn note_expired_field(&mut self, db: Db, key: &[u8], field: &[u8]) {
        self.counts.expired_fields += 1;
        self.expired_fields.note(db, key);
        self.expired_fields.note(db, field);
    }

    /// Adds a record with an expiry time to the wheel, unless it is already armed.
    #[inline]
    pub(crate) fn arm(&mut self, handle: Handle, now: u64) {
        let record = self.raw_record(handle);
        if !record.is_armed()
            && let Some(deadline) = record.first_expiry()
        {
            self.arm_at(handle, deadline, now);
        }
    }

    /// Adds an unarmed record to the wheel.
    pub(crate) fn arm_at(&mut self, handle: Handle, deadline: Deadline, now: u64) {
        if self.wheel.is_empty() {
            self.wheel.advance(now);
        }
        self.wheel.insert(handle.bits(), deadline.0);
        record::set_armed(self.heap.head_mut(handle), true);
    }

    /// Frees a record that is no longer in any table. If it is armed, its slot becomes dead.
    #[inline]
    pub(crate) fn release(&mut self, handle: Handle) {
        if !self.raw_record(handle).is_armed() {
            return self.heap.free(handle);
        }
        let first_expiry = self.raw_record(handle).first_expiry();
        self.dead.add(&mut self.heap, handle, first_expiry);
        if self.dead.count > DEAD_COUNT_SLACK + self.wheel.len() / 8
            || self.dead.bytes > DEAD_BYTES_SLACK + self.heap.bytes_records() / 16
        {
            self.wheel.start_sweep();
        }
    }

    /// Removes an expired record.
    pub(crate) fn expire_at(
        &mut self,
        db: Db,
        partition: PartitionId,
        place: Place,
        handle: Handle,
    ) {
        self.counts.expired += 1;
        let record = Record::trusted(self.heap.bytes(handle));
        self.expired.note(db, record.key());
        if self.touches_noted {
            self.touched
                .note(db, record.key(), Some(Shard::fate_of(record)));
        }
        self.remove_at(db, partition, place, handle);
    }

    /// Removes a key if it has expired, unless [`Shard::keep_expired`] is on.
    pub(crate) fn expire_if_over(&mut self, db: Db, key: &Key<'_>, now: u64) {
        if let Some((place, handle)) = self.locate(db, key)
            && self.raw_record(handle).is_over(now)
            && !self.keeps_expired
        {
            self.expire_at(db, key.partition(), place, handle);
        }
    }

    /// Processes due wheel entries: removes expired records and about `budget` expired fields at
    /// most, and reschedules the rest. Returns the number of records and fields processed.
    fn fire(&mut self, batch: &Batch, budget: usize, now: u64) -> usize {
        self.prefetch_records(batch);
        // Two passes, so that all buckets are prefetched before the first is read.
        let mut expired = [None; BATCH];
        for (index, &id) in batch.ids().iter().enumerate() {
            let handle = handle_of(id);
            if !self.disarm(handle) {
                continue;
            }
            if self
                .raw_record(handle)
                .first_expiry()
                .is_none_or(|at| at.0 > now)
            {
                self.schedule(handle);
                continue;
            }
            let key = self.key(self.raw_record(handle).key());
            let (hash, partition) = (key.hash, key.partition());
            for keyspace in self.dbs.iter().filter(|keyspace| keyspace.len() > 0) {
                if let Some(table) = keyspace.table(partition) {
                    table.prefetch(hash);
                }
            }
            expired[index] = Some((hash, partition));
        }
        let mut touched = batch.ids().len();
        for (index, &id) in batch.ids().iter().enumerate() {
            if let Some((hash, partition)) = expired[index] {
                touched += self.expire(
                    handle_of(id),
                    hash,
                    partition,
                    budget.saturating_sub(touched).max(1),
                    now,
                );
            }
        }
        touched
    }

    /// Removes a disarmed record if it has expired, or else its expired fields. Returns the number
    /// of fields processed.
    fn expire(
        &mut self,
        handle: Handle,
        hash: u32,
        partition: PartitionId,
        budget: usize,
        now: u64,
    ) -> usize {
        // A record does not store its database. The tables reveal it without another memory access.
        let found = self
            .dbs
            .iter()
            .enumerate()
            .filter(|(_, keyspace)| keyspace.len() > 0)
            .find_map(|(db, keyspace)| {
                let (place, _) = keyspace
                    .table(partition)?
                    .find(hash, |other| other == handle)?;
                Some((Db(db as u16), place))
            });
        // Otherwise it belongs to a flushed database, which will free it, or to a partition that is
        // being imported.
        let Some((db, place)) = found else {
            self.postpone_hidden_timer(partition, handle, now);
            return 0;
        };
        if !self.raw_record(handle).is_over(now) {
            return self.expire_fields(db, partition, (place, handle), budget, now);
        }
        self.expire_at(db, partition, place, handle);
        0
    }

    fn reschedule(&mut self, batch: &Batch) {
        self.prefetch_records(batch);
        for &id in batch.ids() {
            let handle = handle_of(id);
            if self.disarm(handle) {
                self.schedule(handle);
            }
        }
    }

    /// Handles an entry that has left the wheel: disarms its record, or frees its slot if it is
    /// dead. Returns whether the record exists.
    fn disarm(&mut self, handle: Handle) -> bool {
        let bytes = self.heap.bytes(handle);
        if record::is_dead(bytes) {
            self.dead.remove(&mut self.heap, handle);
            self.heap.free(handle);
            return false;
        }
        record::set_armed(self.heap.head_mut(handle), false);
        true
    }

    fn schedule(&mut self, handle: Handle) {
        if let Some(deadline) = self.raw_record(handle).first_expiry() {
            self.wheel.insert(handle.bits(), deadline.0);
            record::set_armed(self.heap.head_mut(handle), true);
        }
    }

    /// Frees flushed databases incrementally. Returns the number of records processed.
    pub(crate) fn free_pending_dbs(&mut self, budget: usize) -> usize {
        let (mut handles, mut done) = (Vec::new(), 0);
        while done < budget {
            let Some(keyspace) = self.pending_free.last_mut() else {
                break;
            };
            if !keyspace.take_segment(&mut self.heap, &mut handles) {
                self.pending_free.pop();
                continue;
            }
            done += handles.len().max(1);
            for index in 0..handles.len() {
                if let Some(ahead) = handles.get(index + BATCH) {
                    self.heap.prefetch(*ahead);
                }
                self.free_outside_record(None, handles[index]);
                self.release(handles[index]);
            }
            handles.clear();
        }
        done
    }

    /// Continues a running sweep, which frees dead slots.
    pub(crate) fn sweep(&mut self, mut budget: usize) {
        let mut batch = Batch::EMPTY;
        while budget > 0 && self.wheel.take_sweep(&mut batch, budget) {
            budget -= batch.ids().len();
            self.reschedule(&batch);
        }
    }

    fn prefetch_records(&self, batch: &Batch) {
        batch
            .ids()
            .iter()
            .for_each(|id| self.heap.prefetch(handle_of(*id)));
    }
}

pub(crate) fn handle_of(id: u32) -> Handle {
    Handle::from_bits(id).expect("only handles are armed")
}
