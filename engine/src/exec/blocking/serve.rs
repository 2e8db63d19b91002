//! Runs blocking commands on the core that owns their keys, and serves the waiters when a key changes.

use super::waitlist::{Client, WaitScope, Waiter};
use super::{RETRIES_PER_ITERATION_MAX, UnblockReason, WaitRegistration, WaitStep, awaited, deadline_after, is_null_reply};
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::held_key;
use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::pubsub::tracking::keys_read;
use crate::runtime::core::Core;
use base::request::{DbKey, ReplyHandle, Request};
use base::slot_map::CoreId;
use netio::Kernel;
use shards::command::{COMMANDS_BY_NUMBER, Flags, streams};
use shards::wal::Lsn;
use shards::{Db, Slot};

impl<K: Kernel> Core<K> {
    /// Runs a blocking request on local keys, or queues it behind a key lock.
    pub(super) fn take_wait(&mut self, handle: ReplyHandle, request: Request, hash: u32, slot: Slot) {
        if self.is_tracked(handle.conn, &request) {
            self.mark_tracked(self.id, handle);
        }
        if let Some(held) = held_key(request.command, request.args(), request.db, &self.executor.holds) {
            let (db, held): (Db, Box<[u8]>) = (request.db, held.into());
            return self.executor.holds.wait(db, &held, crate::txn::locks::Waiter::Own(handle, hash, slot, request));
        }
        self.attempt(self.id, handle, request, hash, slot);
    }

    /// Runs a blocking request from `conn_core`, then replies or blocks the client. All keys must be local and unlocked.
    pub(crate) fn attempt(&mut self, conn_core: CoreId, handle: ReplyHandle, request: Request, hash: u32, slot: Slot) {
        let client = Client { conn_core, handle };
        if let Some(position) = self.blocked.pending_unblocks.iter().position(|(pending_unblocks, _)| *pending_unblocks == client) {
            let (_, ending) = self.blocked.pending_unblocks.swap_remove(position);
            return self.answer(client, &ending.reply(request.proto), Lsn(0));
        }
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if command.flags.has(Flags::SERVICE) {
            return self.attempt_on_store(client, request, slot);
        }
        let keys = awaited(command, request.args());
        let is_unattempted = self.blocked.list.has_pending_retry(request.db, &keys);
        if !is_unattempted && let Some((reply, until)) = self.try_once(&request, hash, slot) {
            self.reply_with_data(client, &request, &reply, until);
            return self.run_key_hooks_after(conn_core, handle);
        }
        let request = if streams::floats(request.args()) { self.pin(&request) } else { request };
        let keys = awaited(command, request.args());
        let wait_spec = command.patience.expect("only such commands may wait");
        let ms = wait_spec.ms(request.args()).expect("it was not refused");
        let keys = keys.into_iter().map(Into::into).collect();
        let until = deadline_after(self.now.monotonic, ms);
        let (db, is_time_dependent) = (request.db, streams::claims(request.args()));
        self.blocked.list.join(Waiter {
            client,
            db,
            keys,
            wait_spec,
            scope: WaitScope::Whole(request, hash, slot),
            is_time_dependent,
            until,
            is_unattempted,
        });
        self.update_key_hooks();
    }

    /// Runs the request once. Returns the reply and the LSN it must wait for, or `None` if there is no data.
    fn try_once(&mut self, request: &Request, hash: u32, slot: Slot) -> Option<(Vec<u8>, Lsn)> {
        let mut reply = Vec::new();
        (self.executor.may_wait, self.executor.noticed) = (true, None);
        let until = self.execute(request, hash, slot, &mut reply);
        self.executor.may_wait = false;
        (!is_null_reply(&reply)).then_some((reply, until))
    }

    /// Replaces relative stream IDs such as `$` with their current values. Only valid for local keys.
    pub(crate) fn pin(&self, request: &Request) -> Request {
        let words = streams::pinned(&self.executor.shard, request.db, request.args(), self.now_ms());
        Request { no_touch: request.no_touch, ..Request::of(request.command, request.db, request.proto, words.iter().map(|word| &**word)) }
    }

    /// Sends a reply to a local or remote client once `until` is committed.
    pub(super) fn answer(&mut self, client: Client, reply: &[u8], until: Lsn) {
        let Client { conn_core, handle } = client;
        self.tracking.take_mark(conn_core, handle);
        match (conn_core == self.id, until) {
            (true, Lsn(0)) => self.complete_reply(handle, reply),
            (true, _) => self.after_commit(until, CommitWaiter::Reply(handle, reply.to_vec())),
            (false, Lsn(0)) => self.mesh.outbox(conn_core, Channel::Answer).put_answer(handle, |out| out.extend_from_slice(reply)),
            (false, _) => self.after_commit(until, CommitWaiter::Answer(conn_core, handle, reply.to_vec())),
        }
    }

    /// Replies with data, and tracks the keys if the client caches them.
    fn reply_with_data(&mut self, client: Client, request: &Request, reply: &[u8], until: Lsn) {
        self.send_push(client.conn_core, MeshMessage::Wait(WaitStep::Served(client.handle)), 0);
        self.end_tracked(client.conn_core, client.handle, || keys_read(request));
        let sample = self.executor.noticed.take_if(|sample| sample.slow.is_some());
        self.answer(client, reply, until);
        if let Some(mut sample) = sample {
            // The home core adds the client to the slow log entry.
            sample.is_syncing = until > Lsn(0);
            self.send_message(client.conn_core, Channel::Answer, MeshMessage::Noticed(client.handle, sample));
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
                if self.blocked.retries >= RETRIES_PER_ITERATION_MAX {
                    return self.blocked.list.requeue((db, key));
                }
                if self.executor.holds.is_held_whole() {
                    // The shard may have been transferred to the lock holder.
                    break self.blocked.list.postpone((db, key));
                }
                let now = self.now_ms();
                let shard = &self.executor.shard;
                let kind = shard.peek(db, &shard.key(&key), now).map(|found| found.kind);
                let Some(waiter) = self.blocked.list.next_waiter(db, &key, kind) else { break self.blocked.list.end_retries(db, &key) };
                let client = waiter.client;
                let WaitScope::Whole(request, hash, slot) = &waiter.scope else {
                    if self.executor.holds.is_held(db, &key) {
                        break self.blocked.list.postpone((db, key));
                    }
                    self.blocked.list.offer(client, &key);
                    self.send_message(client.conn_core, Channel::Answer, MeshMessage::Wait(WaitStep::Offer(client.handle)));
                    continue;
                };
                if held_key(request.command, request.args(), db, &self.executor.holds).is_some() {
                    break self.blocked.list.postpone((db, key));
                }
                self.blocked.retries += 1;
                let (request, hash, slot) = (request.clone(), *hash, *slot);
                if client.conn_core != self.id && self.shared.waiting_sockets.has_left(client) {
                    self.end_wait(client, UnblockReason::Gone);
                    continue;
                }
                if let Some(error) = self.blocked.denials.remove(&client) {
                    self.blocked.list.leave(client);
                    self.answer(client, &error, Lsn(0));
                    continue;
                }
                // As in Redis, only the first attempt counts as a keyspace hit or miss.
                let counts = self.executor.shard.pause_lookup_counts();
                let outcome = self.try_once(&request, hash, slot);
                self.executor.shard.resume_lookup_counts(counts);
                match outcome {
                    None => self.blocked.list.record_retry(client, &key),
                    Some((reply, until)) => {
                        self.blocked.list.leave(client);
                        self.reply_with_data(client, &request, &reply, until);
                    }
                }
            }
        }
        self.update_key_hooks();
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
        self.end_overdue_searches();
    }

    /// Handles a [`WaitStep`] from any core, including this one.
    pub(crate) fn on_wait_step(&mut self, from: CoreId, step: WaitStep) {
        match step {
            WaitStep::Join(joining) => {
                let WaitRegistration { handle, db, keys, wait_spec, is_time_dependent } = *joining;
                let client = Client { conn_core: from, handle };
                self.blocked.list.join(Waiter {
                    client,
                    db,
                    keys,
                    wait_spec,
                    scope: WaitScope::Part,
                    is_time_dependent,
                    until: None,
                    is_unattempted: false,
                });
                self.update_key_hooks();
            }
            WaitStep::Pass(handle) => self.blocked.list.pass(Client { conn_core: from, handle }),
            WaitStep::Leave(handle, ending) => {
                self.end_wait(Client { conn_core: from, handle }, ending);
            }
            WaitStep::Deny(handle, Some(error)) => return drop(self.blocked.denials.insert(Client { conn_core: from, handle }, error)),
            WaitStep::Deny(handle, None) => return drop(self.blocked.denials.remove(&Client { conn_core: from, handle })),
            WaitStep::Offer(handle) => return self.on_offer(from, handle),
            WaitStep::Served(handle) => return self.hold_pushes(handle),
        }
        self.serve_blocked();
        self.run_key_hooks();
    }

    /// Ends a wait on this core. Returns `false` if the client was already served.
    pub(crate) fn end_wait_of(&mut self, conn_core: CoreId, handle: ReplyHandle, ending: UnblockReason) -> bool {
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
            let keys: Vec<DbKey> = waiter.keys.iter().map(|key| (waiter.db, key.clone())).collect();
            let until = if self.executor.journal.is_on() { self.reply_lsn(&keys) } else { Lsn(0) };
            self.answer(client, &reply, until);
        }
        true
    }
}
