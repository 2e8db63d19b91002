//! Coordinates cross-shard commands.
//!
//! The connection's core locks all keys (see [`crate::txn::locks`]), executes the command and releases them. It uses one of these
//! strategies:
//!
//! - Split the keys by shard and merge the replies (`MGET`, `DEL`, `MSET`).
//! - Run the whole command on every shard (`FLUSHALL`, `SWAPDB`).
//! - Pop or move one element without copying collections ([`single_element`]).
//! - Copy the records to a scratch shard, run the command there and write back the changes (`RENAME`, `BITOP`). This is the slow,
//!   general fallback.
//!
//! The connection stalls meanwhile, so that later requests see the result. Each core logs its part with the list of participants.

mod single_element;

use crate::exec::commit_queue::CommitWaiter;
use crate::exec::executor::{Executor, Job, OUT_OF_MEMORY};
use crate::fault_injection::{Bug, planted};
use crate::mesh::channels::Channel;
use crate::mesh::message::{MeshMessage, ReplyHandle};
use crate::mesh::slot_map::CoreId;
use crate::namespaces::rules::adds_to;
use crate::net::connection::{Modes, Stalls};
use crate::persistence::wal::buffer::{COMMAND_BYTES_MAX, DISK_FULL, PartTag, TOO_LARGE, WalBuffer};
use crate::persistence::wal::policy::Level;
use crate::pubsub::keyspace_events::KeyspaceEvent;
use crate::pubsub::tracking::{KeysRead, TrackingClient};
use crate::runtime::core::Core;
use crate::txn::locks::{
    Commit, DbKey, KeyView, LockOutcome, LockReply, LockRequest, LockScope, ReadKind, Replacement, Request, TxnId, Work,
};
use crate::txn::multi::{CUT_OFF, Outcome, Replies, Transaction};
use crate::txn::scratch_shard::first_key_hashed;
use crate::txn::shard_transfer::{BUSY, TransferredShard};
use crate::txn::split::{Portion, cut_at_first_error, join};
use netio::{ConnId, Kernel};
use shards::command::{COMMANDS_BY_NUMBER, Flags, Spread};
use shards::wal::{Lsn, PartMode};
use shards::{Db, Slot};
use std::collections::HashMap;
use std::sync::Arc;

/// The coordinator's state for a cross-shard operation.
pub(crate) struct CrossShardOp {
    ticket: ReplyHandle,
    errand: Operation,
    parts: Vec<Part>,
    phase: Phase,
    now: u64,
    /// The participants recorded in the WAL; empty if the parts need not be linked.
    logged: Arc<[CoreId]>,
    /// If a crash loses some parts, recovery truncates the WALs here.
    cut: bool,
    /// The reply waits for the next durability barrier.
    late: bool,
    /// The replies of an executed transaction.
    replies: Option<Replies>,
    /// Keyspace notifications to publish once all parts are applied.
    notices: Vec<KeyspaceEvent>,
}

/// The error for a value too large to copy between shards.
const TOO_LONG: &[u8] = b"-ERR a collection larger than 768 MiB cannot be copied between shards\r\n";

/// The null reply for a blocking command whose client is no longer blocked.
const NOTHING: &[u8] = b"*-1\r\n";

/// The final result for the client.
pub(crate) enum End {
    Reply(Vec<u8>),
    Outcome(Outcome),
}

/// Why an operation is aborted.
enum Abort {
    Words(&'static [u8]),
    /// A watched key changed.
    Changed,
}

/// The command or transaction to execute.
enum Operation {
    Command(Request),
    Transaction(Transaction),
}

/// One participant's state.
struct Part {
    portion: Portion,
    outcome: Option<LockOutcome>,
    reply: Option<Vec<u8>>,
    settles: bool,
    /// The participant's shard, to be returned.
    loan: Option<Box<TransferredShard>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// Trying to lock on all cores at once, without waiting.
    Trying,
    /// Locking in core order; waiting for the part at this index.
    Ordering(usize),
    /// Committing.
    Settling,
}

impl<K: Kernel> Core<K> {
    /// Begins a command whose keys live on several cores.
    pub(crate) fn begin_cross_shard(&mut self, id: ConnId, request: Request) {
        let Some(conn) = self.connection(id) else { return };
        let ticket = ReplyHandle { conn: id, sequence: conn.reserve_reply() };
        self.begin_cross_shard_for(ticket, request);
    }

    /// The same for a reply whose place was reserved before.
    pub(crate) fn begin_cross_shard_for(&mut self, ticket: ReplyHandle, request: Request) {
        let id = ticket.conn;
        let Some(conn) = self.connection(id) else { return };
        let request = cut_at_first_error(&request).unwrap_or(request);
        let parts = match COMMANDS_BY_NUMBER[usize::from(request.command)].spread {
            // Through a core's own port a client sees a node, and asks every node itself.
            Spread::Everywhere if conn.modes.has(Modes::CLUSTER_PORT) => vec![Portion::whole(self.id)],
            Spread::Everywhere => self.placement.cores().map(Portion::whole).collect(),
            _ => Portion::all(&request, self.placement, self.executor.settings.db_count),
        };
        self.clients.stall(id, Stalls::JOINT);
        self.begin_errand(ticket, Operation::Command(request), parts);
    }

    /// Begins a transaction that needs these cores whole. Its connection waits already.
    pub(crate) fn begin_cross_shard_multi(&mut self, ticket: ReplyHandle, cores: Vec<CoreId>, transaction: Transaction) {
        // One that reads no key still has to run somewhere.
        let cores = if cores.is_empty() { vec![self.id] } else { cores };
        self.begin_errand(ticket, Operation::Transaction(transaction), cores.into_iter().map(Portion::whole).collect());
    }

    fn begin_errand(&mut self, ticket: ReplyHandle, errand: Operation, portions: Vec<Portion>) {
        let parts: Vec<Part> = portions.into_iter().map(Part::of).collect();
        self.executor.metrics.joints += 1;
        let number = self.txn.next_number();
        let now = self.now_ms();
        let cores: Vec<CoreId> = parts.iter().map(|part| part.portion.core).collect();
        self.txn.operations.insert(
            number,
            CrossShardOp {
                ticket,
                errand,
                parts,
                phase: Phase::Trying,
                now,
                logged: Arc::new([]),
                cut: false,
                late: false,
                replies: None,
                notices: Vec::new(),
            },
        );
        // In front of the hold as well: what expires between the look and the work is told of.
        self.remember_joint(number);
        for (index, core) in cores.into_iter().enumerate() {
            self.ask_hold(number, index, core, false);
        }
    }

    fn ask_hold(&mut self, number: u64, index: usize, core: CoreId, wait: bool) {
        let Some(joint) = self.txn.operations.get(&number) else { return };
        let (joint_id, now, portion) = (TxnId { core: self.id, number }, joint.now, &joint.parts[index].portion);
        let ticket = joint.ticket;
        let hold = match &joint.errand {
            Operation::Transaction(transaction) => {
                let (room, write, look) = (transaction.needs_room(), transaction.writes(), ReadKind::Loan(transaction.clone()));
                LockRequest { joint: joint_id, extent: LockScope::Whole, wait, room, adds: write, write, patient: false, look, now }
            }
            Operation::Command(request) => {
                let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
                let look = match command.spread {
                    Spread::Sum | Spread::Gather | Spread::Read if !command.flags.has(Flags::WRITE) => {
                        ReadKind::Reply(portion.request(request))
                    }
                    Spread::Sum | Spread::Gather | Spread::Read | Spread::Each | Spread::Everywhere => ReadKind::Nothing,
                    Spread::First => ReadKind::Presence(portion.keys.clone()),
                    Spread::Move => single_element::look_for_move(request, portion),
                    Spread::Single | Spread::Borrow => ReadKind::Records(portion.keys.clone()),
                };
                let extent = if command.spread == Spread::Everywhere { LockScope::Whole } else { LockScope::Keys(portion.keys.clone()) };
                let (room, write) = (command.flags.has(Flags::DENYOOM), command.flags.has(Flags::WRITE));
                LockRequest {
                    joint: joint_id,
                    extent,
                    wait,
                    room,
                    adds: adds_to(command, request.args(), &portion.keys),
                    write,
                    patient: command.patience.is_some() && self.has_looked(ticket),
                    look,
                    now,
                }
            }
        };
        self.send_message(core, Channel::Ask, MeshMessage::Hold(Box::new(hold)));
    }

    /// Another core's command wants keys of this one, or all of it.
    pub(crate) fn on_lock_request(&mut self, hold: LockRequest) {
        self.merge_clock(hold.now);
        if self.transfer.is_busy() && (!hold.patient || self.is_draining()) {
            return self.answer_hold(hold.joint, LockOutcome::InScript, Lsn(0));
        }
        match self.executor.holds.hold(hold.joint, &hold.extent) {
            Ok(()) => self.grant(&hold),
            Err(busy) if hold.wait => self.executor.holds.wait_to_hold(&busy, hold),
            Err(_) => self.answer_hold(hold.joint, LockOutcome::Busy, Lsn(0)),
        }
    }

    /// A command holds what it wanted here: looks for it, or lets go if there is no room for its write.
    pub(crate) fn grant(&mut self, hold: &LockRequest) {
        if hold.write && self.executor.journal.is_on() && self.executor.journal.refuses_all() {
            self.wake_waiters(hold.joint);
            return self.answer_hold(hold.joint, LockOutcome::NoDisk, Lsn(0));
        }
        let now = self.now_ms();
        let has_room = !hold.room || self.executor.shard.make_room(now);
        if hold.room {
            self.executor.tell_removed(now);
            self.run_key_hooks();
        }
        let refusal = if has_room { self.refusal_of_hold(hold) } else { Some(OUT_OF_MEMORY) };
        if let Some(why) = refusal {
            self.wake_waiters(hold.joint);
            return self.answer_hold(hold.joint, LockOutcome::NoRoom(why), Lsn(0));
        }
        if hold.write
            && self.executor.shard.keeps_expired()
            && let LockScope::Keys(keys) = &hold.extent
        {
            keys.iter().for_each(|(db, key)| self.executor.revive(*db, key, now));
        }
        if let ReadKind::Records(keys) = &hold.look {
            let shard = &self.executor.shard;
            if !keys.iter().all(|(db, key)| shard.is_portable(*db, &shard.key(key), now)) {
                self.wake_waiters(hold.joint);
                return self.answer_hold(hold.joint, LockOutcome::TooLong, Lsn(0));
            }
        }
        if let ReadKind::Loan(transaction) = &hold.look {
            let is_mine = |key: &[u8]| self.placement.core_of(Slot::of(key)) == self.id;
            if transaction.is_disturbed(&self.executor, &self.watches, is_mine, now) {
                self.wake_waiters(hold.joint);
                return self.answer_hold(hold.joint, LockOutcome::Changed, Lsn(0));
            }
        }
        let (sight, until) = self.look(hold);
        self.answer_hold(hold.joint, LockOutcome::Granted(sight), until);
    }

    /// Why the namespaces of what is held have no room for what may be written to it.
    fn refusal_of_hold(&mut self, hold: &LockRequest) -> Option<&'static [u8]> {
        if !hold.adds || !self.executor.quotas.rule_writes() {
            return None;
        }
        let now = self.now_ms();
        let (placement, id) = (self.placement, self.id);
        match &hold.look {
            ReadKind::Loan(transaction) => {
                let is_mine = |key: &[u8]| placement.core_of(Slot::of(key)) == id;
                self.executor.refusal_of_requests(&transaction.requests, is_mine, now)
            }
            _ => self.executor.refusal_of_all_keys(hold.extent.keys().iter().map(|(db, key)| (*db, &**key)).collect(), now),
        }
    }

    pub(crate) fn answer_hold(&mut self, joint: TxnId, outcome: LockOutcome, until: Lsn) {
        let held = Box::new(LockReply { joint, core: self.id, outcome });
        if until > Lsn(0) {
            // What it shows may end up in another core's log, which must not be ahead of this one.
            return self.after_commit(until, CommitWaiter::Held(held));
        }
        self.send_message(joint.core, Channel::Answer, MeshMessage::Held(held));
    }

    /// What was asked for, and up to where the log must be durable before it may be shown.
    fn look(&mut self, hold: &LockRequest) -> (KeyView, Lsn) {
        let now = self.now_ms();
        match &hold.look {
            ReadKind::Nothing => (KeyView::Nothing, Lsn(0)),
            // What it shows is not ahead of this core's log: that has a part of whatever comes of it.
            ReadKind::Loan(_) => (KeyView::Loan(self.lend()), Lsn(0)),
            ReadKind::Reply(request) => {
                // Who waits has looked before, and a write only finds out what it will do.
                let paused = (hold.patient || hold.write).then(|| self.executor.shard.pause_lookup_counts());
                let reply = self.run_part(request, now);
                if let Some(counts) = paused {
                    self.executor.shard.resume_lookup_counts(counts);
                }
                (KeyView::Reply(reply), self.executor.take_depends())
            }
            ReadKind::Presence(keys) => {
                let there = keys.iter().map(|(db, key)| self.executor.shard.peek(*db, &self.executor.shard.key(key), now).is_some());
                (KeyView::Presence(there.collect()), self.reply_lsn(keys))
            }
            ReadKind::Records(keys) => {
                let (until, shard) = (self.reply_lsn(keys), &self.executor.shard);
                (KeyView::Records(keys.iter().map(|(db, key)| shard.export(*db, &shard.key(key), now)).collect()), until)
            }
        }
    }

    /// Up to where the log must be durable before anybody may be told what these keys hold.
    pub(crate) fn reply_lsn(&mut self, keys: &[DbKey]) -> Lsn {
        let now = self.now_ms();
        let Executor { shard, journal, .. } = &mut self.executor;
        keys.iter().for_each(|(db, key)| journal.observe_key(shard, *db, &shard.key(key), now));
        let fresh = |(db, key): &DbKey| journal.park_until(journal.ladder().level(*db), journal.fresh_of(&shard.key(key)));
        keys.iter().map(fresh).max().unwrap_or_default()
    }

    /// Runs a request of one core's keys, or of all it has. What its reply depends on is the executor's to say.
    fn run_part(&mut self, request: &Request, now: u64) -> Vec<u8> {
        let mut reply = Vec::new();
        let args = request.args();
        let key = first_key_hashed(request.command, args, &self.executor.shard);
        let job = Job { command: request.command, args, key, db: request.db, proto: request.proto, now, no_touch: request.no_touch };
        let Core { kernel, executor, .. } = self;
        executor.run(&job, &mut reply, kernel.stamp_ns(), || kernel.stamp_ns());
        reply
    }

    /// A core says whether it holds its keys.
    pub(crate) fn on_lock_reply(&mut self, held: LockReply) {
        let number = held.joint.number;
        let joint = self.txn.operations.get_mut(&number).expect("a hold is answered before its command ends");
        let index = joint.parts.iter().position(|part| part.portion.core == held.core).expect("only parts are asked");
        joint.parts[index].outcome = Some(held.outcome);
        match joint.phase {
            Phase::Trying => {
                if joint.parts.iter().any(|part| part.outcome.is_none()) {
                    return;
                }
                if let Some(why) = joint.refusal() {
                    self.give_up(number, why);
                } else if joint.any(|outcome| matches!(outcome, LockOutcome::Busy)) {
                    self.executor.metrics.joints_ordered += 1;
                    self.let_go(number);
                    self.order(number, 0);
                } else {
                    self.work(number);
                }
            }
            Phase::Ordering(at) => {
                assert_eq!(at, index, "one core is asked at a time");
                if let Some(why) = joint.refusal() {
                    self.give_up(number, why);
                } else if index + 1 < joint.parts.len() {
                    self.order(number, index + 1);
                } else {
                    self.work(number);
                }
            }
            Phase::Settling => unreachable!("all holds are answered before the work begins"),
        }
    }

    fn order(&mut self, number: u64, index: usize) {
        let joint = self.txn.operations.get_mut(&number).expect("under way");
        joint.phase = Phase::Ordering(index);
        let core = joint.parts[index].portion.core;
        self.ask_hold(number, index, core, true);
    }

    /// Lets go of what is held, with nothing done.
    fn let_go(&mut self, number: u64) {
        let joint = self.txn.operations.get_mut(&number).expect("under way");
        let now = joint.now;
        let mut held = Vec::new();
        for part in &mut joint.parts {
            match part.outcome.take() {
                Some(LockOutcome::Granted(KeyView::Loan(lent))) => held.push((part.portion.core, Some(lent))),
                Some(LockOutcome::Granted(_)) => held.push((part.portion.core, None)),
                _ => {}
            }
        }
        for (core, loan) in held {
            let joint = TxnId { core: self.id, number };
            let settle = Commit { joint, work: Work::Nothing, cores: 0, part: None, now, loan, read: None };
            self.send_message(core, Channel::Ask, MeshMessage::Settle(Box::new(settle)));
        }
    }

    fn give_up(&mut self, number: u64, why: Abort) {
        self.let_go(number);
        let joint = self.txn.operations.remove(&number).expect("finished once");
        let end = match (joint.errand, why) {
            (Operation::Command(_), Abort::Words(why)) => {
                self.executor.metrics.count_error(why);
                End::Reply(why.to_vec())
            }
            (_, Abort::Words(why)) => End::Outcome(Outcome::Refused(why)),
            (_, Abort::Changed) => End::Outcome(Outcome::Changed),
        };
        self.finish(joint.ticket, end);
    }

    /// All keys are held: does the work.
    fn work(&mut self, number: u64) {
        self.remember_joint(number);
        let joint = self.txn.operations.get_mut(&number).expect("under way");
        joint.phase = Phase::Settling;
        let ticket = joint.ticket;
        let Operation::Command(request) = &joint.errand else { return self.work_on_loans(number) };
        let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
        if command.patience.is_some() && (self.connection(ticket.conn).is_none() || self.is_over(ticket)) {
            // Whoever waited is gone, or has waited long enough: what came for it stays for others.
            self.let_go(number);
            self.txn.operations.remove(&number);
            return self.finish(ticket, End::Reply(NOTHING.to_vec()));
        }
        let joint = self.txn.operations.get_mut(&number).expect("under way");
        let Operation::Command(request) = &joint.errand else { unreachable!("just seen") };
        match command.spread {
            Spread::Sum | Spread::Gather | Spread::Read if !command.flags.has(Flags::WRITE) => {
                for part in &mut joint.parts {
                    if let Some(LockOutcome::Granted(KeyView::Reply(reply))) = &mut part.outcome {
                        part.reply = Some(std::mem::take(reply));
                    }
                }
                let reply = join(request, joint.parts.iter().map(|part| (&part.portion, part.reply.as_deref())));
                self.let_go(number);
                let joint = self.txn.operations.remove(&number).expect("finished once");
                self.finish(joint.ticket, End::Reply(reply));
            }
            Spread::Sum | Spread::Gather | Spread::Read | Spread::Each | Spread::Everywhere => {
                let works = (0..joint.parts.len()).map(|index| Work::Run(joint.parts[index].portion.request(request))).collect();
                self.settle_parts(number, works);
            }
            Spread::First => self.work_on_first(number),
            Spread::Move => self.work_on_move(number),
            Spread::Single | Spread::Borrow => self.work_on_scratch(number),
        }
    }

    /// If the client keeps copies, the cores remember what it reads before they let go.
    fn remember_joint(&mut self, number: u64) {
        let id = self.txn.operations[&number].ticket.conn;
        if self.connection(id).is_none_or(|conn| !conn.modes.has(Modes::CACHES)) {
            return;
        }
        let requests = match &self.txn.operations[&number].errand {
            Operation::Command(request) => vec![request.clone()],
            Operation::Transaction(transaction) => transaction.requests.to_vec(),
        };
        self.remember_held(id, &requests);
    }

    /// What a transaction's client has read in it and keeps copies of, by the core that has it.
    fn read_in_transaction(&mut self, number: u64) -> HashMap<CoreId, KeysRead> {
        let joint = &self.txn.operations[&number];
        let Operation::Transaction(transaction) = &joint.errand else { return HashMap::new() };
        let (id, requests) = (joint.ticket.conn, transaction.requests.clone());
        let mut read = HashMap::new();
        let script_reads = joint.replies.as_ref().map(|replies| replies.script_reads.keys()).unwrap_or_default();
        for key in self.keys_cached(id, &requests).into_iter().chain(script_reads) {
            let (_, keys) = read
                .entry(self.placement.core_of(Slot::of(&key)))
                .or_insert_with(|| (TrackingClient { core: self.id, conn: id }, Vec::new()));
            keys.push(key);
        }
        read
    }

    /// Brings the records here, runs the command on them, sends back what changed.
    fn work_on_scratch(&mut self, number: u64) {
        let joint = self.txn.operations.get_mut(&number).expect("under way");
        let mut records: Vec<Replacement> = Vec::new();
        for part in &mut joint.parts {
            let Some(LockOutcome::Granted(KeyView::Records(found))) = &mut part.outcome else { unreachable!("records were asked for") };
            let found = part.portion.keys.iter().zip(std::mem::take(found));
            records.extend(found.map(|((db, key), record)| Replacement { db: *db, key: key.clone(), record, is_kept: false }));
        }
        let Operation::Command(request) = &joint.errand else { unreachable!("transactions run on loans") };
        let (reply, changed) = self.txn.scratch.run(&mut self.executor, &self.kernel, self.shared.key_seed, request, records, joint.now);
        joint.notices = self.executor.notices.take();
        if changed.iter().flat_map(|changed| &changed.record).map(Vec::len).sum::<usize>() > COMMAND_BYTES_MAX {
            return self.give_up(number, Abort::Words(TOO_LARGE));
        }
        let mut works: Vec<Work> = joint.parts.iter().map(|_| Work::Nothing).collect();
        for replacement in changed {
            let core = self.placement.core_of(Slot::of(&replacement.key));
            let index = joint.parts.iter().position(|part| part.portion.core == core).expect("every key is of a part");
            match &mut works[index] {
                Work::Store(records) => records.push(replacement),
                work => *work = Work::Store(vec![replacement]),
            }
        }
        joint.parts[0].reply = Some(reply);
        self.settle_parts(number, works);
    }

    /// Runs a transaction on the shards that were lent.
    fn work_on_loans(&mut self, number: u64) {
        let joint = self.txn.operations.get_mut(&number).expect("under way");
        let mut loans = Vec::with_capacity(joint.parts.len());
        for part in &mut joint.parts {
            let Some(LockOutcome::Granted(KeyView::Loan(lent))) = part.outcome.take() else { unreachable!("a shard was asked for") };
            loans.push((part.portion.core, lent));
        }
        let Operation::Transaction(transaction) = &joint.errand else { unreachable!("commands look at records") };
        let clocks = loans.iter().map(|(_, lent)| lent.clock_ms());
        let (transaction, now) = (transaction.clone(), clocks.fold(joint.now.max(self.now.wall.0), u64::max));
        joint.now = now;
        let conn = joint.ticket.conn;
        self.merge_clock(now);
        self.begin_on_loans(number, conn, transaction, loans, now);
    }

    /// A transaction has run on the shards that were lent, or was cut off: gives them back.
    pub(crate) fn settle_loans(&mut self, number: u64, loans: Vec<(CoreId, Box<TransferredShard>)>, replies: Option<Replies>) {
        let joint = self.txn.operations.get_mut(&number).expect("under way");
        joint.replies = replies;
        joint.notices = self.executor.notices.take();
        let works = loans.iter().map(|_| Work::Store(Vec::new())).collect();
        for (part, (_, lent)) in joint.parts.iter_mut().zip(loans) {
            part.loan = Some(lent);
        }
        self.settle_parts(number, works);
    }

    pub(crate) fn settle_parts(&mut self, number: u64, works: Vec<Work>) {
        let joint = self.txn.operations.get_mut(&number).expect("under way");
        let now = joint.now;
        let cores: Vec<CoreId> = joint.parts.iter().map(|part| part.portion.core).collect();
        let count = cores.len();
        for (part, work) in joint.parts.iter_mut().zip(&works) {
            part.settles = !matches!(work, Work::Nothing);
        }
        let id = TxnId { core: self.id, number };
        let part = self.part_tag(id);
        let mut works = works;
        if part.as_ref().is_some_and(|part| part.mode == PartMode::Cut) {
            let Some(begun) = self.begin_cut(number, works) else { return };
            works = begun;
            self.txn.operations.get_mut(&number).expect("under way").cut = true;
        }
        let mut loans: Vec<Option<Box<TransferredShard>>> =
            self.txn.operations.get_mut(&number).expect("under way").parts.iter_mut().map(|part| part.loan.take()).collect();
        let mut read = self.read_in_transaction(number);
        for (index, (core, work)) in cores.into_iter().zip(works).enumerate() {
            let part = part.clone().filter(|_| !matches!(work, Work::Nothing));
            let settle = Commit { joint: id, work, cores: count, part, now, loan: loans[index].take(), read: read.remove(&core) };
            self.send_message(core, Channel::Ask, MeshMessage::Settle(Box::new(settle)));
        }
        self.finish_if_settled(number);
    }

    /// How the log keeps the parts of a command together; `None` if only one core writes, or nothing is logged.
    fn part_tag(&mut self, id: TxnId) -> Option<PartTag> {
        let journal = &self.executor.journal;
        let joint = self.txn.operations.get_mut(&id.number).expect("under way");
        let is_logged = match &joint.errand {
            Operation::Command(request) => {
                let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
                // Most commands stay in their namespace; those that do not are logged if any is.
                let leaves_db = command.spread == Spread::Everywhere || command.name == "copy";
                leaves_db || journal.ladder().level(request.db) != Level::None
            }
            // A core whose keys were only read has a part too: what was written may follow from what its log does not have yet.
            Operation::Transaction(_) => joint.parts.iter().any(|part| part.loan.as_ref().is_some_and(|lent| lent.was_changed())),
        };
        if !journal.is_on() || !is_logged {
            return None;
        }
        let participants: Arc<[CoreId]> = joint.parts.iter().filter(|part| part.settles).map(|part| part.portion.core).collect();
        if participants.len() < 2 {
            return None;
        }
        joint.logged = participants.clone();
        let mode = if journal.ladder().parks_reads() { PartMode::Held } else { PartMode::Cut };
        Some(PartTag { joint: id, mode, participants, line: self.txn.barriers.drawn() })
    }

    /// The work of a command over several cores on this one. Ends the hold, unless it is kept until other cores' parts are durable.
    pub(crate) fn on_commit(&mut self, settle: Commit) {
        let Commit { joint, work, cores, part, now, loan, read } = settle;
        let merged = self.merge_clock(now);
        // Commands on a transferred shard have already run, at the coordinator's time.
        let now = if loan.is_some() { now } else { merged };
        let part_mode = part.as_ref().map(|part| part.mode);
        let held = part_mode == Some(PartMode::Held) && !planted(Bug::HoldsReleasedEarly);
        if let Some(part) = part {
            self.draw_before(&part);
            if !planted(Bug::ClocksNotMerged) {
                // Recovery recognizes a WAL with unreliable timestamps by a part that advances the clock itself.
                self.executor.journal.log_clock(now);
            }
            self.executor.journal.begin_part(part);
        }
        let cut = part_mode == Some(PartMode::Cut);
        let was_lent = loan.is_some();
        let written = loan.and_then(|lent| self.take_back(*lent));
        let (reply, mut until) = match work {
            Work::Nothing => (None, Lsn(0)),
            Work::Run(request) => {
                self.executor.granted = true;
                let reply = self.run_settled(joint, cores, &request, now);
                self.executor.granted = false;
                (Some(reply), self.executor.take_depends())
            }
            Work::Store(_) if was_lent => (Some(Vec::new()), self.seen_until()),
            Work::Store(records) => (Some(Vec::new()), self.store_records(&records, now)),
        };
        if part_mode.is_some() {
            let last = self.executor.journal.end_part(now);
            self.wal.open_part(joint, last);
            if held {
                until = self.executor.journal.park_until(Level::Batch, last);
            }
        }
        if was_lent {
            self.take_late();
        }
        if let Some((cacher, keys)) = read {
            // What it had written before it read is told first: that is not out of date.
            self.run_key_hooks_for(cacher.core, cacher.conn);
            self.remember_keys(cacher, &keys);
        }
        if !held {
            self.wake_waiters(joint);
        } else if let Some(keys) = written {
            // Only what was written has to wait until every part is durable.
            let waiters = self.executor.holds.narrow(joint, keys);
            self.run_waiters(waiters);
        } else {
            // Or the next command here would be taken for its author.
            self.run_key_hooks();
        }
        let Some(reply) = reply else { return };
        if until > Lsn(0) && !cut {
            return self.after_commit(until, CommitWaiter::Settled(joint, reply));
        }
        // A line waits until all parts are made: that must not wait for a line.
        self.send_message(joint.core, Channel::Answer, MeshMessage::Settled { joint, reply, late: until > Lsn(0) });
    }

    /// Runs this core's part. If it is on all keys, replicas are told once, when every core has done its own.
    fn run_settled(&mut self, joint: TxnId, cores: usize, request: &Request, now: u64) -> Vec<u8> {
        if COMMANDS_BY_NUMBER[usize::from(request.command)].spread != Spread::Everywhere {
            return self.run_part(request, now);
        }
        self.executor.effects.set_joint(Some((joint, cores)));
        let reply = self.run_part(request, now);
        self.executor.effects.set_joint(None);
        reply
    }

    /// Up to where the log must be durable before anybody may be told of any key of this core.
    pub(crate) fn seen_until(&mut self) -> Lsn {
        let now = self.now_ms();
        let Executor { shard, journal, .. } = &mut self.executor;
        journal.observe_all(shard, now);
        if journal.is_on() { journal.park_until(journal.ladder().strongest(), journal.last()) } else { Lsn(0) }
    }

    /// Puts records that another core has made. Up to where the log must be durable before that may be told.
    pub(crate) fn store_records(&mut self, records: &[Replacement], now: u64) -> Lsn {
        let Executor { shard, journal, .. } = &mut self.executor;
        let is_logged = |journal: &WalBuffer, db: Db| journal.is_on() && journal.ladder().level(db) != Level::None;
        let last_logged = records.iter().rposition(|record| is_logged(journal, record.db));
        let mut until = Lsn(0);
        for (index, Replacement { db, key, record, is_kept }) in records.iter().enumerate() {
            let key = shard.key(key);
            match record {
                Some(bytes) if *is_kept => shard.import_kept(*db, &key, bytes, now).expect("another core of this process gives records"),
                Some(bytes) => shard.import(*db, &key, bytes, now).expect("another core of this process gives records"),
                None => {
                    shard.delete(*db, &key, now);
                }
            }
            if is_logged(journal, *db) {
                journal.store(*db, &key, record.as_deref(), now, Some(index) < last_logged);
                until = until.max(journal.park_until(journal.ladder().level(*db), journal.last()));
            }
        }
        let Executor { shard, quotas, .. } = &mut self.executor;
        if quotas.rule_writes() {
            quotas.note_moved(shard, |db| records.iter().any(|record| record.db == db));
        }
        if self.executor.effects.is_on() {
            self.executor.tell_removed(now);
            let keys: Vec<(Db, &[u8])> = records.iter().map(|record| (record.db, &*record.key)).collect();
            let Executor { shard, effects, .. } = &mut self.executor;
            effects.record_keys(shard, &keys, now);
        }
        until
    }

    /// All parts of a command are as durable as they must be, on every core.
    pub(crate) fn on_release(&mut self, joint: TxnId) {
        self.wal.close_part(joint);
        self.wake_waiters(joint);
        self.release_responses(joint);
    }

    /// A core has done its part.
    pub(crate) fn on_committed(&mut self, id: TxnId, from: CoreId, reply: Vec<u8>, late: bool) {
        let joint = self.txn.operations.get_mut(&id.number).expect("a command ends after its parts");
        let part = joint.parts.iter_mut().find(|part| part.portion.core == from).expect("only parts answer");
        part.settles = false;
        if part.reply.is_none() {
            part.reply = Some(reply);
        }
        joint.late |= late;
        self.finish_if_settled(id.number);
    }

    fn finish_if_settled(&mut self, number: u64) {
        let Some(joint) = self.txn.operations.get_mut(&number) else { return };
        if joint.parts.iter().any(|part| part.settles) {
            return;
        }
        let CrossShardOp { ticket, errand, parts, logged, cut, late, replies, notices, .. } =
            self.txn.operations.remove(&number).expect("just seen");
        if let Operation::Command(request) = &errand
            && parts.len() == 1
        {
            self.tell_others_emptied(request);
        }
        let end = match errand {
            Operation::Command(request) => End::Reply(join(&request, parts.iter().map(|part| (&part.portion, part.reply.as_deref())))),
            Operation::Transaction(_) => End::Outcome(replies.map_or(Outcome::Refused(CUT_OFF), Outcome::Done)),
        };
        if late {
            self.finish_after_barrier(ticket, end)
        } else {
            self.finish(ticket, end)
        }
        self.publish_keyspace_events(notices);
        let id = TxnId { core: self.id, number };
        logged.iter().for_each(|core| self.send_message(*core, Channel::Ask, MeshMessage::Release(id)));
        if cut {
            self.end_cut();
        }
    }

    /// A request has run on all keys of one core alone, through that core's own port. If it has emptied it: nobody else has emptied
    /// anything, and clients of other cores have copies too.
    pub(crate) fn tell_others_emptied(&mut self, request: &Request) {
        if request.empties() {
            self.mesh.others().for_each(|core| self.mesh.put(core, Channel::Ask, MeshMessage::Emptied));
        }
    }

    /// The client that waited for something over several cores is answered, and goes on.
    pub(crate) fn finish(&mut self, ticket: ReplyHandle, end: End) {
        match end {
            End::Reply(reply) => {
                self.unstall(ticket.conn, Stalls::JOINT);
                if !self.goes_on_waiting(ticket, &reply) {
                    self.complete_reply(ticket, &reply);
                }
            }
            End::Outcome(outcome) => self.on_outcome(ticket, outcome),
        }
    }
}

impl Request {
    /// Whether it is a command that leaves nothing in a database as it was.
    pub(crate) fn empties(&self) -> bool {
        let command = COMMANDS_BY_NUMBER[usize::from(self.command)];
        command.spread == Spread::Everywhere && command.flags.has(Flags::WRITE)
    }
}

impl Part {
    fn of(portion: Portion) -> Part {
        Part { portion, outcome: None, reply: None, settles: false, loan: None }
    }
}

impl CrossShardOp {
    /// Why some core will not do it, if one will not.
    fn refusal(&self) -> Option<Abort> {
        self.parts.iter().find_map(|part| match part.outcome {
            Some(LockOutcome::NoRoom(why)) => Some(Abort::Words(why)),
            Some(LockOutcome::NoDisk) => Some(Abort::Words(DISK_FULL)),
            Some(LockOutcome::TooLong) => Some(Abort::Words(TOO_LONG)),
            Some(LockOutcome::InScript) => Some(Abort::Words(BUSY)),
            Some(LockOutcome::Changed) => Some(Abort::Changed),
            _ => None,
        })
    }

    fn any(&self, is: impl Fn(&LockOutcome) -> bool) -> bool {
        self.parts.iter().filter_map(|part| part.outcome.as_ref()).any(is)
    }
}
