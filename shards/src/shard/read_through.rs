//! The shard's side of [read-through sinks](crate::read_through): whether a key is known, and the
//! steps of its load.

use super::Shard;
use crate::change_index::{Definitions, Sink, partitions};
use crate::key::{Db, PartitionId};
use crate::read_through::{Fence, Holder, Miss, NOT_LEADING, Presence, Sources};
use std::ops::Range;

impl Shard {
    /// Call after [`Shard::define_changes`]. A follower passes its leader's definitions, so that it
    /// does not take a missing key for an absent one. All waiters must be scheduled again.
    pub fn define_read_through(
        &mut self,
        of_leader: Option<&Definitions>,
        fences: Vec<Fence>,
        partitions: Range<u16>,
    ) {
        let definitions = of_leader.unwrap_or(self.change_index.definitions());
        self.sources = Sources::define(
            self.sources.take(),
            definitions,
            fences,
            of_leader.is_none(),
            partitions,
        );
    }

    pub fn fences(&self) -> &[Fence] {
        self.sources.as_deref().map_or(&[], Sources::fences)
    }

    /// Whether any namespace has a read-through sink or a fence.
    #[inline(always)]
    pub fn reads_through(&self) -> bool {
        self.sources.is_some()
    }

    /// The loads that have started since the last call.
    pub fn take_misses(&mut self) -> Vec<Miss> {
        self.with_sources(Sources::take_misses)
    }

    /// Whether the load still awaits its row. Only then may it be completed or failed.
    pub fn is_requested(&self, miss: &Miss) -> bool {
        let sources = self.sources.as_ref();
        sources.is_some_and(|sources| sources.is_requested(miss))
    }

    /// Ends a load whose row, if there is one, has been stored. Returns whether the key exists.
    pub fn complete_load(&mut self, miss: &Miss, now: u64) -> bool {
        let key = self.key(&miss.key);
        let exists = self.locate_live(miss.db, &key, now).is_some();
        self.with_sources(|sources| sources.complete(miss, exists, now));
        exists
    }

    pub fn fail_load(&mut self, miss: &Miss, error: &'static [u8]) {
        self.with_sources(|sources| sources.fail(miss, error));
    }

    /// Fails the overdue loads, and returns the namespace and the sink of each.
    pub fn expire_loads(&mut self, now: u64) -> Vec<(Db, u64)> {
        self.with_sources(|sources| sources.expire(now))
    }

    #[inline]
    pub fn unpin_keys(&mut self, holder: Holder) {
        self.with_sources(|sources| sources.unpin(holder));
    }

    /// Call before all waiters are scheduled again.
    #[inline]
    pub fn begin_load_retry(&mut self) {
        self.with_sources(Sources::begin_retry);
    }

    /// Call afterwards.
    #[inline]
    pub fn end_load_retry(&mut self) {
        self.with_sources(Sources::end_retry);
    }

    /// Orders the read-through sinks to delete their rows under a prefix. Returns `false` if one of
    /// them has too many such orders.
    pub fn erase_rows(
        &mut self,
        db: Db,
        prefix: &[u8],
        is_served: &dyn Fn(PartitionId) -> bool,
        now: u64,
    ) -> bool {
        self.with_sources(|sources| sources.cancel_loads(db, prefix));
        // A fenced prefix has no sink that will carry out the order.
        let mut is_recorded = !self.is_fenced_under(db, prefix);
        for sink in self.leading_sinks_under(db, prefix) {
            for id in partitions().filter(|id| is_served(*id)) {
                is_recorded &= self.with_index(db, id, now, |partition, _| {
                    partition.record_erasure(&sink, prefix)
                });
            }
        }
        is_recorded
    }

    /// Whether a sink has yet to confirm [`Shard::erase_rows`].
    pub fn is_erasing_rows(&mut self, db: Db, prefix: &[u8], now: u64) -> bool {
        self.leading_sinks_under(db, prefix).iter().any(|sink| {
            partitions().any(|id| {
                self.with_index(db, id, now, |partition, _| {
                    partition.is_erasing(sink, prefix)
                })
            })
        })
    }

    /// Whether a read-through sink may have rows under a prefix.
    pub fn has_rows_under(&self, db: Db, prefix: &[u8]) -> bool {
        self.is_fenced_under(db, prefix)
            || self
                .read_through_sinks(db)
                .any(|sink| sink.overlaps(prefix))
    }

    /// Suspends or resumes the events of modified keys, and keeps those that are buffered. Returns
    /// the previous setting.
    pub fn set_records_key_events(&mut self, is_on: bool) -> bool {
        std::mem::replace(&mut self.records_key_events, is_on)
    }
}

impl Shard {
    pub(crate) fn fence_error(&self, db: Db, key: &[u8]) -> Option<&'static [u8]> {
        self.sources.as_ref()?.fence_error(db, key)
    }

    fn is_fenced_under(&self, db: Db, prefix: &[u8]) -> bool {
        let mut fences = self.fences().iter().filter(|fence| fence.db == db);
        fences.any(|fence| fence.prefix.starts_with(prefix) || prefix.starts_with(&fence.prefix))
    }

    /// Whether the key is under a read-through prefix.
    #[inline]
    pub(crate) fn has_source(&self, db: Db, key: &[u8]) -> bool {
        let sources = self.sources.as_ref();
        sources.is_some_and(|sources| sources.sink_of(db, key).is_some())
    }

    /// Whether the key may need a load. An expired record needs none: its row has expired too, or
    /// has an unsent change.
    pub(crate) fn may_need_load(&self, db: Db, name: &[u8]) -> bool {
        let sources = self.sources.as_ref();
        let Some(sources) = sources.filter(|sources| sources.sink_of(db, name).is_some()) else {
            return false;
        };
        let key = self.key(name);
        sources.is_own(key.partition()) && self.locate(db, &key).is_none()
    }

    /// Starts the key's load if it needs one.
    pub(crate) fn require_key(&mut self, db: Db, name: &[u8], now: u64) -> Presence {
        // A fence refuses the request, so its key is not worth a load.
        if !self.may_need_load(db, name) || self.fence_error(db, name).is_some() {
            return Presence::Known;
        }
        let sources = self.sources.as_ref().expect("the key has a source");
        if sources.is_pinned(db, name) || sources.is_absent(db, name, now) {
            return Presence::Known;
        }
        if !sources.is_leading() {
            return Presence::Failed(NOT_LEADING);
        }
        let sink = sources.sink_of(db, name).expect("checked above").clone();
        let load = sources.load_of(db, name);
        let key = self.key(name);
        let id = key.partition();
        let is_changed = self.change_index().is_counter_or_captured(db, &key)
            || self.with_index(db, id, now, |partition, _| {
                partition.is_unsent_to(&sink, &key)
            });
        // Such a key is never evicted, so it was deleted or has expired.
        if is_changed {
            return Presence::Known;
        }
        if let Some(presence) = load {
            return presence;
        }
        let unsent = self.with_index(db, id, now, |partition, _| {
            partition.unsent_for(&sink, name)
        });
        let sources = self.sources.as_mut().expect("checked above");
        sources.start_load(db, name, unsent, now)
    }

    /// Keeps a known key known, until [`Shard::unpin_keys`].
    pub(crate) fn pin_key(&mut self, holder: Holder, db: Db, key: &[u8]) {
        if self.has_source(db, key) {
            self.with_sources(|sources| sources.pin(holder, db, key));
        }
    }

    /// Whether a key without an unsent change must still not be evicted: a request is about to use
    /// it, or the sink's copy may not have reached it.
    pub(super) fn is_needed_by_read_through(&mut self, db: Db, name: &[u8], now: u64) -> bool {
        let Some(sources) = self.sources.as_ref().filter(|sources| sources.is_leading()) else {
            return false;
        };
        let Some(sink) = sources.sink_of(db, name).cloned() else {
            return false;
        };
        let id = self.key(name).partition();
        sources.is_pinned(db, name)
            || self.with_index(db, id, now, |partition, _| partition.is_uncopied(&sink))
    }

    /// Call when a key is written or deleted.
    pub(super) fn forget_row(&mut self, db: Db, key: &[u8]) {
        self.with_sources(|sources| sources.forget(db, key));
    }

    /// Call when a namespace is flushed or swapped.
    pub(crate) fn forget_rows(&mut self, db: Db) {
        self.with_sources(|sources| sources.forget_namespace(db));
    }

    pub(crate) fn read_through_sinks(&self, db: Db) -> impl Iterator<Item = &Sink> {
        self.sources
            .iter()
            .flat_map(move |sources| sources.sinks(db))
    }

    /// None on a follower, which has no change index.
    fn leading_sinks_under(&self, db: Db, prefix: &[u8]) -> Vec<Sink> {
        let sinks = self.read_through_sinks(db);
        sinks
            .filter(|sink| self.tracks_changes() && sink.overlaps(prefix))
            .cloned()
            .collect()
    }

    #[inline]
    fn with_sources<R: Default>(&mut self, step: impl FnOnce(&mut Sources) -> R) -> R {
        self.sources.as_deref_mut().map(step).unwrap_or_default()
    }
}
