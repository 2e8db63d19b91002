//! Key locks that make cross-shard commands atomic.
//!
//! A command locks all its keys before changing any. It first tries all cores at once without waiting. On a conflict it releases
//! its locks and reacquires them in ascending core order, waiting at each. This order prevents deadlock. Requests for a locked
//! key wait in FIFO order.
//!
//! `FLUSHALL`, `FLUSHDB` and `SWAPDB` lock whole shards in the same two phases. If keys are locked, the second phase first claims
//! the shard: requests continue, no new lock is granted, and the claim succeeds when the last key is released. It cannot starve,
//! and the holders it waits for only wait for higher cores.
//!
//! A lock holder waits for nothing else, and always finishes with one [`Commit`]. If the write is logged on several cores, the
//! keys stay locked until all parts are durable and a release arrives: recovery discards an incomplete write, so no client may
//! have seen it.

use crate::mesh::message::{ForwardedRequest, ReplyHandle};
use crate::mesh::slot_map::CoreId;
use crate::persistence::wal::buffer::PartTag;
use crate::pubsub::tracking::KeysRead;
use crate::txn::multi::Transaction;
use crate::txn::shard_transfer::TransferredShard;
use netio::ConnId;
use shards::Db;
use shards::wire::{Proto, Span};
use std::collections::hash_map::Entry;
use std::collections::{HashMap, VecDeque};

/// Identifies a cross-shard operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct TxnId {
    /// The coordinating core.
    pub core: CoreId,
    /// A sequence number on that core.
    pub number: u64,
}

/// Requests locks on one core.
#[derive(Clone, Debug)]
pub struct LockRequest {
    /// The operation.
    pub joint: TxnId,
    /// What to lock.
    pub extent: LockScope,
    /// Wait on a conflict instead of failing.
    pub wait: bool,
    /// Evict keys if needed, and fail if memory is exhausted.
    pub room: bool,
    /// Fail if the write could exceed a namespace quota.
    pub adds: bool,
    /// Fail if the WAL's disk is full.
    pub write: bool,
    /// Wait even for a busy script, because the command is a blocking one.
    pub patient: bool,
    /// The data to return with the grant.
    pub look: ReadKind,
    /// The operation's timestamp, the same on all cores.
    pub now: u64,
}

/// The scope of a lock.
#[derive(Clone, Debug)]
pub enum LockScope {
    /// These keys, without repeats.
    Keys(Vec<DbKey>),
    /// The whole shard, including keys that do not exist.
    Whole,
}

impl LockScope {
    /// The keys; none if everything is meant.
    pub fn keys(&self) -> &[DbKey] {
        match self {
            LockScope::Keys(keys) => keys,
            LockScope::Whole => &[],
        }
    }
}

/// The data to return with a grant.
#[derive(Clone, Debug)]
pub enum ReadKind {
    /// Nothing.
    Nothing,
    /// The reply to this request, which only reads.
    Reply(Request),
    /// The records of these keys, in the command's order.
    Records(Vec<(Db, Box<[u8]>)>),
    /// Which of these keys exist.
    Presence(Vec<DbKey>),
    /// The shard itself, unless a key watched by the transaction has changed.
    Loan(Transaction),
}

/// A request that owns its bytes.
#[derive(Clone, Debug)]
pub struct Request {
    /// The command's number.
    pub command: u16,
    /// The connection's database.
    pub db: Db,
    /// The protocol version.
    pub proto: Proto,
    /// It asked for `CLIENT NO-TOUCH`.
    pub no_touch: bool,
    /// The request in its array form.
    pub bytes: Vec<u8>,
    /// Its arguments.
    pub spans: Vec<Span>,
}

impl Request {
    /// A request made of these arguments, by a connection that did not ask for `CLIENT NO-TOUCH`.
    pub fn of<'a>(command: u16, db: Db, proto: Proto, args: impl Iterator<Item = &'a [u8]>) -> Request {
        let mut request = Request { command, db, proto, no_touch: false, bytes: Vec::new(), spans: Vec::new() };
        for arg in args {
            request.spans.push(Span { start: request.bytes.len() as u32, len: arg.len() as u32 });
            request.bytes.extend_from_slice(arg);
        }
        request
    }

    /// Its arguments.
    pub fn args(&self) -> shards::wire::Args<'_> {
        shards::wire::Args::new(&self.bytes, &self.spans)
    }
}

/// The response to a [`LockRequest`].
#[derive(Debug)]
pub struct LockReply {
    /// The operation.
    pub joint: TxnId,
    /// The responding core.
    pub core: CoreId,
    /// The answer.
    pub outcome: LockOutcome,
}

/// The result of a [`LockRequest`]. Only `Granted` leaves anything locked.
#[derive(Debug)]
pub enum LockOutcome {
    /// The locks were acquired; includes the requested data.
    Granted(KeyView),
    /// There was a conflict, and the request did not allow waiting.
    Busy,
    /// A memory limit or quota rejects the write.
    NoRoom(&'static [u8]),
    /// The WAL's disk is full.
    NoDisk,
    /// A value is too large to copy between shards.
    TooLong,
    /// A watched key changed.
    Changed,
    /// A long-running script is using the shard.
    InScript,
}

/// The data requested by a [`ReadKind`].
#[derive(Debug)]
pub enum KeyView {
    /// Nothing was asked for.
    Nothing,
    /// A reply.
    Reply(Vec<u8>),
    /// Records, `None` where there is no such key.
    Records(Vec<Option<Vec<u8>>>),
    /// Whether each key exists.
    Presence(Vec<bool>),
    /// The core's shard.
    Loan(Box<TransferredShard>),
}

/// Executes a participant's work and ends its lock.
#[derive(Debug)]
pub struct Commit {
    /// The operation.
    pub joint: TxnId,
    /// The work to do before unlocking.
    pub work: Work,
    /// The number of participants.
    pub cores: usize,
    /// Set if the WAL entry must be atomic with those of other cores.
    pub part: Option<PartTag>,
    /// The operation's timestamp.
    pub now: u64,
    /// The participant's shard, if it was transferred.
    pub loan: Option<Box<TransferredShard>>,
    /// Keys to add to the participant's tracking table.
    pub read: Option<KeysRead>,
}

/// A key of a database.
pub type DbKey = (Db, Box<[u8]>);

/// A key with its current or new record.
#[derive(Clone, Debug)]
pub struct Replacement {
    /// Its database.
    pub db: Db,
    /// The key.
    pub key: Box<[u8]>,
    /// `None` if it is not there, or is to be removed.
    pub record: Option<Vec<u8>>,
    /// Only a stream's consumer groups changed, not the value that clients read.
    pub is_kept: bool,
}

/// The work to do before unlocking.
#[derive(Clone, Debug)]
pub enum Work {
    /// Nothing. No answer is sent.
    Nothing,
    /// Run this request and answer with its reply.
    Run(Request),
    /// Store these records.
    Store(Vec<Replacement>),
}

/// A request waiting for a lock.
pub enum Waiter {
    /// A request of one of this core's own connections.
    Own(ReplyHandle, u32, shards::Slot, Request),
    /// A request of another core's connection.
    Ask(CoreId, ForwardedRequest, Request),
    /// Another operation's lock request.
    Hold(Box<LockRequest>),
}

/// One core's lock table.
#[derive(Default)]
pub struct KeyLocks {
    keys: HashMap<DbKey, Queue>,
    /// The holder or claimant of the whole-shard lock.
    whole: Option<Whole>,
    joints: HashMap<TxnId, Vec<DbKey>>,
    waiters: usize,
    /// For each remote connection with waiting requests: their count and the awaited key. Its later requests queue there too, or
    /// they could overtake a multi-key request on its unlocked keys.
    asking: HashMap<(CoreId, ConnId), (usize, DbKey)>,
}

struct Queue {
    owner: TxnId,
    waiting: VecDeque<Waiter>,
}

struct Whole {
    owner: TxnId,
    waiting: VecDeque<Waiter>,
    /// The claim, to be granted when the last key lock is released.
    draining: Option<Box<LockRequest>>,
}

/// The conflict that prevents a lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Busy {
    /// This key is locked.
    Key(DbKey),
    /// The whole shard is locked or claimed.
    Whole,
    /// A whole-shard lock was requested while keys are locked.
    Keys,
}

impl KeyLocks {
    /// Whether nothing is held; the one question of the fast path.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.whole.is_none()
    }

    /// How many requests wait.
    pub fn waiters(&self) -> usize {
        self.waiters
    }

    /// Whether somebody holds this key, by itself or with all others.
    pub fn is_held(&self, db: Db, key: &[u8]) -> bool {
        // A lookup by borrowed parts would need a key type of its own; holds are rare and keys short.
        self.is_held_whole() || (!self.keys.is_empty() && self.keys.contains_key(&(db, key.into())))
    }

    /// Whether somebody holds the core whole.
    pub fn is_held_whole(&self) -> bool {
        self.whole.as_ref().is_some_and(|whole| whole.draining.is_none())
    }

    /// Holds everything of an extent, or nothing: then it says what is in the way.
    pub fn hold(&mut self, joint: TxnId, extent: &LockScope) -> Result<(), Busy> {
        if self.whole.is_some() {
            return Err(Busy::Whole);
        }
        let keys = match extent {
            LockScope::Whole if !self.keys.is_empty() => return Err(Busy::Keys),
            LockScope::Whole => {
                self.whole = Some(Whole { owner: joint, waiting: VecDeque::new(), draining: None });
                return Ok(());
            }
            LockScope::Keys(keys) => keys,
        };
        if let Some(busy) = keys.iter().find(|key| self.keys.contains_key(*key)) {
            return Err(Busy::Key(busy.clone()));
        }
        for key in keys {
            self.keys.insert(key.clone(), Queue { owner: joint, waiting: VecDeque::new() });
        }
        let earlier = self.joints.insert(joint, keys.clone());
        assert!(earlier.is_none(), "a command holds once per core");
        Ok(())
    }

    /// Queues a hold behind what is in its way; for one that wants the core whole, claims it.
    pub fn wait_to_hold(&mut self, busy: &Busy, hold: LockRequest) {
        match busy {
            Busy::Key((db, key)) => self.wait(*db, key, Waiter::Hold(Box::new(hold))),
            Busy::Whole => {
                let whole = self.whole.as_mut().expect("it was in the way a moment ago");
                whole.waiting.push_back(Waiter::Hold(Box::new(hold)));
                self.waiters += 1;
            }
            Busy::Keys => {
                let owner = hold.joint;
                assert!(self.whole.is_none() && !self.keys.is_empty(), "else it would have got it, or waited for the other");
                self.whole = Some(Whole { owner, waiting: VecDeque::new(), draining: Some(Box::new(hold)) });
                self.waiters += 1;
            }
        }
    }

    /// Queues behind a held key.
    ///
    /// # Panics
    /// If nobody holds it: the caller has just seen that somebody does.
    pub fn wait(&mut self, db: Db, key: &[u8], waiter: Waiter) {
        self.waiters += 1;
        // Whoever holds the core whole was granted it when no key was held.
        let queue = match &mut self.whole {
            Some(whole) if whole.draining.is_none() => &mut whole.waiting,
            _ => &mut self.keys.get_mut(&(db, key.into())).expect("only held keys are waited for").waiting,
        };
        queue.push_back(waiter);
    }

    /// What a request of another core has to wait for: a key that its connection waits for already, else one of its own.
    pub fn in_the_way<'a>(&'a self, from: CoreId, conn: ConnId, held: Option<(Db, &'a [u8])>) -> Option<(Db, &'a [u8])> {
        match self.asking.get(&(from, conn)) {
            Some((_, (db, key))) if self.is_held(*db, key) => Some((*db, key)),
            _ => held,
        }
    }

    /// Queues a request of another core behind a held key.
    pub fn wait_to_answer(&mut self, from: CoreId, ask: ForwardedRequest, db: Db, key: &[u8], request: Request) {
        let waiting = self.asking.entry((from, ask.ticket.conn)).or_insert_with(|| (0, (db, key.into())));
        *waiting = (waiting.0 + 1, (db, key.into()));
        self.wait(db, key, Waiter::Ask(from, ask, request));
    }

    /// Whether the request that owes this reply waits here, of a connection of another core or of this one.
    pub fn has_request(&self, from: Option<CoreId>, ticket: ReplyHandle) -> bool {
        let queues = self.keys.values().map(|queue| &queue.waiting).chain(self.whole.as_ref().map(|whole| &whole.waiting));
        queues.flatten().any(|waiter| match waiter {
            Waiter::Own(own, ..) => from.is_none() && *own == ticket,
            Waiter::Ask(core, ask, _) => from == Some(*core) && ask.ticket == ticket,
            Waiter::Hold(_) => false,
        })
    }

    /// Whether a request of this connection of another core waits here.
    pub fn is_asking(&self, from: CoreId, conn: ConnId) -> bool {
        self.asking.contains_key(&(from, conn))
    }

    /// Whoever holds this core whole keeps only these keys. Returns who waited, in order.
    ///
    /// # Panics
    /// If the core is not held whole by this command.
    pub fn narrow(&mut self, joint: TxnId, keys: Vec<DbKey>) -> VecDeque<Waiter> {
        let whole = self.whole.take().filter(|whole| whole.owner == joint && whole.draining.is_none()).expect("it is held whole");
        self.waiters -= whole.waiting.len();
        for key in &keys {
            self.keys.insert(key.clone(), Queue { owner: joint, waiting: VecDeque::new() });
        }
        self.joints.insert(joint, keys);
        whole.waiting
    }

    /// Takes out those who wait for whoever holds the core whole; patient ones go on waiting.
    pub fn take_impatient(&mut self) -> Vec<Waiter> {
        let Some(whole) = &mut self.whole else { return Vec::new() };
        let is_patient = |waiter: &Waiter| matches!(waiter, Waiter::Hold(hold) if hold.patient);
        let (patient, impatient): (Vec<Waiter>, Vec<Waiter>) = std::mem::take(&mut whole.waiting).into_iter().partition(is_patient);
        whole.waiting = patient.into();
        self.waiters -= impatient.len();
        impatient
    }

    /// A request of another core waits no longer.
    pub fn asked_again(&mut self, from: CoreId, conn: ConnId) {
        let Entry::Occupied(mut waiting) = self.asking.entry((from, conn)) else { unreachable!("it was counted when it began to wait") };
        waiting.get_mut().0 -= 1;
        if waiting.get().0 == 0 {
            waiting.remove();
        }
    }

    /// Lets go of everything a command holds. Returns who waited for it; those who waited for the same in order.
    pub fn release(&mut self, joint: TxnId) -> VecDeque<Waiter> {
        let mut released = VecDeque::new();
        if let Some(whole) = self.whole.take_if(|whole| whole.owner == joint && whole.draining.is_none()) {
            released = whole.waiting;
        }
        for key in self.joints.remove(&joint).unwrap_or_default() {
            let queue = self.keys.remove(&key).expect("a joint's keys are held");
            assert_eq!(queue.owner, joint);
            released.extend(queue.waiting);
        }
        self.waiters -= released.len();
        released
    }

    /// The hold that claimed the core whole and now has it, because the last key was let go.
    pub fn drained(&mut self) -> Option<LockRequest> {
        if !self.keys.is_empty() {
            return None;
        }
        let hold = self.whole.as_mut()?.draining.take()?;
        self.waiters -= 1;
        Some(*hold)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn joint(number: u64) -> TxnId {
        TxnId { core: CoreId(0), number }
    }

    fn keys(names: &[&str]) -> LockScope {
        LockScope::Keys(names.iter().map(|name| (Db(0), name.as_bytes().into())).collect())
    }

    fn hold(number: u64, extent: LockScope) -> LockRequest {
        LockRequest {
            joint: joint(number),
            extent,
            wait: true,
            room: false,
            adds: false,
            write: false,
            patient: false,
            look: ReadKind::Nothing,
            now: 0,
        }
    }

    fn numbers(waiters: &VecDeque<Waiter>) -> Vec<u64> {
        waiters.iter().map(|waiter| if let Waiter::Hold(hold) = waiter { hold.joint.number } else { 0 }).collect()
    }

    #[test]
    fn all_keys_are_held_or_none() {
        let mut holds = KeyLocks::default();
        holds.hold(joint(1), &keys(&["a", "b"])).expect("free");
        assert_eq!(holds.hold(joint(2), &keys(&["c", "b"])), Err(Busy::Key((Db(0), b"b".as_slice().into()))));
        assert!(!holds.is_held(Db(0), b"c"));
        assert!(!holds.is_held(Db(1), b"a"), "databases are apart");
        assert!(holds.release(joint(1)).is_empty());
        assert!(holds.is_empty());
        holds.hold(joint(2), &keys(&["c", "b"])).expect("free again");
    }

    #[test]
    fn those_who_waited_come_back_in_order() {
        let mut holds = KeyLocks::default();
        holds.hold(joint(1), &keys(&["a"])).expect("free");
        for number in 2..5 {
            holds.wait(Db(0), b"a", Waiter::Hold(Box::new(hold(number, keys(&["a"])))));
        }
        assert_eq!(holds.waiters(), 3);
        assert_eq!(numbers(&holds.release(joint(1))), [2, 3, 4]);
        assert_eq!(holds.waiters(), 0);
    }

    #[test]
    fn a_whole_core_is_narrowed_to_the_keys_that_were_written() {
        let mut holds = KeyLocks::default();
        holds.hold(joint(1), &LockScope::Whole).expect("free");
        for (number, extent) in [(2, keys(&["a"])), (3, keys(&["b"]))] {
            let busy = holds.hold(joint(number), &extent).expect_err("held whole");
            holds.wait_to_hold(&busy, hold(number, extent));
        }
        let LockScope::Keys(written) = keys(&["a"]) else { unreachable!() };
        assert_eq!(numbers(&holds.narrow(joint(1), written)), [2, 3]);
        assert!(holds.is_held(Db(0), b"a") && !holds.is_held(Db(0), b"b") && holds.waiters() == 0);
        assert!(holds.release(joint(1)).is_empty() && holds.is_empty());
    }

    #[test]
    fn a_core_is_held_whole_when_its_last_key_is_let_go() {
        let mut holds = KeyLocks::default();
        holds.hold(joint(1), &keys(&["a"])).expect("free");
        holds.hold(joint(2), &keys(&["b"])).expect("free");
        let busy = holds.hold(joint(3), &LockScope::Whole).expect_err("keys are held");
        assert_eq!(busy, Busy::Keys);
        holds.wait_to_hold(&busy, hold(3, LockScope::Whole));
        assert!(!holds.is_held(Db(0), b"c"), "requests go on");
        for (number, extent) in [(4, keys(&["c"])), (5, LockScope::Whole)] {
            let busy = holds.hold(joint(number), &extent).expect_err("claimed: no further hold is given");
            assert_eq!(busy, Busy::Whole);
            holds.wait_to_hold(&busy, hold(number, extent));
        }
        assert_eq!(holds.waiters(), 3);
        assert!(holds.release(joint(1)).is_empty());
        assert!(holds.drained().is_none(), "one key is still held");
        assert!(holds.release(joint(2)).is_empty());
        assert_eq!(holds.drained().expect("nothing is held any more").joint, joint(3));
        assert!(holds.drained().is_none(), "granted once");
        assert!(holds.is_held(Db(0), b"c") && holds.is_held(Db(9), b"a") && !holds.is_empty());
        assert_eq!(numbers(&holds.release(joint(3))), [4, 5]);
        assert!(holds.is_empty() && holds.waiters() == 0);
    }
}
