//! Blocking commands such as `BLPOP`.
//!
//! The command first runs normally. On a null reply the client blocks: its connection stalls and
//! its reply slot stays reserved. The *connection's core* (`conn_core`) is the one that owns the
//! client's socket.
//!
//! - **Keys on one core.** That core stores the request (see [`waitlist`]), owns the timeout, and
//!   reruns the request when a key changes, before any other command. It ends the wait with exactly
//!   one response to the connection's core. It also decides `CLIENT UNBLOCK` and disconnects, so
//!   either the client was already served or nothing more is popped for it.
//! - **Keys on several cores.** The connection's core coordinates (see [`clients`]). When a key
//!   changes, its owner sends an *offer* and suspends that key's queue. The connection's core
//!   retries the request as a cross-shard operation, and declines the offer if it finds no data.
//!   Only the connection's core pops for the client, so pops cannot race. It registers the client
//!   before the first attempt unlocks the keys, and mesh queues are FIFO, so no change is missed.
//!   Offers received during an attempt cause one more attempt.
//!
//! In the first case no command can run between a push and the blocked pop. In the second, a plain
//! `LPOP` can take the offered element, and the client stays blocked. New blocking commands queue
//! behind the offer, and do not time out before their first attempt.
//!
//! Waiters on a locked key (see [`crate::txn::locks`]) are served when the lock is released.
//!
//! [`clients`], [`keys`] and [`stores`] decide what happens next. [`lifecycle`] (on the
//! connection's core) and [`serve`] (on the owner) carry that out, since a reply or a local message
//! can re-enter the event loop.

mod clients;
mod keys;
mod lifecycle;
mod serve;
mod sockets;
mod stores;
mod waitlist;

use crate::exec::context::WorkerContext;
use crate::txn::split::drop_repeats;
use base::clock::NEVER;
use base::hashing::HashMap;
use base::request::{ReplyHandle, Request};
use clients::BlockedClient;
pub(crate) use clients::Ended;
pub(crate) use keys::pin;
use netio::{ConnId, Kernel, MonotonicNs};
use shards::command::blocking::Patience;
use shards::command::{Command, Flags, keys_of};
use shards::modified_keys::Touch;
use shards::stores::ServiceCommand;
use shards::wal::Lsn;
use shards::{Db, Slot};
pub(crate) use sockets::Sockets;
use std::collections::BTreeSet;
use waitlist::{Client, Waitlist};
use wire::{Args, Proto, Reply};

/// Maximum retries per event-loop iteration. With more waiters on one key, other commands may run
/// between them.
const RETRIES_PER_ITERATION_MAX: usize = 4096;

/// One core's state for blocking commands.
#[derive(Default)]
pub(crate) struct Blocked {
    /// Clients blocked on this core's keys.
    list: Waitlist,
    /// Clients blocked on this core's versioned stores.
    pub(crate) stores: stores::StoreWaits,
    /// Retries made in this iteration.
    retries: usize,
    /// Clients to unblock whose request has not run yet because it waits for a key lock.
    pending_unblocks: Vec<(Client, UnblockReason)>,
    /// See [`WaitStep::Deny`].
    denials: HashMap<Client, Box<[u8]>>,
    /// This core's blocked connections.
    connections: HashMap<ConnId, BlockedClient>,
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
        BlockedStats {
            clients: self.connections.len() as u64,
            timed,
            keys,
            keys_minded,
        }
    }

    /// Resets the retry budget at the start of an iteration.
    #[inline]
    pub(crate) fn begin_iteration(&mut self) {
        self.retries = 0;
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
        let cross_shard_due = self.due.first().map_or(NEVER, |(until, _)| *until);
        self.list.due().unwrap_or(NEVER).min(cross_shard_due)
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
    /// To the connection's core: one of its keys has changed.
    Offer(ReplyHandle),
    /// To the connection's core, as a push: the reply is on its way, and later pushes must follow
    /// it.
    Served(ReplyHandle),
    /// To the owner of all the keys, as a push: sets or clears the error that the client gets
    /// instead of data.
    Deny(ReplyHandle, Option<Box<[u8]>>),
}

/// One core's share of a wait that spans several cores.
#[derive(Clone, Debug)]
pub struct WaitRegistration {
    handle: ReplyHandle,
    db: Db,
    keys: Vec<Box<[u8]>>,
    wait_spec: Patience,
    is_time_dependent: bool,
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
                reply.error(
                    "UNBLOCKED force unblock from blocking operation, instance state changed \
                     (master -> replica?)",
                );
            }
        }
        out
    }
}

/// A reply that ends a wait.
struct Answer {
    client: Client,
    reply: Vec<u8>,
    /// The LSN that must commit first.
    until: Lsn,
    /// The request, if it found data in keys.
    served: Option<Request>,
}

impl Answer {
    /// A reply that reveals no write.
    fn immediate(client: Client, reply: Vec<u8>) -> Answer {
        Answer {
            client,
            reply,
            until: Lsn(0),
            served: None,
        }
    }
}

/// Runs a request that may block. Returns the reply and the LSN that it must wait for.
fn execute(
    ctx: &mut WorkerContext<'_, impl Kernel>,
    request: &Request,
    hash: u32,
    slot: Slot,
) -> (Vec<u8>, Lsn) {
    let mut reply = Vec::new();
    ctx.executor.may_wait = true;
    let until = ctx.execute(request, hash, slot, &mut reply);
    ctx.executor.may_wait = false;
    (reply, until)
}

/// Whether the request can block.
#[inline]
pub(crate) fn may_wait(command: &Command, args: Args<'_>) -> bool {
    command.flags.0 & (Flags::BLOCKING | Flags::SERVICE).0 != 0
        && takes_blocking_path(command, args)
}

#[inline(never)]
fn takes_blocking_path(command: &Command, args: Args<'_>) -> bool {
    match ServiceCommand::of(command) {
        Some(service) => service.may_block(args) || service.checks_keys(args),
        None => command
            .patience
            .is_some_and(|wait_spec| wait_spec.ms(args).is_some()),
    }
}

/// Whether a request for which [`may_wait`] holds cannot block, and takes that path only to be
/// authorized on its store's core.
pub(crate) fn only_carries_caller(command: u16, args: Args<'_>) -> bool {
    ServiceCommand::of(shards::command::COMMANDS_BY_NUMBER[usize::from(command)])
        .is_some_and(|service| !service.may_block(args))
}

/// Whether the reply is null.
pub(crate) fn is_null_reply(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// The distinct keys that a request blocks on. Excludes the destination of a move.
fn awaited<'a>(command: &'a Command, args: Args<'a>) -> Vec<&'a [u8]> {
    let count = if command.key_specs[1].is_some() {
        1
    } else {
        usize::MAX
    };
    let mut keys: Vec<&[u8]> = keys_of(command, args)
        .take(count)
        .map(|index| args.get(index))
        .collect();
    drop_repeats(&mut keys);
    keys
}

/// The deadline `ms` from now; `None` for 0, which means no timeout.
fn deadline_after(now: MonotonicNs, ms: u64) -> Option<MonotonicNs> {
    (ms > 0).then(|| MonotonicNs(now.0.saturating_add(ms.saturating_mul(1_000_000))))
}
