//! The parts of a [sink](crate::change_index) that depend on commands: reading a value as a client
//! would, saving unread values before a flush or swap, and discarding a key.

use super::change_rules::replaces;
use super::{Call, Command, Handler, find};
use crate::change_index::{
    SinkCursor, SinkKeys, SinkPage, SinkPageBuilder, partitions, partitions_from,
};
use crate::key::{Db, Key, PartitionId};
use crate::shard::{PartitionKeys, Shard};
use crate::storage::record::Deadline;
use crate::value::Type;
use wire::{Args, Proto, Reply, Span};

/// The most that one command may leave saved on a shard. It is logged as one atomic group.
const SAVED_BYTES_MAX: usize = 16 << 20;

const TOO_FAR_BEHIND: &[u8] = b"-ERR a sink has yet to read more than 16 MiB of a shard's keys, \
    which this command would lose; let its connector catch up, or run SINK DROP\r\n";

/// `SINK DISCARD key`
pub(crate) fn discard(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let key = shard.key(call.args.get(2));
    let was_deleted = shard.delete(call.db, &key, call.now);
    call.reply.integer(was_deleted.into());
}

impl Shard {
    /// Acknowledges `cursor`, and reads what follows it. `None` unless its sink is in force. The
    /// page may be sent once everything that this shard has logged is committed.
    pub fn read_sink(
        &mut self,
        db: Db,
        cursor: &[u8],
        is_served: &dyn Fn(PartitionId) -> bool,
        now: u64,
    ) -> Option<SinkPage> {
        let definition = self.change_definitions().get(&db)?.clone();
        let issuer = SinkCursor::issuer(cursor)?;
        let sink = definition.sinks.iter().find(|sink| sink.id == issuer)?;
        let cursor = SinkCursor::decode(cursor, sink)?;
        let mut builder = SinkPageBuilder::default();
        without_access(self, |shard| {
            for id in partitions_from(now as usize).filter(|id| is_served(*id)) {
                shard.with_index(db, id, now, |partition, keys| {
                    partition.read_sink(keys, sink, cursor.position(id), &mut builder)
                });
            }
        });
        Some(builder.finish())
    }

    /// The error reply for a flush or swap before which [`Shard::save_backlogs`] would have to save
    /// too much.
    pub fn backlog_refusal(
        &mut self,
        command: &Command,
        args: Args<'_>,
        selected: Db,
        now: u64,
    ) -> Option<&'static [u8]> {
        let mut saved_bytes = 0;
        let mut added_bytes = 0;
        for db in replaced_sources(self, command, args, selected) {
            for id in partitions() {
                self.with_index(db, id, now, |partition, keys| {
                    saved_bytes += partition.saved_bytes();
                    added_bytes += partition.unread_bytes(keys, SAVED_BYTES_MAX);
                });
                // A command that adds nothing is allowed, however much is saved.
                if added_bytes > 0 && saved_bytes + added_bytes > SAVED_BYTES_MAX {
                    return Some(TOO_FAR_BEHIND);
                }
            }
        }
        None
    }

    /// Call it before a flush or swap, once [`Shard::backlog_refusal`] has accepted that.
    pub fn save_backlogs(&mut self, command: &Command, args: Args<'_>, selected: Db, now: u64) {
        for db in replaced_sources(self, command, args, selected) {
            assert!(
                !self.change_index().has_captured(),
                "a flush cannot be rolled back, so no savepoint holds writes back"
            );
            without_access(self, |shard| {
                for id in partitions() {
                    shard.with_index(db, id, now, |partition, keys| partition.save_backlog(keys));
                }
            });
        }
    }

    /// Makes sinks start over in the databases that a command has just flushed or swapped.
    pub fn capture_databases(&mut self, command: &Command, args: Args<'_>, selected: Db, now: u64) {
        let dbs = self.change_definitions().keys().copied();
        let replaced: Vec<Db> = dbs
            .filter(|db| replaces(command, args, selected, *db))
            .collect();
        for db in replaced {
            self.forget_rows(db);
            for id in partitions() {
                self.with_index(db, id, now, |partition, _| partition.record_flush());
            }
        }
    }
}

/// The namespaces with sinks whose keys a command replaces.
fn replaced_sources(shard: &Shard, command: &Command, args: Args<'_>, selected: Db) -> Vec<Db> {
    shard
        .change_definitions()
        .iter()
        .filter(|(db, definition)| {
            !definition.sinks.is_empty() && replaces(command, args, selected, **db)
        })
        .map(|(db, _)| *db)
        .collect()
}

/// Reads keys without affecting the statistics or the order of eviction.
fn without_access(shard: &mut Shard, read: impl FnOnce(&mut Shard)) {
    let counts = shard.pause_lookup_counts();
    shard.set_no_touch(true);
    read(shard);
    shard.set_no_touch(false);
    shard.resume_lookup_counts(counts);
}

impl SinkKeys for PartitionKeys<'_> {
    /// Writes `[key]` for a deleted key, and otherwise
    /// `[key, type, expiry time, is DUMP payload, value]`. If that time is the last field's, the
    /// key's own follows. An item under a read-through prefix has that too, and then its encoded
    /// flags and token.
    fn write_entry(&mut self, key: Key<'_>, out: &mut Vec<u8>) {
        let mut reply = Reply::new(out, Proto::Resp2);
        let Some(record) = self.shard.live_raw_record(self.db, &key, self.now) else {
            reply.array(1);
            return reply.bulk(key.bytes);
        };
        let value_type = Type::of(record);
        let ends_at = record.ends_at();
        let deadline = record.deadline();
        let ends_with_last_field = ends_at != deadline;
        let read_command = read_command_for(value_type);
        let unix_ms = |time: Option<Deadline>| time.map_or(0, |at| at.0 as i64);

        let item_prefix = (self.shard.has_source(self.db, key.bytes))
            .then(|| self.shard.item_prefix(self.db, &key, self.now))
            .flatten()
            .map(<[u8]>::to_vec);
        let has_own_deadline = ends_with_last_field || item_prefix.is_some();

        reply.array(5 + usize::from(has_own_deadline) + usize::from(item_prefix.is_some()));
        reply.bulk(key.bytes);
        reply.bulk(value_type.kind().name().as_bytes());
        reply.integer(unix_ms(ends_at));
        reply.integer(read_command.is_none().into());
        run_read(
            self,
            key,
            read_command.unwrap_or(("DUMP", &[])),
            reply.reborrow(),
        );
        if has_own_deadline {
            reply.integer(unix_ms(deadline));
        }
        if let Some(item_prefix) = item_prefix {
            reply.bulk(&item_prefix);
        }
    }
}

/// A command's name, and the arguments after its key.
type ReadCommand = (&'static str, &'static [&'static str]);

/// The command whose reply holds all of a value, if there is one.
fn read_command_for(value_type: Type) -> Option<ReadCommand> {
    match value_type {
        Type::String | Type::Item => Some(("GET", &[])),
        Type::Hash => Some(("HGETALL", &[])),
        Type::List => Some(("LRANGE", &["0", "-1"])),
        Type::Set => Some(("SMEMBERS", &[])),
        Type::SortedSet => Some(("ZRANGE", &["0", "-1", "WITHSCORES"])),
        Type::Json => Some(("JSON.GET", &[])),
        _ => None,
    }
}

fn run_read(
    keys: &mut PartitionKeys<'_>,
    key: Key<'_>,
    (name, options): ReadCommand,
    reply: Reply<'_>,
) {
    let mut bytes = Vec::new();
    let mut spans = Vec::new();
    let options = options.iter().map(|option| option.as_bytes());
    for arg in [name.as_bytes(), key.bytes].into_iter().chain(options) {
        spans.push(Span {
            start: bytes.len() as u32,
            len: arg.len() as u32,
        });
        bytes.extend_from_slice(arg);
    }
    let Some(Handler::Shard(handler)) = find(name.as_bytes()).map(|(_, command)| command.handler)
    else {
        unreachable!("{name} reads a key")
    };
    let mut call = Call {
        args: Args::new(&bytes, &spans),
        key,
        db: keys.db,
        now: keys.now,
        reply,
    };
    handler(keys.shard, &mut call);
}
