//! Adds and removes watchers on the cores that own their keys.

use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::runtime::core::Core;
pub use crate::watches::Watched;
use base::request::DbKey;
use netio::Kernel;
use shards::Slot;

impl<K: Kernel> Core<K> {
    /// Watches keys of this core.
    pub(crate) fn watch_local_keys(&mut self, keys: &[DbKey]) -> Vec<Watched> {
        let now = self.now_ms();
        let Core {
            watches, executor, ..
        } = self;
        let watched = keys
            .iter()
            .map(|key| watches.watch(&executor.shard, key.clone(), now))
            .collect();
        self.update_key_hooks();
        watched
    }

    /// Removes one watcher from each of these local keys, and releases the locks held for those
    /// watches.
    pub(crate) fn release_watches(&mut self, watched: &[Watched]) {
        for watched in watched {
            self.watches.leave(watched);
        }
        self.update_key_hooks();
        for lock in watched.iter().filter_map(|watched| watched.hold) {
            self.release_locks(lock);
        }
    }

    /// Asks the owners of these keys to remove one watcher from each.
    pub(crate) fn send_unwatch(&mut self, mut watched: Vec<Watched>) {
        let placement = self.placement;
        let owner = |watched: &Watched| placement.core_of(Slot::of(&watched.key.1));
        watched.sort_by_key(owner);
        while let Some(last) = watched.last() {
            let core = owner(last);
            let from = watched.partition_point(|watched| owner(watched) < core);
            let owned = watched.split_off(from);
            self.send_message(core, Channel::REQUESTS, CoreMessage::Unwatch(owned));
        }
    }
}
