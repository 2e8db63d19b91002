//! What the primary side borrows from its core, and how it passes messages between that core and
//! the coordinator.

use super::connection::Sent;
use super::coordinator::Event;
use super::effects::Piece;
use super::{
    COORDINATOR_CORE, Connections, Drain, Effects, FailoverOptions, Message, Replication, SyncPlan,
    SyncRequest,
};
use crate::psync::notes::shared_definitions;
use crate::psync::replica::{FailoverState, LinkUpdate, ReplicaControl};
use base::request::ReplyHandle;
use base::slot_map::{CoreId, SlotMap};
use config::settings::Origin;
use config::settings::Settings;
use netio::{ConnId, Kernel, Now};
use persistence::commit::CommitLog;
use persistence::records::catalog::SharedCatalog;
use persistence::wal::buffer::WalBuffer;
use shards::Shard;
use telemetry::metrics::Metrics;

/// The queues to the other cores. Their capacity decides what is sent next, so sends cannot be
/// actions.
pub(crate) trait Queues {
    fn has_capacity(&mut self, to: CoreId) -> bool;
    fn send(&mut self, to: CoreId, message: Message);
}

/// What the event loop must do after a call.
pub(crate) enum Action {
    Close(ConnId),
    /// Call [`Context::begin_full_sync`] on every core, at one point of the request order.
    Cut(SyncPlan),
    /// Call [`Context::place_fence`] in the same way.
    Fence,
    /// Deliver a message from this sender again once the shard is back.
    Defer(CoreId, Message),
    /// Update the reply of a `WAIT`, and send it now if enough replicas have the writes.
    ReportReplicas {
        handle: ReplyHandle,
        replicas: u64,
        is_enough: bool,
    },
    /// Reply to `REPLCONF stream-offset`.
    ReportOffset(ReplyHandle, u64),
    /// Finish the oldest promotion that waits for the coordinator.
    Promoted,
    /// Replicate from this server, for a failover.
    HandOver(Origin),
    /// Become a primary again, and then call [`Context::finish_revert`].
    Revert,
    /// Apply the latest settings, and pause writes if a failover is in progress.
    Refresh,
}

/// One core's part of the primary side, for the duration of a call.
pub(crate) struct Context<'a, K, C> {
    pub(crate) state: &'a mut Replication,
    pub(crate) id: CoreId,
    pub(crate) placement: SlotMap,
    pub(crate) now: Now,
    pub(crate) kernel: &'a mut K,
    pub(crate) clients: &'a mut C,
    pub(crate) queues: &'a mut dyn Queues,
    pub(crate) shard: &'a mut Shard,
    pub(crate) effects: &'a mut Effects,
    pub(crate) wal: &'a mut WalBuffer,
    pub(crate) metrics: &'a mut Metrics,
    pub(crate) settings: &'a Settings,
    pub(crate) catalog: &'a SharedCatalog,
    pub(crate) link: &'a ReplicaControl,
    /// The version that RDB files announce.
    pub(crate) redis_version: &'static str,
    pub(crate) has_wal: bool,
    /// Another core has the shard and its effects.
    pub(crate) is_shard_transferred: bool,
    /// The shard is here and may be scanned.
    pub(crate) is_shard_available: bool,
    pub(crate) actions: Vec<Action>,
}

impl<K: Kernel, C: Connections> Context<'_, K, C> {
    /// Runs the primary's replication work, once per event-loop iteration.
    #[inline(never)]
    pub(crate) fn poll(&mut self) {
        if !self.effects.is_empty() && self.can_send_to(COORDINATOR_CORE) {
            let pieces = self.effects.take();
            self.send_after_commit(COORDINATOR_CORE, Message::Effects(pieces));
        }
        if self.can_send_to(COORDINATOR_CORE) {
            self.send_publications();
        }
        self.step_full_sync();
        while self.state.has_committed_message(self.wal)
            && let Some((_, to, message)) = self.state.uncommitted.pop_front()
        {
            self.send(to, message);
        }
        self.take_link_updates();
        if let Some(coordinator) = &mut self.state.coordinator {
            coordinator.poll(self.now.monotonic);
            self.handle_events();
            self.empty_outbox();
        }
        if let Some(coordinator) = &mut self.state.coordinator
            && coordinator.begin_fence()
        {
            self.actions.push(Action::Fence);
        }
        self.feed_replicas();
    }

    /// Call when all requests before the fence, and no later ones, have executed on this shard.
    pub(crate) fn place_fence(&mut self) {
        debug_assert!(!self.is_shard_transferred, "a cut waits for the shard");
        self.effects.push(Piece::Fenced);
    }

    /// The periodic tick, after the coordinator's.
    pub(crate) fn tick(&mut self) {
        self.check_replicas();
        // A chained replica lacks whatever this server lacks.
        if self.settings.origin.is_some() && self.link.skipped().since_full_sync() > 0 {
            self.effects.note_omission();
        }
        self.propagate_definitions();
        self.take_link_updates();
        self.handle_events();
        self.publish_previous_id();
    }

    fn send_publications(&mut self) {
        if !self.state.publications.is_empty() {
            let commands = std::mem::take(&mut self.state.publications);
            self.send(COORDINATOR_CORE, Message::Publish(commands));
        }
    }

    fn take_link_updates(&mut self) {
        if let Some(coordinator) = &mut self.state.coordinator {
            let updates = self.link.take_updates().into_iter();
            updates.for_each(|update| coordinator.on_link_update(update));
            if self.settings.origin.is_none() {
                // Only a promotion continues the relayed stream, and a changed setting is none.
                coordinator.on_link_update(LinkUpdate::Diverged);
            }
        }
    }

    fn publish_previous_id(&self) {
        if let Some(coordinator) = &self.state.coordinator {
            self.link.set_previous_id(coordinator.previous_id());
        }
    }

    fn handle_events(&mut self) {
        let Some(coordinator) = &mut self.state.coordinator else {
            return;
        };
        for event in coordinator.take_events() {
            match event {
                Event::Demoted(position, definitions) => {
                    self.link.finish_demotion(position, definitions)
                }
                Event::HandOver(origin) => {
                    self.link.set_failover_state(FailoverState::HandingOver);
                    self.actions.push(Action::HandOver(origin));
                }
                Event::Cut(plan) => self.actions.push(Action::Cut(plan)),
                Event::Branched => self.publish_previous_id(),
                Event::Revert => self.actions.push(Action::Revert),
                Event::FailoverEnded => {
                    self.link.set_failover_state(FailoverState::None);
                    self.refresh_cores();
                }
            }
        }
    }

    /// Makes every core apply the latest settings and failover state.
    pub(crate) fn refresh_cores(&mut self) {
        for core in self.placement.cores() {
            self.send(core, Message::Refresh);
        }
    }

    /// Adds changed namespaces and index definitions to the stream, if a replica uses them.
    pub(crate) fn propagate_definitions(&mut self) {
        let coordinator = self.state.coordinator.as_ref();
        if !coordinator.is_some_and(|coordinator| coordinator.sends_notes()) {
            return;
        }
        let is_current =
            self.state
                .seen_definitions
                .as_ref()
                .is_some_and(|(version, namespaces)| {
                    *version == self.catalog.version() && *namespaces == self.settings.namespaces
                });
        if !is_current {
            self.read_definitions();
        }
    }

    fn read_definitions(&mut self) {
        // The version comes first, so that a concurrent change is read again.
        let version = self.catalog.version();
        let namespaces = &self.settings.namespaces;
        self.state.seen_definitions = Some((version, namespaces.clone()));
        if let Some(coordinator) = &mut self.state.coordinator {
            coordinator.set_definitions(shared_definitions(namespaces, &self.catalog.get()));
        }
    }

    /// Sends a message to a core, or handles it directly if that is this core.
    pub(super) fn send(&mut self, to: CoreId, message: Message) {
        if to == self.id {
            self.on_message(to, message)
        } else {
            self.queues.send(to, message)
        }
    }

    /// Queues a message that reveals this shard's data, until a client could see that data too.
    pub(super) fn send_after_commit(&mut self, to: CoreId, message: Message) {
        let until = self
            .wal
            .lsn_to_await(self.wal.durability_policy().strongest(), self.wal.last());
        self.wal.request_commit(until);
        self.state.uncommitted.push_back((until, to, message));
    }

    fn can_send_to(&mut self, to: CoreId) -> bool {
        to == self.id || self.queues.has_capacity(to)
    }

    /// Sends the coordinator's messages while the mesh queues have capacity.
    fn empty_outbox(&mut self) {
        for core in self.placement.cores() {
            while self.can_send_to(core) {
                let Some(message) = self
                    .state
                    .coordinator
                    .as_mut()
                    .and_then(|coordinator| coordinator.next(core))
                else {
                    break;
                };
                self.send(core, message);
            }
        }
    }

    /// Handles a replication message from any core, including this one.
    pub(crate) fn on_message(&mut self, from: CoreId, message: Message) {
        if self.is_shard_transferred {
            return self.actions.push(Action::Defer(from, message));
        }
        match message {
            Message::Record => self.begin_recording(),
            Message::Prepare(number) => {
                self.begin_recording();
                self.effects.push(Piece::Prepared(number));
            }
            Message::Cancel(number) => {
                self.state.cancelled = number;
                self.cancel_full_sync(number);
            }
            Message::Off => {
                self.effects.turn_off();
                self.state.is_streaming = false;
                self.shard.note_expired(self.has_wal);
                // The WAL still needs evictions.
                self.shard.note_victims(self.has_wal);
            }
            Message::Begin { conn, id, offset } => self.begin_rdb(conn, &id, offset),
            Message::Continue { conn, id, chunks } => self.continue_stream(conn, &id, chunks),
            Message::Stream { conn, bytes } => self.on_stream(conn, bytes),
            Message::Drop { conn, why } => self.drop_replica(conn, why),
            Message::Leaf {
                conn,
                number,
                bytes,
                is_open,
                is_last,
            } => {
                self.on_fragment(
                    conn,
                    Sent {
                        from,
                        number,
                        bytes,
                        is_open,
                    },
                    is_last,
                );
            }
            Message::Taken(number, bytes) => self.on_fragment_written(number, bytes),
            Message::Reached {
                ticket: handle,
                replicas,
                is_enough,
            } => {
                self.actions.push(Action::ReportReplicas {
                    handle,
                    replicas,
                    is_enough,
                });
            }
            Message::Located(handle, offset) => {
                self.actions.push(Action::ReportOffset(handle, offset));
            }
            Message::Drain(number) => {
                self.state.drain = Some(Drain {
                    number,
                    unfinished: None,
                });
            }
            Message::Promoted => self.actions.push(Action::Promoted),
            Message::Refresh => self.actions.push(Action::Refresh),
            for_coordinator => {
                self.on_coordinator_message(from, for_coordinator);
                self.handle_events();
            }
        }
    }

    fn begin_recording(&mut self) {
        self.shard.note_victims(true);
        self.shard.note_expired(true);
        self.effects.turn_on(self.shard);
        self.state.is_streaming = true;
    }

    fn on_coordinator_message(&mut self, from: CoreId, message: Message) {
        match &message {
            Message::Wish(request) => {
                self.take_link_updates();
                if request.reads_notes {
                    self.read_definitions();
                }
            }
            Message::Promote | Message::Demote { .. } => self.take_link_updates(),
            // The definitions that the client has changed are among its writes.
            Message::Wait(..) | Message::Failover(_) => self.propagate_definitions(),
            _ => {}
        }
        let mut fresh_id = || {
            let mut random = || self.kernel.entropy();
            format!("{:016x}{:016x}{:08x}", random(), random(), random() as u32)
        };
        let Some(coordinator) = &mut self.state.coordinator else {
            unreachable!("only core 0 receives {message:?}")
        };
        coordinator.set_time(self.now.monotonic);
        match message {
            Message::Wish(mut request) => {
                request
                    .known
                    .take_if(|(_, offset)| *offset < self.state.resume_offset_min);
                coordinator.on_sync_request(request, fresh_id());
            }
            Message::Acked(id, offset) => coordinator.on_ack(id, offset),
            Message::Gone(id) => coordinator.on_disconnect(id),
            Message::Effects(pieces) => coordinator.on_pieces(from, pieces),
            Message::Wait(handle, replicas) => coordinator.on_wait(from, handle, replicas),
            Message::Unwait(handle) => coordinator.on_unwait(from, handle),
            Message::Locate(handle) => coordinator.on_locate(from, handle),
            Message::Publish(commands) => coordinator.on_publish(commands),
            Message::Drained(number) => coordinator.on_drained(number),
            Message::Demote { is_writable } => coordinator.demote(is_writable),
            Message::Promote => coordinator.promote(from, fresh_id()),
            // REPLICAOF may have overtaken the command.
            Message::Failover(_) if self.settings.origin.is_some() => coordinator.finish_revert(),
            Message::Failover(options) => coordinator.begin_failover(options),
            Message::AbortFailover => coordinator.abort_failover("FAILOVER ABORT"),
            other => unreachable!("not a coordinator message: {other:?}"),
        }
    }

    /// Completes a `WAIT` through [`Action::ReportReplicas`] once `replicas` replicas have all
    /// earlier writes of all cores.
    pub(crate) fn wait_for_replicas(&mut self, handle: ReplyHandle, replicas: u64) {
        self.state.waiting.push(handle);
        self.send_publications();
        self.send(COORDINATOR_CORE, Message::Wait(handle, replicas));
    }

    /// Completes a request through [`Action::ReportOffset`].
    pub(crate) fn locate_stream_end(&mut self, handle: ReplyHandle) {
        self.send(COORDINATOR_CORE, Message::Locate(handle));
    }

    /// Cancels the coordinator's waiter for a client that no longer waits.
    pub(crate) fn cancel_wait(&mut self, handle: ReplyHandle) {
        self.send(COORDINATOR_CORE, Message::Unwait(handle));
    }

    /// Reports the end of the drain that [`Replication::finish_drain`] returned.
    pub(crate) fn report_drained(&mut self, number: u64) {
        self.send_publications();
        self.send(COORDINATOR_CORE, Message::Drained(number));
    }

    /// On core 0, ends this server's own stream. The link waits for its last offset.
    pub(crate) fn demote(&mut self, is_writable: bool) {
        self.link.begin_demotion();
        self.send(COORDINATOR_CORE, Message::Demote { is_writable });
    }

    /// Asks the coordinator to continue the former primary's stream. [`Action::Promoted`] follows.
    pub(crate) fn promote(&mut self) {
        self.send(COORDINATOR_CORE, Message::Promote);
    }

    /// Pauses writes and starts a failover. The caller has set the failover state.
    pub(crate) fn begin_failover(&mut self, options: FailoverOptions) {
        self.refresh_cores();
        self.send(COORDINATOR_CORE, Message::Failover(options));
    }

    pub(crate) fn abort_failover(&mut self) {
        self.send(COORDINATOR_CORE, Message::AbortFailover);
    }

    /// On core 0, ends a failover after [`Action::Revert`].
    pub(crate) fn finish_revert(&mut self) {
        if let Some(coordinator) = &mut self.state.coordinator {
            coordinator.finish_revert();
        }
        self.handle_events();
    }

    /// Forwards a replica's sync request to the coordinator.
    pub(crate) fn request_sync(&mut self, request: SyncRequest) {
        self.send(COORDINATOR_CORE, Message::Wish(request));
    }
}
