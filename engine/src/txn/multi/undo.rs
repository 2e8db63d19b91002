//! Rolls back a single-shard script that accessed another shard's keys.
//!
//! Records are saved before each write. Large collections are not copied: a script that would change one restarts with all
//! shards, where it never needs a rollback.

use crate::exec::executor::Executor;
use crate::persistence::wal::buffer::{WalBuffer, written};
use crate::runtime::core::Core;
use crate::txn::locks::{DbKey, Request};
use netio::Kernel;
use shards::command::{COMMANDS_BY_NUMBER, Flags, Keys, Spread, validate};
use std::collections::BTreeMap;

/// Records as they were before a script first wrote to them; none where there was no such key.
#[derive(Debug, Default)]
pub(crate) struct Image(BTreeMap<DbKey, Option<Vec<u8>>>);

impl Image {
    /// Keeps what a request may change. `false` if it must not run, because that could not be taken back.
    pub(crate) fn keep(&mut self, executor: &Executor, request: &Request, now: u64) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if !command.flags.has(Flags::WRITE) {
            return true;
        }
        // `XREADGROUP` changes streams, which cannot be saved, although its keys are declared read-only.
        if command.spread == Spread::Everywhere || command.keys == Keys::Streams {
            return false;
        }
        let args = request.args();
        // A malformed request changes nothing.
        let Ok(target_db) = validate::target_db(command, args, executor.shard.db_count()) else { return true };
        for (db, bytes) in written(command, args, request.db, target_db) {
            let key: DbKey = (db, bytes.into());
            if self.0.contains_key(&key) {
                continue;
            }
            let hashed = executor.shard.key(bytes);
            if executor.shard.peek(db, &hashed, now).is_some_and(|found| found.is_large) {
                return false;
            }
            self.0.insert(key, executor.shard.export(db, &hashed, now));
        }
        true
    }
}

impl<K: Kernel> Core<K> {
    /// Puts this core's shard back to where a script began. What had to make room meanwhile, or has expired, stays gone, and is said, unless
    /// the script had written to it before.
    pub(crate) fn take_back_script(&mut self, image: Image, transcript: &WalBuffer, gone: &[DbKey], now: u64) {
        let executor = &mut self.executor;
        for ((db, key), record) in image.0 {
            let key = executor.shard.key(&key);
            match record {
                Some(bytes) => executor.shard.import(db, &key, &bytes, now).expect("it was exported a moment ago"),
                None => drop(executor.shard.delete(db, &key, now)),
            }
        }
        // Nobody has seen what was touched, and it is as it was.
        let touched = executor.shard.take_touched();
        executor.shard.recycle_touched(touched);
        let Executor { shard, journal, effects, .. } = executor;
        let is_gone = |(db, key): &DbKey| shard.peek(*db, &shard.key(key), now).is_none();
        transcript.evicted().iter().filter(|key| is_gone(key)).for_each(|(db, key)| journal.evict(*db, &shard.key(key), now));
        gone.iter().filter(|key| is_gone(key)).for_each(|(db, key)| effects.record_removal(*db, key));
    }
}
