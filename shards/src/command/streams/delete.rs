//! Deletion that takes consumer groups into account: `XDELEX`, `XACKDEL`, and trimming with
//! `DELREF` or `ACKED`.
//!
//! These commands are rewritten to `XACK`, `XTRIM` and `XDEL` for the WAL and for replicas. Redis
//! before 8.2 can apply the result, and replay does not depend on how entries are divided into
//! nodes.

use super::INVALID_ID;
use crate::collection::WrongKind;
use crate::collection::stream::{EntryId, Keep, Stream, Trim};
use crate::command::{Call, errors};
use crate::number;
use crate::shard::Shard;
use crate::shard::editors::FoundStream;
use std::collections::BTreeMap;
use std::ops::Range;

/// Maximum number of IDs in one rewritten command.
const IDS_PER_COMMAND_MAX: usize = 1024;

const NOT_FOUND: i64 = -1;
const DELETED: i64 = 1;
const STILL_REFERENCED: i64 = 2;

/// How a deletion treats consumer groups that reference the entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RefPolicy {
    /// Leave the pending entries in place.
    KeepRef,
    /// Remove the entry from every group's pending list.
    DelRef,
    /// Delete the entry only if every group has read and acknowledged it.
    Acked,
}

impl RefPolicy {
    pub(super) fn parse(arg: &[u8]) -> Option<RefPolicy> {
        let names = [
            ("KEEPREF", RefPolicy::KeepRef),
            ("DELREF", RefPolicy::DelRef),
            ("ACKED", RefPolicy::Acked),
        ];
        names
            .into_iter()
            .find(|(name, _)| arg.eq_ignore_ascii_case(name.as_bytes()))
            .map(|(_, policy)| policy)
    }
}

/// The changes that one command made to a stream.
#[derive(Default)]
pub(super) struct Deletion {
    /// IDs removed from pending lists, by group.
    acknowledged: BTreeMap<Box<[u8]>, Vec<EntryId>>,
    /// Number of entries trimmed from the front, and the length right after that.
    trimmed: Option<(usize, usize)>,
    /// Entries deleted individually.
    deleted: Vec<EntryId>,
}

impl Deletion {
    /// Number of entries removed from the stream.
    pub(super) fn removed(&self) -> usize {
        self.trimmed.map_or(0, |(count, _)| count) + self.deleted.len()
    }

    fn acknowledge(&mut self, stream: &mut Stream, group: &[u8], id: EntryId) -> bool {
        let was_pending = stream.edit_group(group, |group, _| group.acknowledge(id));
        if was_pending {
            self.acknowledged.entry(group.into()).or_default().push(id);
        }
        was_pending
    }

    fn drop_references(&mut self, stream: &mut Stream, id: EntryId) {
        let groups: Vec<Box<[u8]>> = stream
            .groups()
            .filter(|(_, group)| group.pending(id).is_some())
            .map(|(name, _)| name.into())
            .collect();
        for group in groups {
            self.acknowledge(stream, &group, id);
        }
    }

    /// Deletes one entry and returns its reply code.
    fn delete(&mut self, stream: &mut Stream, id: EntryId, policy: RefPolicy) -> i64 {
        match policy {
            RefPolicy::Acked if is_referenced(stream, id) => return STILL_REFERENCED,
            RefPolicy::DelRef => self.drop_references(stream, id),
            _ => {}
        }
        if !stream.remove(id) {
            return NOT_FOUND;
        }
        self.deleted.push(id);
        DELETED
    }

    /// Trims a stream. Returns the nodes that are to be freed in the background.
    fn trim(&mut self, stream: &mut Stream, mut trim: Trim, policy: RefPolicy) -> Option<Stream> {
        let mut scattered = Vec::new();
        if policy != RefPolicy::KeepRef {
            let is_acked = policy == RefPolicy::Acked;
            let read_by_all = stream
                .groups()
                .map(|(_, group)| group.last)
                .min()
                .filter(|_| is_acked)
                .unwrap_or(EntryId::MAX);
            let (mut ids, leading) = stream.entries().trim_candidates(&trim, read_by_all, |id| {
                is_acked && is_referenced(stream, id)
            });
            ids.iter().for_each(|id| self.drop_references(stream, *id));
            scattered = ids.split_off(leading);
            trim = Trim {
                keep: Keep::Last(stream.entries().len() - leading),
                is_rough: false,
                most: usize::MAX,
            };
        }
        let (count, cut) = stream.trim(&trim);
        self.trimmed = (count > 0).then(|| (count, stream.entries().len()));
        self.deleted
            .extend(scattered.into_iter().filter(|id| stream.remove(*id)));
        cut
    }

    /// Records the rewritten commands, preceded by those in `first`. Call this after the last
    /// change to the shard.
    pub(super) fn propagate(&self, shard: &mut Shard, key: &[u8], first: &[&[&[u8]]]) {
        let mut owned: Vec<Vec<Vec<u8>>> = Vec::new();
        if let Some((_, len)) = self.trimmed {
            owned.push(
                [b"XTRIM", key, b"MAXLEN", b"=", len.to_string().as_bytes()]
                    .map(<[u8]>::to_vec)
                    .into(),
            );
        }
        let mut push = |head: &[&[u8]], ids: &[EntryId]| {
            for chunk in ids.chunks(IDS_PER_COMMAND_MAX) {
                owned.push(
                    head.iter()
                        .map(|arg| arg.to_vec())
                        .chain(chunk.iter().map(|id| id.text().as_bytes().to_vec()))
                        .collect(),
                );
            }
        };
        self.acknowledged
            .iter()
            .for_each(|(group, ids)| push(&[b"XACK", key, group], ids));
        push(&[b"XDEL", key], &self.deleted);
        let commands: Vec<Vec<&[u8]>> = owned
            .iter()
            .map(|args| args.iter().map(Vec::as_slice).collect())
            .collect();
        shard.propagate_as(
            &first
                .iter()
                .copied()
                .chain(commands.iter().map(Vec::as_slice))
                .collect::<Vec<_>>(),
        );
    }
}

/// Whether some group has yet to read or acknowledge the entry.
fn is_referenced(stream: &Stream, id: EntryId) -> bool {
    stream
        .groups()
        .any(|(_, group)| group.last < id || group.pending(id).is_some())
}

/// Applies the trim of an `XADD` or `XTRIM`.
pub(super) fn trim(
    shard: &mut Shard,
    call: &Call<'_, '_>,
    found: FoundStream,
    trim: Trim,
    policy: Option<RefPolicy>,
) -> Deletion {
    let mut deletion = Deletion::default();
    let policy = policy.unwrap_or(RefPolicy::KeepRef);
    if let Some(cut) = shard.edit_stream(call.db, &call.key, found, |stream| {
        deletion.trim(stream, trim, policy)
    }) {
        shard.free_stream_part_later(cut);
    }
    deletion
}

/// `XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]`
pub fn xdelex(shard: &mut Shard, call: &mut Call<'_, '_>) {
    delete_ids(shard, call, None).unwrap_or_else(|error| call.reply.error(error));
}

/// `XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]`
pub fn xackdel(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let group = call.args.get(2);
    delete_ids(shard, call, Some(group)).unwrap_or_else(|error| call.reply.error(error));
}

fn delete_ids(
    shard: &mut Shard,
    call: &mut Call<'_, '_>,
    group: Option<&[u8]>,
) -> Result<(), &'static str> {
    let found = shard
        .find_stream(call.db, &call.key, call.now)
        .map_err(|WrongKind| errors::WRONG_TYPE)?;
    let (policy, id_args) = parse_options(call, 2 + usize::from(group.is_some()))?;
    let Some(found) =
        found.filter(|found| group.is_none_or(|name| shard.stream(*found).group(name).is_some()))
    else {
        call.reply.array(id_args.len());
        id_args.for_each(|_| call.reply.integer(NOT_FOUND));
        return Ok(());
    };
    let ids = id_args
        .map(|index| EntryId::parse(call.args.get(index), 0))
        .collect::<Option<Vec<_>>>()
        .ok_or(INVALID_ID)?;
    let mut deletion = Deletion::default();
    call.reply.array(ids.len());
    shard.edit_stream(call.db, &call.key, found, |stream| {
        for id in ids {
            call.reply.integer(match group {
                None => deletion.delete(stream, id, policy),
                // A pending entry that was deleted earlier counts as deleted.
                Some(group) if deletion.acknowledge(stream, group, id) => {
                    deletion.delete(stream, id, policy).max(DELETED)
                }
                Some(_) => NOT_FOUND,
            });
        }
    });
    if deletion.removed() > 0 {
        shard.note_stream_change(call.db, &call.key, found, call.now);
    } else if deletion.acknowledged.is_empty() {
        return Ok(());
    } else {
        shard.note_stream_metadata_change(call.db, &call.key, found, call.now);
    }
    deletion.propagate(shard, call.key.bytes, &[]);
    Ok(())
}

/// Parses the options from `index` on. Returns the policy and the positions of the IDs.
fn parse_options(
    call: &Call<'_, '_>,
    mut index: usize,
) -> Result<(RefPolicy, Range<usize>), &'static str> {
    let mut policy = None;
    let mut ids = None;
    let len = call.args.len();
    while index < len {
        if call.arg_is(index, "IDS") && index + 1 < len {
            let count = number::parse_i64(call.args.get(index + 1)).filter(|count| *count > 0);
            let end =
                index + 2 + count.ok_or("ERR Number of IDs must be a positive integer")? as usize;
            if end > len {
                return Err("ERR The `numids` parameter must match the number of arguments");
            }
            ids = Some(index + 2..end);
            index = end;
        } else {
            policy = Some(
                RefPolicy::parse(call.args.get(index))
                    .filter(|_| policy.is_none())
                    .ok_or(errors::SYNTAX)?,
            );
            index += 1;
        }
    }
    Ok((
        policy.unwrap_or(RefPolicy::KeepRef),
        ids.ok_or(errors::SYNTAX)?,
    ))
}
