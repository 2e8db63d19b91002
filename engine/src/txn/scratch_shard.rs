//! A temporary shard on which a command's ordinary handler runs against the excerpts of its keys.
//! See [`crate::txn::dependent`].

use crate::exec::executor::Executor;
use crate::txn::dependent::Excerpts;
use crate::txn::locks::Replacement;
use crate::txn::runner::Runner;
use crate::txn::split::drop_repeats;
use base::request::Request;
use netio::Kernel;
use shards::command::changes::written_keys;
use shards::command::{COMMANDS_BY_NUMBER, Flags, keys_of};
use shards::events::Classes;
use shards::modified_keys::{Fate, Touch};
use shards::{Db, Key, KeySeed, Shard, ShardConfig, Slot};
use wire::Args;

/// Created on first use, and kept empty between uses.
#[derive(Default)]
pub(crate) struct ScratchShard(Option<Shard>);

impl ScratchShard {
    pub(super) fn get(&mut self, executor: &Executor, key_seed: u64) -> &mut Shard {
        self.0
            .get_or_insert_with(|| empty_shard(executor, key_seed))
    }

    /// Adds the keyspace hits and misses to a real shard's, or discards them.
    pub(super) fn flush_counts(&mut self, into: Option<&mut Shard>) {
        match (&mut self.0, into) {
            (Some(scratch), Some(shard)) => shard.adopt_lookup_counts(scratch),
            (Some(scratch), None) => scratch.reset_counts(),
            (None, _) => {}
        }
    }
}

impl<K: Kernel> Runner<'_, K> {
    /// Returns the reply and the records written, in order. That includes unchanged values, since
    /// `WATCH` must notice the write.
    pub(super) fn run_on_scratch(
        &mut self,
        request: &Request,
        excerpts: &Excerpts,
        now: u64,
    ) -> (Vec<u8>, Vec<Replacement>) {
        let Runner {
            executor,
            kernel,
            txn,
            shared,
            placement,
            ..
        } = self;
        let scratch = txn.scratch.get(executor, shared.key_seed);
        scratch.set_pack_limits(executor.settings.pack_limits);
        scratch.set_idmp_window(executor.shard.idmp_window());
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        // The result counts against the memory of the shard that will store it.
        let targets = written_keys(command, request.args(), request.db);
        let owner = targets
            .last()
            .map_or(0, |(_, key)| placement.core_of(Slot::of(key)).0);
        scratch.borrow_headroom(&shared.headroom, usize::from(owner));
        for ((db, key), excerpt) in excerpts {
            if let Some(excerpt) = excerpt {
                scratch.put_excerpt(*db, &scratch.key(key), excerpt, now);
                executor
                    .notices
                    .note_original(*db, key, excerpt.type_name());
            }
        }
        let classes = executor.notices.classes();
        scratch.note_touched(true);
        scratch.note_news(classes.has(Classes::NEW), classes.has(Classes::MISSED));

        // The owners have admitted the command, and they log and propagate the result.
        let mut reply = Vec::new();
        let granted = std::mem::replace(&mut executor.granted, true);
        std::mem::swap(scratch, &mut executor.shard);
        executor.journal.mute(true);
        executor.effects.mute(true);
        executor.unlogged(|executor| {
            executor.run_request(request, now, &mut reply, kernel.stamp_ns(), || {
                kernel.stamp_ns()
            })
        });
        executor.notices.forget_originals();
        executor.journal.mute(false);
        executor.effects.mute(false);
        std::mem::swap(scratch, &mut executor.shard);
        executor.granted = granted;

        let changed = take_changes(scratch, command.flags.has(Flags::WRITE), now);
        for ((db, key), _) in excerpts {
            scratch.delete(*db, &scratch.key(key), now);
        }
        // Nothing else frees this shard's deleted collections.
        scratch.tick(now, usize::MAX);
        (reply, changed)
    }
}

/// Stops noting changes, and returns the new record of each key that was written or removed. What a
/// command without `writes` has changed, such as a cached count, is not stored.
fn take_changes(scratch: &mut Shard, writes: bool, now: u64) -> Vec<Replacement> {
    let touched = scratch.take_touched();
    scratch.note_touched(false);
    if !writes {
        return Vec::new();
    }
    let written_key = |touch| match touch {
        Touch::Key(db, key, Fate::Written | Fate::Removed) => Some((db, key)),
        _ => None,
    };
    let mut written: Vec<(Db, &[u8])> = touched.iter().filter_map(written_key).collect();
    drop_repeats(&mut written);
    let export = |(db, key): (Db, &[u8])| Replacement {
        db,
        key: key.into(),
        record: scratch.export(db, &scratch.key(key), now),
    };
    written.into_iter().map(export).collect()
}

/// An empty shard that hashes keys as the real ones do.
pub(super) fn empty_shard(executor: &Executor, key_seed: u64) -> Shard {
    Shard::new(ShardConfig {
        key_seed: KeySeed::new(key_seed),
        chance_seed: 0,
        db_count: executor.settings.db_count,
    })
}

/// The first key of a request, hashed.
pub(crate) fn first_key_hashed<'a>(command: u16, args: Args<'a>, shard: &Shard) -> Key<'a> {
    let index = keys_of(COMMANDS_BY_NUMBER[usize::from(command)], args).next();
    shard.key(index.map_or(b"", |index| args.get(index)))
}
