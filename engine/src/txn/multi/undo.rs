//! Rolls back a single-shard script that accessed another shard's keys.
//!
//! Records are saved before each write. Large collections are not copied: a script that would change one restarts with all
//! shards, where it never needs a rollback.

mod driver;

use crate::exec::executor::Executor;
use crate::persistence::wal::buffer::written;
use crate::txn::locks::{DbKey, Request};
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
