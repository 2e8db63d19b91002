//! Adds writes to the [change index](shards::change_index), and logs what it changes.

use super::Executor;
use crate::memory::reserve::reserve_keys;
use base::request::Job;
use config::durability::Level;
use config::settings::Settings;
use regions::Host;
use shards::change_index::{Logged, Page};
use shards::command::{Call, Command, Spread};
use shards::events::{Classes, Event};
use shards::{Db, Full, Kind, Shard};
use std::collections::BTreeSet;

impl Executor {
    /// [`Executor::perform`] for a write on a shard that may have a change index.
    pub(crate) fn perform_indexed(
        &mut self,
        job: &Job<'_>,
        command: &Command,
        handler: fn(&mut Shard, &mut Call<'_, '_>),
        out: &mut Vec<u8>,
    ) {
        self.indexed(job.now, |executor| {
            let from = out.len();
            if command.spread == Spread::Everywhere {
                executor
                    .shard
                    .save_backlogs(command, job.args, job.db, job.now);
            }
            executor.perform(job, command, handler, out);
            if command.spread == Spread::Everywhere && !out[from..].starts_with(b"-") {
                executor
                    .shard
                    .capture_databases(command, job.args, job.db, job.now);
            }
        });
    }

    /// Runs a write that logs itself, and logs its rows of the index in the same atomic group.
    pub(crate) fn indexed<R>(&mut self, now: u64, write: impl FnOnce(&mut Executor) -> R) -> R {
        if !self.shard.tracks_changes() {
            return write(self);
        }
        let has_begun = self.journal.join_group();
        self.shard.begin_capture();
        let result = write(self);
        self.shard.end_capture(now);
        self.log_changes(now);
        if has_begun {
            self.journal.end_group();
        }
        result
    }
}

/// The class of the event for an edit of an element of this type, or else of an expiry time.
fn event_class(kind: Option<Kind>) -> Classes {
    match kind {
        Some(Kind::Hash) => Classes::HASH,
        Some(Kind::Set) => Classes::SET,
        Some(Kind::SortedSet) => Classes::SORTED_SET,
        _ => Classes::GENERIC,
    }
}

impl Host for Executor {
    fn shard(&mut self) -> &mut Shard {
        &mut self.shard
    }

    fn settings(&self) -> &Settings {
        &self.settings
    }

    fn is_locked(&self, db: Db, page: &Page<'_>) -> bool {
        !self.holds.is_empty()
            && page
                .keys()
                .any(|(key, _)| self.holds.is_held_whole() || self.holds.is_held(db, key))
    }

    fn evict_for(&mut self, db: Db, page: &Page<'_>, now: u64) -> bool {
        let (keys_max, bytes_max) = self
            .settings
            .namespaces
            .get(db)
            .map_or((0, 0), |namespace| {
                (namespace.keys_max, namespace.bytes_max)
            });
        let mut has_room = true;
        if keys_max > 0 || bytes_max > 0 || self.shard.is_over_budget() {
            // A call evicts for about one key. Without the reserves, two regions that are full of
            // unsent keys would wait for each other.
            for (key, _) in page.keys().filter(|(_, has_value)| *has_value) {
                let is_new = self
                    .shard
                    .peek_metadata(db, &self.shard.key(key), now)
                    .is_none();
                has_room = has_room
                    && (self
                        .quotas
                        .make_room(&mut self.shard, db, is_new.into(), now)
                        != Err(Full::Keys)
                        || self.quotas.total_keys(&self.shard, db, None)
                            < keys_max.saturating_add(reserve_keys(keys_max)))
                    && self.namespace_reserve_error(db, None, now).is_none()
                    && !self.lacks_reserve(now);
            }
            self.report_removals(now);
        }
        has_room
    }

    fn log_changes(&mut self, now: u64) {
        self.report_removals(now);
        let Executor {
            shard,
            journal,
            effects,
            notices,
            ..
        } = self;
        let has_begun = journal.join_group();
        let mut has_large_values = None;
        // A Redis replica gets each edited key whole, but only once.
        let mut edited_keys = BTreeSet::new();
        shard.drain_change_log(|shard, logged| match logged {
            Logged::Store(id, partition, changes) => {
                journal.record_store(id, partition, changes, now)
            }
            Logged::Command(db, key, command) => {
                journal.record_edit(db, &key, command.args(), now);
                if effects.is_on() {
                    edited_keys.insert((db, key.bytes.to_vec()));
                }
                if notices.is_on() {
                    notices.push(Event {
                        class: event_class(command.kind),
                        name: command.event,
                        db,
                        key: key.bytes,
                    });
                }
                has_large_values = shard.has_larges().then_some(db);
            }
            Logged::Key(db, key) => {
                if journal.is_on() && journal.durability_policy().level(db) != Level::None {
                    journal.store(db, &key, shard.export(db, &key, now).as_deref(), now, false);
                }
                if effects.is_on() {
                    effects.record_keys(shard, &[(db, key.bytes)], now);
                }
                if notices.is_on() {
                    let (class, name) = match shard.peek_metadata(db, &key, now) {
                        Some(found) if found.is(Kind::String) => (Classes::STRING, "set"),
                        Some(_) => (Classes::GENERIC, "restore"),
                        None => (Classes::GENERIC, "del"),
                    };
                    notices.push(Event {
                        class,
                        name,
                        db,
                        key: key.bytes,
                    });
                }
                has_large_values = shard.has_larges().then_some(db);
            }
        });
        for (db, key) in &edited_keys {
            effects.record_keys(shard, &[(*db, key)], now);
        }
        if has_begun {
            journal.end_group();
        }
        if let Some(db) = has_large_values {
            self.quotas.note_moved(shard, |other| other == db);
        }
    }
}
