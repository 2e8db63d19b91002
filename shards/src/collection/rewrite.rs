//! Rewrites a value as commands that rebuild it, for replicas and migration targets.

use super::View;
use crate::key::{Db, Key};
use crate::number::Digits;
use crate::shard::Shard;
use crate::storage::record::Kind;

/// Words of one command at most, name and key not counted; even, so that pairs stay together.
const WORDS_MAX: usize = 128;
/// Bytes after which a command ends. A single element, or a pair, may be larger.
const BYTES_MAX: usize = 64 * 1024;

impl Shard {
    /// Says a key in commands that Redis since 6.2 understands, since 7.0 if it is a stream: whatever was there, it is the same here and
    /// there afterwards.
    /// Several commands hold together, as one transaction if `say` is not to show them apart. About the cost of reading it.
    pub fn remake(&self, db: Db, key: &Key<'_>, now: u64, say: &mut dyn FnMut(&[&[u8]])) {
        let Some(found) = self.peek(db, key, now) else { return say(&[b"DEL", key.bytes]) };
        let deadline = found.deadline.map(|at| Digits::of_u64(at.0));
        if found.kind == Kind::String {
            return match deadline {
                None => say(&[b"SET", key.bytes, found.value]),
                Some(at) => say(&[b"SET", key.bytes, found.value, b"PXAT", at.as_bytes()]),
            };
        }
        if found.kind == Kind::Stream {
            let at = deadline.unwrap_or_else(|| Digits::of_u64(0));
            if let Ok(Some(stream)) = self.find_stream(db, key, now)
                && crate::rdb::stream::has_ambiguous_entry(self.stream(stream))
            {
                return crate::rdb::stream::rebuild_with_commands(self.stream(stream), key.bytes, at.as_bytes(), say);
            }
            let mut payload = Vec::new();
            self.encode_value(db, key, now, &mut payload);
            return say(&[b"RESTORE", key.bytes, at.as_bytes(), &payload, b"REPLACE", b"ABSTTL"]);
        }
        let view = self.peek_view(db, key, found.kind, now).ok().flatten().expect("it was found a moment ago");
        say(&[b"DEL", key.bytes]);
        remake_collection(&view, found.kind, key.bytes, say);
        if let Some(at) = deadline {
            say(&[b"PEXPIREAT", key.bytes, at.as_bytes()]);
        }
    }
}

impl Shard {
    /// Says when the fields of a hash end, in commands that Redis since 7.4 understands; nothing if none does. To be said behind
    /// [`Shard::remake`], and never in one transaction with anything else: a server that does not know the command leaves it out, but
    /// would leave out the whole transaction. Memory and time follow the fields that have deadlines.
    pub fn remake_deadlines(&self, db: Db, key: &Key<'_>, now: u64, say: &mut dyn FnMut(&[&[u8]])) {
        if !self.peek(db, key, now).is_some_and(|found| found.is_timed) {
            return;
        }
        let Ok(Some(view)) = self.peek_view(db, key, Kind::Hash, now) else { return };
        let mut fields: Vec<(u64, Box<[u8]>)> = Vec::new();
        view.visit_fields(&mut |field| fields.extend(field.deadline.map(|deadline| (deadline.0, Box::from(field.name)))));
        // Those that end together are said together.
        fields.sort_unstable();
        for fields in fields.chunk_by(|one, next| one.0 == next.0).flat_map(|fields| fields.chunks(WORDS_MAX)) {
            let (at, count) = (Digits::of_u64(fields[0].0), Digits::of_u64(fields.len() as u64));
            let mut words: Vec<&[u8]> = vec![b"HPEXPIREAT", key.bytes, at.as_bytes(), b"FIELDS", count.as_bytes()];
            words.extend(fields.iter().map(|(_, name)| &**name));
            say(&words);
        }
    }
}

/// Adds the elements to a key that is empty.
fn remake_collection(view: &View<'_>, kind: Kind, key: &[u8], say: &mut dyn FnMut(&[&[u8]])) {
    let name: &[u8] = match kind {
        Kind::String | Kind::Stream => unreachable!("they are said in one command"),
        Kind::List => b"RPUSH",
        Kind::Set => b"SADD",
        Kind::SortedSet => b"ZADD",
        Kind::Hash => b"HSET",
    };
    let mut piece = Piece { words: Vec::new(), bytes: Vec::new() };
    let mut scores = Vec::new();
    match kind {
        Kind::String | Kind::Stream | Kind::List | Kind::Set => view.visit(&mut |element| piece.add(&[element], name, key, say)),
        Kind::Hash => view.visit_fields(&mut |field| piece.add(&[field.name, field.value], name, key, say)),
        Kind::SortedSet => view.visit_scored(&mut |member, score| {
            scores.clear();
            crate::number::write_f64(&mut scores, score);
            piece.add(&[&scores, member], name, key, say);
        }),
    }
    piece.end(name, key, say);
}

/// The elements buffered for one command.
struct Piece {
    /// Lengths of the arguments in `bytes`.
    words: Vec<usize>,
    bytes: Vec<u8>,
}

impl Piece {
    fn add(&mut self, words: &[&[u8]], name: &[u8], key: &[u8], say: &mut dyn FnMut(&[&[u8]])) {
        for word in words {
            self.words.push(word.len());
            self.bytes.extend_from_slice(word);
        }
        if self.words.len() >= WORDS_MAX || self.bytes.len() >= BYTES_MAX {
            self.end(name, key, say);
        }
    }

    fn end(&mut self, name: &[u8], key: &[u8], say: &mut dyn FnMut(&[&[u8]])) {
        if self.words.is_empty() {
            return;
        }
        let mut command = vec![name, key];
        let mut rest = &self.bytes[..];
        for length in self.words.drain(..) {
            let (word, after) = rest.split_at(length);
            command.push(word);
            rest = after;
        }
        say(&command);
        self.bytes.clear();
    }
}
