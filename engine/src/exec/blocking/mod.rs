//! Clients that wait for a key: `BLPOP` and all that may find nothing and would rather wait.
//!
//! Such a command is run like any other. If its reply is that there is nothing, the client waits: its connection runs nothing else, and its
//! place in the order of replies is kept. Two ways, by where the keys are:
//!
//! - **All on one core.** That core has everything: it keeps the request (see [`waitlist`]), runs it again when one of the keys has
//!   changed, before the next command there, and knows when the time is over. Whatever ends the wait is said there, in one answer to the
//!   client's home core. A client that is to leave (`CLIENT UNBLOCK`, its socket was closed) is looked for at that core: either it has
//!   been served, and that answer is on its way, or nothing is taken for it any more.
//! - **On several.** The home core has everything (see [`home`]), and the others only know that the client waits. One whose key changed
//!   offers it a turn and lets nobody else have one meanwhile; the home core makes the attempt as any command on several cores, and if there
//!   was nothing for it says so, whereupon the next has a turn. Only the home core ever takes something for the client, so nothing can
//!   cross. It tells the others of the client before its first attempt: lanes keep the order, so a key that changes behind the attempt's
//!   look is offered. Offers during an attempt lead to one more.
//!
//! In the first case no other command can come between a push and whoever waited for it. In the second it can: a plain `LPOP` takes what
//! was on offer, and the client goes on waiting. Newcomers that would wait themselves stand behind the offer.
//!
//! What a hold (see [`crate::txn::locks`]) covers is not looked at: those turns are had when it ends.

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

/// Chances to take something that a core gives before it looks at its sockets again. Where more clients than that wait for one key, others
/// may run commands between them.
const CHANCES_PER_TURN_MAX: usize = 4096;

/// One core's part in waiting.
#[derive(Default)]
pub(crate) struct Blocked {
    /// Who waits for keys of this core.
    list: Waitlist,
    /// Chances given in this turn.
    chances: usize,
    /// Clients that are to leave although their request has not been run: it stands behind a hold.
    leaving: Vec<(Client, UnblockReason)>,
    /// This core's connections that wait.
    vigils: HashMap<ConnId, BlockedClient>,
    /// Of those that this core conducts: when they have lasted long enough.
    due: BTreeSet<(MonotonicNs, ConnId)>,
}

impl Blocked {
    /// Whether changed keys of this core are of interest.
    pub(crate) fn listens(&self) -> bool {
        self.list.len() > 0
    }

    /// What there is to count.
    pub(crate) fn stats(&self) -> BlockedStats {
        let (keys, keys_minded) = self.list.key_counts();
        let timed = (self.list.timed() + self.due.len()) as u64;
        BlockedStats { clients: self.vigils.len() as u64, timed, keys, keys_minded }
    }

    /// A turn of the core begins.
    #[inline]
    pub(crate) fn begin_turn(&mut self) {
        self.chances = 0;
    }

    /// A key is not what it was, or a whole database.
    pub(crate) fn note(&mut self, touch: Touch<'_>) {
        match touch {
            Touch::Key(db, key, _) => self.list.note_key(db, key),
            Touch::Database(db) => self.list.note_database(db),
        }
    }

    /// Ten times a second: something may have become due for those who wait for what others leave lying.
    pub(crate) fn note_time(&mut self) {
        self.list.note_time();
    }

    /// When the next wait has lasted long enough.
    pub(crate) fn due(&self) -> MonotonicNs {
        if self.list.has_ready() {
            return MonotonicNs(0);
        }
        let conducted = self.due.first().map_or(NEVER, |(until, _)| *until);
        self.list.due().unwrap_or(NEVER).min(conducted)
    }
}

/// Who waits, and for what.
#[derive(Clone, Copy, Debug, Default)]
pub struct BlockedStats {
    /// Connections of this core that wait.
    pub clients: u64,
    /// Waits that this core will end.
    pub timed: u64,
    /// Keys of this core that somebody waits for.
    pub keys: u64,
    /// Of those, keys whose end somebody waits for as well.
    pub keys_minded: u64,
}

/// What cores tell each other of those who wait.
#[derive(Clone, Debug)]
pub enum WaitStep {
    /// To a core with some of its keys: a client waits for these.
    Join(Box<WaitRegistration>),
    /// To a core that made an offer: there was nothing for the client, and it waits on.
    Pass(ReplyHandle),
    /// To a core where a client waits: it does not any more. Where that core has all of its keys, it gives the last answer.
    Leave(ReplyHandle, UnblockReason),
    /// To the client's home core: one of its keys has changed.
    Offer(ReplyHandle),
}

/// A client that waits for keys of several cores, as one of them sees it.
#[derive(Clone, Debug)]
pub struct WaitRegistration {
    ticket: ReplyHandle,
    db: Db,
    keys: Vec<Box<[u8]>>,
    patience: Patience,
    is_restless: bool,
}

/// Why a wait is over although there was nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnblockReason {
    /// The time is over, or somebody else said so.
    Timeout,
    /// Somebody else ended it with an error.
    Error,
    /// The client does not listen any more.
    Gone,
    /// This server follows another one from now on, and takes nothing for its clients.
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

/// Whether a request may wait if there is nothing for it.
#[inline]
pub(crate) fn may_wait(command: &Command, args: Args<'_>) -> bool {
    command.flags.has(Flags::BLOCKING) && command.patience.is_some_and(|patience| patience.ms(args).is_some())
}

/// Whether a reply is that there is nothing.
pub(crate) fn is_nothing(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"$-1\r\n" | b"_\r\n")
}

/// The keys that a request waits for, without repeats. Where it moves something, not the one it goes to.
fn awaited<'a>(command: &'a Command, args: Args<'a>) -> Vec<&'a [u8]> {
    let count = if command.key_specs[1].is_some() { 1 } else { usize::MAX };
    let mut keys: Vec<&[u8]> = keys_of(command, args).take(count).map(|index| args.get(index)).collect();
    drop_repeats(&mut keys);
    keys
}

/// The moment that lies so many milliseconds ahead; none if that means for ever.
fn moment_after(now: MonotonicNs, ms: u64) -> Option<MonotonicNs> {
    (ms > 0).then(|| MonotonicNs(now.0.saturating_add(ms.saturating_mul(1_000_000))))
}

impl<K: Kernel> Core<K> {
    /// Runs a request that may wait and whose keys are all here, or lets it wait for a key that is held.
    fn take_wait(&mut self, ticket: ReplyHandle, request: Request, hash: u32, slot: Slot) {
        if let Some(held) = held_key(request.command, request.args(), request.db, &self.executor.holds) {
            let (db, held): (Db, Box<[u8]>) = (request.db, held.into());
            return self.executor.holds.wait(db, &held, crate::txn::locks::Waiter::Own(ticket, hash, slot, request));
        }
        self.attempt(self.id, ticket, request, hash, slot);
    }

    /// Runs a request that may wait, of a connection of core `home`; all of its keys are here and not held. Answers it, or lets its
    /// client wait.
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

    /// Runs a request. Its reply, and up to where the log must be durable before it may leave; `None` if there is nothing for it.
    fn try_once(&mut self, request: &Request, hash: u32, slot: Slot) -> Option<(Vec<u8>, Lsn)> {
        let mut reply = Vec::new();
        self.executor.may_wait = true;
        let until = self.execute(request, hash, slot, &mut reply);
        self.executor.may_wait = false;
        (!is_nothing(&reply)).then_some((reply, until))
    }

    /// The same request for what comes from now on, whenever it runs. Its keys must be here.
    pub(crate) fn pin(&self, request: &Request) -> Request {
        let words = streams::pinned(&self.executor.shard, request.db, request.args(), self.now_ms());
        Request { no_touch: request.no_touch, ..Request::of(request.command, request.db, request.proto, words.iter().map(|word| &**word)) }
    }

    /// Gives a client its reply, wherever it is.
    fn answer(&mut self, client: Client, reply: &[u8], until: Lsn) {
        let Client { home, ticket } = client;
        match (home == self.id, until) {
            (true, Lsn(0)) => self.complete_reply(ticket, reply),
            (true, _) => self.after_commit(until, CommitWaiter::Reply(ticket, reply.to_vec())),
            (false, Lsn(0)) => self.mesh.outbox(home, Channel::Answer).put_answer(ticket, |out| out.extend_from_slice(reply)),
            (false, _) => self.after_commit(until, CommitWaiter::Answer(home, ticket, reply.to_vec())),
        }
    }

    /// Gives a client what it has waited for. Messages travel with requests, and so does this, behind those that were published before. Only a
    /// copy that its client keeps has to come in front of the news that it is out of date, which travel with answers.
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

    /// Gives those a chance who wait for keys that have changed.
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
                    // The shard may even be lent to who holds it.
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
                // As in Redis, which looks for its keys only when it comes.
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

    /// A command has let go of its keys: those whose chance had to wait for that have it now.
    pub(crate) fn resume_blocked(&mut self) {
        self.blocked.list.resume_held();
        self.serve_blocked();
        self.run_key_hooks();
    }

    /// Goes on where the last turn had to stop, and ends the waits that have lasted long enough.
    pub(crate) fn expire_waits(&mut self) {
        self.serve_blocked();
        self.run_key_hooks();
        while let Some(client) = self.blocked.list.overdue(self.now.monotonic) {
            self.end_wait(client, UnblockReason::Timeout);
        }
        self.end_overdue_searches();
    }

    /// What another core says, or this one itself.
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

    /// Ends a wait at this core. Whether there was one: if not, the client has been served.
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
            // That there was nothing tells of whoever took the last of it.
            let keys: Vec<DbKey> = waiter.keys.iter().map(|key| (waiter.db, key.clone())).collect();
            let until = if self.executor.journal.is_on() { self.reply_lsn(&keys) } else { Lsn(0) };
            self.answer(client, &reply, until);
        }
        true
    }
}
