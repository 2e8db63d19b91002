//! Reverts a script's writes before it restarts on all shards.

use super::Image;
use crate::exec::executor::Executor;
use crate::persistence::wal::buffer::WalBuffer;
use crate::runtime::core::Core;
use crate::txn::locks::DbKey;
use netio::Kernel;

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
