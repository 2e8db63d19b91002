//! Prepares the cold values that a command uses, before it runs.

use super::{Command, Flags, Spread, keys_of};
use crate::cold::Reader;
use crate::key::Db;
use crate::shard::Shard;
use crate::store_host::ServiceCommand;
use wire::Args;

/// A read searches a shorter cold collection in its packed form, and leaves it cold.
const RESTORED_BYTES_MIN: usize = 16 << 10;

impl Shard {
    /// Call before a command runs. Gives the cold collections that it changes, and the long ones
    /// that it reads, their large form back.
    #[inline(always)]
    pub fn restore_collections(&mut self, command: &Command, args: Args<'_>, db: Db, now: u64) {
        if self.residency().has_large_stubs() {
            self.restore_keys_of(command, args, db, now);
        }
    }

    #[inline(never)]
    fn restore_keys_of(&mut self, command: &Command, args: Args<'_>, db: Db, now: u64) {
        // A gathering read has no use for a collection.
        if command.spread == Spread::Gather || !(command.properties.uses_value)(args) {
            return;
        }
        let bytes_min = match command.flags.has(Flags::WRITE) {
            true => 0,
            false => RESTORED_BYTES_MIN,
        };
        for index in keys_of(command, args) {
            self.restore_large(db, &self.key(args.get(index)), bytes_min, now);
        }
    }

    /// Whether a command must wait for the disk, to read its values or to free memory. Starts those
    /// reads.
    #[inline(never)]
    pub fn awaits_disk(&self, command: &Command, args: Args<'_>, db: Db, reader: Reader) -> bool {
        let uses_value = (command.properties.uses_value)(args);
        let writes = command.flags.has(Flags::WRITE);
        // A write that uses a value may bring it back to memory.
        let may_grow = writes && (uses_value || command.flags.has(Flags::DENYOOM));
        // No step below is skipped once this is true, so that all reads overlap.
        let mut must_wait = may_grow && self.is_spill_behind();
        if let Some(service) = ServiceCommand::of(command) {
            must_wait |= self.stores().has_spilled() && !service.prefetch(self.stores(), args, db);
        } else if uses_value || (writes && self.has_scan()) {
            for key in keys_of(command, args).map(|index| self.key(args.get(index))) {
                // A snapshot in progress needs the value that a write replaces.
                let needs_value = uses_value || self.scans_value(db, &key);
                must_wait |= needs_value && !self.prefetch_value(db, &key, reader);
            }
        }
        must_wait
    }

    /// Reads the cold values that a command uses, and evicts the keys of those that are unreadable.
    pub fn evict_unreadable_keys(&mut self, command: &Command, args: Args<'_>, db: Db, now: u64) {
        // A gathering read evicts as it goes, so that it never holds all of its values.
        if !self.residency().evicts_damaged()
            || command.spread == Spread::Gather
            || !(command.properties.uses_value)(args)
        {
            return;
        }
        self.limit_cold_copies();
        for index in keys_of(command, args) {
            self.evict_unreadable_key(db, args.get(index), now);
        }
    }
}
