//! Rewrites this core's writes as deterministic commands for Redis 6.2 and later, in execution order.
//!
//! A replica receives each partition as of its scan, plus every write since before the first scan. A write to an unscanned partition
//! must therefore be idempotent, so the resulting value ([`Form::Outcome`]) is sent instead of the operation ([`Form::Change`]). Expiry
//! and eviction are propagated as deletions.
//!
//! `HPEXPIREAT` is never sent inside a transaction: Redis before 7.4 rejects it and would discard the whole transaction.

use crate::exec::executor::Job;
use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::CoreId;
use crate::persistence::wal::buffer::{other_db, written};
use crate::txn::locks::{DbKey, TxnId};
use shards::command::{COMMANDS_BY_NUMBER, Command, Keys, Spread};
use shards::number::Digits;
use shards::propagation::{Propagation, key_of};
use shards::shard::Kind;
use shards::wire::Args;
use shards::{Db, Key, Shard};
use std::collections::HashSet;
use std::sync::LazyLock;

/// Bytes that may wait for the keeper. One command may come on top.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Values longer than this are worth remembering that replicas know them, see [`Walking::known`].
const VALUE_BYTES_LONG: usize = 1024;

/// So many of them are remembered; what was done to others is said by their outcome.
const KNOWN_MAX: usize = 16 * 1024;

/// An ordered message to the coordinator.
#[derive(Debug)]
pub enum Piece {
    /// Commands.
    Commands(Chunk),
    /// A command on all keys, of which this is one core's part; none of several if there is one core only.
    Everywhere {
        /// Which one, if every core has a part.
        joint: Option<TxnId>,
        /// Databases were exchanged: what a walk shows afterwards is elsewhere.
        swaps: bool,
        /// The command.
        chunk: Chunk,
    },
    /// Everything before this has been told: for a client that waits.
    Mark(CoreId, ReplyHandle),
    /// From here on everything is said, and the preparation of this number was made.
    Prepared(u64),
    /// All keys of the synchronisation of this number are on their way.
    Walked(u64),
    /// They cannot be given, and why.
    Failed(u64, &'static str),
    /// Something could not be said, and why: nobody can follow any more.
    Broken(&'static str),
}

impl Piece {
    /// Bytes of its commands.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Piece::Commands(chunk) | Piece::Everywhere { chunk, .. } => chunk.bytes.len(),
            _ => 0,
        }
    }
}

/// A run of RESP-encoded commands.
#[derive(Debug, Default)]
pub struct Chunk {
    /// The database that must be selected before the first, and the one that is selected after the last.
    pub(super) first: Db,
    /// See above.
    pub(super) last: Db,
    /// The commands.
    pub(super) bytes: Vec<u8>,
}

/// How a command is propagated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    /// As it came: it does the same whatever was there.
    Said,
    /// As it came, to who knows what was there.
    Change,
    /// The deadline that the key has now.
    Deadline,
    /// As it came, but never within a group.
    Fields,
    /// What the keys hold now.
    Outcome,
}

impl Form {
    /// Anything that is not named here is said by its outcome: always right, and at worst longer.
    fn of(command: &Command) -> Form {
        match command.full_name {
            "mset" | "del" | "unlink" => Form::Said,
            // Those that would do the same to whatever is there still mind of which kind it is.
            "append" | "incr" | "incrby" | "decr" | "decrby" | "bitfield" | "setbit" | "setrange" => Form::Change,
            "hpersist" => Form::Fields,
            _ if matches!(command.group, "list" | "hash" | "set" | "sorted-set" | "geo" | "stream" | "hyperloglog") => Form::Change,
            "expire" | "expireat" | "pexpire" | "pexpireat" | "persist" | "getex" => Form::Deadline,
            _ => Form::Outcome,
        }
    }
}

/// The state of a full sync that is still scanning this core.
#[derive(Debug)]
struct Walking {
    /// Partitions from this one on were not walked.
    next: u16,
    /// What is said now follows the moment from which the replica listens.
    heard: bool,
    /// Long values in partitions not walked that the replica has been told since it listens.
    known: HashSet<(Db, Box<[u8]>)>,
}

/// A hash field whose expiry time is propagated after the transaction; all fields if none is named.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Late {
    db: Db,
    key: Box<[u8]>,
    field: Option<Box<[u8]>>,
}

/// Writes not yet sent to the coordinator.
#[derive(Debug)]
pub struct Effects {
    /// Somebody listens.
    on: bool,
    muted: bool,
    /// What is said belongs together; whether `MULTI` has been said.
    group: Option<bool>,
    /// Deadlines that are said behind the group.
    late: Vec<Late>,
    /// Keys that expired or were evicted in the group: they are gone even if it has not happened.
    gone: Vec<DbKey>,
    /// The chunk's bytes before it, and the database that was selected then.
    group_from: (usize, Db),
    /// Something may have to be said: the one question of the fast path.
    active: bool,
    /// The command on all keys whose part is under way, and how many cores have one.
    joint: Option<(TxnId, usize)>,
    pieces: Vec<Piece>,
    chunk: Chunk,
    /// Of chunks that are closed.
    closed_bytes: usize,
    walking: Option<Walking>,
}

/// By command number.
static FORMS: LazyLock<Box<[Form]>> = LazyLock::new(|| COMMANDS_BY_NUMBER.iter().map(|command| Form::of(command)).collect());

impl Default for Effects {
    fn default() -> Effects {
        Effects {
            on: false,
            muted: false,
            group: None,
            late: Vec::new(),
            gone: Vec::new(),
            group_from: (0, Db(0)),
            active: false,
            joint: None,
            pieces: Vec::new(),
            chunk: Chunk::default(),
            closed_bytes: 0,
            walking: None,
        }
    }
}

impl Effects {
    /// Whether what a command has done may have to be said.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.active
    }

    /// Says nothing while a command runs whose effects are said elsewhere.
    pub fn mute(&mut self, muted: bool) {
        self.muted = muted;
        self.decide();
    }

    /// A core's part of a command on all keys begins, or ends.
    pub fn set_joint(&mut self, joint: Option<(TxnId, usize)>) {
        self.joint = joint;
        self.decide();
    }

    fn decide(&mut self) {
        self.active = (self.on && !self.muted) || self.joint.is_some();
    }

    /// From now on everything is said, and of no partition it is known what the next replica will see.
    pub(super) fn prepare(&mut self, sync: u64, first_partition: u16) {
        self.on = true;
        self.walking = Some(Walking { next: first_partition, heard: false, known: HashSet::new() });
        self.push(Piece::Prepared(sync));
        self.decide();
    }

    /// Whether a replica is about to listen, or does already: which of the two is not known here yet. Nothing that is said now can be
    /// remembered as known to it, and so a hash has to be said whole each time that it loses a field.
    pub(crate) fn awaits_listener(&self) -> bool {
        self.walking.as_ref().is_some_and(|walking| !walking.heard)
    }

    /// The replica listens to everything that is said from now on.
    pub(super) fn note_heard(&mut self) {
        if let Some(walking) = &mut self.walking {
            walking.heard = true;
        }
    }

    /// The replica will see this partition, and those before it, as they are now.
    pub(super) fn note_walked(&mut self, partition: u16) {
        if let Some(walking) = &mut self.walking {
            walking.next = partition + 1;
        }
    }

    /// No replica is about to see anything as it is not yet.
    pub(super) fn end_walk(&mut self) {
        self.walking = None;
    }

    /// Nobody listens any more.
    pub(super) fn turn_off(&mut self) {
        self.on = false;
        self.walking = None;
        self.chunk = Chunk::default();
        self.pieces.retain(|piece| !matches!(piece, Piece::Commands(_)));
        self.closed_bytes = 0;
        self.group = self.group.and(Some(false));
        self.late = Vec::new();
        self.decide();
    }

    /// Tells the keeper something, behind all that was said before.
    pub(super) fn push(&mut self, piece: Piece) {
        self.close_chunk();
        self.pieces.push(piece);
    }

    /// Whether there is something to tell.
    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.chunk.bytes.is_empty()
    }

    /// Whether somebody listens.
    pub(crate) fn is_heard(&self) -> bool {
        self.on
    }

    /// Takes everything.
    pub(super) fn take(&mut self) -> Vec<Piece> {
        self.close_chunk();
        self.closed_bytes = 0;
        std::mem::take(&mut self.pieces)
    }

    /// Bytes that wait.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.closed_bytes + self.chunk.bytes.capacity()
    }

    /// Says what a command did that has just changed something.
    #[inline(never)]
    pub fn record(&mut self, shard: &Shard, job: &Job<'_>, command: &Command) {
        if command.keys == Keys::None {
            return self.record_everywhere(job, command);
        }
        if !self.may_say() {
            return;
        }
        let form = FORMS[usize::from(job.command)];
        if let Some(retold) = shard.retold() {
            return self.record_retold(shard, job, retold);
        }
        match form {
            Form::Said => self.say_command(job),
            Form::Change if command.spread == Spread::Single && self.knows(shard, job.db, &job.key, job.now) => self.say_command(job),
            Form::Fields if self.knows(shard, job.db, &job.key, job.now) => self.say_field_deadlines(job.db, job.args),
            Form::Deadline => self.say_deadline(shard, job.db, &job.key, job.now),
            Form::Change | Form::Fields | Form::Outcome => {
                let keys = written(command, job.args, job.db, other_db(command, job.args));
                self.record_keys(shard, &keys, job.now);
            }
        }
    }

    /// Says what a command came to, or, where that is not right whatever a replica has, what its keys hold now.
    fn record_retold(&mut self, shard: &Shard, job: &Job<'_>, retold: &Propagation) {
        let mut keys: Vec<(Db, &[u8])> = retold.commands().map(|args| (job.db, key_of(args))).collect();
        if !keys.iter().all(|(db, key)| self.knows(shard, *db, &shard.key(key), job.now)) {
            keys.dedup();
            return self.record_keys(shard, &keys, job.now);
        }
        let is_late = |args: &Args<'_>| matches!(args.get(0), b"HPEXPIREAT" | b"HPERSIST");
        let is_group = self.group.is_none() && retold.commands().filter(|args| !is_late(args)).count() > 1;
        if is_group {
            self.begin_group();
        }
        for args in retold.commands().filter(|args| !is_late(args)) {
            self.select(job.db);
            put_args(args, &mut self.chunk.bytes);
        }
        if is_group {
            self.end_group(shard, job.now);
        }
        retold.commands().filter(is_late).for_each(|args| self.say_field_deadlines(job.db, args));
    }

    /// Says what these keys hold now, together.
    pub fn record_keys(&mut self, shard: &Shard, keys: &[(Db, &[u8])], now: u64) {
        if !self.may_say() {
            return;
        }
        let Some((first, key)) = keys.first() else { return };
        let is_one_command = keys.len() == 1 && shard.peek(*first, &shard.key(key), now).is_none_or(|found| found.kind == Kind::String);
        let is_group = !is_one_command && self.group.is_none();
        if is_group {
            self.begin_group();
        }
        for (db, key) in keys {
            self.say_outcome(shard, *db, &shard.key(key), now);
        }
        if is_group {
            self.end_group(shard, now);
        }
        for (db, key) in keys {
            self.record_deadlines(shard, *db, key, now);
        }
    }

    /// Propagates a stream that a full sync wrote with placeholders. Only the replica's output limit bounds its size.
    pub(super) fn record_deferred(&mut self, shard: &Shard, db: Db, key: &[u8], now: u64) {
        let key = shard.key(key);
        // If the key was replaced meanwhile, that write has been propagated.
        if self.may_say() && shard.peek(db, &key, now).is_some_and(|found| found.kind == Kind::Stream) {
            self.close_chunk();
            self.begin_group();
            self.say_outcome(shard, db, &key, now);
            self.end_group(shard, now);
            self.pieces.push(Piece::Commands(std::mem::take(&mut self.chunk)));
        }
    }

    /// Says when the fields of a hash end.
    pub fn record_deadlines(&mut self, shard: &Shard, db: Db, key: &[u8], now: u64) {
        if self.group.is_some() {
            self.late.push(Late { db, key: key.into(), field: None });
        } else if self.may_say() {
            shard.remake_deadlines(db, &shard.key(key), now, &mut |words| self.say(db, words));
        }
    }

    /// Says a change of the node's libraries of functions: as it came to who has them as they were, else what they are now, `dumped`
    /// as `FUNCTION DUMP` gives it.
    pub(crate) fn record_libraries(&mut self, args: Args<'_>, dumped: impl FnOnce() -> Vec<u8>) {
        if !self.may_say() {
            return;
        }
        let db = self.chunk.last;
        if self.walking.as_ref().is_none_or(|walking| walking.heard) {
            self.select(db);
            put_args(args, &mut self.chunk.bytes);
        } else {
            self.say(db, &[b"FUNCTION", b"RESTORE", &dumped(), b"FLUSH"]);
        }
    }

    /// Says that fields of hashes have expired. `is_settled` if the shard has done nothing else that is still to be said.
    pub fn record_field_removals(&mut self, shard: &Shard, fields: &[(DbKey, Box<[u8]>)], now: u64, is_settled: bool) {
        let mut retold: HashSet<&DbKey> = HashSet::new();
        for (of, field) in fields {
            if !self.may_say() {
                return;
            }
            let (db, key) = (of.0, &*of.1);
            if retold.contains(of) {
                continue;
            }
            let place = shard.key(key);
            // A hash that is said as it is while a command on it is still to be said is not known: the command would be done twice.
            let is_known = if is_settled { self.knows(shard, db, &place, now) } else { self.has_learnt(shard, db, &place, now) };
            if is_known {
                self.say(db, &[b"HDEL", key, field]);
            } else {
                self.record_keys(shard, &[(db, key)], now);
                retold.insert(of);
            }
        }
    }

    /// Says that a key is gone: expired or evicted.
    pub fn record_removal(&mut self, db: Db, key: &[u8]) {
        if self.may_say() {
            self.say(db, &[b"DEL", key]);
            if self.group.is_some() {
                self.gone.push((db, key.into()));
            }
        }
    }

    fn record_everywhere(&mut self, job: &Job<'_>, command: &Command) {
        if let Some((_, 1)) = self.joint {
            // One core's keys are gone, and no command says that.
            if self.on {
                self.give_up("one shard was flushed through its cluster port");
            }
            return;
        }
        // It is said when every core has had its part, so that nothing can stand around it.
        self.end_said();
        let mut chunk = Chunk { first: job.db, last: job.db, bytes: Vec::new() };
        put_args(job.args, &mut chunk.bytes);
        self.push(Piece::Everywhere { joint: self.joint.map(|(joint, _)| joint), swaps: command.name == "swapdb", chunk });
    }

    /// Whether somebody listens and is not too far behind.
    fn may_say(&mut self) -> bool {
        if self.on && !self.muted && self.closed_bytes + self.chunk.bytes.len() > WAITING_BYTES_MAX {
            self.give_up("the propagation buffer overflowed");
        }
        self.on && !self.muted
    }

    fn give_up(&mut self, why: &'static str) {
        self.turn_off();
        self.push(Piece::Broken(why));
    }

    /// Whether a replica has the key as it was before this change.
    fn knows(&mut self, shard: &Shard, db: Db, key: &Key<'_>, now: u64) -> bool {
        if self.has_learnt(shard, db, key, now) {
            return true;
        }
        if let Some(walking) = &mut self.walking
            && walking.heard
            && walking.known.len() < KNOWN_MAX
            && is_long(shard, db, key, now)
        {
            // Whatever happens to it from now on is said, and so it stays known.
            walking.known.insert((db, key.bytes.into()));
        }
        false
    }

    /// The same, without the promise that the key is said now.
    fn has_learnt(&self, shard: &Shard, db: Db, key: &Key<'_>, now: u64) -> bool {
        let Some(walking) = &self.walking else { return true };
        key.partition().0 < walking.next
            || (walking.heard && is_long(shard, db, key, now) && walking.known.contains(&(db, key.bytes.into())))
    }

    fn say_outcome(&mut self, shard: &Shard, db: Db, key: &Key<'_>, now: u64) {
        shard.remake(db, key, now, &mut |words| self.say(db, words));
    }

    fn say_deadline(&mut self, shard: &Shard, db: Db, key: &Key<'_>, now: u64) {
        match shard.peek(db, key, now).map(|found| found.deadline) {
            None => self.say(db, &[b"DEL", key.bytes]),
            Some(None) => self.say(db, &[b"PERSIST", key.bytes]),
            Some(Some(at)) => self.say(db, &[b"PEXPIREAT", key.bytes, Digits::of_u64(at.0).as_bytes()]),
        }
    }

    fn say_command(&mut self, job: &Job<'_>) {
        self.select(job.db);
        put_args(job.args, &mut self.chunk.bytes);
    }

    fn say(&mut self, db: Db, words: &[&[u8]]) {
        self.select(db);
        put_words(words, &mut self.chunk.bytes);
    }

    fn select(&mut self, db: Db) {
        if self.chunk.bytes.is_empty() {
            self.chunk.first = db;
        } else if self.chunk.last != db {
            put_words(&[b"SELECT", Digits::of_u64(db.0.into()).as_bytes()], &mut self.chunk.bytes);
        }
        self.chunk.last = db;
        if self.group == Some(false) {
            self.group = Some(true);
            put_words(&[b"MULTI"], &mut self.chunk.bytes);
        }
    }

    /// What is said until [`Effects::end_group`] happens at once.
    pub(crate) fn begin_group(&mut self) {
        self.group = Some(false);
        self.group_from = (self.chunk.bytes.len(), self.chunk.last);
    }

    /// The group is complete.
    pub(crate) fn end_group(&mut self, shard: &Shard, now: u64) {
        self.end_said();
        self.group = None;
        self.gone.clear();
        let mut late = std::mem::take(&mut self.late);
        late.sort_unstable();
        late.dedup();
        for Late { db, key, field } in late {
            let Some(field) = field else {
                self.record_deadlines(shard, db, &key, now);
                continue;
            };
            match shard.field_deadline(db, &shard.key(&key), &field, now) {
                _ if !self.may_say() => {}
                None => {}
                Some(None) => self.say(db, &[b"HPERSIST", &key, b"FIELDS", b"1", &field]),
                Some(Some(at)) => self.say(db, &[b"HPEXPIREAT", &key, Digits::of_u64(at.0).as_bytes(), b"FIELDS", b"1", &field]),
            }
        }
    }

    /// Says a command that changes deadlines of fields: `... FIELDS count field...`. Within a group it is remembered of which fields, and
    /// what came of them is said behind it.
    fn say_field_deadlines(&mut self, db: Db, args: Args<'_>) {
        if self.group.is_none() {
            self.select(db);
            return put_args(args, &mut self.chunk.bytes);
        }
        let fields = args.iter_from(2).skip_while(|word| !word.eq_ignore_ascii_case(b"FIELDS")).skip(2);
        self.late.extend(fields.map(|field| Late { db, key: args.get(1).into(), field: Some(field.into()) }));
    }

    /// The group has not happened. Nothing was said meanwhile that does not end with its chunk. Returns the keys that had to go in it.
    pub(crate) fn forget_group(&mut self) -> Vec<DbKey> {
        let (bytes, last) = self.group_from;
        self.chunk.bytes.truncate(bytes);
        self.chunk.last = last;
        self.group = None;
        self.late.clear();
        if let Some(walking) = &mut self.walking {
            // Some of them may have been told in the group only.
            walking.known.clear();
        }
        std::mem::take(&mut self.gone)
    }

    /// Ends what has been said of the group so far.
    fn end_said(&mut self) {
        if self.group == Some(true) {
            put_words(&[b"EXEC"], &mut self.chunk.bytes);
            self.group = Some(false);
        }
    }

    fn close_chunk(&mut self) {
        if !self.chunk.bytes.is_empty() {
            let chunk = std::mem::take(&mut self.chunk);
            self.closed_bytes += chunk.bytes.len();
            self.pieces.push(Piece::Commands(chunk));
        }
    }
}

/// Whether a key's value is worth remembering, see [`Walking::known`].
fn is_long(shard: &Shard, db: Db, key: &Key<'_>, now: u64) -> bool {
    shard.peek(db, key, now).is_some_and(|found| found.is_large || found.value.len() > VALUE_BYTES_LONG)
}

/// Appends a command in its array form.
pub(super) fn put_words(words: &[&[u8]], out: &mut Vec<u8>) {
    put_head(b'*', words.len(), out);
    words.iter().for_each(|word| put_word(word, out));
}

fn put_args(args: Args<'_>, out: &mut Vec<u8>) {
    put_head(b'*', args.len(), out);
    args.iter_from(0).for_each(|word| put_word(word, out));
}

fn put_word(word: &[u8], out: &mut Vec<u8>) {
    put_head(b'$', word.len(), out);
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

fn put_head(kind: u8, count: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(Digits::of_u64(count as u64).as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests;
