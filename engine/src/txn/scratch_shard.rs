//! A temporary shard for executing cross-shard commands.
//!
//! The records are copied in, the normal handler runs, and the changes are returned. This is slow, but works for any command on
//! keys.

use crate::exec::executor::{Executor, Job};
use crate::txn::locks::{Replacement, Request};
use netio::Kernel;
use shards::command::{COMMANDS_BY_NUMBER, Flags, keys_of};
use shards::events::Classes;
use shards::modified_keys::{Fate, Touch};
use shards::wire::Args;
use shards::{Db, Key, KeySeed, Shard, ShardConfig};
use std::collections::HashMap;

/// Created on first use, and kept empty between uses.
#[derive(Default)]
pub(crate) struct ScratchShard(Option<Shard>);

impl ScratchShard {
    /// Runs a request on these records, all of its keys. Its reply, and what it wrote, be it the same as before: who watches a key is told of that
    /// as on one core. A record that was only read is another too, because it remembers when: that is nobody's news.
    pub(crate) fn run<K: Kernel>(
        &mut self,
        executor: &mut Executor,
        kernel: &K,
        key_seed: u64,
        request: &Request,
        records: Vec<Replacement>,
        now: u64,
    ) -> (Vec<u8>, Vec<Replacement>) {
        let config = ShardConfig { key_seed: KeySeed::new(key_seed), chance_seed: 0, db_count: executor.settings.db_count };
        let mut scratch = self.0.take().unwrap_or_else(|| Shard::new(config));
        scratch.set_pack_limits(executor.settings.pack_limits);
        for Replacement { db, key, record, .. } in &records {
            if let Some(bytes) = record {
                scratch.import(*db, &scratch.key(key), bytes, now).expect("another core of this process gives records");
            }
        }
        // What comes here is no news; what the command does to it is.
        let classes = executor.notices.classes();
        scratch.note_touched(true);
        scratch.note_news(classes.has(Classes::NEW), classes.has(Classes::MISSED));
        let args = request.args();
        let job = Job {
            command: request.command,
            args,
            key: first_key_hashed(request.command, args, &scratch),
            db: request.db,
            proto: request.proto,
            now,
            no_touch: request.no_touch,
        };
        let mut reply = Vec::new();
        std::mem::swap(&mut scratch, &mut executor.shard);
        // What it changes here is nobody's; each core logs what it is sent back.
        executor.journal.mute(true);
        executor.effects.mute(true);
        executor.run(&job, &mut reply, kernel.stamp_ns(), || kernel.stamp_ns());
        executor.journal.mute(false);
        executor.effects.mute(false);
        std::mem::swap(&mut scratch, &mut executor.shard);

        let touched = scratch.take_touched();
        scratch.note_touched(false);
        // Whether clients read the same as before.
        let mut written: HashMap<(Db, &[u8]), bool> = HashMap::new();
        for touch in touched.iter() {
            if let Touch::Key(db, key, fate @ (Fate::Written | Fate::Kept | Fate::Removed)) = touch {
                *written.entry((db, key)).or_insert(true) &= fate == Fate::Kept;
            }
        }
        let writes = COMMANDS_BY_NUMBER[usize::from(request.command)].flags.has(Flags::WRITE);
        let told = |Replacement { db, key, .. }: &Replacement| {
            let is_kept = *written.get(&(*db, &**key)).filter(|_| writes)?;
            Some(Replacement { db: *db, key: key.clone(), record: scratch.export(*db, &scratch.key(key), now), is_kept })
        };
        let changed = records.iter().filter_map(told).collect();
        for Replacement { db, key, .. } in &records {
            scratch.delete(*db, &scratch.key(key), now);
        }
        // What was large here is taken apart now: nobody ticks this shard.
        scratch.tick(now, usize::MAX);
        self.0 = Some(scratch);
        (reply, changed)
    }
}

/// The first key of a request, hashed now.
pub(crate) fn first_key_hashed<'a>(command: u16, args: Args<'a>, shard: &Shard) -> Key<'a> {
    let index = keys_of(COMMANDS_BY_NUMBER[usize::from(command)], args).next();
    shard.key(index.map_or(b"", |index| args.get(index)))
}
