//! What a command changes.
//!
//! Before a command runs, its table row and arguments give the keys that it may write, for quotas
//! and TTL rules. Afterwards, a [`ChangeRecord`] describes what it did, for the WAL, replicas and
//! keyspace notifications.

use super::properties::Transfer;
use super::spec::KeySpec;
use super::table::{COMMANDS_BY_NUMBER, Resolved, resolve};
use super::{Command, Flags, KeyAccess, Keys, keys_of, validate};
use crate::events::{Event, name_touches};
use crate::key::{Db, Key};
use crate::propagation::Propagation;
use crate::shard::Shard;
use wire::Args;

/// What one command did. It is valid until the shard runs another.
///
/// The handler's part stays in the shard's reusable buffers: the modified keys and the rewritten
/// commands. The table row supplies the rest.
#[derive(Clone, Copy)]
pub struct ChangeRecord<'a> {
    pub command: &'a Command,
    pub args: Args<'a>,
    /// The first key. Meaningless for commands without keys.
    pub key: Key<'a>,
    pub db: Db,
    /// The command's timestamp in Unix milliseconds.
    pub now: u64,
    pub effect: Effect,
}

/// The kind of change that a command made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// Nothing changed, apart from expiry and eviction.
    None,
    /// Some of [`ChangeRecord::written_keys`] changed. Running the command again on the same state
    /// has the same result.
    Keys,
    /// Keys changed, and [`ChangeRecord::rewritten`] must be propagated in place of the command.
    Rewritten,
    /// Whole databases were flushed or swapped.
    Databases,
    /// A service changed its versioned stores, which keep their own list of changes.
    Stores,
}

impl<'a> ChangeRecord<'a> {
    /// The record of the command that has just run on `shard`. `has_changed` is whether it advanced
    /// [`Shard::changes`].
    #[inline]
    pub fn new(
        shard: &Shard,
        command: &'a Command,
        args: Args<'a>,
        key: Key<'a>,
        db: Db,
        now: u64,
        has_changed: bool,
    ) -> ChangeRecord<'a> {
        let effect = match command.keys {
            _ if !has_changed => Effect::None,
            Keys::None if command.flags.has(Flags::SERVICE) => Effect::Stores,
            Keys::None => Effect::Databases,
            _ if shard.propagation().is_some() => Effect::Rewritten,
            _ => Effect::Keys,
        };
        ChangeRecord {
            command,
            args,
            key,
            db,
            now,
            effect,
        }
    }

    /// The handler's single-key commands, for [`Effect::Rewritten`].
    pub fn rewritten<'s>(&self, shard: &'s Shard) -> &'s Propagation {
        shard
            .propagation()
            .expect("the handler rewrote the command")
    }

    /// The keys that the command may have written.
    pub fn written_keys(&self) -> Vec<(Db, &'a [u8])> {
        written_keys(self.command, self.args, self.db)
    }

    /// Emits the keyspace events, once, if the shard records modified keys. A command that changed
    /// nothing can have some: `keymiss`.
    pub fn events(&self, shard: &mut Shard, emit: impl FnMut(Event<'_>)) {
        name_touches(
            Some((self.command, self.args)),
            shard.touched_lately(),
            emit,
        );
    }
}

/// The second database that a request accesses, if any. It need not exist.
pub fn other_db(command: &Command, args: Args<'_>) -> Option<Db> {
    validate::target_db(command, args, u16::MAX).ok().flatten()
}

/// The keys that a request in `db` may write, each with its database.
pub fn written_keys<'a>(command: &Command, args: Args<'a>, db: Db) -> Vec<(Db, &'a [u8])> {
    let other = other_db(command, args);
    if command.properties.transfer == Transfer::ToDatabase {
        return std::iter::once(db)
            .chain(other)
            .map(|db| (db, args.get(1)))
            .collect();
    }
    let specs = command
        .key_specs
        .iter()
        .flatten()
        .filter(|spec| !spec.access.has(KeyAccess::RO));
    // Keys that follow a keyword or a count can only be located by parsing the arguments.
    let is_fixed = |spec: &&KeySpec| spec.keyword.is_none() && !spec.is_counted;
    let found = if specs.clone().all(|spec| is_fixed(&spec)) {
        0
    } else {
        usize::MAX
    };
    let found = keys_of(command, args)
        .skip(usize::from(matches!(command.keys, Keys::Announced { .. })))
        .take(found);
    let indices = specs.filter(is_fixed).flat_map(|spec| {
        let first = spec.first as usize;
        let last = if spec.last < 0 {
            args.len() - usize::from(spec.last.unsigned_abs())
        } else {
            first + spec.last as usize
        };
        (first..=last.min(args.len() - 1)).step_by(spec.step as usize)
    });
    indices
        .chain(found)
        .map(|index| (other.unwrap_or(db), args.get(index)))
        .collect()
}

/// Those of the [`written_keys`] that a request may create. A command that only takes data from a
/// key does not create it.
pub fn created_keys<'a>(command: &Command, args: Args<'a>, db: Db) -> Vec<(Db, &'a [u8])> {
    let mut keys = written_keys(command, args, db);
    match command.properties.transfer {
        Transfer::Member => keys.retain(|(_, key)| *key == args.get(2)),
        Transfer::ToDatabase => keys.retain(|(of, _)| *of != db),
        _ => {}
    }
    keys
}

/// The single key of a rewritten command.
pub fn key_of(args: Args<'_>) -> &[u8] {
    let Resolved::Command(number) = resolve(args) else {
        unreachable!("a rewritten command is a known command")
    };
    let key = keys_of(COMMANDS_BY_NUMBER[usize::from(number)], args).next();
    args.get(key.expect("a rewritten command has a key"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::test_support::{command_of, execute, with_args};
    use crate::key::KeySeed;
    use crate::shard::ShardConfig;

    #[test]
    fn the_record_classifies_each_effect() {
        let mut shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 2,
            db_count: 2,
        });
        for (line, expected) in [
            ("sadd s a b", Effect::Keys),
            ("sadd s a", Effect::None),
            ("spop s", Effect::Rewritten),
            ("scard s", Effect::None),
            ("set k v", Effect::Keys),
            ("kv.put k v", Effect::Stores),
            ("flushall", Effect::Databases),
        ] {
            let effect = with_args(line, |args| {
                let command = command_of(args);
                let key = shard.key(
                    keys_of(command, args)
                        .next()
                        .map_or(b"", |index| args.get(index)),
                );
                let before = shard.changes();
                execute(&mut shard, line, 1000);
                ChangeRecord::new(
                    &shard,
                    command,
                    args,
                    key,
                    Db(0),
                    1000,
                    shard.changes() != before,
                )
                .effect
            });
            assert_eq!(effect, expected, "{line}");
        }
    }

    #[test]
    fn written_and_created_keys_follow_the_table() {
        let text = |keys: Vec<(Db, &[u8])>| {
            keys.iter()
                .map(|(db, key)| format!("{}{}", db.0, key.escape_ascii()))
                .collect::<String>()
        };
        for (line, written, created) in [
            ("get a", "", ""),
            ("mset a 1 b 2", "0a0b", "0a0b"),
            ("copy a b db 1", "1b", "1b"),
            ("move a 1", "0a1a", "1a"),
            ("move a x", "0a", ""),
            ("smove a b m", "0a0b", "0b"),
            ("zunionstore d 2 a b", "0d", "0d"),
            ("sort a store d", "0d", "0d"),
        ] {
            with_args(line, |args| {
                let command = command_of(args);
                assert_eq!(text(written_keys(command, args, Db(0))), written, "{line}");
                assert_eq!(text(created_keys(command, args, Db(0))), created, "{line}");
            });
        }
    }
}
