//! The released names of methods that have been renamed. New code must not use them.

use crate::hotkeys::KeyStats;
use shards::Db;
use shards::Shard;
use shards::command::Command;
use wire::Args;

impl KeyStats {
    pub fn stroll(&mut self, shard: &Shard, now: u64) {
        self.advance_scan(shard, now)
    }

    pub fn look(&mut self, shard: &Shard, command: &Command, args: Args<'_>, db: Db, now: u64) {
        self.sample(shard, command, args, db, now)
    }

    pub fn look_soon(&mut self) {
        self.force_sample()
    }

    pub fn cool(&mut self) {
        self.decay()
    }
}
