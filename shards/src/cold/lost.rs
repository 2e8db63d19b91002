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
use crate::evict::Eviction;
use crate::key::Db;
use crate::shard::Shard;
use std::collections::BTreeMap;
use wire::Args;
use wire::slot::Slot;

/// The lost keys, each with the time until which it is known to have a TTL. `None` if it may have
/// none.
///
/// Each entry stands for a key that an intact replay would hold, which bounds their number.
pub(super) type LostKeys = BTreeMap<(Db, Vec<u8>), Option<u64>>;

#[doc(hidden)]
impl Shard {
    /// Whether replay has lost keys that are not evicted yet.
    pub fn has_lost_keys(&self) -> bool {
        self.cold.as_ref().is_some_and(|cold| !cold.lost.is_empty())
    }

    /// Whether the policies allow evicting every lost key.
    pub fn may_evict_lost_keys(&self) -> bool {
        self.cold().lost.iter().all(|((db, key), ttl_until)| {
            let eviction = self.eviction_of(*db);
            eviction != Eviction::NoEviction
                && (ttl_until.is_some() || !eviction.spares_lasting())
                && !self.is_tracked(*db, key)
        })
    }

    /// Reports the lost keys as evicted. The caller must log that before any write, so that the
    /// next replay agrees with this one.
    pub fn end_recovery(&mut self) {
        self.cold_mut().is_recovering = false;
        for (db, key) in std::mem::take(&mut self.cold_mut().lost).into_keys() {
            self.count_damage_eviction(db, &key);
        }
    }
}

impl Shard {
    /// Whether replay must skip a command, because it depends on a lost value.
    pub(crate) fn loses_command(
        &mut self,
        command: &Command,
        args: Args<'_>,
        db: Db,
        now: u64,
    ) -> bool {
        if !self.cold.as_ref().is_some_and(|cold| cold.is_recovering) {
            return false;
        }
        let properties = command.properties();
        let uses_value = (properties.uses_value)(args);
        let names = || keys_of(command, args).map(|index| args.get(index));
        for name in names().filter(|_| uses_value) {
            let key = self.key(name);
            if let Some(record) = self
                .live_raw_record(db, &key, now)
                .filter(|record| !self.try_load(*record))
            {
                let ttl_until = record.deadline().map(|deadline| deadline.0);
                self.lose_key(db, name, ttl_until, now);
            }
        }
        if !self.has_lost_keys() {
            return false;
        }
        let written = written_keys(command, args, db);
        let mut named = names()
            .map(|name| (db, name))
            .chain(written.iter().copied());
        if !named.any(|(db, name)| self.cold().lost.contains_key(&(db, name.to_vec()))) {
            return false;
        }
        if properties.has(Attribute::OverwritesKeys)
            || (!uses_value && (properties.ignores_old_value)(args))
        {
            names().for_each(|name| self.forget_lost_key(db, name));
            return false;
        }
        let has_one_key = names().count() == 1 && written.len() == 1;
        // Only `EXPIRE` and its variants can grow a key without reading it.
        let sets_ttl = has_one_key && !uses_value && command.flags.has(Flags::MAY_GROW);
        // Any other command may remove the TTL, or remove the key so that the next one creates it
        // without.
        let keeps_ttl =
            has_one_key && command.flags.has(Flags::DENYOOM) && !(properties.replaces_value)(args);
        for (db, name) in written {
            let known = self
                .cold()
                .lost
                .get(&(db, name.to_vec()))
                .copied()
                .flatten();
            let ttl_until = if sets_ttl {
                Some(u64::MAX)
            } else {
                known.filter(|until| keeps_ttl && now < *until)
            };
            self.lose_key(db, name, ttl_until, now);
        }
        true
    }

    fn lose_key(&mut self, db: Db, name: &[u8], ttl_until: Option<u64>, now: u64) {
        self.delete(db, &self.key(name), now);
        self.cold_mut().lost.insert((db, name.to_vec()), ttl_until);
    }

    /// Call when replay replaces or deletes a key.
    pub(crate) fn forget_lost_key(&mut self, db: Db, name: &[u8]) {
        if self.has_lost_keys() {
            self.cold_mut().lost.remove(&(db, name.to_vec()));
        }
    }

    /// Call when replay flushes or swaps databases in `partitions`. `target` gives the new database
    /// of a key, if it has one.
    pub(crate) fn move_lost_keys(
        &mut self,
        partitions: &dyn Fn(u16) -> bool,
        target: impl Fn(Db) -> Option<Db>,
    ) {
        let Some(cold) = &mut self.cold else { return };
        for ((db, name), ttl_until) in std::mem::take(&mut cold.lost) {
            let is_selected = partitions(crate::PartitionId::of(Slot::of(&name)).0);
            if let Some(db) = if is_selected { target(db) } else { Some(db) } {
                cold.lost.insert((db, name), ttl_until);
            }
        }
    }
}
