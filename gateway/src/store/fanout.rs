//! Distributes one sequence of changes to many watchers, without I/O.
//!
//! Watchers have cursors, not queues. Recent events sit in one shared buffer, and a watcher that
//! falls behind it must read the server's history instead. Invariant: a cursor only moves past a
//! revision that its watcher has read or that has no key in its range.

use super::KeyRange;
use super::pb::Event;
use crate::pool::PoolError;
use prost::Message;
use std::collections::{HashMap, VecDeque};
use tokio::sync::mpsc::UnboundedSender;

/// Unread events retained in addition to the latest batch.
const BUFFER_BYTES_MAX: usize = 1024 * 1024;

/// The buffer and the cursors of one feed.
#[derive(Default)]
pub(super) struct Fanout {
    /// `events` has every change in the revisions `start..end`.
    start: i64,
    end: i64,
    events: VecDeque<Event>,
    bytes: usize,
    cursors: HashMap<u64, Cursor>,
    last_handle: u64,
    error: Option<PoolError>,
}

struct Cursor {
    range: KeyRange,
    /// The first revision that has not been delivered.
    next: i64,
    /// `id` is sent to `ready` when there is something to read, at most once between reads.
    id: i64,
    ready: UnboundedSender<i64>,
    is_notified: bool,
}

impl Cursor {
    fn notify(&mut self) {
        if !std::mem::replace(&mut self.is_notified, true) {
            let _ = self.ready.send(self.id);
        }
    }
}

/// What the buffer has for a cursor.
pub(super) enum Buffered {
    /// The matching events before revision `end`.
    Events { events: Vec<Event>, end: i64 },
    /// The cursor is behind the buffer.
    Evicted,
    /// The cursor is at or past the end of the buffer.
    Nothing,
}

impl Fanout {
    pub(super) fn new(from: i64) -> Fanout {
        Fanout {
            start: from,
            end: from,
            ..Fanout::default()
        }
    }

    /// Adds a cursor and returns its handle.
    pub(super) fn subscribe(
        &mut self,
        range: KeyRange,
        from: i64,
        id: i64,
        ready: UnboundedSender<i64>,
    ) -> u64 {
        self.last_handle += 1;
        self.cursors.insert(
            self.last_handle,
            Cursor {
                range,
                next: from,
                id,
                ready,
                is_notified: false,
            },
        );
        self.advance(self.last_handle, from);
        self.last_handle
    }

    pub(super) fn unsubscribe(&mut self, handle: u64) {
        self.cursors.remove(&handle);
    }

    /// Appends the changes before revision `end`, and notifies only the watchers that they concern.
    pub(super) fn publish(&mut self, events: Vec<Event>, end: i64) {
        let mut keys: Vec<&[u8]> = events.iter().map(Event::key).collect();
        keys.sort_unstable();
        let mut oldest_unread = end;
        for cursor in self.cursors.values_mut().filter(|cursor| cursor.next < end) {
            let candidate = keys.get(keys.partition_point(|key| **key < *cursor.range.key));
            if cursor.next < self.end || candidate.is_some_and(|key| cursor.range.contains(key)) {
                oldest_unread = oldest_unread.min(cursor.next);
                cursor.notify();
            } else {
                cursor.next = end;
            }
        }
        while let Some(event) = self
            .events
            .front()
            .filter(|event| event.revision() < oldest_unread || self.bytes > BUFFER_BYTES_MAX)
        {
            self.start = event.revision() + 1;
            self.bytes -= footprint(event);
            self.events.pop_front();
        }
        self.bytes += events.iter().map(footprint).sum::<usize>();
        self.events.extend(events);
        self.end = end;
    }

    /// Continues at revision `from` after a gap. Watchers before it turn to the server's history.
    pub(super) fn skip_to(&mut self, from: i64) {
        self.events.clear();
        self.start = from;
        self.end = from;
        self.bytes = 0;
        self.cursors.values_mut().for_each(Cursor::notify);
    }

    /// Ends every watch with `error`.
    pub(super) fn fail(&mut self, error: PoolError) {
        self.error = Some(error);
        self.cursors.values_mut().for_each(Cursor::notify);
    }

    pub(super) fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    pub(super) fn position(&self, handle: u64) -> i64 {
        self.cursors[&handle].next
    }

    /// Returns the cursor's position and what follows it. The caller must then [`Fanout::advance`]
    /// the cursor.
    pub(super) fn read(&self, handle: u64) -> Result<(i64, Buffered), PoolError> {
        let Cursor { range, next, .. } = &self.cursors[&handle];
        let buffered = if let Some(error) = &self.error {
            return Err(error.clone());
        } else if *next < self.start {
            Buffered::Evicted
        } else if *next >= self.end {
            Buffered::Nothing
        } else {
            let unread = self.events.range(
                self.events
                    .partition_point(|event| event.revision() < *next)..,
            );
            Buffered::Events {
                events: unread
                    .filter(|event| range.contains(event.key()))
                    .cloned()
                    .collect(),
                end: self.end,
            }
        };
        Ok((*next, buffered))
    }

    /// Records that the revisions before `next` were delivered.
    pub(super) fn advance(&mut self, handle: u64, next: i64) {
        if let Some(cursor) = self.cursors.get_mut(&handle) {
            cursor.next = cursor.next.max(next);
            cursor.is_notified = false;
            if cursor.next < self.end || self.error.is_some() {
                cursor.notify();
            }
        }
    }
}

fn footprint(event: &Event) -> usize {
    size_of::<Event>() + event.encoded_len()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::pb::KeyValue;
    use bytes::Bytes;
    use tokio::sync::mpsc::unbounded_channel;

    #[test]
    fn watchers_of_any_speed_get_each_event_once_from_a_bounded_buffer() {
        const KEYS: [&str; 5] = ["a", "ab", "b", "c", "ca"];
        let value = Bytes::from(vec![0; 50_000]);
        let mut fanout = Fanout::new(1);
        let mut history = Vec::new();
        let mut evictions = 0;
        let mut watchers =
            [("a", 1), ("", 3), ("c", 40), ("", 100), ("quiet", 1)].map(|(prefix, period)| {
                let (sender, ready) = unbounded_channel();
                (
                    prefix.as_bytes(),
                    period,
                    fanout.subscribe(KeyRange::prefix(prefix), 1, 0, sender),
                    ready,
                    Vec::new(),
                )
            });
        for revision in 1..=600 {
            let batch = [revision % 5, (revision + 1 + revision % 3) % 5].map(|key| {
                let entry = KeyValue {
                    key: KEYS[key as usize].into(),
                    mod_revision: revision,
                    value: value.clone(),
                    ..KeyValue::default()
                };
                Event {
                    kv: Some(entry),
                    ..Event::default()
                }
            });
            history.extend(batch.clone());
            fanout.publish(batch.to_vec(), revision + 1);
            assert!(fanout.bytes <= BUFFER_BYTES_MAX + 3 * value.len());
            for (prefix, period, handle, ready, received) in &mut watchers {
                assert!(ready.len() <= usize::from(*prefix != b"quiet"));
                if revision % *period == 0 && ready.try_recv().is_ok() {
                    match fanout.read(*handle).unwrap() {
                        (_, Buffered::Events { events, .. }) => received.extend(events),
                        (from, _) => {
                            evictions += 1;
                            received.extend(
                                history
                                    .iter()
                                    .filter(|event| {
                                        event.revision() >= from && event.key().starts_with(prefix)
                                    })
                                    .cloned(),
                            );
                        }
                    }
                    fanout.advance(*handle, revision + 1);
                }
            }
        }
        assert_eq!(evictions, 600 / 40 + 600 / 100);
        for (prefix, _, handle, _, received) in watchers {
            assert!(
                history
                    .iter()
                    .filter(|event| event.key().starts_with(prefix))
                    .eq(&received)
            );
            assert_eq!(fanout.position(handle), 601);
        }
    }
}
