//! Replies to blocked clients from the core that owns their keys or store.

use super::keys::Retry;
use super::lifecycle::hold_pushes;
use super::waitlist::{Client, WaitScope};
use super::{Answer, UnblockReason, WaitStep};
use crate::exec::commit_queue::CommitWaiter;
use crate::mesh::channels::Channel;
use crate::mesh::message::CoreMessage;
use crate::pubsub::tracking::keys_read;
use crate::runtime::core::{Core, context};
use base::request::{DbKey, ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::Kernel;
use shards::Slot;
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use shards::wal::Lsn;

impl<K: Kernel> Core<K> {
    /// Runs a blocking request from `conn_core`, then replies or blocks the client. All keys must
    /// be local and unlocked.
    pub(crate) fn attempt(
        &mut self,
        conn_core: CoreId,
        handle: ReplyHandle,
        request: Request,
        hash: u32,
        slot: Slot,
    ) {
        let client = Client { conn_core, handle };
        if let Some(position) = self
            .blocked
            .pending_unblocks
            .iter()
            .position(|(other, _)| *other == client)
        {
            let (_, ending) = self.blocked.pending_unblocks.swap_remove(position);
            return self.answer(Answer::immediate(client, ending.reply(request.proto)));
        }
        if COMMANDS_BY_NUMBER[usize::from(request.command)]
            .flags
            .has(Flags::SERVICE)
        {
            if let Some(answer) = self.blocked.stores.attempt(
                &mut context!(self),
                self.auth.users(),
                client,
                request,
                slot,
            ) {
                self.answer(answer);
            }
        } else if let Some(answer) =
            self.blocked
                .attempt(&mut context!(self), client, request, hash, slot)
        {
            self.answer(answer);
            self.run_key_hooks_after(conn_core, handle);
        } else {
            self.update_key_hooks();
        }
    }

    /// Sends a reply to a local or remote client once it is committed. Tracks the keys that served
    /// it, if the client caches them.
    fn answer(
        &mut self,
        Answer {
            client: Client { conn_core, handle },
            reply,
            until,
            served,
        }: Answer,
    ) {
        let mut sample = None;
        if let Some(request) = served {
            self.send_push(conn_core, CoreMessage::Wait(WaitStep::Served(handle)), 0);
            self.end_tracked(conn_core, handle, || keys_read(&request));
            sample = self
                .executor
                .noticed
                .take_if(|sample| sample.slow.is_some());
        }
        self.tracking.take_mark(conn_core, handle);
        match (conn_core == self.id, until) {
            (true, Lsn(0)) => self.complete_reply(handle, &reply),
            (true, _) => self.after_commit(until, CommitWaiter::Reply(handle, reply)),
            (false, Lsn(0)) => self
                .mesh
                .outbox(conn_core, Channel::RESPONSES)
                .put_reply(handle, |out| out.extend_from_slice(&reply)),
            (false, _) => self.after_commit(until, CommitWaiter::Answer(conn_core, handle, reply)),
        }
        if let Some(mut sample) = sample {
            // The connection's core adds the client to the slow log entry.
            sample.is_syncing = until > Lsn(0);
            self.send_message(
                conn_core,
                Channel::RESPONSES,
                CoreMessage::TraceSample(handle, sample),
            );
        }
    }

    /// Retries the clients that are blocked on changed keys.
    #[inline]
    pub(crate) fn serve_blocked(&mut self) {
        if self.blocked.list.has_ready() {
            self.serve_all_blocked();
        }
    }

    #[cold]
    fn serve_all_blocked(&mut self) {
        while let Some((db, key)) = self.blocked.list.next_ready() {
            loop {
                match self.blocked.retry_next(&mut context!(self), db, &key) {
                    Retry::OverBudget => return self.blocked.list.requeue((db, key)),
                    Retry::Locked => break self.blocked.list.postpone((db, key)),
                    Retry::Finished => break self.blocked.list.end_retries(db, &key),
                    Retry::NoData => {}
                    Retry::Offer(client) => self.send_message(
                        client.conn_core,
                        Channel::RESPONSES,
                        CoreMessage::Wait(WaitStep::Offer(client.handle)),
                    ),
                    Retry::Gone(client) => _ = self.end_wait(client, UnblockReason::Gone),
                    Retry::Answer(answer) => self.answer(answer),
                }
            }
        }
        self.update_key_hooks();
    }

    /// Reruns the service commands that a change, a timeout or a disconnect has woken.
    pub(crate) fn serve_store_waiters(&mut self) {
        let may_write = self.may_write_stores();
        let mut bytes = 0;
        self.blocked
            .stores
            .wake(self.executor.shard.stores(), may_write, self.now.monotonic);
        while let Some(answer) = self.blocked.stores.rerun(
            &mut context!(self),
            self.auth.users(),
            may_write,
            &mut bytes,
        ) {
            self.answer(answer);
        }
    }

    /// Retries the clients that wait for fill leases which have ended. The first gets a new one.
    pub(crate) fn pass_on_fill_leases(&mut self) {
        let now = self.now_ms();
        let ended = self.executor.shard.take_ended_fill_leases(now);
        for (db, key) in &ended {
            self.blocked.list.note_key(*db, key);
        }
        if !ended.is_empty() {
            self.timers.end_quiet();
            self.serve_blocked();
            self.run_key_hooks();
        }
    }

    /// Retries the postponed waiters after key locks were released.
    pub(crate) fn resume_blocked(&mut self) {
        self.blocked.list.resume_held();
        self.serve_blocked();
        self.run_key_hooks();
    }

    /// Finishes the retries left from the last iteration, then handles timeouts.
    pub(crate) fn expire_waits(&mut self) {
        self.serve_blocked();
        self.run_key_hooks();
        while let Some(client) = self.blocked.list.overdue(self.now.monotonic) {
            self.end_wait(client, UnblockReason::Timeout);
        }
        while let Some(id) = self.blocked.take_overdue_search(self.now.monotonic) {
            self.with_waits(|waits| waits.end_early(id, UnblockReason::Timeout));
        }
    }

    /// Handles a [`WaitStep`] from any core, including this one.
    pub(crate) fn on_wait_step(&mut self, from: CoreId, step: WaitStep) {
        match step {
            WaitStep::Join(joining) => {
                self.blocked.join(from, *joining);
                self.update_key_hooks();
            }
            WaitStep::Pass(handle) => self.blocked.list.pass(Client {
                conn_core: from,
                handle,
            }),
            WaitStep::Leave(handle, ending) => {
                self.end_wait(
                    Client {
                        conn_core: from,
                        handle,
                    },
                    ending,
                );
            }
            WaitStep::Deny(handle, Some(error)) => {
                return drop(self.blocked.denials.insert(
                    Client {
                        conn_core: from,
                        handle,
                    },
                    error,
                ));
            }
            WaitStep::Deny(handle, None) => {
                return drop(self.blocked.denials.remove(&Client {
                    conn_core: from,
                    handle,
                }));
            }
            WaitStep::Offer(handle) => {
                return self.with_waits(|waits| waits.on_offer(from, handle));
            }
            WaitStep::Served(handle) => return hold_pushes(&mut self.clients, handle),
        }
        self.serve_blocked();
        self.run_key_hooks();
    }

    /// Ends a wait on this core. Returns `false` if the client was already served.
    pub(crate) fn end_wait_of(
        &mut self,
        conn_core: CoreId,
        handle: ReplyHandle,
        ending: UnblockReason,
    ) -> bool {
        let ended = self.end_wait(Client { conn_core, handle }, ending);
        self.serve_blocked();
        ended
    }

    fn end_wait(&mut self, client: Client, ending: UnblockReason) -> bool {
        if self.blocked.stores.end(client, ending) {
            return true;
        }
        let Some(waiter) = self.blocked.list.leave(client) else {
            let from = (client.conn_core != self.id).then_some(client.conn_core);
            let is_held_up = self.executor.holds.has_request(from, client.handle);
            if is_held_up {
                self.blocked.pending_unblocks.push((client, ending));
            }
            return is_held_up;
        };
        self.update_key_hooks();
        if let WaitScope::Whole(request, ..) = &waiter.scope {
            let reply = ending.reply(request.proto);
            let metrics = &mut self.executor.metrics;
            metrics.count_run(request.command, 0, self.executor.settings.latency_tracking);
            metrics.count_failure(request.command, &reply);
            // A null reply reveals the write that emptied the key, so it must wait for that write.
            let keys: Vec<DbKey> = waiter
                .keys
                .iter()
                .map(|key| (waiter.db, key.clone()))
                .collect();
            let until = if self.executor.journal.is_on() {
                self.executor.reply_lsn(&keys, self.now.wall.0)
            } else {
                Lsn(0)
            };
            self.answer(Answer {
                client,
                reply,
                until,
                served: None,
            });
        }
        true
    }
}
