//! The tracking table: which clients cache this core's keys.
//!
//! An invalidation removes the key until it is read again. When the table is full, the oldest key is evicted and invalidated.

use crate::mesh::message::ReplyHandle;
use crate::mesh::slot_map::CoreId;
use crate::pubsub::Name;
use netio::ConnId;
use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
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
    /// Keys in insertion order, with their sequence numbers. Contains stale entries for removed or reinserted keys.
    order: VecDeque<(u64, Name)>,
    number_next: u64,
    /// The number of keys included in the server's total.
    counted: usize,
    /// The number of key-client pairs.
    keepers: usize,
    /// The broadcast clients of all cores.
    listeners: Vec<BroadcastClient>,
    /// Pending requests whose keys are to be tracked when they run.
    marks: HashSet<(CoreId, ReplyHandle)>,
    /// Broadcast invalidations to send at the end of this iteration. Bounded by one iteration's writes.
    news: Broadcasts,
    /// A transaction's reads, to be tracked after the invalidations for its own writes.
    pub(super) late: Vec<KeysRead>,
    /// Clients of this core that track keys in any way.
    pub(super) clients: usize,
}

#[derive(Debug)]
struct TrackedKey {
    number: u64,
    /// Sorted.
    keepers: Vec<TrackingClient>,
}

#[derive(Debug)]
struct BroadcastClient {
    cacher: TrackingClient,
    prefixes: Vec<Box<[u8]>>,
}

/// A change that matches one of a broadcast client's prefixes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct PrefixMatch {
    pub(super) cacher: TrackingClient,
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
        let prefix = self.prefixes.iter().position(|prefix| key.starts_with(prefix))?;
        Some(PrefixMatch { cacher: self.cacher, prefix, is_own: author == Some(self.cacher) })
    }
}

impl TrackingTable {
    /// Whether nobody has to be told of any key.
    pub(crate) fn is_idle(&self) -> bool {
        self.clients == 0 && self.keys.is_empty() && self.listeners.is_empty()
    }

    /// Keys that are remembered, and their keepers together.
    pub(crate) fn counts(&self) -> (usize, usize) {
        (self.keys.len(), self.keepers)
    }

    /// The broadcast clients of all cores.
    pub(super) fn broadcast_clients(&self) -> Vec<TrackingClient> {
        self.listeners.iter().map(|listener| listener.cacher).collect()
    }

    /// Ways in which keys begin that somebody listens to.
    pub(crate) fn prefix_count(&self) -> usize {
        self.listeners.iter().flat_map(|listener| &listener.prefixes).collect::<HashSet<_>>().len()
    }

    /// The keys of this request are to be remembered.
    pub(super) fn mark(&mut self, from: CoreId, ticket: ReplyHandle) {
        self.marks.insert((from, ticket));
    }

    /// Whether they were to be. Asked once, when it runs.
    #[inline]
    pub(crate) fn take_mark(&mut self, from: CoreId, ticket: ReplyHandle) -> bool {
        !self.marks.is_empty() && self.marks.remove(&(from, ticket))
    }

    /// Tracks a transaction's reads once its own writes have been invalidated.
    pub(crate) fn defer_reads(&mut self, reads: Option<KeysRead>) {
        self.late.extend(reads);
    }

    /// A client has read this key.
    pub(super) fn remember(&mut self, key: &[u8], cacher: TrackingClient) {
        if let Some(copied) = self.keys.get_mut(key) {
            if let Err(place) = copied.keepers.binary_search(&cacher) {
                copied.keepers.insert(place, cacher);
                self.keepers += 1;
            }
            return;
        }
        let name = Name::from(key);
        self.number_next += 1;
        self.keepers += 1;
        self.keys.insert(name.clone(), TrackedKey { number: self.number_next, keepers: vec![cacher] });
        self.order.push_back((self.number_next, name));
        if self.order.len() > 2 * self.keys.len() + 1024 {
            let keys = &self.keys;
            self.order.retain(|(number, name)| keys.get(name).is_some_and(|copied| copied.number == *number));
        }
    }

    /// The key is not what was read any more. Who has to be told.
    pub(super) fn forget(&mut self, key: &[u8]) -> Option<(Name, Vec<TrackingClient>)> {
        let (name, copied) = self.keys.remove_entry(key)?;
        self.keepers -= copied.keepers.len();
        Some((name, copied.keepers))
    }

    /// The selected keys, oldest first. May include keys that are no longer tracked.
    pub(super) fn matching(&self, select: impl Fn(&[u8]) -> bool) -> Vec<Name> {
        self.order.iter().filter(|(_, name)| select(name)).map(|(_, name)| name.clone()).collect()
    }

    /// Updates this table's part of the server's `total`, and deducts and returns the number of keys that the caller must evict.
    /// A table keeps half of an even share, so that a full server does not evict every new key of a core that has few.
    #[inline]
    pub(super) fn claim_excess(&mut self, total: &AtomicUsize, keys_max: usize, cores: usize) -> usize {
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
                let Err(current) = total.compare_exchange(seen, seen - excess, Ordering::Relaxed, Ordering::Relaxed) else { break };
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
            if self.keys.get(&name).is_some_and(|copied| copied.number == number) {
                return self.forget(&name).expect("the key is tracked");
            }
        }
    }

    /// Nothing is what was read any more.
    pub(super) fn clear(&mut self) {
        (self.keys, self.order, self.keepers) = (HashMap::new(), VecDeque::new(), 0);
    }

    /// From now on a client hears of all keys that begin like this.
    pub(super) fn listen(&mut self, cacher: TrackingClient, prefixes: &[Box<[u8]>]) {
        self.listen_no_longer(cacher);
        self.listeners.push(BroadcastClient { cacher, prefixes: prefixes.to_vec() });
    }

    /// A client does not any more.
    pub(super) fn listen_no_longer(&mut self, cacher: TrackingClient) {
        self.listeners.retain(|listener| listener.cacher != cacher);
    }

    /// Adds a key that `author` changed to the pending broadcast invalidations.
    pub(super) fn match_prefixes(&mut self, key: &[u8], author: Option<TrackingClient>) {
        self.listeners.iter().filter_map(|client| client.matches(key, author)).for_each(|matched| self.news.add(matched, key));
    }

    /// The broadcast invalidations that such a key belongs in.
    pub(super) fn prefix_matches(&self, key: &[u8], author: Option<TrackingClient>) -> impl Iterator<Item = PrefixMatch> {
        self.listeners.iter().filter_map(move |client| client.matches(key, author))
    }

    /// Whether somebody who listens has to be told something.
    pub(crate) fn has_news(&self) -> bool {
        !self.news.0.is_empty()
    }

    /// What they have to be told.
    pub(super) fn take_news(&mut self) -> Broadcasts {
        std::mem::take(&mut self.news)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cacher(index: u32) -> TrackingClient {
        TrackingClient { core: CoreId(0), conn: ConnId { index, generation: 0 } }
    }

    #[test]
    fn a_key_is_told_once_to_each_who_read_it() {
        let mut copies = TrackingTable::default();
        for index in [3, 1, 2, 1, 3] {
            copies.remember(b"a", cacher(index));
        }
        assert_eq!(copies.counts(), (1, 3));
        let (name, keepers) = copies.forget(b"a").expect("it was read");
        assert_eq!((&*name, keepers), (&b"a"[..], vec![cacher(1), cacher(2), cacher(3)]));
        assert!(copies.forget(b"a").is_none() && copies.is_idle());
    }

    #[test]
    fn with_too_many_keys_the_oldest_is_given_up() {
        let mut copies = TrackingTable::default();
        let total = AtomicUsize::new(0);
        for round in 0..3000_u32 {
            let key = (round % 7).to_le_bytes();
            if round % 3 == 0 {
                copies.forget(&key);
            }
            copies.remember(&key, cacher(round % 5));
            for _ in 0..copies.claim_excess(&total, 4, 1) {
                let (name, keepers) = copies.evict_oldest();
                assert!(!keepers.is_empty() && *name != key, "the newest stays");
            }
            assert!(copies.counts().0 <= 4 && copies.order.len() <= 2 * 5 + 1024 + 1);
        }
        assert_eq!(copies.claim_excess(&total, 0, 1), 0, "no bound");
    }

    #[test]
    fn who_listens_to_beginnings_hears_of_each_key_once() {
        let mut copies = TrackingTable::default();
        copies.listen(cacher(1), &[b"a".as_slice().into(), b"b".as_slice().into()]);
        copies.listen(cacher(2), &[b"".as_slice().into()]);
        for key in [&b"a1"[..], b"b1", b"a2", b"c", b"a1"] {
            copies.match_prefixes(key, None);
        }
        copies.match_prefixes(b"a1", Some(cacher(1)));
        let told: Vec<(u32, bool, usize)> =
            copies.take_news().0.iter().map(|(news, keys)| (news.cacher.conn.index, news.is_own, keys.len())).collect();
        assert_eq!((told, copies.prefix_count()), (vec![(1, false, 2), (2, false, 4), (1, false, 1), (1, true, 1)], 3));
        assert!(!copies.has_news());
        copies.listen_no_longer(cacher(2));
        assert_eq!(copies.prefix_count(), 2);
    }
}
