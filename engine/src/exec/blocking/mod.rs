//! Blocking commands such as `BLPOP`.
//!
//! The command first runs normally. On a null reply the client blocks: its connection stalls and its reply slot stays reserved.
//! The *home core* is the one that owns the connection.
//!
//! - **Keys on one core.** That core stores the request (see [`waitlist`]), owns the timeout, and reruns the request when a key
//!   changes, before any other command. It ends the wait with exactly one response to the home core. It also decides `CLIENT
//!   UNBLOCK` and disconnects, so either the client was already served or nothing more is popped for it.
//! - **Keys on several cores.** The home core coordinates (see [`clients`]). When a key changes, its owner sends an *offer* and
//!   suspends that key's queue. The home core retries the request as a cross-shard operation, and declines the offer if it finds
//!   no data. Only the home core pops for the client, so pops cannot race. It registers the client before the first attempt, and
//!   mesh queues are FIFO, so no change is missed. Offers received during an attempt cause one more attempt.
//!
//! In the first case no command can run between a push and the blocked pop. In the second, a plain `LPOP` can take the offered
//! element, and the client stays blocked. New blocking commands queue behind the offer.
//!
//! Waiters on a locked key (see [`crate::txn::locks`]) are served when the lock is released.

mod clients;
mod sockets;
mod waitlist;

use crate::clock::NEVER;
use crate::exec::commit_queue::CommitWaiter;
use crate::exec::pipeline::held_key;
use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::slot_map::CoreId;
use crate::runtime::core::Core;
use crate::txn::locks::{DbKey, Request};
use crate::txn::split::drop_repeats;
use clients::BlockedClient;
pub(crate) use clients::Ended;
use netio::{ConnId, Kernel, MonotonicNs};
use shards::command::blocking::Patience;
use shards::command::{COMMANDS_BY_NUMBER, Command, Flags, keys_of, streams};
use shards::modified_keys::Touch;
use shards::wal::Lsn;
use shards::wire::{Args, Proto, Reply};
use shards::{Db, Slot};
pub(crate) use sockets::Sockets;
use std::collections::{BTreeSet, HashMap};
use waitlist::{Client, Stake, Waiter, Waitlist};

/// Maximum retries per event-loop iteration. With more waiters on one key, other commands may run between them.
const CHANCES_PER_TURN_MAX: usize = 4096;

/// One core's state for blocking commands.
#[derive(Default)]
pub(crate) struct Blocked {
    /// Clients blocked on this core's keys.
    list: Waitlist,
    /// Retries made in this iteration.
    chances: usize,
    /// Clients to unblock whose request has not run yet because it waits for a key lock.
    leaving: Vec<(Client, UnblockReason)>,
    /// This core's blocked connections.
    vigils: HashMap<ConnId, BlockedClient>,
    /// Timeouts of the waits that this core coordinates.
    due: BTreeSet<(MonotonicNs, ConnId)>,
}

impl Blocked {
    /// Whether any client is blocked on this core's keys.
    pub(crate) fn listens(&self) -> bool {
        self.list.len() > 0
    }

    /// Statistics for `INFO`.
    pub(crate) fn stats(&self) -> BlockedStats {
        let (keys, keys_minded) = self.list.key_counts();
        let timed = (self.list.timed() + self.due.len()) as u64;
        BlockedStats { clients: self.vigils.len() as u64, timed, keys, keys_minded }
    }

    /// Resets the retry budget at the start of an iteration.
    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        self.chances = 0;
    }

    /// Records a change to a key or a whole database.
    pub(crate) fn note(&mut self, touch: Touch<'_>) {
        match touch {
            Touch::Key(db, key, _) => self.list.note_key(db, key),
            Touch::Database(db) => self.list.note_database(db),
        }
    }

    /// On each periodic tick, retries the clients that wait to claim idle stream entries.
    pub(crate) fn note_time(&mut self) {
        self.list.note_time();
    }

    /// The earliest timeout, or zero if a key is ready.
    pub(crate) fn due(&self) -> MonotonicNs {
        if self.list.has_ready() {
            return MonotonicNs(0);
        }
        let conducted = self.due.first().map_or(NEVER, |(until, _)| *until);
        self.list.due().unwrap_or(NEVER).min(conducted)
    }
}

/// Counts of blocked clients and their keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct BlockedStats {
    /// Blocked connections on this core.
    pub clients: u64,
    /// Waits whose timeout this core owns.
    pub timed: u64,
    /// This core's keys that have waiters.
    pub keys: u64,
    /// Of those, the keys whose deletion also unblocks a waiter.
    pub keys_minded: u64,
}

/// A cross-core message about a blocked client.
#[derive(Clone, Debug)]
pub enum WaitStep {
    /// To a key owner: registers the client.
    Join(Box<WaitRegistration>),
    /// To a key owner: declines its offer. The client stays blocked.
    Pass(ReplyHandle),
    /// To a key owner: deregisters the client. An owner of all the keys sends the final reply.
    Leave(ReplyHandle, UnblockReason),
    /// To the client's home core: one of its keys has changed.
    Offer(ReplyHandle),
}

/// One core's share of a wait that spans several cores.
#[derive(Clone, Debug)]
pub struct WaitRegistration {
    ticket: ReplyHandle,
    db: Db,
    keys: Vec<Box<[u8]>>,
    patience: Patience,
    is_restless: bool,
}

/// Why a client is unblocked without data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnblockReason {
    /// The timeout expired, or `CLIENT UNBLOCK ... TIMEOUT`.
    Timeout,
    /// `CLIENT UNBLOCK ... ERROR`.
    Error,
    /// The connection is closing.
    Gone,
    /// This server became a replica.
    Follows,
}

impl UnblockReason {
    fn reply(self, proto: Proto) -> Vec<u8> {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, proto);
        match self {
            UnblockReason::Timeout => reply.null_array(),
            UnblockReason::Error => reply.error("UNBLOCKED client unblocked via CLIENT UNBLOCK"),
            UnblockReason::Gone => {}
            UnblockReason::Follows => {
                reply.error("UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)");
            }
        }
        out
    }
}

/// Whether the request can block.
#[inline]
pub(crate) fn may_wait(command: &Command, args: Args<'_>) -> bool {
    command.flags.has(Flags::BLOCKING) && command.patience.is_some_and(|patience| patience.ms(args).is_some())
}

/// Whether the reply is null.
pub(crate) fn is_nothing(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// The distinct keys that a request blocks on. Excludes the destination of a move.
fn awaited<'a>(command: &'a Command, args: Args<'a>) -> Vec<&'a [u8]> {
    let count = if command.key_specs[1].is_some() { 1 } else { usize::MAX };
    let mut keys: Vec<&[u8]> = keys_of(command, args).take(count).map(|index| args.get(index)).collect();
    drop_repeats(&mut keys);
    keys
}

/// The deadline `ms` from now; `None` for 0, which means no timeout.
fn moment_after(now: MonotonicNs, ms: u64) -> Option<MonotonicNs> {
    (ms > 0).then(|| MonotonicNs(now.0.saturating_add(ms.saturating_mul(1_000_000))))
}

impl<K: Kernel> Core<K> {
    /// Runs a blocking request on local keys, or queues it behind a key lock.
    fn take_wait(&mut self, ticket: ReplyHandle, request: Request, hash: u32, slot: Slot) {
        if let Some(held) = held_key(request.command, request.args(), request.db, &self.executor.holds) {
            let (db, held): (Db, Box<[u8]>) = (request.db, held.into());
            return self.executor.holds.wait(db, &held, crate::txn::locks::Waiter::Own(ticket, hash, slot, request));
        }
        self.attempt(self.id, ticket, request, hash, slot);
    }

    /// Runs a blocking request from core `home`, then replies or blocks the client. All keys must be local and unlocked.
    pub(crate) fn attempt(&mut self, home: CoreId, ticket: ReplyHandle, request: Request, hash: u32, slot: Slot) {
        let client = Client { home, ticket };
        if let Some(position) = self.blocked.leaving.iter().position(|(leaving, _)| *leaving == client) {
            let (_, ending) = self.blocked.leaving.swap_remove(position);
            return self.answer(client, &ending.reply(request.proto), Lsn(0));
        }
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        let keys = awaited(command, request.args());
        if !self.blocked.list.is_contested(request.db, &keys)
            && let Some((reply, until)) = self.try_once(&request, hash, slot)
        {
            return self.answer(client, &reply, until);
        }
        let request = if streams::floats(request.args()) { self.pin(&request) } else { request };
        let keys = awaited(command, request.args());
        let patience = command.patience.expect("only such commands may wait");
        let ms = patience.ms(request.args()).expect("it was not refused");
        let keys = keys.into_iter().map(Into::into).collect();
        let until = moment_after(self.now.monotonic, ms);
        let (db, is_restless) = (request.db, streams::claims(request.args()));
        self.blocked.list.join(Waiter { client, db, keys, patience, stake: Stake::Whole(request, hash, slot), is_restless, until });
        self.update_key_hooks();
    }

    /// Runs the request once. Returns the reply and the LSN it must wait for, or `None` if there is no data.
    fn try_once(&mut self, request: &Request, hash: u32, slot: Slot) -> Option<(Vec<u8>, Lsn)> {
        let mut reply = Vec::new();
        self.executor.may_wait = true;
        let until = self.execute(request, hash, slot, &mut reply);
        self.executor.may_wait = false;
        (!is_nothing(&reply)).then_some((reply, until))
    }

    /// Replaces relative stream IDs such as `$` with their current values. Only valid for local keys.
    pub(crate) fn pin(&self, request: &Request) -> Request {
        let words = streams::pinned(&self.executor.shard, request.db, request.args(), self.now_ms());
        Request { no_touch: request.no_touch, ..Request::of(request.command, request.db, request.proto, words.iter().map(|word| &**word)) }
    }

    /// Sends a reply to a local or remote client once `until` is committed.
    fn answer(&mut self, client: Client, reply: &[u8], until: Lsn) {
        let Client { home, ticket } = client;
        match (home == self.id, until) {
            (true, Lsn(0)) => self.complete_reply(ticket, reply),
            (true, _) => self.after_commit(until, CommitWaiter::Reply(ticket, reply.to_vec())),
            (false, Lsn(0)) => self.mesh.outbox(home, Channel::Answer).put_answer(ticket, |out| out.extend_from_slice(reply)),
            (false, _) => self.after_commit(until, CommitWaiter::Answer(home, ticket, reply.to_vec())),
        }
    }

    /// Replies to a client that was blocked. The request channel keeps the reply behind earlier pub/sub messages. A reply that
    /// the client may cache uses the response channel instead, so that it precedes its invalidation.
    fn answer_served(&mut self, client: Client, request: &Request, reply: Vec<u8>, until: Lsn) {
        let Client { home, ticket } = client;
        let may_be_copy = COMMANDS_BY_NUMBER[usize::from(request.command)].flags.has(Flags::READONLY) && !self.tracking.is_idle();
        if home == self.id || may_be_copy {
            self.answer(client, &reply, until);
        } else if until > Lsn(0) {
            self.after_commit(until, CommitWaiter::Served(home, ticket, reply));
        } else {
            self.mesh.outbox(home, Channel::Ask).put_answer(ticket, |out| out.extend_from_slice(&reply));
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
                if self.blocked.chances >= CHANCES_PER_TURN_MAX {
                    return self.blocked.list.put_back((db, key));
                }
                if self.executor.holds.is_held_whole() {
                    // The shard may have been transferred to the lock holder.
                    break self.blocked.list.postpone((db, key));
                }
                let now = self.now_ms();
                let shard = &self.executor.shard;
                let kind = shard.peek(db, &shard.key(&key), now).map(|found| found.kind);
                let Some(waiter) = self.blocked.list.turn(db, &key, kind) else { break self.blocked.list.end_turns(db, &key) };
                let client = waiter.client;
                let Stake::Whole(request, hash, slot) = &waiter.stake else {
                    if self.executor.holds.is_held(db, &key) {
                        break self.blocked.list.postpone((db, key));
                    }
                    self.blocked.list.offer(client, &key);
                    self.send_message(client.home, Channel::Answer, MeshMessage::Wait(WaitStep::Offer(client.ticket)));
                    continue;
                };
                if held_key(request.command, request.args(), db, &self.executor.holds).is_some() {
                    break self.blocked.list.postpone((db, key));
                }
                self.blocked.chances += 1;
                let (request, hash, slot) = (request.clone(), *hash, *slot);
                if client.home != self.id && self.shared.waiting_sockets.has_left(client) {
                    self.end_wait(client, UnblockReason::Gone);
                    continue;
                }
                // As in Redis, only the first attempt counts as a keyspace hit or miss.
                let counts = self.executor.shard.pause_lookup_counts();
                let outcome = self.try_once(&request, hash, slot);
                self.executor.shard.resume_lookup_counts(counts);
                match outcome {
                    None => self.blocked.list.end_turn(client, &key),
                    Some((reply, until)) => {
                        self.blocked.list.leave(client);
                        self.answer_served(client, &request, reply, until);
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
                let WaitRegistration { ticket, db, keys, patience, is_restless } = *joining;
                let client = Client { home: from, ticket };
                self.blocked.list.join(Waiter { client, db, keys, patience, stake: Stake::Part, is_restless, until: None });
                self.update_key_hooks();
            }
            WaitStep::Pass(ticket) => self.blocked.list.pass(Client { home: from, ticket }),
            WaitStep::Leave(ticket, ending) => {
                self.end_wait(Client { home: from, ticket }, ending);
            }
            WaitStep::Offer(ticket) => return self.take_offer(from, ticket),
        }
        self.serve_blocked();
        self.run_key_hooks();
    }

    /// Ends a wait on this core. Returns `false` if the client was already served.
    pub(crate) fn end_wait_of(&mut self, home: CoreId, ticket: ReplyHandle, ending: UnblockReason) -> bool {
        let ended = self.end_wait(Client { home, ticket }, ending);
        self.serve_blocked();
        ended
    }

    fn end_wait(&mut self, client: Client, ending: UnblockReason) -> bool {
        let Some(waiter) = self.blocked.list.leave(client) else {
            let from = (client.home != self.id).then_some(client.home);
            let is_held_up = self.executor.holds.has_request(from, client.ticket);
            if is_held_up {
                self.blocked.leaving.push((client, ending));
            }
            return is_held_up;
        };
        self.update_key_hooks();
        if let Stake::Whole(request, ..) = &waiter.stake {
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
