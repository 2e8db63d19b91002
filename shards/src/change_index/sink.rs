//! Reads changes for a sink. The sink stores its cursor with what it has written, and acknowledges
//! by passing it back.

use super::history::{NO_HISTORY, Verdict};
use super::partition::{COLLECTED_MAX, Partition, Progress};
use super::{PARTITIONS, Position, Sink, partitions_from};
use crate::command::{Call, Handler, find};
use crate::key::{Db, Key, PartitionId};
use crate::shard::Shard;
use rkyv::{Archive, Deserialize, Serialize};
use wire::{Args, Proto, Reply, Span};

/// One shard's work for a reply, in bytes. A single value may exceed it.
const REPLY_BYTES: usize = if cfg!(test) { 1024 } else { 512 << 10 };

pub const SINK_ROLLED_BACK: &str = "this data lacks writes that the sink has read, and would \
    overwrite newer rows; to continue from the rows, run `connect load --replace` and `connect \
    sink --drop`";

/// A sink's ID, and its position in every partition.
pub struct SinkCursor(Vec<u64>);

/// One shard's part of a reply.
#[derive(Default, Archive, Serialize, Deserialize)]
pub struct SinkPage {
    /// The partitions that the shard serves, and how many of them have nothing more.
    served: u16,
    complete: u16,
    /// The partitions whose keys were all deleted before the entries.
    pub(super) flushed: Vec<u16>,
    count: u32,
    /// That many RESP2 arrays.
    pub(super) entries: Vec<u8>,
    positions: Vec<(u16, u64, u64)>,
    /// Whether the cursor shows that a partition has [gone back in time](super::history).
    pub(super) is_rolled_back: bool,
}

impl SinkCursor {
    /// `None` if it is malformed. An empty cursor, or that of another sink, starts from the
    /// beginning.
    pub fn decode(bytes: &[u8], sink: &Sink) -> Option<SinkCursor> {
        const WORDS: usize = 1 + 2 * PARTITIONS;
        if !bytes.is_empty() && bytes.len() != 8 * WORDS {
            return None;
        }
        let mut words: Vec<u64> = bytes
            .as_chunks()
            .0
            .iter()
            .copied()
            .map(u64::from_le_bytes)
            .collect();
        if words.first() != Some(&sink.id) {
            words = vec![0; WORDS];
            words[0] = sink.id;
        }
        Some(SinkCursor(words))
    }

    /// The ID of the sink that issued a cursor.
    pub fn issuer(bytes: &[u8]) -> Option<u64> {
        bytes.first_chunk().copied().map(u64::from_le_bytes)
    }

    pub fn encode(&self) -> Vec<u8> {
        self.0.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    /// Writes the reply to `SINK READ`: the next cursor, the time, the served and complete
    /// partitions, the flushed ones, and the entries.
    pub fn reply(mut self, pages: &[SinkPage], now: u64, reply: &mut Reply<'_>) {
        if pages.iter().any(|page| page.is_rolled_back) {
            return reply.error(&format!("SUSPENDED {SINK_ROLLED_BACK}"));
        }
        pages.iter().for_each(|page| self.advance(page));
        reply.array(6);
        reply.bulk(&self.encode());
        reply.integer(now as i64);
        reply.integer(pages.iter().map(|page| i64::from(page.served)).sum());
        reply.integer(pages.iter().map(|page| i64::from(page.complete)).sum());
        reply.array(pages.iter().map(|page| page.flushed.len()).sum());
        pages
            .iter()
            .flat_map(|page| &page.flushed)
            .for_each(|partition| reply.integer((*partition).into()));
        reply.array(pages.iter().map(|page| page.count as usize).sum());
        pages.iter().for_each(|page| reply.raw(&page.entries));
    }

    pub(super) fn advance(&mut self, page: &SinkPage) {
        for &(partition, sequence, copy) in &page.positions {
            self.0[1 + 2 * usize::from(partition)..][..2].copy_from_slice(&[sequence, copy]);
        }
    }

    fn position(&self, partition: PartitionId) -> Position {
        let words = &self.0[1 + 2 * usize::from(partition.0)..];
        Position {
            sequence: words[0],
            copy: words[1],
        }
    }
}

#[doc(hidden)]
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
        let sink = definition
            .sinks
            .iter()
            .find(|sink| cursor.starts_with(&sink.id.to_le_bytes()))?;
        let (cursor, mut page, mut cost) =
            (SinkCursor::decode(cursor, sink)?, SinkPage::default(), 0);
        self.without_access(|shard| {
            for id in partitions_from(now as usize % PARTITIONS).filter(|id| is_served(*id)) {
                shard.with_index(db, id, now, |partition| {
                    partition.read_sink(sink, cursor.position(id), &mut page, &mut cost)
                });
            }
        });
        Some(page)
    }

    /// Reads keys without affecting the statistics or the order of eviction.
    pub(super) fn without_access(&mut self, read: impl FnOnce(&mut Shard)) {
        let counts = self.pause_lookup_counts();
        self.set_no_touch(true);
        read(self);
        self.set_no_touch(false);
        self.resume_lookup_counts(counts);
    }
}

impl Partition<'_> {
    fn read_sink(&mut self, sink: &Sink, given: Position, page: &mut SinkPage, cost: &mut usize) {
        self.store_definition();
        // A partition that has lost its whole index has no older values of the sink's rows, so it
        // starts a new copy.
        let acknowledged = if self.ceiling(sink.id) == NO_HISTORY {
            0
        } else {
            given.sequence
        };
        if self.verify(sink.id, acknowledged) == Verdict::RolledBack {
            page.is_rolled_back = true;
            self.note_event();
            return;
        }
        let (known, flushed_at, mut to) = (
            self.progress(sink.id).acknowledged,
            self.state.flushed_at,
            self.resume(given),
        );
        if !(known.sequence.max(1)..=self.state.clock).contains(&given.sequence) {
            // The sink is new, or one side has lost data.
            to = Position {
                sequence: known.sequence.max(1),
                copy: 0,
            };
        } else if given != known {
            self.set_progress(
                sink.id,
                Progress {
                    acknowledged: given,
                    stable: given.sequence,
                    ..Progress::default()
                },
            );
            self.collect(COLLECTED_MAX);
            self.collect_saved(COLLECTED_MAX);
            self.note_event();
        }
        page.served += 1;
        // A page's flushes precede its entries, so what was saved before a flush needs an earlier
        // page.
        if self.read_saved(sink, &mut to, page, *cost) {
            return page.positions.push((self.id.0, to.sequence, to.copy));
        }
        to.sequence = to.sequence.max(flushed_at);
        if (1..flushed_at).contains(&given.sequence) {
            to.copy = 0;
            page.flushed.push(self.id.0);
        }
        let has_later_saved = self.saved_after(to.sequence).next().is_some();
        if !has_later_saved {
            self.read_keys(sink, &mut to, page, cost);
        }
        page.positions.push((self.id.0, to.sequence, to.copy));
    }

    /// Reads the changes, and then continues the copy.
    fn read_keys(&mut self, sink: &Sink, to: &mut Position, page: &mut SinkPage, cost: &mut usize) {
        loop {
            let change = self.changes_after(to.sequence).next();
            let is_complete = change.is_none() && to.is_copied();
            if is_complete || *cost + page.entries.len() >= REPLY_BYTES {
                page.complete += u16::from(is_complete);
                break;
            }
            to.sequence = change.map_or(to.sequence, |(change, _)| change.sequence);
            let keys = change.map_or_else(|| self.copy_next(to), |(_, key)| vec![key.into()]);
            *cost += 16 * (1 + keys.len());
            for key in keys.iter().filter(|key| key.starts_with(&sink.prefix)) {
                let key = self.shard.key(key);
                *cost += self.read_cost(&key);
                page.count += 1;
                self.write_entry(key, Reply::new(&mut page.entries, Proto::Resp2));
            }
        }
    }

    /// Returns whether the sink had saved entries left to read.
    fn read_saved(&self, sink: &Sink, to: &mut Position, page: &mut SinkPage, cost: usize) -> bool {
        let mut has_any = false;
        // Entries can also follow the last flush, if a later one has failed. The sink must learn of
        // the flush before it passes it.
        let flushed_at = self.state.flushed_at;
        let end = if to.sequence < flushed_at {
            flushed_at
        } else {
            u64::MAX
        };
        for saved in self
            .saved_after(to.sequence)
            .take_while(|saved| saved.sequence < end)
        {
            if saved.is_for(sink) {
                has_any = true;
                if cost + page.entries.len() >= REPLY_BYTES {
                    break;
                }
                page.count += 1;
                self.write_saved(&saved, &mut page.entries);
            }
            to.sequence = saved.sequence;
        }
        has_any
    }

    /// Writes `[key]` for a deleted key, and otherwise
    /// `[key, type, expiry time, is DUMP payload, value]`. If that time is the last field's, the
    /// key's own follows.
    pub(super) fn write_entry(&mut self, key: Key<'_>, mut reply: Reply<'_>) {
        let (db, now) = (self.db, self.now);
        let found = self
            .shard
            .peek_metadata(db, &key, now)
            .zip(self.shard.type_name(db, &key, now));
        let own_expiry = found
            .as_ref()
            .filter(|(found, _)| found.ends_at != found.deadline)
            .map(|(found, _)| found.deadline);
        reply.array(if found.is_some() {
            5 + usize::from(own_expiry.is_some())
        } else {
            1
        });
        reply.bulk(key.bytes);
        let Some((found, type_name)) = found else {
            return;
        };
        let readable: Option<(&str, &[&str])> = match type_name {
            "string" => Some(("GET", &[])),
            "hash" if !found.is_timed => Some(("HGETALL", &[])),
            "list" => Some(("LRANGE", &["0", "-1"])),
            "set" => Some(("SMEMBERS", &[])),
            "zset" => Some(("ZRANGE", &["0", "-1", "WITHSCORES"])),
            "ReJSON-RL" => Some(("JSON.GET", &[])),
            _ => None,
        };
        reply.bulk(type_name.as_bytes());
        reply.integer(found.ends_at.map_or(0, |at| at.0 as i64));
        reply.integer(readable.is_none().into());
        let ((name, options), mut bytes, mut spans) =
            (readable.unwrap_or(("DUMP", &[])), Vec::new(), Vec::new());
        for arg in [name.as_bytes(), key.bytes]
            .into_iter()
            .chain(options.iter().map(|option| option.as_bytes()))
        {
            spans.push(Span {
                start: bytes.len() as u32,
                len: arg.len() as u32,
            });
            bytes.extend_from_slice(arg);
        }
        let Some(Handler::Shard(handler)) =
            find(name.as_bytes()).map(|(_, command)| command.handler)
        else {
            unreachable!("{name} reads a key")
        };
        let mut call = Call {
            args: Args::new(&bytes, &spans),
            key,
            db,
            now,
            reply,
        };
        handler(self.shard, &mut call);
        if let Some(deadline) = own_expiry {
            call.reply.integer(deadline.map_or(0, |at| at.0 as i64));
        }
    }
}
