//! Runs a handler and passes what it changed to the WAL, replicas and keyspace notifications.

use super::Executor;
use base::request::{DbKey, Job};
use config::durability::Level;
use shards::command::changes::ChangeRecord;
use shards::command::properties::Attribute;
use shards::command::{Call, Category, Command, keys_of};
use shards::{Db, Shard};
use wire::Reply;

impl Executor {
    /// Calls the handler and passes its effects to the WAL, replicas and keyspace notifications.
    #[inline]
    pub(crate) fn perform(
        &mut self,
        job: &Job<'_>,
        command: &Command,
        handler: fn(&mut Shard, &mut Call<'_, '_>),
        out: &mut Vec<u8>,
    ) {
        let changes_before = self.shard.changes();
        self.shard
            .record_propagation(self.journal.is_on() || self.effects.is_on());
        let mut call = Call {
            args: job.args,
            key: job.key,
            db: job.db,
            now: job.now,
            reply: Reply::new(out, job.proto),
        };
        if job.no_touch {
            self.shard.set_no_touch(true);
        }
        handler(&mut self.shard, &mut call);
        if job.no_touch {
            self.shard.set_no_touch(false);
        }
        if self.journal.is_on() || self.effects.is_on() || self.notices.is_on() {
            self.publish_change(job, command, changes_before);
        }
    }

    /// Passes the request's change record to its consumers, and notes the LSN that its reply
    /// depends on. Not inlined, as a plain cache has no consumers.
    #[inline(never)]
    pub(super) fn publish_change(&mut self, job: &Job<'_>, command: &Command, changes_before: u64) {
        if (self.journal.is_on() || self.effects.is_on()) && self.shard.has_removals() {
            self.propagate_removals(job.now);
        }
        let has_changed = self.shard.changes() != changes_before;
        let change = ChangeRecord::new(
            &self.shard,
            command,
            job.args,
            job.key,
            job.db,
            job.now,
            has_changed,
        );
        if self.journal.is_on() {
            self.journal.record_change(&self.shard, &change);
            self.depends = self.journal.depends(&self.shard, job, command);
        }
        if self.effects.is_on() {
            self.effects.record_change(&self.shard, &change);
        }
        if self.notices.is_on() {
            change.events(&mut self.shard, |event| self.notices.push(event));
        }
    }

    /// Revives keys that a replicated command needs and that have expired by the local clock but
    /// not by the primary's.
    #[cold]
    pub(super) fn revive_keys(&mut self, job: &Job<'_>, command: &Command) {
        let properties = &command.properties;
        if !properties.has(Attribute::OverwritesKeys) {
            for index in keys_of(command, job.args) {
                self.revive(job.db, job.args.get(index), job.now);
            }
        }
        // WAL replay would not find an overdue field that this command renews or builds on.
        if command.categories_own.has(Category::Hash)
            && !properties.has(Attribute::OverwritesFields)
            && self
                .shard
                .revive_fields(job.db, &job.key, job.args.iter_from(2), job.now)
        {
            self.record_revival(job.db, job.key.bytes, job.now);
        }
    }

    /// Revives one key. It is also logged and propagated, because replay and replicas would
    /// consider it expired.
    pub(crate) fn revive(&mut self, db: Db, key: &[u8], now: u64) {
        if self.shard.revive(db, &self.shard.key(key), now) {
            self.record_revival(db, key, now);
        }
    }

    fn record_revival(&mut self, db: Db, key: &[u8], now: u64) {
        let Executor {
            shard,
            journal,
            effects,
            ..
        } = self;
        let hashed = shard.key(key);
        if journal.is_on() && journal.durability_policy().level(db) != Level::None {
            journal.store(
                db,
                &hashed,
                shard.export(db, &hashed, now).as_deref(),
                now,
                false,
            );
        }
        if effects.is_on() {
            effects.record_keys(shard, &[(db, key)], now);
        }
    }

    /// Logs evictions, and propagates evictions and expirations to replicas.
    #[inline]
    pub fn report_removals(&mut self, now: u64) {
        if self.shard.has_removals() {
            self.propagate_removals(now);
        }
    }

    /// See [`Executor::report_removals`].
    fn propagate_removals(&mut self, now: u64) {
        let mut victims: Vec<DbKey> = Vec::new();
        let mut expired: Vec<DbKey> = Vec::new();
        self.shard
            .drain_victims(&mut |db, key| victims.push((db, key.into())));
        self.shard
            .drain_expired(&mut |db, key| expired.push((db, key.into())));
        let mut hashes: Vec<Box<[u8]>> = Vec::new();
        self.shard.drain_expired_fields(&mut |field| {
            if hashes.last().is_none_or(|last| **last != *field.key) {
                hashes.push(field.key.into());
            }
            self.effects
                .record_field_removal(field.db, field.key, field.name);
        });
        if self.journal.is_on() {
            expired
                .iter()
                .map(|(_, key)| key)
                .chain(&hashes)
                .for_each(|key| self.journal.note_expired(&self.shard.key(key), now));
            victims
                .iter()
                .for_each(|(db, key)| self.journal.evict(*db, &self.shard.key(key), now));
        }
        expired
            .iter()
            .chain(&victims)
            .for_each(|(db, key)| self.effects.record_removal(*db, key));
    }
}
