//! What a sink exchanges with the server: its cursor, and the pages that make up a reply.

use super::copy::CopyCursor;
use super::{PARTITIONS, Position, Sink};
use crate::key::PartitionId;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use wire::Reply;

pub const SINK_ROLLED_BACK: &str = "this data lacks writes that the sink has read, and would \
    overwrite newer rows; to continue from the rows, run `connect load --replace` and `connect \
    sink --drop`";
const READ_THROUGH_ROLLED_BACK: &str = "this data lacks writes that the sink has read, and would \
    overwrite newer rows; to continue from the rows, run `connect sink --read-through --reset \
    --discard-keys`";
const TABLE_BEHIND: &str = "ERR this table lacks rows that the sink has written, so evicted keys \
    would be old or absent; check the URL and --table, or accept that with `connect sink \
    --read-through --reset --take-over`";

/// A cursor is encoded as the sink's ID and two numbers per partition, all little-endian.
const CURSOR_BYTES: usize = (1 + 2 * PARTITIONS) * size_of::<u64>();

/// A sink's place in the whole namespace.
pub struct SinkCursor {
    sink: u64,
    reads_through: bool,
    /// By partition.
    positions: Vec<Position>,
}

/// One shard's part of a reply.
#[derive(Default, Archive, Serialize, Deserialize)]
pub struct SinkPage {
    /// The partitions that the shard serves, and how many of them have nothing more.
    pub(super) served: u16,
    pub(super) complete: u16,
    /// The partitions whose keys were all deleted before the entries.
    pub(super) flushed: Vec<u16>,
    /// Prefixes whose rows in a partition must be deleted before the entries.
    pub(super) erased: Vec<(Vec<u8>, u16)>,
    /// The partitions that start a new copy because the table has lost commits.
    pub(super) rewound: Vec<u16>,
    pub(super) count: u32,
    /// That many RESP2 arrays.
    pub(super) entries: Vec<u8>,
    /// Each served partition with its next sequence and copy cursor.
    positions: Vec<(u16, u64, u64)>,
    /// Whether the cursor shows that a partition has [gone back in time](super::history).
    pub(super) is_rolled_back: bool,
    /// Whether it shows that a read-through sink's table is another one, or has lost commits.
    pub(super) is_table_behind: bool,
    /// Why the copy cannot continue.
    pub(super) error: Option<String>,
}

impl SinkPage {
    pub(super) fn push_position(&mut self, partition: PartitionId, position: Position) {
        self.positions
            .push((partition.0, position.sequence, position.copy.0));
    }
}

impl SinkCursor {
    /// `None` if it is malformed. An empty cursor, or that of another sink, starts from the
    /// beginning. For a read-through sink, that of a later sink also reveals a rollback.
    pub fn decode(bytes: &[u8], sink: &Sink) -> Option<SinkCursor> {
        if !bytes.is_empty() && bytes.len() != CURSOR_BYTES {
            return None;
        }
        let positions = if SinkCursor::issuer(bytes) == Some(sink.id) {
            let (numbers, _) = bytes[size_of::<u64>()..].as_chunks();
            let (pairs, _) = numbers.as_chunks();
            let position = |&[sequence, copy]: &[[u8; 8]; 2]| Position {
                sequence: u64::from_le_bytes(sequence),
                copy: CopyCursor(u64::from_le_bytes(copy)),
            };
            pairs.iter().map(position).collect()
        } else if sink.read_through.is_some() && SinkCursor::issuer(bytes) > Some(sink.id) {
            // An ID is a creation time. A later sink has written the table, so the keys in memory
            // may be older than their rows.
            let ahead_of_all_data = Position {
                sequence: u64::MAX,
                ..Position::default()
            };
            vec![ahead_of_all_data; PARTITIONS]
        } else {
            vec![Position::default(); PARTITIONS]
        };
        Some(SinkCursor {
            sink: sink.id,
            reads_through: sink.read_through.is_some(),
            positions,
        })
    }

    /// The error of a sink whose cursor is ahead of the data, with the steps for its kind.
    pub fn why_rolled_back(reads_through: bool) -> &'static str {
        if reads_through {
            READ_THROUGH_ROLLED_BACK
        } else {
            SINK_ROLLED_BACK
        }
    }

    /// The ID of the sink that issued a cursor.
    pub fn issuer(bytes: &[u8]) -> Option<u64> {
        bytes.first_chunk().copied().map(u64::from_le_bytes)
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(CURSOR_BYTES);
        bytes.extend(self.sink.to_le_bytes());
        for position in &self.positions {
            bytes.extend(position.sequence.to_le_bytes());
            bytes.extend(position.copy.0.to_le_bytes());
        }
        bytes
    }

    /// Writes the reply to `SINK READ`: the next cursor, the time, the served and complete
    /// partitions, the flushed ones, and the entries. A read-through sink also gets the erased
    /// prefixes, each with its partitions. Any other gets a null and the rewound partitions, if
    /// there are any.
    pub fn reply(mut self, pages: &[SinkPage], now: u64, reply: &mut Reply<'_>) {
        if pages.iter().any(|page| page.is_rolled_back) {
            let cause = SinkCursor::why_rolled_back(self.reads_through);
            return reply.error(&format!("SUSPENDED {cause}"));
        }
        if pages.iter().any(|page| page.is_table_behind) {
            return reply.error(TABLE_BEHIND);
        }
        if let Some(error) = pages.iter().find_map(|page| page.error.as_ref()) {
            return reply.error(&format!("ERR {error}"));
        }
        pages.iter().for_each(|page| self.advance(page));
        let has_rewound = pages.iter().any(|page| !page.rewound.is_empty());
        reply.array(6 + usize::from(self.reads_through) + 2 * usize::from(has_rewound));
        reply.bulk(&self.encode());
        reply.integer(now as i64);
        reply.integer(pages.iter().map(|page| i64::from(page.served)).sum());
        reply.integer(pages.iter().map(|page| i64::from(page.complete)).sum());
        write_partitions(pages.iter().flat_map(|page| &page.flushed), reply);
        reply.array(pages.iter().map(|page| page.count as usize).sum());
        pages.iter().for_each(|page| reply.raw(&page.entries));
        if self.reads_through {
            write_erasures(pages, reply);
        }
        if has_rewound {
            reply.null();
            write_partitions(pages.iter().flat_map(|page| &page.rewound), reply);
        }
    }

    pub(super) fn advance(&mut self, page: &SinkPage) {
        for &(partition, sequence, copy) in &page.positions {
            self.positions[usize::from(partition)] = Position {
                sequence,
                copy: CopyCursor(copy),
            };
        }
    }

    pub(crate) fn position(&self, partition: PartitionId) -> Position {
        self.positions[usize::from(partition.0)]
    }
}

fn write_partitions<'a>(partitions: impl Iterator<Item = &'a u16> + Clone, reply: &mut Reply<'_>) {
    reply.array(partitions.clone().count());
    partitions.for_each(|partition| reply.integer((*partition).into()));
}

fn write_erasures(pages: &[SinkPage], reply: &mut Reply<'_>) {
    let mut erased: BTreeMap<&[u8], Vec<u16>> = BTreeMap::new();
    for (prefix, partition) in pages.iter().flat_map(|page| &page.erased) {
        erased.entry(prefix).or_default().push(*partition);
    }
    reply.array(erased.len());
    for (prefix, partitions) in erased {
        reply.array(1 + partitions.len());
        reply.bulk(prefix);
        for partition in partitions {
            reply.integer(partition.into());
        }
    }
}
