//! Rewrites a value as commands that rebuild it, for replicas and migration targets.

use crate::key::{Db, Key};
use crate::number::Digits;
use crate::shard::Shard;
use crate::storage::record::Kind;
use crate::value::{Emit, Stored, ValueType, with_type};

/// Maximum arguments per command, excluding its name and key. Even, so that pairs stay together.
const ARGS_MAX: usize = 128;
/// A command ends once it reaches this size. A single element or pair may exceed it.
const BYTES_MAX: usize = 64 * 1024;

impl Shard {
    /// Emits commands that replace a key with its current value. They need Redis 6.2, or 7.0 for a
    /// stream. The commands belong together, so wrap them in a transaction if intermediate states
    /// must stay hidden. Costs about as much as reading the value.
    pub fn remake(&self, db: Db, key: &Key<'_>, now: u64, emit: &mut dyn FnMut(&[&[u8]])) {
        let Some(value) = self.stored(db, key, now) else {
            return emit(&[b"DEL", key.bytes]);
        };
        with_type!(value.value_type(), T => T::rewrite(value, emit));
    }

    /// Emits commands that set a hash's field TTLs, if it has any. They need Redis 7.4. Send them
    /// after [`Shard::remake`] and never in a transaction with other commands: a server that lacks
    /// the command skips it, but would skip the whole transaction. Time and memory are proportional
    /// to the number of fields with a TTL.
    pub fn remake_deadlines(
        &self,
        db: Db,
        key: &Key<'_>,
        now: u64,
        emit: &mut dyn FnMut(&[&[u8]]),
    ) {
        if !self
            .peek_metadata(db, key, now)
            .is_some_and(|found| found.is_timed)
        {
            return;
        }
        let Ok(Some(view)) = self.peek_view(db, key, Kind::Hash, now) else {
            return;
        };
        let mut fields: Vec<(u64, Box<[u8]>)> = Vec::new();
        view.visit_fields(&mut |field| {
            fields.extend(
                field
                    .deadline
                    .map(|deadline| (deadline.0, Box::from(field.name))),
            )
        });
        // Fields with the same expiry time share a command.
        fields.sort_unstable();
        for fields in fields
            .chunk_by(|one, next| one.0 == next.0)
            .flat_map(|fields| fields.chunks(ARGS_MAX))
        {
            let (at, count) = (
                Digits::of_u64(fields[0].0),
                Digits::of_u64(fields.len() as u64),
            );
            let mut args: Vec<&[u8]> = vec![
                b"HPEXPIREAT",
                key.bytes,
                at.as_bytes(),
                b"FIELDS",
                count.as_bytes(),
            ];
            args.extend(fields.iter().map(|(_, name)| &**name));
            emit(&args);
        }
    }
}

/// Rewrites a value as one `RESTORE`.
pub(crate) fn as_restore(value: Stored<'_>, emit: &mut Emit<'_>) {
    let (at, mut payload) = (
        value.expires_at().unwrap_or_else(|| Digits::of_u64(0)),
        Vec::new(),
    );
    with_type!(value.value_type(), T => T::dump(value, &mut payload));
    emit(&[
        b"RESTORE",
        value.record.key(),
        at.as_bytes(),
        &payload,
        b"REPLACE",
        b"ABSTTL",
    ]);
}

/// Rewrites a collection as `DEL`, then calls of `command` with the arguments that `fill` adds,
/// then its expiry time.
pub(crate) fn in_batches(
    value: Stored<'_>,
    command: &[u8],
    emit: &mut Emit<'_>,
    fill: impl FnOnce(&mut Batch<'_>),
) {
    let key = value.record.key();
    emit(&[b"DEL", key]);
    let mut batch = Batch {
        head: [command, key],
        emit,
        args: Vec::new(),
        bytes: Vec::new(),
    };
    fill(&mut batch);
    batch.flush();
    if let Some(at) = value.expires_at() {
        emit(&[b"PEXPIREAT", key, at.as_bytes()]);
    }
}

/// The elements buffered for one command.
pub(crate) struct Batch<'a> {
    /// The command's name and key.
    head: [&'a [u8]; 2],
    emit: &'a mut Emit<'a>,
    /// Lengths of the arguments in `bytes`.
    args: Vec<usize>,
    bytes: Vec<u8>,
}

impl Batch<'_> {
    /// Adds arguments that must stay in one command.
    pub(crate) fn add(&mut self, args: &[&[u8]]) {
        for arg in args {
            self.args.push(arg.len());
            self.bytes.extend_from_slice(arg);
        }
        if self.args.len() >= ARGS_MAX || self.bytes.len() >= BYTES_MAX {
            self.flush();
        }
    }

    fn flush(&mut self) {
        if self.args.is_empty() {
            return;
        }
        let mut command = self.head.to_vec();
        let mut rest = &self.bytes[..];
        for length in self.args.drain(..) {
            let (arg, after) = rest.split_at(length);
            command.push(arg);
            rest = after;
        }
        (self.emit)(&command);
        self.bytes.clear();
    }
}
