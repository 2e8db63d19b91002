//! Rewrites a value as commands that rebuild it, for replicas and migration targets.

use super::View;
use crate::key::{Db, Key};
use crate::number::Digits;
use crate::shard::Shard;
use crate::storage::record::Kind;

/// Maximum arguments per command, excluding its name and key. Even, so that pairs stay together.
const ARGS_MAX: usize = 128;
/// A command ends once it reaches this size. A single element or pair may exceed it.
const BYTES_MAX: usize = 64 * 1024;

impl Shard {
    /// Emits commands that replace a key with its current value. They need Redis 6.2, or 7.0 for a stream. The commands belong together, so
    /// wrap them in a transaction if intermediate states must stay hidden. Costs about as much as reading the value.
    pub fn remake(&self, db: Db, key: &Key<'_>, now: u64, emit: &mut dyn FnMut(&[&[u8]])) {
        let Some(found) = self.peek(db, key, now) else { return emit(&[b"DEL", key.bytes]) };
        let deadline = found.deadline.map(|at| Digits::of_u64(at.0));
        if found.kind == Kind::String {
            return match deadline {
                None => emit(&[b"SET", key.bytes, found.value]),
                Some(at) => emit(&[b"SET", key.bytes, found.value, b"PXAT", at.as_bytes()]),
            };
        }
        if found.kind == Kind::Stream {
            let at = deadline.unwrap_or_else(|| Digits::of_u64(0));
            if let Ok(Some(stream)) = self.find_stream(db, key, now)
                && crate::rdb::stream::has_ambiguous_entry(self.stream(stream))
            {
                return crate::rdb::stream::rebuild_with_commands(self.stream(stream), key.bytes, at.as_bytes(), emit);
            }
            let mut payload = Vec::new();
            self.encode_value(db, key, now, &mut payload);
            return emit(&[b"RESTORE", key.bytes, at.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
        }
        let view = self.peek_view(db, key, found.kind, now).ok().flatten().expect("the key was just found");
        emit(&[b"DEL", key.bytes]);
        remake_collection(&view, found.kind, key.bytes, emit);
        if let Some(at) = deadline {
            emit(&[b"PEXPIREAT", key.bytes, at.as_bytes()]);
        }
    }
}

impl Shard {
    /// Emits commands that set a hash's field TTLs, if it has any. They need Redis 7.4. Send them after [`Shard::remake`] and never in a
    /// transaction with other commands: a server that lacks the command skips it, but would skip the whole transaction. Time and memory are
    /// proportional to the number of fields with a TTL.
    pub fn remake_deadlines(&self, db: Db, key: &Key<'_>, now: u64, emit: &mut dyn FnMut(&[&[u8]])) {
        if !self.peek(db, key, now).is_some_and(|found| found.is_timed) {
            return;
        }
        let Ok(Some(view)) = self.peek_view(db, key, Kind::Hash, now) else { return };
        let mut fields: Vec<(u64, Box<[u8]>)> = Vec::new();
        view.visit_fields(&mut |field| fields.extend(field.deadline.map(|deadline| (deadline.0, Box::from(field.name)))));
        // Fields with the same expiry time share a command.
        fields.sort_unstable();
        for fields in fields.chunk_by(|one, next| one.0 == next.0).flat_map(|fields| fields.chunks(ARGS_MAX)) {
            let (at, count) = (Digits::of_u64(fields[0].0), Digits::of_u64(fields.len() as u64));
            let mut args: Vec<&[u8]> = vec![b"HPEXPIREAT", key.bytes, at.as_bytes(), b"FIELDS", count.as_bytes()];
            args.extend(fields.iter().map(|(_, name)| &**name));
            emit(&args);
        }
    }
}

/// Emits commands that add the elements to an empty key.
fn remake_collection(view: &View<'_>, kind: Kind, key: &[u8], emit: &mut dyn FnMut(&[&[u8]])) {
    let name: &[u8] = match kind {
        Kind::String | Kind::Stream => unreachable!("strings and streams are rewritten by the caller"),
        Kind::List => b"RPUSH",
        Kind::Set => b"SADD",
        Kind::SortedSet => b"ZADD",
        Kind::Hash => b"HSET",
    };
    let mut batch = Batch { args: Vec::new(), bytes: Vec::new() };
    let mut scores = Vec::new();
    match kind {
        Kind::String | Kind::Stream | Kind::List | Kind::Set => view.visit(&mut |element| batch.add(&[element], name, key, emit)),
        Kind::Hash => view.visit_fields(&mut |field| batch.add(&[field.name, field.value], name, key, emit)),
        Kind::SortedSet => view.visit_scored(&mut |member, score| {
            scores.clear();
            crate::number::write_f64(&mut scores, score);
            batch.add(&[&scores, member], name, key, emit);
        }),
    }
    batch.flush(name, key, emit);
}

/// The elements buffered for one command.
struct Batch {
    /// Lengths of the arguments in `bytes`.
    args: Vec<usize>,
    bytes: Vec<u8>,
}

impl Batch {
    fn add(&mut self, args: &[&[u8]], name: &[u8], key: &[u8], emit: &mut dyn FnMut(&[&[u8]])) {
        for arg in args {
            self.args.push(arg.len());
            self.bytes.extend_from_slice(arg);
        }
        if self.args.len() >= ARGS_MAX || self.bytes.len() >= BYTES_MAX {
            self.flush(name, key, emit);
        }
    }

    fn flush(&mut self, name: &[u8], key: &[u8], emit: &mut dyn FnMut(&[&[u8]])) {
        if self.args.is_empty() {
            return;
        }
        let mut command = vec![name, key];
        let mut rest = &self.bytes[..];
        for length in self.args.drain(..) {
            let (arg, after) = rest.split_at(length);
            command.push(arg);
            rest = after;
        }
        emit(&command);
        self.bytes.clear();
    }
}
