//! Emits the commands that rebuild a key, for replicas and migration targets.

use super::Shard;
use crate::collection::rewrite::ARGS_MAX;
use crate::collection::stream::producers::{Producers, WindowCommand};
use crate::key::{Db, Key};
use crate::number::Digits;
use crate::storage::record::Kind;
use crate::value::{ValueType, with_type};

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

    /// Emits commands that set a hash's field TTLs or a stream's idempotent producers, if it has
    /// any. They need Redis 7.4 and 8.6. Send them after [`Shard::remake`] and never in a
    /// transaction with other commands: a server that lacks the command skips it, but would skip
    /// the whole transaction. Time and memory are proportional to what they set.
    pub fn remake_deadlines(
        &self,
        db: Db,
        key: &Key<'_>,
        now: u64,
        emit: &mut dyn FnMut(&[&[u8]]),
    ) {
        let Some(found) = self.peek_metadata(db, key, now) else {
            return;
        };
        if found.is(Kind::Stream)
            && let Ok(Some(stream)) = self.find_stream(db, key, now)
            && let Some(producers) = self.stream(stream).producers()
        {
            return remake_producers(producers, key.bytes, emit);
        }
        if !found.is_timed {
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
            let at = Digits::of_u64(fields[0].0);
            let count = Digits::of_u64(fields.len() as u64);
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

fn remake_producers(producers: &Producers, key: &[u8], emit: &mut dyn FnMut(&[&[u8]])) {
    emit(&WindowCommand::of(producers.window()).args(key));
    for (producer, messages) in producers.iter() {
        for (name, entry) in messages {
            emit(&[b"XIDMPRECORD", key, producer, name, entry.text().as_bytes()]);
        }
    }
}
