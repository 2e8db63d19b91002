//! Rewrites this core's writes as deterministic commands for Redis 6.2 and later, in execution
//! order.
//!
//! Expiry and eviction are propagated as deletions. A core's part of a cross-shard write is a piece
//! of its own, which the coordinator joins with the others.
//!
//! `HPEXPIREAT` is never sent inside a transaction: Redis before 7.4 rejects it and would discard
//! the whole transaction. The same holds for commands of [`Form::Dispensable`].

use crate::psync::notes::Note;
use base::mesh::core_set::CoreSet;
use base::request::{DbKey, Job, TxnId};
use shards::change_index::is_index;
use shards::command::changes::key_of;
use shards::command::changes::{ChangeRecord, Effect};
use shards::command::properties::{Action, Attribute, Form, KeyspaceAction};
use shards::command::{Command, Spread, find};
use shards::number::Digits;
use shards::shard::Kind;
use shards::{Db, Key, Shard};
use wire::Args;

/// Maximum bytes buffered for the coordinator. One command may exceed it.
const WAITING_BYTES_MAX: usize = 64 * 1024 * 1024;

/// An ordered message to the coordinator.
#[derive(Debug)]
pub enum Piece {
    /// Ordinary writes.
    Commands(Chunk),
    /// This core's part of a write on these cores. It may be empty.
    Part(TxnId, CoreSet, Chunk),
    /// This core's part of a command on the whole keyspace.
    Everywhere {
        /// The cross-shard operation; `None` if one core runs the whole command.
        joint: Option<TxnId>,
        /// The command is `SWAPDB`, which hides the keys whose details a full sync has yet to send.
        swaps: bool,
        /// The command.
        chunk: Chunk,
    },
    /// The place of a fence among this core's writes.
    Fenced,
    /// This core records all writes from here on, for the full sync with this number.
    Prepared(u64),
    /// The full sync with this number has this core's keys as of here.
    Cut(u64),
    /// This core has data that the stream has no form for.
    Omission,
    /// This core has finished its scan for the full sync with this number.
    Walked(u64),
    /// The full sync with this number failed, for this reason.
    Failed(u64, &'static str),
    /// A write could not be propagated, for this reason. The stream has a gap.
    Broken(&'static str),
}

impl Piece {
    /// The encoded size of the commands.
    pub(super) fn bytes(&self) -> usize {
        match self {
            Piece::Commands(chunk) | Piece::Part(.., chunk) | Piece::Everywhere { chunk, .. } => {
                chunk.bytes.len()
            }
            _ => 0,
        }
    }
}

/// A run of RESP-encoded commands.
#[derive(Debug, Default)]
pub struct Chunk {
    /// The database that must be selected before the first command.
    pub(super) first: Db,
    /// The database that is selected after the last command.
    pub(super) last: Db,
    /// The commands.
    pub(super) bytes: Vec<u8>,
}

/// A hash field whose expiry time is propagated after the transaction; all fields if none is named.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct DeferredExpiry {
    db: Db,
    key: Box<[u8]>,
    field: Option<Box<[u8]>>,
}

/// Writes not yet sent to the coordinator.
#[derive(Debug)]
pub struct Effects {
    /// Whether writes are recorded for replicas.
    on: bool,
    muted: bool,
    /// `Some` inside an atomic group; `true` once `MULTI` has been emitted.
    group: Option<bool>,
    /// Field expiry times to propagate after the group.
    deferred: Vec<DeferredExpiry>,
    /// Encoded commands on streams to propagate after the group, with their keys.
    dispensable: Vec<(DbKey, Vec<u8>)>,
    /// Keys that expired or were evicted during the group. They stay deleted even if it is rolled
    /// back.
    removed_keys: Vec<DbKey>,
    /// The chunk's length and selected database at the start of the group.
    group_from: (usize, Db),
    /// A write may need recording. The only flag that the fast path checks.
    active: bool,
    /// The running keyspace-wide command, and its number of participating cores.
    txn: Option<(TxnId, usize)>,
    pieces: Vec<Piece>,
    chunk: Chunk,
    /// The total size of the closed chunks.
    closed_bytes: usize,
    /// Replicas have been sent a [`Piece::Omission`] since the last full sync.
    has_omitted: bool,
}

impl Default for Effects {
    fn default() -> Effects {
        Effects {
            on: false,
            muted: false,
            group: None,
            deferred: Vec::new(),
            dispensable: Vec::new(),
            removed_keys: Vec::new(),
            group_from: (0, Db(0)),
            active: false,
            txn: None,
            pieces: Vec::new(),
            chunk: Chunk::default(),
            closed_bytes: 0,
            has_omitted: false,
        }
    }
}

impl Effects {
    /// Whether writes may need recording.
    #[inline]
    pub fn is_on(&self) -> bool {
        self.active
    }

    /// Suppresses recording during a command whose effects are propagated elsewhere.
    pub fn mute(&mut self, muted: bool) {
        self.muted = muted;
        self.update_active();
    }

    /// Marks the start or end of this core's part of a keyspace-wide command.
    pub fn set_joint(&mut self, txn: Option<(TxnId, usize)>) {
        self.txn = txn;
        self.update_active();
    }

    fn update_active(&mut self) {
        self.active = (self.on && !self.muted) || self.txn.is_some();
    }

    /// Starts recording.
    pub(super) fn turn_on(&mut self, shard: &Shard) {
        self.on = true;
        self.update_active();
        self.note_stores(shard);
    }

    /// Marks where the stream of a full sync begins.
    pub(super) fn place_cut(&mut self, number: u64, shard: &Shard) {
        self.push(Piece::Cut(number));
        self.has_omitted = false;
        self.note_stores(shard);
    }

    /// Notifies the replicas, once, that they lack some of this server's data.
    pub(super) fn note_omission(&mut self) {
        if self.on && !self.has_omitted {
            self.has_omitted = true;
            // A piece cannot go in the middle of a chunk, which a rollback may yet shorten.
            self.pieces.push(Piece::Omission);
        }
    }

    fn note_stores(&mut self, shard: &Shard) {
        if !self.has_omitted && shard.stores().iter().any(|(id, _)| !is_index(id)) {
            self.note_omission();
        }
    }

    /// Starts this core's part of a cross-shard write.
    pub(crate) fn begin_part(&mut self) {
        self.close_chunk();
    }

    /// Ends that part. The coordinator expects one from each of `cores`, even if it is empty.
    pub(crate) fn end_part(&mut self, txn: TxnId, cores: CoreSet) {
        let chunk = std::mem::take(&mut self.chunk);
        self.closed_bytes += chunk.bytes.len();
        self.pieces.push(Piece::Part(txn, cores, chunk));
    }

    /// Stops recording and discards the buffered writes.
    pub(super) fn turn_off(&mut self) {
        self.on = false;
        self.has_omitted = false;
        self.chunk = Chunk::default();
        self.pieces
            .retain(|piece| !matches!(piece, Piece::Commands(_)));
        self.closed_bytes = 0;
        self.group = self.group.and(Some(false));
        self.deferred = Vec::new();
        self.dispensable = Vec::new();
        self.update_active();
    }

    /// Queues a piece for the coordinator, after everything recorded so far.
    pub(super) fn push(&mut self, piece: Piece) {
        self.close_chunk();
        self.pieces.push(piece);
    }

    /// Whether nothing is queued for the coordinator.
    pub(crate) fn is_empty(&self) -> bool {
        self.pieces.is_empty() && self.chunk.bytes.is_empty()
    }

    /// Whether writes are recorded for replicas.
    pub(crate) fn is_recording(&self) -> bool {
        self.on
    }

    /// Takes all queued pieces.
    pub(super) fn take(&mut self) -> Vec<Piece> {
        self.close_chunk();
        self.closed_bytes = 0;
        std::mem::take(&mut self.pieces)
    }

    /// Memory used by buffered writes.
    pub(crate) fn memory_bytes(&self) -> usize {
        self.closed_bytes + self.chunk.bytes.capacity()
    }

    /// Records a command that has just changed data.
    pub fn record(&mut self, shard: &Shard, job: &Job<'_>, command: &Command) {
        self.record_change(
            shard,
            &ChangeRecord::new(shard, command, job.args, job.key, job.db, job.now, true),
        );
    }

    /// Records what a command has just changed. The stream has no form for versioned stores.
    #[inline(never)]
    pub(crate) fn record_change(&mut self, shard: &Shard, change: &ChangeRecord<'_>) {
        match change.effect {
            Effect::None => {}
            Effect::Stores => self.note_stores(shard),
            Effect::Databases => self.record_everywhere(change),
            _ if !self.may_emit() => {}
            Effect::Rewritten => self.record_rewritten(shard, change),
            Effect::Keys => self.record_in_form(shard, change),
        }
    }

    /// Records that the deletions in `db` so far were an erasure.
    pub(crate) fn record_erasure(&mut self, db: Db) {
        if self.may_emit() {
            self.select(db);
            Note::Erasure.put(&mut self.chunk.bytes);
        }
    }

    /// Records a command in the form that its table row gives.
    fn record_in_form(&mut self, shard: &Shard, change: &ChangeRecord<'_>) {
        let ChangeRecord {
            command,
            args,
            key,
            db,
            now,
            ..
        } = *change;
        match command.properties.form {
            Form::Verbatim => self.emit_verbatim(change),
            Form::Change if command.spread == Spread::Single => self.emit_verbatim(change),
            Form::Fields => self.emit_field_expiry(db, args),
            Form::Dispensable => self.emit_dispensable(db, args),
            Form::Deadline => self.emit_expiry(shard, db, &key, now),
            Form::Change | Form::Outcome => self.record_keys(shard, &change.written_keys(), now),
        }
    }

    /// Records a command's rewritten form, or its keys' current values if it has none that
    /// Redis knows.
    fn record_rewritten(&mut self, shard: &Shard, change: &ChangeRecord<'_>) {
        let rewritten = change.rewritten(shard);
        let properties_of = |args: &Args<'_>| Some(find(args.get(0))?.1.properties);
        let sets_item_prefix = |args: Args<'_>| {
            properties_of(&args).is_some_and(|of| of.has(Attribute::SetsItemPrefix))
        };
        if rewritten.commands().any(sets_item_prefix) {
            let mut keys: Vec<(Db, &[u8])> = rewritten
                .commands()
                .map(|args| (change.db, key_of(args)))
                .collect();
            keys.dedup();
            return self.record_keys(shard, &keys, change.now);
        }
        let is_dispensable =
            |args: &Args<'_>| properties_of(args).is_some_and(|of| of.form == Form::Dispensable);
        let is_deferred = |args: &Args<'_>| {
            properties_of(args).is_some_and(|of| {
                of.form == Form::Dispensable || of.has(Attribute::SetsFieldExpiry)
            })
        };
        let is_group = self.group.is_none()
            && rewritten
                .commands()
                .filter(|args| !is_deferred(args))
                .count()
                > 1;
        if is_group {
            self.begin_group();
        }
        for args in rewritten.commands().filter(|args| !is_deferred(args)) {
            self.select(change.db);
            put_args(args, &mut self.chunk.bytes);
        }
        if is_group {
            self.end_group(shard, change.now);
        }
        for args in rewritten.commands().filter(is_deferred) {
            if is_dispensable(&args) {
                self.emit_dispensable(change.db, args);
            } else {
                self.emit_field_expiry(change.db, args);
            }
        }
    }

    /// Records the current values of these keys atomically.
    pub fn record_keys(&mut self, shard: &Shard, keys: &[(Db, &[u8])], now: u64) {
        if !self.may_emit() {
            return;
        }
        let Some((first, key)) = keys.first() else {
            return;
        };
        let is_one_command = keys.len() == 1
            && shard
                .peek_metadata(*first, &shard.key(key), now)
                .is_none_or(|found| found.is(Kind::String) && !found.is_item());
        let is_group = !is_one_command && self.group.is_none();
        if is_group {
            self.begin_group();
        }
        for (db, key) in keys {
            self.emit_outcome(shard, *db, &shard.key(key), now);
        }
        if is_group {
            self.end_group(shard, now);
        }
        for (db, key) in keys {
            self.record_deadlines(shard, *db, key, now);
        }
    }

    /// Propagates a stream that a full sync wrote with placeholders. Only the replica's output
    /// limit bounds its size.
    pub(super) fn record_deferred(&mut self, shard: &Shard, db: Db, key: &[u8], now: u64) {
        let key = shard.key(key);
        // If the key was replaced meanwhile, that write has been propagated.
        if self.may_emit()
            && shard
                .peek_metadata(db, &key, now)
                .is_some_and(|found| found.is(Kind::Stream))
        {
            self.close_chunk();
            self.begin_group();
            self.emit_outcome(shard, db, &key, now);
            self.end_group(shard, now);
            self.record_deadlines(shard, db, key.bytes, now);
            self.pieces
                .push(Piece::Commands(std::mem::take(&mut self.chunk)));
        }
    }

    /// Records the expiry times of a hash's fields, or the producers of a stream.
    pub fn record_deadlines(&mut self, shard: &Shard, db: Db, key: &[u8], now: u64) {
        if self.group.is_some() {
            self.deferred.push(DeferredExpiry {
                db,
                key: key.into(),
                field: None,
            });
        } else if self.may_emit() {
            shard.remake_deadlines(db, &shard.key(key), now, &mut |arguments| {
                self.emit(db, arguments)
            });
        }
    }

    /// Records a change to the function libraries.
    pub(crate) fn record_libraries(&mut self, args: Args<'_>) {
        if !self.may_emit() {
            return;
        }
        let db = self.chunk.last;
        let mut chunk = Chunk {
            first: db,
            last: db,
            bytes: Vec::new(),
        };
        put_args(args, &mut chunk.bytes);
        // The replicas of every per-core port need the libraries.
        self.close_multi();
        self.push(Piece::Everywhere {
            joint: None,
            swaps: false,
            chunk,
        });
    }

    /// Records an expired hash field.
    pub fn record_field_removal(&mut self, db: Db, key: &[u8], field: &[u8]) {
        if self.may_emit() {
            self.emit(db, &[b"HDEL", key, field]);
        }
    }

    /// Records an expired or evicted key.
    pub fn record_removal(&mut self, db: Db, key: &[u8]) {
        if self.may_emit() {
            self.emit(db, &[b"DEL", key]);
            if self.group.is_some() {
                self.removed_keys.push((db, key.into()));
            }
        }
    }

    fn record_everywhere(&mut self, change: &ChangeRecord<'_>) {
        if let Some((_, 1)) = self.txn {
            // No command expresses flushing a single shard.
            if self.on {
                self.abort_stream("one shard was flushed through its cluster port");
            }
            return;
        }
        // The command is emitted once every core has run its part, so it cannot be inside `MULTI`.
        self.close_multi();
        let mut chunk = Chunk {
            first: change.db,
            last: change.db,
            bytes: Vec::new(),
        };
        put_args(change.args, &mut chunk.bytes);
        self.push(Piece::Everywhere {
            joint: self.txn.map(|(txn, _)| txn),
            swaps: change.command.properties.action == Action::Keyspace(KeyspaceAction::Swap),
            chunk,
        });
    }

    /// Whether recording is enabled. Aborts the stream if the buffer has overflowed.
    fn may_emit(&mut self) -> bool {
        if self.on && !self.muted && self.closed_bytes + self.chunk.bytes.len() > WAITING_BYTES_MAX
        {
            self.abort_stream("the propagation buffer overflowed");
        }
        self.on && !self.muted
    }

    fn abort_stream(&mut self, why: &'static str) {
        self.turn_off();
        self.push(Piece::Broken(why));
    }

    fn emit_outcome(&mut self, shard: &Shard, db: Db, key: &Key<'_>, now: u64) {
        shard.remake(db, key, now, &mut |arguments| self.emit(db, arguments));
        if let Some(prefix) = shard.item_prefix(db, key, now) {
            let note = Note::Item {
                key: key.bytes.to_vec(),
                prefix: prefix.to_vec(),
            };
            note.put(&mut self.chunk.bytes);
        }
    }

    fn emit_expiry(&mut self, shard: &Shard, db: Db, key: &Key<'_>, now: u64) {
        match shard
            .peek_metadata(db, key, now)
            .map(|found| found.deadline)
        {
            None => self.emit(db, &[b"DEL", key.bytes]),
            Some(None) => self.emit(db, &[b"PERSIST", key.bytes]),
            Some(Some(at)) => self.emit(
                db,
                &[b"PEXPIREAT", key.bytes, Digits::of_u64(at.0).as_bytes()],
            ),
        }
    }

    fn emit_verbatim(&mut self, change: &ChangeRecord<'_>) {
        self.select(change.db);
        put_args(change.args, &mut self.chunk.bytes);
    }

    fn emit(&mut self, db: Db, arguments: &[&[u8]]) {
        self.select(db);
        put_array(arguments, &mut self.chunk.bytes);
    }

    fn select(&mut self, db: Db) {
        if self.chunk.bytes.is_empty() {
            self.chunk.first = db;
        } else if self.chunk.last != db {
            put_array(
                &[b"SELECT", Digits::of_u64(db.0.into()).as_bytes()],
                &mut self.chunk.bytes,
            );
        }
        self.chunk.last = db;
        if self.group == Some(false) {
            self.group = Some(true);
            put_array(&[b"MULTI"], &mut self.chunk.bytes);
        }
    }

    pub(crate) fn is_in_group(&self) -> bool {
        self.group.is_some()
    }

    /// Starts an atomic group, which lasts until [`Effects::end_group`].
    pub(crate) fn begin_group(&mut self) {
        self.group = Some(false);
        self.group_from = (self.chunk.bytes.len(), self.chunk.last);
    }

    /// Ends the group and propagates what had to wait for that.
    pub(crate) fn end_group(&mut self, shard: &Shard, now: u64) {
        self.close_multi();
        self.group = None;
        self.removed_keys.clear();
        for ((db, key), command) in std::mem::take(&mut self.dispensable) {
            // The group may have gone on to delete the stream.
            let found = shard.peek_metadata(db, &shard.key(&key), now);
            if found.is_some_and(|found| found.is(Kind::Stream)) && self.may_emit() {
                self.select(db);
                self.chunk.bytes.extend_from_slice(&command);
            }
        }
        let mut deferred = std::mem::take(&mut self.deferred);
        deferred.sort_unstable();
        deferred.dedup();
        for DeferredExpiry { db, key, field } in deferred {
            let Some(field) = field else {
                self.record_deadlines(shard, db, &key, now);
                continue;
            };
            match shard.field_deadline(db, &shard.key(&key), &field, now) {
                _ if !self.may_emit() => {}
                None => {}
                Some(None) => self.emit(db, &[b"HPERSIST", &key, b"FIELDS", b"1", &field]),
                Some(Some(at)) => self.emit(
                    db,
                    &[
                        b"HPEXPIREAT",
                        &key,
                        Digits::of_u64(at.0).as_bytes(),
                        b"FIELDS",
                        b"1",
                        &field,
                    ],
                ),
            }
        }
    }

    /// Emits a command that changes field expiry times: `... FIELDS count field...`. Inside a
    /// group, only the fields are noted, and their final expiry times are emitted after it.
    fn emit_field_expiry(&mut self, db: Db, args: Args<'_>) {
        if self.group.is_none() {
            self.select(db);
            return put_args(args, &mut self.chunk.bytes);
        }
        let fields = args
            .iter_from(2)
            .skip_while(|argument| !argument.eq_ignore_ascii_case(b"FIELDS"))
            .skip(2);
        self.deferred.extend(fields.map(|field| DeferredExpiry {
            db,
            key: args.get(1).into(),
            field: Some(field.into()),
        }));
    }

    /// Emits a command of [`Form::Dispensable`], or holds it back until the group ends.
    fn emit_dispensable(&mut self, db: Db, args: Args<'_>) {
        if self.group.is_none() {
            self.select(db);
            return put_args(args, &mut self.chunk.bytes);
        }
        let mut command = Vec::new();
        put_args(args, &mut command);
        self.dispensable.push(((db, key_of(args).into()), command));
    }

    /// Rolls back the group, which must lie within the current chunk. Returns the keys that expired
    /// or were evicted during it.
    pub(crate) fn forget_group(&mut self) -> Vec<DbKey> {
        let (bytes, last) = self.group_from;
        self.chunk.bytes.truncate(bytes);
        self.chunk.last = last;
        self.group = None;
        self.deferred.clear();
        self.dispensable.clear();
        std::mem::take(&mut self.removed_keys)
    }

    /// Emits `EXEC` if the group has emitted `MULTI`.
    fn close_multi(&mut self) {
        if self.group == Some(true) {
            put_array(&[b"EXEC"], &mut self.chunk.bytes);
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

/// Appends a command as a RESP array.
pub(super) fn put_array(arguments: &[&[u8]], out: &mut Vec<u8>) {
    put_head(b'*', arguments.len(), out);
    arguments
        .iter()
        .for_each(|argument| put_bulk(argument, out));
}

pub(super) fn put_args(args: Args<'_>, out: &mut Vec<u8>) {
    put_head(b'*', args.len(), out);
    args.iter_from(0)
        .for_each(|argument| put_bulk(argument, out));
}

fn put_bulk(argument: &[u8], out: &mut Vec<u8>) {
    put_head(b'$', argument.len(), out);
    out.extend_from_slice(argument);
    out.extend_from_slice(b"\r\n");
}

fn put_head(kind: u8, count: usize, out: &mut Vec<u8>) {
    out.push(kind);
    out.extend_from_slice(Digits::of_u64(count as u64).as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests;
