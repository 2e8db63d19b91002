//! Incremental RDB encoding of a large stream.
//!
//! The format lists a group's pending entries before its consumers, so consumers are buffered, at
//! 16 bytes per pending entry.

use super::{BackLength, Nodes, encode_id, raw};
use crate::collection::stream::producers::Producers;
use crate::collection::stream::{EntryId, Group, NodeLimits, Stream, StreamRest};
use crate::rdb::chunks::Chunks;
use crate::rdb::{Dialect, encode_length};

/// The encoder's state between parts.
#[derive(Debug, Default)]
pub(in crate::rdb) struct Parts {
    /// Whether the node count has been written.
    has_begun: bool,
    /// Whether all entries and the metadata after them have been written.
    has_entries: bool,
    len: usize,
    first: EntryId,
    group: Option<Open>,
    /// Whether the RDB type has producers and active times.
    is_whole: bool,
    /// The encoded producers. The first part has them, but the format has them last.
    producers: Vec<u8>,
}

/// An incomplete consumer group.
#[derive(Debug, Default)]
struct Open {
    /// Consumers that are complete.
    consumers: Chunks,
    consumers_len: usize,
    last: Option<Consumer>,
}

/// The latest consumer, which may continue in the next part.
#[derive(Debug)]
struct Consumer {
    name: Box<[u8]>,
    /// The seen time, and the active time if the RDB type has it.
    times_ms: Vec<u64>,
    len: usize,
    pending: Chunks,
}

impl Parts {
    pub(in crate::rdb) fn new(dialect: Dialect) -> Parts {
        Parts {
            is_whole: super::format_of(dialect).0 == super::TYPE_WITH_PRODUCERS,
            ..Parts::default()
        }
    }

    /// Appends one packed part. `rest` describes the parts still to come, and `text` encodes
    /// strings.
    pub(in crate::rdb) fn add(
        &mut self,
        packed: &[u8],
        rest: StreamRest,
        back: BackLength,
        text: fn(&[u8], &mut Vec<u8>),
        out: &mut Chunks,
    ) {
        let part =
            Stream::unpack(packed, NodeLimits::default()).expect("the part was validated earlier");
        let has_entries = part.entries().len() > 0;
        if !std::mem::replace(&mut self.has_begun, true) {
            encode_length(rest.nodes as usize + usize::from(has_entries), out.end());
            self.first = part
                .entries()
                .first()
                .map_or(EntryId::MIN, |entry| entry.id);
            if self.is_whole {
                let none = Producers::default();
                super::encode_producers(part.producers().unwrap_or(&none), &mut self.producers);
            }
        }
        if has_entries {
            self.len += part.entries().len();
            let mut node = Nodes::new(back, text);
            part.entries().for_each(|entry| node.add(entry));
            let (_, encoded) = node.finish();
            out.end().extend_from_slice(&encoded);
        }
        if rest.nodes == 0 && !std::mem::replace(&mut self.has_entries, true) {
            let out = out.end();
            encode_length(self.len, out);
            [part.last(), self.first, part.last_removed()]
                .iter()
                .for_each(|id| encode_id(*id, out));
            encode_length(part.added() as usize, out);
            encode_length(rest.groups as usize + part.groups().len(), out);
        }
        for (name, group) in part.groups() {
            self.add_group(name, group, rest, text, out);
        }
        if rest.is_over() {
            out.end().append(&mut self.producers);
        }
    }

    fn add_group(
        &mut self,
        name: &[u8],
        group: &Group,
        rest: StreamRest,
        text: fn(&[u8], &mut Vec<u8>),
        out: &mut Chunks,
    ) {
        let open = self.group.get_or_insert_with(|| {
            let out = out.end();
            super::encode_group_head(name, group, text, out);
            encode_length(group.pending_len() + rest.pending as usize, out);
            Open::default()
        });
        for (id, consumer) in group.consumers() {
            let has_begun = open
                .last
                .as_ref()
                .is_some_and(|last| *last.name == *consumer.name());
            if !has_begun {
                open.close_consumer(text);
                let times = [consumer.seen_ms, consumer.active_ms.unwrap_or(u64::MAX)];
                let last = Consumer {
                    name: consumer.name().into(),
                    times_ms: times[..=usize::from(self.is_whole)].to_vec(),
                    len: 0,
                    pending: Chunks::default(),
                };
                open.last = Some(last);
            }
            let last = open.last.as_mut().expect("the consumer was just set");
            for entry in consumer.pending_from(EntryId::MIN) {
                let pending = group
                    .pending(entry)
                    .filter(|pending| pending.consumer == id)
                    .expect("a consumer's entries are in the group's pending list");
                super::encode_pending(entry, pending, out.end());
                last.pending.end().extend_from_slice(&raw(entry));
                last.len += 1;
            }
        }
        if rest.consumers + rest.pending == 0 {
            open.close_consumer(text);
            encode_length(open.consumers_len, out.end());
            out.append(std::mem::take(&mut open.consumers));
            self.group = None;
        }
    }
}

impl Open {
    fn close_consumer(&mut self, text: fn(&[u8], &mut Vec<u8>)) {
        let Some(consumer) = self.last.take() else {
            return;
        };
        super::encode_consumer_head(
            &consumer.name,
            &consumer.times_ms,
            consumer.len,
            text,
            self.consumers.end(),
        );
        self.consumers.append(consumer.pending);
        self.consumers_len += 1;
    }
}
