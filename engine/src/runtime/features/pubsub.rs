//! Connects pub/sub, keyspace notifications and client tracking to the event loop.

use crate::exec::commit_queue::CommitWaiter;
use crate::mesh::message::CoreMessage;
use crate::pubsub::keyspace_events::KeyspaceEvent;
use crate::pubsub::tracking::{Concern, TrackingClient};
use crate::pubsub::{Action, Context, Envelope, FLUSHES_PER_ITERATION, PubsubMessage};
use crate::runtime::core::Core;
use crate::txn::multi::outcome::Outcome;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use shards::PartitionId;

impl Envelope for CoreMessage {
    #[inline]
    fn wrap(message: PubsubMessage) -> CoreMessage {
        match message {
            PubsubMessage::Publication(handle, publication) => {
                CoreMessage::Publication(handle, publication)
            }
            PubsubMessage::Heard(handle, receivers) => {
                CoreMessage::ReceiverCount(handle, receivers)
            }
            PubsubMessage::Tracked(handle) => CoreMessage::TrackNext(handle),
            PubsubMessage::Cached(client, keys) => CoreMessage::TrackKeys(client, keys),
            PubsubMessage::Listen(client, prefixes) => CoreMessage::TrackPrefixes(client, prefixes),
            PubsubMessage::Stale(conn, keys, concern) => {
                CoreMessage::Invalidate(conn, keys, concern)
            }
            PubsubMessage::Redirected(conn, client, keys) => {
                CoreMessage::InvalidateRedirected(conn, client, keys)
            }
            PubsubMessage::RedirectLost(conn) => CoreMessage::RedirectLost(conn),
            PubsubMessage::TrimTracking => CoreMessage::TrimTracking,
        }
    }
}

impl<K: Kernel> Core<K> {
    /// Runs one pub/sub or tracking step, then carries out its actions.
    #[inline(never)]
    pub(crate) fn with_pubsub<R>(
        &mut self,
        step: impl FnOnce(&mut Context<'_, K, CoreMessage>) -> R,
    ) -> R {
        self.timers.end_quiet();
        let shared = &*self.shared;
        let mut context = Context {
            id: self.id,
            placement: self.placement,
            now: self.now,
            state: &mut self.pubsub,
            tracking: &mut self.tracking,
            interest: &shared.interest,
            clients: &mut self.clients,
            kernel: &mut self.kernel,
            mesh: &mut self.mesh,
            shard: &self.executor.shard,
            wal: &mut self.executor.journal,
            metrics: &mut self.executor.metrics,
            settings: &self.executor.settings,
            event_classes: self.executor.notices.classes(),
            peers: shared.replica_set.handle(),
            is_demoting: self.member.is_demoting(),
            is_in_other_group: &|slot| {
                shared.groups.view().is_some_and(|view| {
                    shared.moves.owner(&view, PartitionId::of(slot)) != view.own
                })
            },
            actions: Vec::new(),
        };
        let result = step(&mut context);
        for action in context.actions {
            self.run_pubsub_action(action);
        }
        result
    }

    #[inline(never)]
    fn run_pubsub_action(&mut self, action: Action) {
        match action {
            Action::Close(id) => self.close(id),
            Action::CloseOverLimit(id) => {
                self.executor.metrics.closed_output_over_limit +=
                    u64::from(self.clients.get(id).is_some());
                self.close(id);
            }
            Action::SendRest(id, rest) => self.send_rest(id, rest, 0),
            Action::CompleteReply(handle, reply) => self.complete_reply(handle, &reply),
            Action::UpdateKeyHooks => self.update_key_hooks(),
            Action::DeliverPushes => {
                let mut bytes_left = self.mesh.push_bytes(self.id);
                while let Some(push) = self.mesh.next_push(&mut bytes_left) {
                    let outer = self
                        .pubsub
                        .replace_cause(push.cause.map(|handle| (self.id, handle)));
                    self.on_message(push.from, push.message, None);
                    self.pubsub.replace_cause(outer);
                }
            }
            Action::SendKeyPushes(pushes) => {
                self.with_pubsub(|pubsub| pubsub.send_key_pushes(pushes))
            }
            Action::PublishAfter(until, publication) => {
                self.after_commit(until, CommitWaiter::Publication(None, publication))
            }
            Action::NotifyAfter(until, group, pushes) => {
                self.after_commit(until, CommitWaiter::Notifications(group, pushes))
            }
        }
    }

    /// Whether a connection may publish as soon as its earlier requests have their place in the
    /// request order. A subscriber's reads then follow them. That is not enough if the message must
    /// also follow their commit, or the pushes that they cause.
    pub(crate) fn may_publish_early(&self, id: ConnId) -> bool {
        let Some(conn) = self.clients.get(id) else {
            return false;
        };
        let wal = &self.executor.journal;
        let must_commit = self.member.is_member()
            || (wal.is_on() && wal.durability_policy().reads_await_commit())
            || conn.has_uncommitted_reply();
        let interest = &self.shared.interest;
        !must_commit && !interest.may_cause_pushes(&self.executor.notices, || true)
    }

    /// Delivers the pushes that other cores have sent so far. Call it between receiving any input
    /// and acting on it.
    #[inline]
    pub(crate) fn poll_pushes(&mut self) {
        if self.mesh.push_bytes(self.id) > 0 {
            self.run_pubsub_action(Action::DeliverPushes);
        }
    }

    /// Sends another subsystem's message through a core's push queue, or handles it directly if
    /// that is this core.
    pub(crate) fn send_push(&mut self, to: CoreId, message: CoreMessage, bytes: usize) {
        if to == self.id {
            self.on_message(to, message, None)
        } else {
            self.mesh.push(to, message, self.pubsub.cause_on(to), bytes)
        }
    }

    /// Flushes the queued messages of a limited number of subscribers.
    pub(crate) fn flush_subscribers(&mut self) {
        self.pubsub.renew_delivery_budget();
        for _ in 0..FLUSHES_PER_ITERATION {
            let Some(id) = self.pubsub.next_subscriber() else {
                return;
            };
            let Some(subscriber) = self.connection(id).and_then(|conn| conn.ear.as_deref_mut())
            else {
                continue;
            };
            subscriber.is_queued = false;
            if subscriber.queued_push_bytes() > 0 {
                self.flush(id, &mut Vec::new());
            }
        }
    }

    pub(crate) fn publish_keyspace_events(&mut self, events: Vec<KeyspaceEvent>) {
        events
            .into_iter()
            .for_each(|event| self.with_pubsub(|pubsub| pubsub.publish_event(event)))
    }

    /// Call after a request has run. Tracks its keys if it was marked.
    #[inline]
    pub(crate) fn end_tracked(
        &mut self,
        from: CoreId,
        handle: ReplyHandle,
        keys: impl FnOnce() -> Vec<Box<[u8]>>,
    ) {
        if self.tracking.take_mark(from, handle) {
            self.with_pubsub(|pubsub| {
                pubsub.remember_keys(
                    TrackingClient {
                        core: from,
                        conn: handle.conn,
                    },
                    &keys(),
                )
            });
        }
    }

    #[inline]
    pub(crate) fn track_deferred_reads(&mut self) {
        if self.tracking.has_deferred_reads() {
            self.with_pubsub(|pubsub| pubsub.track_deferred_reads());
        }
    }

    #[inline]
    pub(crate) fn evict_tracked_keys(&mut self) {
        if self.tracking.needs_accounting() {
            self.with_pubsub(|pubsub| pubsub.evict_tracked_keys());
        }
    }

    #[inline]
    pub(crate) fn broadcast_invalidations(&mut self) {
        if self.tracking.has_pending_broadcasts() {
            self.with_pubsub(|pubsub| pubsub.broadcast_invalidations());
        }
    }

    /// Invalidates the keys that a connection's transaction wrote after one of its scripts had read
    /// them.
    pub(crate) fn invalidate_script_reads(&mut self, id: ConnId, outcome: &Outcome) {
        if let Outcome::Done(replies) = outcome {
            for keys in replies.script_reads.invalidations() {
                self.with_pubsub(|pubsub| {
                    pubsub.on_invalidation(id, keys, Concern::Read { is_own: true })
                });
            }
        }
    }
}
