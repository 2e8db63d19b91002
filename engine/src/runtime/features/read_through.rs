//! Connects [read-through sinks](shards::read_through) to the event loop.
//!
//! # A miss
//!
//! A client sends `INCR k`, and `k` has been evicted:
//!
//! 1. As for a [cold value](super::spill), the request does not run, and goes to
//!    [`Core::schedule`]. That starts the key's load and puts the request in the wait queue.
//! 2. [`Core::pass_on_misses`] queues the key for the connector, and wakes the core on which its
//!    `SINK MISSES` waits.
//! 3. The connector reads the row and sends `SINK FILL`, which reaches the owner as a query.
//! 4. [`Core::apply_fills`] stores and logs the value, or notes its absence, and pins the key.
//! 5. [`Core::retry_waiters`] schedules the request again, and it runs.
//!
//! If the load fails or times out instead, the request runs too, and is rejected with the error.

use crate::loads::{AwaitingQuery, Condition, Fill, LoadQuery, Outcome, settings_of};
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::mesh::scatter_gather::CoreResponse;
use crate::runtime::core::Core;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::Kernel;
use persistence::records::read_through::{missing_sinks, sinks};
use regions::{Host, Node};
use shards::read_through::{Fence, FenceCause, Miss};
use shards::wal::Lsn;
use shards::{Db, PartitionId, Slot};
use std::sync::Arc;

const NO_CONNECTOR: &[u8] = b"-TRYAGAIN the key is not in memory, and the sink's connector is not \
    running or cannot reach its database\r\n";
const MOVING: &[u8] = b"-TRYAGAIN the key is not in memory, and its partition is moving\r\n";

impl<K: Kernel> Core<K> {
    /// Call after the shard has got the definitions of its change index.
    pub(super) fn define_read_through(&mut self) {
        let catalog = self.shared.catalog.get();
        // A Redis-protocol replica must apply whatever its primary sends.
        let is_follower = self.member.is_following() && self.executor.settings.origin.is_none();
        let fences = self.fences();
        let shard = &mut self.executor.shard;
        let partitions = self.placement.partitions_of(self.id);
        shard.define_read_through(is_follower.then(|| catalog.changes()), fences, partitions);
        if std::mem::replace(&mut self.loads.has_sinks, shard.reads_through()) {
            self.shared.loads.retain(catalog.changes());
            self.executor.holds.request_retry();
        }
        self.executor.note_fences();
    }

    fn fences(&self) -> Vec<Fence> {
        let settings = &self.executor.settings;
        // A Redis-protocol replica must apply whatever its primary sends.
        if settings.origin.is_some() {
            return Vec::new();
        }
        let catalog = self.shared.catalog.get();
        let fence = |db, prefix, cause| Fence { db, prefix, cause };
        let suspended = sinks(catalog.changes())
            .filter(|(db, sink)| {
                self.shared.is_suspended(*db, sink.id)
                    || self.shared.reports().is_rolled_back(*db, sink.id)
            })
            .map(|(db, sink)| fence(db, sink.prefix.clone(), FenceCause::Suspended));
        let missing = missing_sinks(catalog.changes(), settings)
            .into_iter()
            .map(|(db, prefix)| fence(db, prefix, FenceCause::NoSink));
        suspended.chain(missing).collect()
    }

    /// Queues the loads that have started. They fail at once if their connector is down.
    pub(crate) fn pass_on_misses(&mut self) {
        for miss in self.executor.shard.take_misses() {
            let definitions = self.executor.shard.change_definitions();
            let settings = settings_of(definitions, (miss.db, miss.sink))
                .expect("new definitions discard the misses");
            let Some(waiting) = self.shared.loads.push(&miss, settings, self.now_ms()) else {
                self.fail_load(&miss, NO_CONNECTOR);
                continue;
            };
            // Even this core gets a message, so that the misses of one iteration form a batch.
            for core in waiting {
                self.mesh
                    .send(core, Channel::REQUESTS, CoreMessage::PollLoads);
            }
            self.timers.end_quiet();
        }
    }

    /// Does not wait for a transferred shard, whose transaction may await a load elsewhere.
    pub(crate) fn on_load_query(&mut self, from: CoreId, handle: ReplyHandle, query: &LoadQuery) {
        match query {
            LoadQuery::Fill(fills) => {
                let is_own =
                    |fill: &&Arc<Fill>| self.placement.core_of(Slot::of(&fill.miss.key)) == self.id;
                self.loads
                    .fills
                    .extend(fills.iter().filter(is_own).cloned());
                self.apply_fills();
                self.send_response(from, handle, Box::new(CoreResponse::Done), Lsn(0));
            }
            LoadQuery::Await(condition, until_ms) => {
                self.loads.queries.push(AwaitingQuery {
                    from,
                    handle,
                    condition: condition.clone(),
                    until_ms: *until_ms,
                });
                self.answer_load_queries();
            }
        }
    }

    /// Responds to the queries whose condition holds, or whose time is up.
    pub(crate) fn answer_load_queries(&mut self) {
        let now = self.now_ms();
        for query in std::mem::take(&mut self.loads.queries) {
            let is_over = now >= query.until_ms || self.is_draining();
            let response = match &query.condition {
                Condition::Misses(sink, settings) => {
                    let misses = self.shared.loads.offer(*sink, *settings, self.id, now);
                    (is_over || !misses.is_empty()).then_some(CoreResponse::Misses(misses))
                }
                Condition::RowsErased(db, prefix) => {
                    let is_erased = self.transfer.is_available()
                        && self.member.is_leading()
                        && !self.executor.shard.is_erasing_rows(*db, prefix, now);
                    (is_over || is_erased).then_some(CoreResponse::Count(u64::from(!is_erased)))
                }
            };
            match response {
                Some(response) => {
                    self.send_response(query.from, query.handle, Box::new(response), Lsn(0))
                }
                None => self.loads.queries.push(query),
            }
        }
    }

    /// Ends the loads whose rows have arrived, unless the shard cannot be written now.
    pub(crate) fn apply_fills(&mut self) {
        if self.loads.fills.is_empty() || !self.transfer.is_available() {
            return;
        }
        let now = self.now_ms();
        for fill in std::mem::take(&mut self.loads.fills) {
            let miss = &fill.miss;
            if !self.executor.shard.is_requested(miss) {
                continue;
            }
            if !self.may_load_in(PartitionId::of(Slot::of(&miss.key))) {
                self.fail_load(miss, MOVING);
            } else if !self.may_maintain_stores() {
                self.loads.fills.push(fill);
            } else if let Err(error) = self.executor.store_row(&fill, now) {
                self.fail_load(miss, error);
            } else {
                let outcome = match self.executor.shard.complete_load(miss, now) {
                    true => Outcome::Found,
                    false => Outcome::Absent,
                };
                self.shared.loads.count((miss.db, miss.sink), outcome);
                self.executor.holds.request_retry();
            }
        }
        // For the keys that were evicted.
        self.run_key_hooks();
    }

    /// Periodic work, every 100 ms.
    pub(crate) fn read_through_tick(&mut self) {
        if !self.loads.queries.is_empty() {
            self.answer_load_queries();
        }
        self.apply_fills();
        if !self.loads.has_sinks {
            return;
        }
        // A rollback is revealed by the connector's cursor, without a change of the catalog.
        if self.transfer.is_available() && self.fences() != self.executor.shard.fences() {
            self.limit_namespaces();
        }
        if self.executor.holds.waiters() == 0 {
            // No retry will release what the loads of scripts have left.
            self.executor.shard.begin_load_retry();
            self.executor.shard.end_load_retry();
        }
        for sink in self.executor.shard.expire_loads(self.now.wall.0) {
            self.shared.loads.count(sink, Outcome::Failed);
        }
        self.pass_on_misses();
        self.executor.holds.request_retry();
    }

    /// Orders the read-through sinks to delete their rows under a prefix. Returns whether all of
    /// this core's have that order.
    pub(super) fn erase_rows(&mut self, db: Db, prefix: &[u8]) -> bool {
        if !self.executor.shard.has_rows_under(db, prefix) {
            return true;
        }
        if !self.may_write_stores() {
            return false;
        }
        let now = self.now_ms();
        let own = self.placement.partitions_of(self.id).map(PartitionId);
        let served: Vec<_> = own.filter(|id| self.may_load_in(*id)).collect();
        let is_served = |id| served.contains(&id);
        let is_recorded = self.executor.shard.erase_rows(db, prefix, &is_served, now);
        self.executor.log_changes(now);
        is_recorded
    }

    /// A write to a partition that is about to move could be left behind.
    fn may_load_in(&self, partition: PartitionId) -> bool {
        !self.shared.groups.is_sharded() || self.moves.serves_partition(partition)
    }

    fn fail_load(&mut self, miss: &Miss, error: &'static [u8]) {
        self.executor.shard.fail_load(miss, error);
        let sink = (miss.db, miss.sink);
        self.shared.loads.count(sink, Outcome::Failed);
        self.executor.holds.request_retry();
    }
}
