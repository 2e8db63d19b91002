//! Rolls back the commands that ran on a shard since a savepoint.
//!
//! A record is copied before its first write. The record of a large collection holds only an ID,
//! and the collection logs the elements that change. Partial writes to a long string save only the
//! bytes that they replace. The cost is therefore proportional to what the commands change,
//! whatever the size of the values.

use crate::collection::LargeId;
use crate::command::{Command, Flags, Spread, keys_of, validate};
use crate::key::Db;
use crate::modified_keys::{Fate, Touch};
use crate::shard::{Deadline, Expiry, Kind, Shard};
use crate::storage::record::Record;
use std::collections::BTreeMap;
use std::ops::Range;
use wire::Args;

/// Strings up to this length are always copied whole.
const COPIED_STRING_BYTES_MAX: usize = 4096;

type DbKey = (Db, Box<[u8]>);

/// The state to return to. A shard has at most one, which must end with [`Savepoint::release`] or
/// [`Savepoint::roll_back`]. Until then only commands and eviction may change the shard, all with
/// the same `now`.
#[derive(Debug)]
pub struct Savepoint {
    /// `None` if the key did not exist.
    records: BTreeMap<DbKey, Option<Box<[u8]>>>,
    /// Oldest first. A key's patches all precede its entry in `records`.
    patches: Vec<Patch>,
    hits: u64,
    misses: u64,
}

/// A long string before a partial write.
#[derive(Debug)]
struct Patch {
    key: DbKey,
    len: usize,
    deadline: Option<Deadline>,
    /// Offsets and the bytes that were there.
    parts: Vec<(usize, Box<[u8]>)>,
}

impl Savepoint {
    /// A savepoint at the shard's current state.
    pub fn new(shard: &Shard) -> Savepoint {
        Savepoint {
            records: BTreeMap::new(),
            patches: Vec::new(),
            hits: shard.counts.hits,
            misses: shard.counts.misses,
        }
    }

    /// Whether a command can change a record. `PFCOUNT` is a read that caches its result there.
    #[doc(hidden)]
    pub fn must_prepare(command: &Command) -> bool {
        command.flags.has(Flags::WRITE)
            || (command.flags.has(Flags::READONLY) && command.flags.has(Flags::MAY_REPLICATE))
    }

    /// Call before each command. Returns `false` if it cannot be rolled back because it changes
    /// whole databases.
    pub fn prepare(
        &mut self,
        shard: &mut Shard,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
    ) -> bool {
        if !Savepoint::must_prepare(command) {
            return true;
        }
        shard.change_index.hold(true);
        // A malformed request changes nothing.
        let Ok(target_db) = validate::target_db(command, args, shard.db_count()) else {
            return true;
        };
        for index in keys_of(command, args) {
            for db in [db].into_iter().chain(target_db) {
                self.save(shard, (db, args.get(index).into()), command, args, now);
            }
        }
        command.spread != Spread::Everywhere
    }

    fn save(&mut self, shard: &mut Shard, key: DbKey, command: &Command, args: Args<'_>, now: u64) {
        if self.records.contains_key(&key) {
            return;
        }
        shard.evict_unreadable_key(key.0, &key.1, now);
        let record = shard.live_record(key.0, &shard.key(&key.1), now);
        if let Some(record) = record.filter(|record| {
            record.kind() == Kind::String && record.value().len() > COPIED_STRING_BYTES_MAX
        }) && let Some(ranges) = (command.properties().overwritten_ranges)(args)
        {
            let (value, len) = (record.value(), record.value().len());
            let parts = ranges
                .into_iter()
                .filter_map(|Range { start, end }| {
                    Some((start, value.get(start..end.min(len))?.into()))
                })
                .collect();
            return self.patches.push(Patch {
                key,
                len,
                deadline: record.deadline(),
                parts,
            });
        }
        self.records
            .insert(key, record.map(|record| record.bytes().into()));
        if let Some(id) = record
            .filter(|record| record.tag().is_large())
            .map(LargeId::of)
        {
            shard.larges.begin_undo(id);
        }
    }

    /// Keeps the changes.
    pub fn release(self, shard: &mut Shard) {
        shard.change_index.hold(false);
        let records = self
            .records
            .values()
            .flatten()
            .map(|bytes| Record::trusted(bytes));
        shard.larges.end_undo(
            records
                .filter(|record| record.tag().is_large())
                .map(LargeId::of),
        );
    }

    /// Reverts the changes, and drops them from the shard's modified keys. Keys that expired or
    /// were evicted may stay absent.
    pub fn roll_back(self, shard: &mut Shard, now: u64) {
        // Delete first: a collection may have been renamed to another saved key.
        for (db, key) in self.records.keys() {
            shard.delete(*db, &shard.key(key), now);
        }
        for ((db, key), bytes) in &self.records {
            let Some(record) = bytes.as_deref().map(Record::trusted) else {
                continue;
            };
            if record.tag().is_large() {
                shard
                    .larges
                    .undo(&mut shard.heap, LargeId::of(record), record.tag());
            }
            let key = shard.key(key);
            shard.put_tagged(
                *db,
                &key,
                record.tag(),
                record.value(),
                record.deadline().map_or(Expiry::Never, Expiry::At),
                now,
            );
            shard.set_access(*db, &key, record.access());
        }
        for Patch {
            key: (db, key),
            len,
            deadline,
            parts,
        } in self.patches.iter().rev()
        {
            let key = shard.key(key);
            if shard.peek(*db, &key, now).is_some() {
                let value = shard.resize(*db, &key, *len, now);
                parts.iter().for_each(|(start, bytes)| {
                    value[*start..][..bytes.len()].copy_from_slice(bytes)
                });
                shard.set_deadline(*db, &key, *deadline, now);
            }
        }
        for touch in shard.take_touched().iter() {
            if let Touch::Key(db, key, fate @ (Fate::Expired | Fate::Withered | Fate::Evicted)) =
                touch
                && shard.peek_metadata(db, &shard.key(key), now).is_none()
            {
                shard.touch_key(db, key, fate);
            }
        }
        (shard.counts.hits, shard.counts.misses) = (self.hits, self.misses);
        shard.change_index.discard_captured();
        self.release(shard);
    }
}
