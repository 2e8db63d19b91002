//! Holds output back until its LSN is committed, and delivers it afterwards.

use crate::exec::commit_queue::CommitWaiter;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::mesh::scatter_gather::CoreResponse;
use crate::pubsub::group::Stage;
use crate::runtime::core::Core;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use persistence::commit::CommitLog;
use shards::wal::Lsn;

impl<K: Kernel> Core<K> {
    /// Delivers `waiter` once the log has committed `until`.
    pub(crate) fn after_commit(&mut self, until: Lsn, waiter: CommitWaiter) {
        self.commit_queue
            .enqueue(&mut self.executor.journal, until, waiter);
    }

    /// Queues a connection if its first pending reply waits for a commit.
    pub(crate) fn queue_for_commit(&mut self, id: ConnId) {
        if let Some(conn) = self.clients.get_mut(id) {
            self.commit_queue
                .queue_for_commit(&mut self.executor.journal, conn);
        }
    }

    /// Answers a shard query once `until` is committed.
    pub(crate) fn send_response(
        &mut self,
        to: CoreId,
        handle: ReplyHandle,
        response: Box<CoreResponse>,
        until: Lsn,
    ) {
        if until > self.executor.journal.committed() {
            return self.after_commit(until, CommitWaiter::Finding(to, handle, response));
        }
        self.send_message(
            to,
            Channel::RESPONSES,
            CoreMessage::QueryResponse(handle, response),
        );
    }

    /// Whether WAL backpressure should stop execution.
    pub(crate) fn has_wal_backpressure(&self) -> bool {
        self.commit_queue.has_backpressure(&self.executor.journal)
    }

    /// Delivers the waiters whose LSN is committed.
    pub(crate) fn release_committed(&mut self) {
        let safe = self.executor.journal.committed();
        if !self.traces.is_empty() {
            self.traces.synced(safe, self.kernel.stamp_ns());
        }
        for waiter in self.commit_queue.release(&self.executor.journal) {
            match waiter {
                CommitWaiter::Conn(id) => self.release_connection(id, safe),
                CommitWaiter::Reply(handle, reply) => self.complete_reply(handle, &reply),
                CommitWaiter::Outcome(from, handle, outcome) => self.send_message(
                    from,
                    Channel::RESPONSES,
                    CoreMessage::Outcome(handle, outcome),
                ),
                CommitWaiter::Answer(from, handle, reply) => {
                    self.mesh
                        .outbox(from, Channel::RESPONSES)
                        .put_reply(handle, |out| out.extend_from_slice(&reply));
                }
                CommitWaiter::Finding(from, handle, response) => self.send_message(
                    from,
                    Channel::RESPONSES,
                    CoreMessage::QueryResponse(handle, response),
                ),
                CommitWaiter::Publication(handle, publication) => {
                    self.with_pubsub(|pubsub| pubsub.publish(publication, handle));
                }
                CommitWaiter::Notifications(None, pushes) => {
                    self.with_pubsub(|pubsub| pubsub.send_notifications(pushes))
                }
                CommitWaiter::Notifications(Some(group), pushes) => self
                    .with_pubsub(|pubsub| pubsub.deposit_pushes(&group, Stage::Committed, pushes)),
                CommitWaiter::HeldPushes(keys) => {
                    if self.pubsub.has_held_pushes() {
                        self.with_pubsub(|pubsub| pubsub.flush_pushes_of(&keys));
                    }
                }
                CommitWaiter::Users(users) => self.shared.system.commit_users(users),
                CommitWaiter::Libraries(library_version, sources) => {
                    self.shared.scripts.put_libraries(library_version, sources)
                }
                CommitWaiter::Part(conn_core, slot, output) => {
                    self.send_part_reply(conn_core, slot, &output)
                }
                CommitWaiter::Committed(txn, reply) => self.send_message(
                    txn.core,
                    Channel::RESPONSES,
                    CoreMessage::Committed { txn, output: reply },
                ),
            }
        }
    }

    fn release_connection(&mut self, id: ConnId, safe: Lsn) {
        let Some(conn) = self.connection(id) else {
            return;
        };
        conn.parked = false;
        conn.release_ready(safe);
        self.clients.mark_dirty(id);
        self.queue_for_commit(id);
        self.resume_ordered(id);
    }
}
