//! The messages that a stream's producers have added recently, by which `XADD ... IDMP` recognizes
//! a retry.
//!
//! A producer names each message with an idempotent ID. The time of a message is that of its entry
//! ID, so the state after a series of commands is the same on every server.

use super::id::EntryId;
use crate::collection::undo::UndoLog;
use crate::number::Digits;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

/// The memory of a message in the three B-trees, and of a producer, without their names.
const MESSAGE_BYTES: usize = 224;
const PRODUCER_BYTES: usize = 640;
/// The most old messages that a new one removes. More than one, so that a backlog shrinks.
const EXPIRED_PER_RECORD_MAX: usize = 16;

type Name = Arc<[u8]>;

/// How long, and for how many messages of each producer, retries are recognized.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// `IDMP-DURATION`
    pub seconds: u64,
    /// `IDMP-MAXSIZE`
    pub len: u64,
}

impl Window {
    /// The valid durations.
    pub const SECONDS: RangeInclusive<u64> = 1..=86_400;
    /// The valid sizes.
    pub const LEN: RangeInclusive<u64> = 1..=10_000;

    pub(crate) fn is_valid(self) -> bool {
        Window::SECONDS.contains(&self.seconds) && Window::LEN.contains(&self.len)
    }

    fn has_passed(self, entry: EntryId, now: u64) -> bool {
        entry.ms.saturating_add(self.seconds * 1000) <= now
    }
}

impl Default for Window {
    /// As in Redis.
    fn default() -> Window {
        Window {
            seconds: 100,
            len: 100,
        }
    }
}

/// The `XCFGSET` that sets a window. It names both values, so that its effect does not depend on
/// the settings of the server that runs it.
pub(crate) struct WindowCommand {
    seconds: Digits,
    len: Digits,
}

impl WindowCommand {
    pub(crate) fn of(window: Window) -> WindowCommand {
        WindowCommand {
            seconds: Digits::of_u64(window.seconds),
            len: Digits::of_u64(window.len),
        }
    }

    pub(crate) fn args<'a>(&'a self, key: &'a [u8]) -> [&'a [u8]; 6] {
        [
            b"XCFGSET",
            key,
            b"IDMP-DURATION",
            self.seconds.as_bytes(),
            b"IDMP-MAXSIZE",
            self.len.as_bytes(),
        ]
    }
}

/// One producer's message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Message<'a> {
    pub(crate) producer: &'a [u8],
    pub(crate) name: &'a [u8],
}

/// The statistics of `XINFO STREAM`. They change without counting as a modification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counts {
    pub(crate) added: u64,
    pub(crate) duplicates: u64,
}

#[derive(Clone, Debug, Default)]
struct Producer {
    by_name: BTreeMap<Name, EntryId>,
    by_age: BTreeSet<(EntryId, Name)>,
}

/// The inverse of one change.
#[derive(Debug)]
pub(super) enum ProducerUndo {
    /// A producer's message, and the entry that it had.
    Message(Name, Name, Option<EntryId>),
    Counts(Counts),
}

/// All producers of a stream.
#[derive(Clone, Debug, Default)]
pub(crate) struct Producers {
    window: Window,
    pub(crate) counts: Counts,
    producers: BTreeMap<Name, Producer>,
    /// Every message, with its producer and its name.
    by_age: BTreeSet<(EntryId, Name, Name)>,
    bytes: usize,
}

/// Receives the inverse of each change.
type Log<'l> = &'l mut UndoLog<super::undo::Undo>;

impl Producers {
    pub(crate) fn new(window: Window, counts: Counts) -> Producers {
        assert!(window.is_valid());
        Producers {
            window,
            counts,
            ..Producers::default()
        }
    }

    pub(crate) fn window(&self) -> Window {
        self.window
    }

    /// Whether it makes any difference to a later command.
    pub(crate) fn has_effect(&self) -> bool {
        self.window != Window::default() || !self.by_age.is_empty()
    }

    pub(super) fn bytes(&self) -> usize {
        size_of::<Producers>() + self.bytes
    }

    /// The entry of a message, unless it is outside the window at `now`.
    pub(crate) fn entry_of(&self, message: Message<'_>, now: u64) -> Option<EntryId> {
        let producer = self.producers.get(message.producer)?;
        let entry = *producer.by_name.get(message.name)?;
        (!self.window.has_passed(entry, now)).then_some(entry)
    }

    /// The producers in order, each with its messages, oldest first.
    pub(crate) fn iter(
        &self,
    ) -> impl ExactSizeIterator<Item = (&[u8], impl ExactSizeIterator<Item = (&[u8], EntryId)>)>
    {
        self.producers.iter().map(|(name, producer)| {
            let messages = producer
                .by_age
                .iter()
                .map(|(entry, name)| (&**name, *entry));
            (&**name, messages)
        })
    }

    /// The numbers of producers and of messages in the window at `now`. O(n) in the producers, and
    /// in the messages outside the window.
    pub(crate) fn tracked(&self, now: u64) -> (usize, usize) {
        let has_passed = |entry: &EntryId| self.window.has_passed(*entry, now);
        let newest = self
            .producers
            .values()
            .filter_map(|each| each.by_age.last());
        let producers = newest.filter(|(entry, _)| !has_passed(entry)).count();
        let passed = self
            .by_age
            .iter()
            .take_while(|(entry, ..)| has_passed(entry));
        (producers, self.by_age.len() - passed.count())
    }

    /// Adds a message that was loaded. Returns `false` if the producer has one of that name.
    pub(crate) fn load(&mut self, message: Message<'_>, entry: EntryId) -> bool {
        self.set(message.producer.into(), message.name.into(), Some(entry))
            .is_none()
    }

    /// Adds a new message, and removes those that it pushes out of the window.
    pub(super) fn record(&mut self, message: Message<'_>, entry: EntryId, log: Log<'_>) {
        log.record(|| ProducerUndo::Counts(self.counts).into());
        self.counts.added = self.counts.added.saturating_add(1);
        let producer: Name = message.producer.into();
        self.change(producer.clone(), message.name.into(), Some(entry), log);
        let by_age = &self.producers[&producer].by_age;
        if by_age.len() as u64 > self.window.len
            && let Some((_, oldest)) = by_age.first().cloned()
        {
            self.change(producer, oldest, None, log);
        }
        for _ in 0..EXPIRED_PER_RECORD_MAX {
            match self.by_age.first().cloned() {
                Some((oldest, producer, name)) if self.window.has_passed(oldest, entry.ms) => {
                    self.change(producer, name, None, log);
                }
                _ => break,
            }
        }
    }

    pub(super) fn undo(&mut self, change: ProducerUndo) {
        match change {
            ProducerUndo::Message(producer, name, entry) => _ = self.set(producer, name, entry),
            ProducerUndo::Counts(counts) => self.counts = counts,
        }
    }

    fn change(&mut self, producer: Name, name: Name, entry: Option<EntryId>, log: Log<'_>) {
        let before = self.set(producer.clone(), name.clone(), entry);
        log.record(|| ProducerUndo::Message(producer, name, before).into());
    }

    /// Adds, replaces or removes a message. Returns the entry that it had.
    fn set(&mut self, producer: Name, name: Name, entry: Option<EntryId>) -> Option<EntryId> {
        let producer_bytes = PRODUCER_BYTES + producer.len();
        let message_bytes = MESSAGE_BYTES + producer.len() + name.len();
        let messages = self.producers.entry(producer.clone()).or_insert_with(|| {
            self.bytes += producer_bytes;
            Producer::default()
        });
        let before = messages.by_name.remove(&name);
        if let Some(before) = before {
            messages.by_age.remove(&(before, name.clone()));
            self.by_age
                .remove(&(before, producer.clone(), name.clone()));
            self.bytes -= message_bytes;
        }
        if let Some(entry) = entry {
            messages.by_name.insert(name.clone(), entry);
            messages.by_age.insert((entry, name.clone()));
            self.by_age.insert((entry, producer, name));
            self.bytes += message_bytes;
        } else if messages.by_name.is_empty() {
            self.producers.remove(&producer);
            self.bytes -= producer_bytes;
        }
        before
    }
}

#[cfg(test)]
mod tests {
    use super::super::Stream;
    use super::*;

    fn message<'a>(producer: &'a str, name: &'a str) -> Message<'a> {
        Message {
            producer: producer.as_bytes(),
            name: name.as_bytes(),
        }
    }

    #[test]
    fn departed_producers_leave_no_memory_behind() {
        let mut stream = Stream::default();
        let mut bytes_max = 0;
        for second in 1..10_000 {
            let entry = EntryId {
                ms: second * 1000,
                seq: 0,
            };
            stream.record_message(message(&format!("{second:05}"), "1"), entry);
            if second == 100 {
                bytes_max = stream.bytes();
            }
        }
        assert_eq!(stream.bytes(), bytes_max);
    }

    #[test]
    fn a_snapshot_and_a_rollback_see_the_earlier_messages() {
        let entry = |ms| EntryId { ms, seq: 0 };
        let packed = |stream: &Stream| stream.pack(super::super::ConsumerTimes::Included);
        let mut stream = Stream::default();
        stream.push(
            Default::default(),
            entry(1),
            [(&b"f"[..], &b"v"[..])].into_iter(),
        );
        stream.set_window(Window { seconds: 9, len: 1 });
        stream.record_message(message("p", "first"), entry(1));
        let before = packed(&stream);

        stream.begin_snapshot();
        stream.set_undo_active(true);
        stream.record_message(message("p", "second"), entry(2));
        stream.set_window(Window::default());
        stream.record_message(message("q", "third"), entry(3));
        let budget = crate::collection::snapshot_cursor::Budget { len: 9, bytes: 99 };
        assert_eq!(stream.emit_next(budget).unwrap().packed, before);
        stream.undo();
        assert_eq!(packed(&stream), before);
        let unpacked = Stream::unpack(&before, Default::default()).unwrap();
        assert_eq!(packed(&unpacked), before);
    }
}
