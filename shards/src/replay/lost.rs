//! Lets WAL replay continue without a cold value that is unreadable.
//!
//! The key is deleted and noted as *lost*. A later command that names a lost key is skipped, and
//! loses the keys that it writes, unless it overwrites them whole. No key therefore ends with a
//! value that it never had.
//!
//! The policies of namespaces are known only when replay is over. The lost keys are then evicted,
//! or the server must not start.

use crate::command::changes::written_keys;
use crate::command::properties::Attribute;
use crate::command::{Command, Flags, keys_of};
use crate::key::Db;
use crate::shard::Shard;
use wire::Args;

/// Whether replay must skip a command, because it depends on a lost value.
pub(super) fn loses_command(
    shard: &mut Shard,
    command: &Command,
    args: Args<'_>,
    db: Db,
    now: u64,
) -> bool {
    if !shard.residency().is_recovering() {
        return false;
    }
    let properties = &command.properties;
    let uses_value = (properties.uses_value)(args);
    let names = || keys_of(command, args).map(|index| args.get(index));
    if uses_value {
        for name in names() {
            lose_if_unreadable(shard, db, name, now);
        }
    }

    let Some(lost) = shard.residency().lost_keys() else {
        return false;
    };
    let written = written_keys(command, args, db);
    let names_lost_key = names().any(|name| lost.contains(db, name))
        || written.iter().any(|(db, name)| lost.contains(*db, name));
    if !names_lost_key {
        return false;
    }
    let overwrites = properties.has(Attribute::OverwritesKeys)
        || (!uses_value && (properties.ignores_old_value)(args));
    if overwrites {
        for name in names() {
            forget(shard, db, name);
        }
        return false;
    }

    let has_one_key = names().count() == 1 && written.len() == 1;
    // Only `EXPIRE` and its variants can grow a key without reading it.
    let sets_ttl = has_one_key && !uses_value && command.flags.has(Flags::MAY_GROW);
    // Any other command may remove the TTL, or remove the key so that the next one creates it
    // without.
    let keeps_ttl =
        has_one_key && command.flags.has(Flags::DENYOOM) && !(properties.replaces_value)(args);
    let ttl_until = if sets_ttl {
        Some(u64::MAX)
    } else if keeps_ttl {
        let (db, name) = written[0];
        lost.ttl_until(db, name).filter(|until| now < *until)
    } else {
        None
    };
    for (db, name) in written {
        lose(shard, db, name, ttl_until, now);
    }
    true
}

/// Whether a value that replay needs is lost, or turns out to be unreadable.
pub(super) fn is_lost(shard: &mut Shard, db: Db, name: &[u8], now: u64) -> bool {
    if !shard.residency().is_recovering() {
        return false;
    }
    lose_if_unreadable(shard, db, name, now);
    let lost = shard.residency().lost_keys();
    lost.is_some_and(|lost| lost.contains(db, name))
}

/// Call when replay replaces or deletes a key.
pub(super) fn forget(shard: &mut Shard, db: Db, name: &[u8]) {
    if let Some(lost) = shard.residency_mut().lost_keys_mut() {
        lost.remove(db, name);
    }
}

fn lose_if_unreadable(shard: &mut Shard, db: Db, name: &[u8], now: u64) {
    if let Some(record) = shard.live_raw_record(db, &shard.key(name), now)
        && !shard.residency().try_load(record)
    {
        let ttl_until = record.deadline().map(|deadline| deadline.0);
        lose(shard, db, name, ttl_until, now);
    }
}

pub(super) fn lose(shard: &mut Shard, db: Db, name: &[u8], ttl_until: Option<u64>, now: u64) {
    shard.delete(db, &shard.key(name), now);
    let lost = shard
        .residency_mut()
        .lost_keys_mut()
        .expect("only a shard with a spill log loses keys");
    lost.insert(db, name, ttl_until);
}
