//! `XNACK`, which releases pending entries so that any consumer can claim them at once.
//!
//! It is propagated as `XCLAIM`s for the [consumer of released entries](NO_OWNER), which every
//! replica knows.

use super::INVALID_ID;
use super::claim::find_group;
use crate::collection::stream::group::NO_OWNER;
use crate::collection::stream::{EntryId, Pending};
use crate::command::{Call, errors};
use crate::number::{self, Digits};
use crate::shard::Shard;
use std::collections::BTreeMap;

/// Why entries are released, which determines their delivery count.
#[derive(Clone, Copy)]
enum Mode {
    /// The consumer is shutting down, so the delivery does not count.
    Silent,
    /// It has failed, but another may succeed.
    Fail,
    /// No consumer can process the entry.
    Fatal,
}

struct Release {
    mode: Mode,
    ids: Vec<EntryId>,
    /// `RETRYCOUNT`, which overrides the mode.
    count: Option<u32>,
    /// `FORCE`: also release entries that are not pending.
    force: bool,
}

impl Release {
    fn parse(call: &Call<'_, '_>) -> Result<Release, Vec<u8>> {
        let modes = [
            ("SILENT", Mode::Silent),
            ("FAIL", Mode::Fail),
            ("FATAL", Mode::Fatal),
        ];
        let found = modes.into_iter().find(|(name, _)| call.arg_is(3, name));
        let (_, mode) = found.ok_or("ERR mode must be SILENT, FAIL, or FATAL")?;
        let mut id_indexes = None;
        let mut count = None;
        let mut force = false;
        let mut index = 4;
        while index < call.args.len() {
            let has_value = index + 1 < call.args.len();
            let value = || number::parse_i64(call.args.get(index + 1));
            if has_value && call.arg_is(index, "IDS") {
                let len = value().filter(|len| *len > 0);
                let end = index + 2 + len.ok_or("ERR numids must be a positive integer")? as usize;
                if end > call.args.len() {
                    return Err("ERR number of IDs doesn't match numids".into());
                }
                id_indexes = Some(index + 2..end);
                index = end;
            } else if has_value && call.arg_is(index, "RETRYCOUNT") {
                let number = u64::try_from(value().ok_or(errors::NOT_INTEGER)?)
                    .map_err(|_| "ERR Invalid RETRYCOUNT value, must be >= 0")?;
                count = Some(u32::try_from(number).unwrap_or(u32::MAX));
                index += 2;
            } else if call.arg_is(index, "FORCE") {
                force = true;
                index += 1;
            } else {
                let option = call.args.get(index);
                return Err([b"ERR Unrecognized XNACK option '", option, b"'"].concat());
            }
        }
        let ids = id_indexes
            .ok_or("ERR syntax error, expected IDS keyword")?
            .map(|index| EntryId::parse(call.args.get(index), 0))
            .collect::<Option<_>>()
            .ok_or(INVALID_ID)?;
        Ok(Release {
            mode,
            ids,
            count,
            force,
        })
    }

    fn count_after(&self, before: u32) -> u32 {
        self.count.unwrap_or(match self.mode {
            Mode::Fatal => u32::MAX,
            // A saturated count has no predecessor.
            Mode::Silent if before < u32::MAX => before.saturating_sub(1),
            Mode::Silent | Mode::Fail => before,
        })
    }
}

/// `XNACK key group SILENT | FAIL | FATAL IDS count id... [RETRYCOUNT count] [FORCE]`
pub(crate) fn xnack(shard: &mut Shard, call: &mut Call<'_, '_>) {
    let Some(found) = find_group(shard, call) else {
        return;
    };
    let release = match Release::parse(call) {
        Ok(release) => release,
        Err(error) => return call.reply.error_bytes(&error),
    };
    let name = call.args.get(2);
    let mut released = 0;
    let mut counts = BTreeMap::new();
    let mut has_deleted_entry = false;
    shard.edit_stream(call.db, &call.key, found, |stream| {
        stream.edit_group(name, |group, reading| {
            for &id in &release.ids {
                let exists = reading.entries.get(id).is_some();
                let before = match group.pending(id) {
                    Some(pending) => pending.count,
                    None if release.force && exists => 0,
                    None => continue,
                };
                let holder = group.find(NO_OWNER);
                let pending = Pending {
                    consumer: holder.unwrap_or_else(|| group.add(NO_OWNER, 0)),
                    count: release.count_after(before),
                    at_ms: 0,
                };
                group.give(id, pending);
                counts.insert(id, pending.deliveries());
                has_deleted_entry |= !exists;
                released += 1;
            }
        })
    });
    call.reply.integer(released);
    if released == 0 {
        return;
    }
    shard.note_stream_metadata_change(call.db, &call.key, found, call.now);
    // `XCLAIM` would drop a deleted entry from the pending list, so replicas get the whole stream.
    if !has_deleted_entry {
        propagate(shard, call.key.bytes, name, &counts);
    }
}

/// Records one `XCLAIM` for each delivery count.
fn propagate(shard: &mut Shard, key: &[u8], group: &[u8], counts: &BTreeMap<EntryId, i64>) {
    let mut by_count = BTreeMap::new();
    for (id, count) in counts {
        let (_, ids) = by_count
            .entry(*count)
            .or_insert_with(|| (Digits::of_i64(*count), Vec::new()));
        ids.push(id.text());
    }
    let mut commands = Vec::new();
    for (count, ids) in by_count.values() {
        let mut command: Vec<&[u8]> = vec![b"XCLAIM", key, group, NO_OWNER, b"0"];
        command.extend(ids.iter().map(|id| id.as_bytes()));
        command.extend([&b"TIME"[..], b"0", b"RETRYCOUNT", count.as_bytes()]);
        command.extend([&b"FORCE"[..], b"JUSTID"]);
        commands.push(command);
    }
    shard.propagate_as(&commands.iter().map(Vec::as_slice).collect::<Vec<_>>());
}
