//! The tracking table: which clients cache this core's keys.
//!
//! An invalidation removes the key until it is read again. When the table is full, the oldest key
//! is evicted and invalidated.

use crate::pubsub::Name;
use base::hashing::{HashMap, HashSet};
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::ConnId;
use std::collections::{BTreeSet, VecDeque};
use std::sync::atomic::{AtomicUsize, Ordering};

/// A client with tracking enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TrackingClient {
    /// The connection's core.
    pub core: CoreId,
    /// The connection.
    pub conn: ConnId,
}

/// Keys of one core that a tracking client has read.
pub type KeysRead = (TrackingClient, Vec<Box<[u8]>>);

/// One core's tracking table.
#[derive(Debug, Default)]
pub(crate) struct TrackingTable {
    keys: HashMap<Name, TrackedKey>,
    /// Keys in insertion order, with their sequence numbers. Contains stale entries for removed or
    /// reinserted keys.
    order: VecDeque<(u64, Name)>,
    number_next: u64,
    /// The number of keys included in the server's total.
    counted: usize,
    /// The number of key-client pairs.
    readers: usize,
    /// The broadcast clients of all cores.
    broadcast_clients: Vec<BroadcastClient>,
    /// Pending requests whose keys are to be tracked when they run.
    marks: HashSet<(CoreId, ReplyHandle)>,
    /// Broadcast invalidations to send at the end of this iteration. Bounded by one iteration's
    /// writes.
    broadcasts: Broadcasts,
    /// A transaction's reads, to be tracked after the invalidations for its own writes.
    pub(super) late: Vec<KeysRead>,
    /// Clients of this core that track keys in any way.
    pub(super) clients: usize,
}

#[derive(Debug)]
struct TrackedKey {
    number: u64,
    /// Sorted.
    readers: Vec<TrackingClient>,
}

#[derive(Debug)]
struct BroadcastClient {
    client: TrackingClient,
    prefixes: Vec<Box<[u8]>>,
}

/// A change that matches one of a broadcast client's prefixes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PrefixMatch {
    pub(super) client: TrackingClient,
    prefix: usize,
    /// The client made the change itself.
    pub(super) is_own: bool,
}

/// Changed keys, grouped into broadcast invalidation messages.
#[derive(Debug, Default)]
pub(crate) struct Broadcasts(pub(super) Vec<(PrefixMatch, BTreeSet<Name>)>);

impl Broadcasts {
    pub(crate) fn add(&mut self, matched: PrefixMatch, key: &[u8]) {
        match self.0.iter_mut().find(|(known, _)| *known == matched) {
            Some((_, keys)) if keys.contains(key) => {}
            Some((_, keys)) => _ = keys.insert(key.into()),
            None => self.0.push((matched, [key.into()].into())),
        }
    }
}

impl BroadcastClient {
    /// A client's prefixes do not overlap, so at most one matches.
    fn matches(&self, key: &[u8], author: Option<TrackingClient>) -> Option<PrefixMatch> {
        let prefix = self
            .prefixes
            .iter()
            .position(|prefix| key.starts_with(prefix))?;
        Some(PrefixMatch {
            client: self.client,
            prefix,
            is_own: author == Some(self.client),
        })
    }
}

impl TrackingTable {
    /// Whether there are no tracking clients and no tracked keys.
    pub(crate) fn is_idle(&self) -> bool {
        self.clients == 0 && self.keys.is_empty() && self.broadcast_clients.is_empty()
    }

    /// The numbers of tracked keys and of key-client pairs.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.keys.len(), self.readers)
    }

    /// The broadcast clients of all cores.
    pub(super) fn broadcast_clients(&self) -> Vec<TrackingClient> {
        self.broadcast_clients
            .iter()
            .map(|entry| entry.client)
            .collect()
    }

    /// The number of distinct broadcast prefixes.
    pub(crate) fn prefix_count(&self) -> usize {
        self.broadcast_clients
            .iter()
            .flat_map(|client| &client.prefixes)
            .collect::<HashSet<_>>()
            .len()
    }

    /// Marks a pending request as a tracked read.
    pub(crate) fn mark(&mut self, from: CoreId, handle: ReplyHandle) {
        self.marks.insert((from, handle));
    }

    /// Whether any request that has yet to run is marked.
    #[inline]
    pub(crate) fn has_marks(&self) -> bool {
        !self.marks.is_empty()
    }

    /// Removes a request's mark and returns whether it had one. Call once, when it runs.
    #[inline]
    pub(crate) fn take_mark(&mut self, from: CoreId, handle: ReplyHandle) -> bool {
        !self.marks.is_empty() && self.marks.remove(&(from, handle))
    }

    /// Tracks a transaction's reads once its own writes have been invalidated.
    pub(crate) fn defer_reads(&mut self, reads: Option<KeysRead>) {
        self.late.extend(reads);
    }

    /// Whether any reads are deferred.
    #[inline]
    pub(crate) fn has_deferred_reads(&self) -> bool {
        !self.late.is_empty()
    }

    /// Whether this table has keys, or had some when it last updated the server's total.
    #[inline]
    pub(crate) fn needs_accounting(&self) -> bool {
        !self.keys.is_empty() || self.counted > 0
    }

    /// Records that a client has read this key.
    pub(super) fn remember(&mut self, key: &[u8], client: TrackingClient) {
        if let Some(tracked) = self.keys.get_mut(key) {
            if let Err(place) = tracked.readers.binary_search(&client) {
                tracked.readers.insert(place, client);
                self.readers += 1;
            }
            return;
        }
        let name = Name::from(key);
        self.number_next += 1;
        self.readers += 1;
        self.keys.insert(
            name.clone(),
            TrackedKey {
                number: self.number_next,
                readers: vec![client],
            },
        );
        self.order.push_back((self.number_next, name));
        if self.order.len() > 2 * self.keys.len() + 1024 {
            let keys = &self.keys;
            self.order.retain(|(number, name)| {
                keys.get(name)
                    .is_some_and(|tracked| tracked.number == *number)
            });
        }
    }

    /// Removes a key, and returns the clients to invalidate.
    pub(super) fn forget(&mut self, key: &[u8]) -> Option<(Name, Vec<TrackingClient>)> {
        let (name, tracked) = self.keys.remove_entry(key)?;
        self.readers -= tracked.readers.len();
        Some((name, tracked.readers))
    }

    /// The selected keys, oldest first. May include keys that are no longer tracked.
    pub(super) fn matching(&self, select: impl Fn(&[u8]) -> bool) -> Vec<Name> {
        self.order
            .iter()
            .filter(|(_, name)| select(name))
            .map(|(_, name)| name.clone())
            .collect()
    }

    /// Updates this table's part of the server's `total`, and deducts and returns the number of
    /// keys that the caller must evict. A table keeps half of an even share, so that a full server
    /// does not evict every new key of a core that has few.
    #[inline]
    pub(super) fn claim_excess(
        &mut self,
        total: &AtomicUsize,
        keys_max: usize,
        cores: usize,
    ) -> usize {
        let len = self.keys.len();
        if len != self.counted {
            total.fetch_add(len.wrapping_sub(self.counted), Ordering::Relaxed);
        }
        let mut excess = 0;
        if len > 0 && keys_max > 0 {
            let evictable = len.saturating_sub(keys_max / cores / 2);
            let mut seen = total.load(Ordering::Relaxed);
            loop {
                excess = seen.saturating_sub(keys_max).min(evictable);
                if excess == 0 {
                    break;
                }
                let Err(current) = total.compare_exchange(
                    seen,
                    seen - excess,
                    Ordering::Relaxed,
                    Ordering::Relaxed,
                ) else {
                    break;
                };
                seen = current;
            }
        }
        self.counted = len - excess;
        excess
    }

    /// Removes the oldest key of a non-empty table, and returns it with its clients.
    pub(super) fn evict_oldest(&mut self) -> (Name, Vec<TrackingClient>) {
        loop {
            let (number, name) = self.order.pop_front().expect("every key is in the order");
            if self
                .keys
                .get(&name)
                .is_some_and(|tracked| tracked.number == number)
            {
                return self.forget(&name).expect("the key is tracked");
            }
        }
    }

    /// Removes all tracked keys.
    pub(super) fn clear(&mut self) {
        self.keys = HashMap::default();
        self.order = VecDeque::new();
        self.readers = 0;
    }

    /// Adds to a client's broadcast prefixes. The earlier ones keep their positions, to which
    /// pending matches refer.
    pub(super) fn listen(&mut self, client: TrackingClient, prefixes: &[Box<[u8]>]) {
        match self
            .broadcast_clients
            .iter_mut()
            .find(|entry| entry.client == client)
        {
            Some(entry) => entry.prefixes.extend_from_slice(prefixes),
            None => self.broadcast_clients.push(BroadcastClient {
                client,
                prefixes: prefixes.to_vec(),
            }),
        }
    }

    /// Unregisters a broadcast client.
    pub(super) fn remove_broadcast_client(&mut self, client: TrackingClient) {
        self.broadcast_clients
            .retain(|entry| entry.client != client);
    }

    /// Adds a key that `author` changed to the pending broadcast invalidations.
    pub(super) fn match_prefixes(&mut self, key: &[u8], author: Option<TrackingClient>) {
        self.broadcast_clients
            .iter()
            .filter_map(|client| client.matches(key, author))
            .for_each(|hit| self.broadcasts.add(hit, key));
    }

    /// The broadcast invalidations that such a key belongs in.
    pub(super) fn prefix_matches(
        &self,
        key: &[u8],
        author: Option<TrackingClient>,
    ) -> impl Iterator<Item = PrefixMatch> {
        self.broadcast_clients
            .iter()
            .filter_map(move |client| client.matches(key, author))
    }

    /// Whether broadcast invalidations are pending.
    pub(crate) fn has_pending_broadcasts(&self) -> bool {
        !self.broadcasts.0.is_empty()
    }

    /// Takes the pending broadcast invalidations.
    pub(super) fn take_broadcasts(&mut self) -> Broadcasts {
        std::mem::take(&mut self.broadcasts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(index: u32) -> TrackingClient {
        TrackingClient {
            core: CoreId(0),
            conn: ConnId {
                index,
                generation: 0,
            },
        }
    }

    #[test]
    fn each_reader_is_invalidated_once() {
        let mut table = TrackingTable::default();
        for index in [3, 1, 2, 1, 3] {
            table.remember(b"a", client(index));
        }
        assert_eq!(table.counts(), (1, 3));
        let (name, readers) = table.forget(b"a").expect("the key is tracked");
        assert_eq!(
            (&*name, readers),
            (&b"a"[..], vec![client(1), client(2), client(3)])
        );
        assert!(table.forget(b"a").is_none() && table.is_idle());
    }

    #[test]
    fn full_table_evicts_the_oldest_key() {
        let mut table = TrackingTable::default();
        let total = AtomicUsize::new(0);
        for round in 0..3000_u32 {
            let key = (round % 7).to_le_bytes();
            if round % 3 == 0 {
                table.forget(&key);
            }
            table.remember(&key, client(round % 5));
            for _ in 0..table.claim_excess(&total, 4, 1) {
                let (name, readers) = table.evict_oldest();
                assert!(!readers.is_empty() && *name != key, "the newest stays");
            }
            assert!(table.counts().0 <= 4 && table.order.len() <= 2 * 5 + 1024 + 1);
        }
        assert_eq!(table.claim_excess(&total, 0, 1), 0, "no bound");
    }

    #[test]
    fn broadcast_clients_get_each_key_once() {
        let mut table = TrackingTable::default();
        table.listen(client(1), &[b"a".as_slice().into(), b"b".as_slice().into()]);
        table.listen(client(2), &[b"".as_slice().into()]);
        for key in [&b"a1"[..], b"b1", b"a2", b"c", b"a1"] {
            table.match_prefixes(key, None);
        }
        table.match_prefixes(b"a1", Some(client(1)));
        let batches: Vec<(u32, bool, usize)> = table
            .take_broadcasts()
            .0
            .iter()
            .map(|(hit, keys)| (hit.client.conn.index, hit.is_own, keys.len()))
            .collect();
        assert_eq!(
            (batches, table.prefix_count()),
            (
                vec![(1, false, 2), (2, false, 4), (1, false, 1), (1, true, 1)],
                3
            )
        );
        assert!(!table.has_pending_broadcasts());
        table.remove_broadcast_client(client(2));
        assert_eq!(table.prefix_count(), 2);
    }
}
