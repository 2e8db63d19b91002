//! Removes expired keys: lazily when a command finds one, and actively in the periodic tick, which
//! also continues all other deferred work. [`crate::expire`] keeps the timers.

use super::Shard;
use crate::expire::{DueRecord, ExpiredField, ExpiryReports};
use crate::key::{Db, Key, PartitionId};
use crate::keyspace::Keyspace;
use crate::modified_keys::Fate;
use crate::storage::heap::Handle;
use crate::storage::record::{Deadline, Kind};
use crate::storage::table::Place;

/// The TTL of an expired key that is revived for a write, unless the write sets another.
const REVIVED_MS: u64 = 1000;
/// How long the timer of a due record in a hidden copy waits before it fires again.
const HIDDEN_TIMER_RETRY_MS: u64 = 250;

impl Shard {
    /// Sets whether expired keys are hidden instead of removed, because a primary decides when to
    /// delete or extend them. An expiry time in the past then removes nothing either.
    pub fn keep_expired(&mut self, on: bool) {
        if on {
            self.fill_leases.end_where(|_, _| true);
        }
        self.expirer.set_keeps_expired(on);
    }

    /// See [`Shard::keep_expired`].
    #[inline]
    pub fn keeps_expired(&self) -> bool {
        self.expirer.keeps_expired()
    }

    /// Keeps read commands from changing any value, as a follower requires. Implies
    /// [`Shard::keep_expired`].
    pub fn set_passive(&mut self, on: bool) {
        self.is_passive = on;
        self.keep_expired(on);
    }

    /// See [`Shard::set_passive`].
    pub(crate) fn is_passive(&self) -> bool {
        self.is_passive
    }

    /// Whether setting this expiry time deletes the key immediately.
    pub(crate) fn ends_at_once(&self, deadline: Deadline, now: u64) -> bool {
        deadline.0 <= now && !self.keeps_expired()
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
            && let Ok(Some(view)) = self.peek_view(db, key, Kind::Hash, before)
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
        if !self.keeps_expired() {
            if self.expirer.begin_tick(now) {
                left = self.fire_timers(left, now);
                left = self.expirer.cascade(&mut self.heap, left);
                // Entries that were cascaded late may already be due.
                left = self.fire_timers(left, now);
            }
            self.expirer.end_tick();
        }
        if left > 0 {
            left = left.saturating_sub(self.larges.free_pending(&mut self.heap, left));
            left = left.saturating_sub(self.free_pending_dbs(left));
        }
        if self.expirer.is_sweeping() {
            self.expirer.sweep(&mut self.heap, left);
        }
        self.evict_in_background(now);
        self.expirer.overdue_count()
    }

    /// Removes about `budget` expired records and fields at most. Returns the remaining budget.
    fn fire_timers(&mut self, mut budget: usize, now: u64) -> usize {
        while budget > 0 {
            let key_seed = &self.config.key_seed;
            let fired = self
                .expirer
                .fire(&mut self.heap, &self.dbs, key_seed, budget, now);
            let Some(fired) = fired else {
                break;
            };
            let mut work = fired.timer_count;
            for due in fired.due_records() {
                let fields_max = budget.saturating_sub(work).max(1);
                work += self.expire_due_record(due, fields_max, now);
            }
            budget = budget.saturating_sub(work);
        }
        budget
    }

    /// Removes a record if it has expired, or else its expired fields. Returns the number of fields
    /// processed.
    fn expire_due_record(&mut self, due: DueRecord, fields_max: usize, now: u64) -> usize {
        let Some((db, place)) = due.locate(&self.dbs) else {
            // The record is in a flushed database, which will free it, or in a hidden copy, which
            // may yet become visible and then needs the timer.
            if self.partitions.is_importing(due.partition) {
                let retry_ms = now + HIDDEN_TIMER_RETRY_MS;
                self.expirer
                    .schedule_at(&mut self.heap, due.handle, retry_ms);
            }
            return 0;
        };
        if !self.raw_record(due.handle).is_over(now) {
            return self.expire_fields(db, due.partition, (place, due.handle), fields_max, now);
        }
        self.expire_at(db, due.partition, place, due.handle);
        0
    }

    /// Removes every key and field of a partition that has expired by `now`, so that the clock may
    /// go back afterwards. It scans the whole partition.
    pub fn expire_partition(&mut self, partition: PartitionId, now: u64) {
        for db in (0..self.db_count()).map(Db) {
            let mut due = Vec::new();
            if let Some(table) = self.dbs[usize::from(db.0)].table(partition) {
                table.visit(&mut |entry| {
                    let record = self.raw_record(entry.handle);
                    if record.first_expiry().is_some_and(|at| at.0 <= now) {
                        due.push(record.key().to_vec());
                    }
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
        self.expirer.rewind();
    }

    /// Lets [`Shard::tick`] continue from an earlier time than it has seen.
    pub fn rewind_expiry(&mut self) {
        self.expirer.rewind();
    }

    /// Removes a key if it has expired, unless [`Shard::keep_expired`] is on.
    pub(crate) fn expire_if_over(&mut self, db: Db, key: &Key<'_>, now: u64) {
        if let Some((place, handle)) = self.locate(db, key)
            && self.raw_record(handle).is_over(now)
            && !self.keeps_expired()
        {
            self.expire_at(db, key.partition(), place, handle);
        }
    }

    /// Removes an expired record.
    pub(super) fn expire_at(
        &mut self,
        db: Db,
        partition: PartitionId,
        place: Place,
        handle: Handle,
    ) {
        self.counts.expired += 1;
        let record = self.heap.record(handle);
        self.expirer.reports_mut().push_key(db, record.key());
        if self.records_key_events {
            self.key_events
                .note(db, record.key(), Some(Fate::of_expired(record)));
            self.note_withered_fields(db, handle);
        }
        self.remove_at(db, partition, place, handle);
    }

    /// Records that a field has expired.
    pub(super) fn note_expired_field(&mut self, db: Db, key: &[u8], field: &[u8]) {
        self.counts.expired_fields += 1;
        self.expirer.reports_mut().push_field(db, key, field);
        if let Some(names) = &mut self.expired_field_names {
            names.push((db, key.into(), field.into()));
        }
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

    /// A cheaper [`Shard::next_deadline`], in Unix milliseconds, which may be earlier still. It
    /// also covers [`Shard::take_ended_fill_leases`].
    #[inline]
    pub fn next_work_ms(&self) -> u64 {
        if self.has_deferred_work() {
            0
        } else {
            let leases_due_ms = self.fill_leases.due_ms();
            self.expirer.next_expiry_min().min(leases_due_ms)
        }
    }

    #[inline]
    fn has_deferred_work(&self) -> bool {
        !self.pending_free.is_empty()
            || self.larges.has_pending_free()
            || self.expirer.is_sweeping()
            || self.evictor.is_behind()
    }

    /// A lower bound on the expiry times of the keys and fields that active expiry has yet to
    /// remove.
    pub fn next_expiry(&self) -> Option<u64> {
        self.expirer.next_expiry()
    }

    /// The earliest expiry time of a key or any of its fields, even if that time has passed.
    pub fn first_expiry(&self, db: Db, key: &Key<'_>) -> Option<u64> {
        let (_, handle) = self.locate(db, key)?;
        self.raw_record(handle).first_expiry().map(|at| at.0)
    }

    /// The number of records that deferred work has yet to process, such as those of flushed
    /// databases and cascading wheel entries.
    pub fn backlog(&self) -> usize {
        let flushed_keys: usize = self.pending_free.iter().map(Keyspace::len).sum();
        self.expirer.backlog() + self.larges.pending_free_len() + flushed_keys
    }

    /// Sets whether expired keys are buffered for [`Shard::drain_expired`]. If enabled, the caller
    /// must drain after every command, which adds at most one entry per key, and after every
    /// [`Shard::tick`], which adds at most its budget.
    ///
    /// This also covers hash fields; see [`Shard::drain_expired_fields`]. A command adds at most
    /// the fields of one packed hash, plus those that it names.
    pub fn note_expired(&mut self, noted: bool) {
        *self.expirer.reports_mut() = ExpiryReports::new(noted);
    }

    /// Reports each expired key once, in order, for replicas that do not expire keys themselves.
    /// The expiry precedes any change that the command made to the key.
    #[inline]
    pub fn drain_expired(&mut self, take: &mut dyn FnMut(Db, &[u8])) {
        self.expirer.reports_mut().drain_keys(take);
    }

    /// Reports each expired hash field once, in order. Fields that expired together with their hash
    /// are reported as one key instead.
    #[inline]
    pub fn drain_expired_fields(&mut self, take: &mut dyn FnMut(ExpiredField<'_>)) {
        self.expirer.reports_mut().drain_fields(take);
    }
}
