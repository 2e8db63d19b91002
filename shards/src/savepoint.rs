//! Rolls back the commands that ran on a shard since a savepoint.
//!
//! The cost is proportional to what the commands change, whatever the size of the values. This file
//! finds the keys that a command may change. `shard/savepoint.rs` saves and restores them.

pub use crate::shard::savepoint::Savepoint;

use crate::command::properties::{Attribute, Transfer};
use crate::command::{Command, Flags, Spread, keys_of, validate};
use crate::key::Db;
use crate::shard::Shard;
use crate::storage::record::Record;
use crate::value::Type;
use wire::Args;

impl Savepoint {
    /// Whether a command can change a record or a fill lease. `PFCOUNT` is a read that caches its
    /// result in the record.
    pub fn must_prepare(command: &Command) -> bool {
        command.flags.has(Flags::WRITE)
            || (command.flags.has(Flags::READONLY) && command.flags.has(Flags::MAY_REPLICATE))
            || command.properties.has(Attribute::UsesFillLease)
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
        self.prepare_part(shard, command, args, db, now, |_| true)
    }

    /// Like [`Savepoint::prepare`], on one of the shards of a command's keys. It also returns
    /// `false` if a large collection would move from this shard to another, and take its undo log
    /// along.
    pub fn prepare_part(
        &mut self,
        shard: &mut Shard,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
        is_owned: impl Fn(&[u8]) -> bool,
    ) -> bool {
        if !Savepoint::must_prepare(command) {
            return true;
        }
        self.begin_write(shard);
        // A malformed request changes nothing.
        let Ok(target_db) = validate::target_db(command, args, shard.db_count()) else {
            return true;
        };
        let properties = &command.properties;
        let overwritten = |record: Record<'_>| match properties.overwritten_in_filter {
            Some(ranges) if Type::of(record) == Type::Bloom => Some(ranges(args, record.value())),
            _ => (properties.overwritten_ranges)(args),
        };
        let keys = keys_of(command, args).map(|index| args.get(index));
        for key in keys.filter(|key| is_owned(key)) {
            if properties.has(Attribute::UsesFillLease) {
                self.save_fill_lease(shard, (db, key.into()), now);
                // Restoring the record of a read would count as a write.
                if !command.flags.has(Flags::WRITE) {
                    continue;
                }
            }
            for db in [db].into_iter().chain(target_db) {
                self.save(shard, (db, key.into()), overwritten, now);
            }
        }
        let is_large = |key| {
            let found = shard.peek_metadata(db, &shard.key(key), now);
            found.is_some_and(|found| found.is_large)
        };
        let moves_away = command.properties.transfer == Transfer::Rename
            && !is_owned(args.get(2))
            && is_large(args.get(1));
        command.spread != Spread::Everywhere && !moves_away
    }
}
