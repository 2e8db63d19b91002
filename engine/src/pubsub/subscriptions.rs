//! One core's subscription table.
//!
//! Subscribers share one copy of each name. A bucket's first and last subscription update
//! [`Interest`].

use super::interest::{BUCKET_COUNT, Interest};
use base::hashing::HashMap;
use base::slot_map::CoreId;
use netio::ConnId;
use shards::{Key, glob};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

/// The name of a channel, or a pattern.
pub(crate) type Name = Arc<[u8]>;

/// What a subscription is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChannelKind {
    /// One channel.
    Channel,
    /// Every channel whose name matches.
    Pattern,
    /// One shard channel, which patterns do not reach.
    Shard,
}

/// A core's table. Other cores read it only for `PUBLISH` and `PUBSUB` in scripts, so the lock is
/// rarely contended.
#[derive(Default)]
#[repr(align(128))]
pub(super) struct SharedSubscriptions(RwLock<Subscriptions>);

impl SharedSubscriptions {
    pub(super) fn read(&self) -> RwLockReadGuard<'_, Subscriptions> {
        self.0.read().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn write(&self) -> RwLockWriteGuard<'_, Subscriptions> {
        self.0.write().unwrap_or_else(PoisonError::into_inner)
    }
}

/// All subscriptions of one core's clients.
#[derive(Default)]
pub(crate) struct Subscriptions {
    channels: HashMap<Name, BTreeSet<ConnId>>,
    shards: HashMap<Name, BTreeSet<ConnId>>,
    patterns: BTreeMap<Name, BTreeSet<ConnId>>,
    /// The number of subscribed channels in each bucket. Allocated on first use.
    buckets: Vec<u32>,
}

impl Subscriptions {
    /// Subscribes `conn` to `key`. Returns the shared name, to be stored with the connection.
    pub(crate) fn join(
        &mut self,
        kind: ChannelKind,
        key: &Key<'_>,
        conn: ConnId,
        interest: &Interest,
        me: CoreId,
    ) -> Name {
        if kind == ChannelKind::Pattern {
            if self.patterns.is_empty() {
                interest.listen_to_patterns(me, true);
            }
            let name = self
                .patterns
                .get_key_value(key.bytes)
                .map_or_else(|| Name::from(key.bytes), |(name, _)| name.clone());
            self.patterns.entry(name.clone()).or_default().insert(conn);
            return name;
        }
        let names = if kind == ChannelKind::Shard {
            &mut self.shards
        } else {
            &mut self.channels
        };
        if let Some((name, _)) = names.get_key_value(key.bytes) {
            let name = name.clone();
            names
                .get_mut(key.bytes)
                .expect("the name was just found")
                .insert(conn);
            return name;
        }
        let name = Name::from(key.bytes);
        names.insert(name.clone(), BTreeSet::from([conn]));
        let bucket = bucket_of(kind, key);
        if self.buckets.is_empty() {
            self.buckets = vec![0; BUCKET_COUNT];
        }
        self.buckets[bucket] += 1;
        if self.buckets[bucket] == 1 {
            interest.listen(me, bucket, true);
        }
        name
    }

    /// Removes an existing subscription of `conn` to `key`.
    pub(crate) fn leave(
        &mut self,
        kind: ChannelKind,
        key: &Key<'_>,
        conn: ConnId,
        interest: &Interest,
        me: CoreId,
    ) {
        if kind == ChannelKind::Pattern {
            let subscribers = self
                .patterns
                .get_mut(key.bytes)
                .expect("the subscription exists");
            subscribers.remove(&conn);
            if subscribers.is_empty() {
                self.patterns.remove(key.bytes);
            }
            if self.patterns.is_empty() {
                interest.listen_to_patterns(me, false);
            }
            return;
        }
        let names = if kind == ChannelKind::Shard {
            &mut self.shards
        } else {
            &mut self.channels
        };
        let subscribers = names.get_mut(key.bytes).expect("the subscription exists");
        subscribers.remove(&conn);
        if !subscribers.is_empty() {
            return;
        }
        names.remove(key.bytes);
        let bucket = bucket_of(kind, key);
        self.buckets[bucket] -= 1;
        if self.buckets[bucket] == 0 {
            interest.listen(me, bucket, false);
        }
    }

    /// Whether there are no subscriptions.
    pub(crate) fn is_empty(&self) -> bool {
        self.channels.is_empty() && self.patterns.is_empty() && self.shards.is_empty()
    }

    /// Whether this channel has a subscriber, by name or by pattern.
    pub(crate) fn covers(&self, channel: &[u8]) -> bool {
        self.channels.contains_key(channel) || self.matching(channel).next().is_some()
    }

    /// The subscribers to exactly this name.
    pub(crate) fn of(&self, kind: ChannelKind, name: &[u8]) -> Option<&BTreeSet<ConnId>> {
        match kind {
            ChannelKind::Channel => self.channels.get(name),
            ChannelKind::Pattern => self.patterns.get(name),
            ChannelKind::Shard => self.shards.get(name),
        }
    }

    /// The patterns that match a channel, with their subscribers. O(n) in the patterns.
    pub(crate) fn matching(
        &self,
        channel: &[u8],
    ) -> impl Iterator<Item = (&Name, &BTreeSet<ConnId>)> {
        self.patterns
            .iter()
            .filter(move |(pattern, _)| glob::matches(pattern, channel))
    }

    /// The subscribed names, in no particular order.
    pub(crate) fn names(&self, kind: ChannelKind) -> Box<dyn Iterator<Item = &Name> + '_> {
        match kind {
            ChannelKind::Channel => Box::new(self.channels.keys()),
            ChannelKind::Pattern => Box::new(self.patterns.keys()),
            ChannelKind::Shard => Box::new(self.shards.keys()),
        }
    }
}

/// The bucket of a channel. A shard channel is distinct from an ordinary channel of the same name.
pub(super) fn bucket_of(kind: ChannelKind, key: &Key<'_>) -> usize {
    key.hash.wrapping_add(u32::from(kind == ChannelKind::Shard)) as usize % BUCKET_COUNT
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::KeySeed;

    #[test]
    fn interest_tracks_subscriptions_and_unsubscribing_leaves_nothing() {
        let interest = Interest::new(2);
        let me = CoreId(1);
        let other = CoreId(0);
        let seed = KeySeed::new(7);
        let conn = |index| ConnId {
            index,
            generation: 0,
        };
        let mut subscriptions = Subscriptions::default();
        for kind in [
            ChannelKind::Channel,
            ChannelKind::Shard,
            ChannelKind::Pattern,
        ] {
            let keys: Vec<Vec<u8>> = (0..100_u32)
                .map(|number| number.to_le_bytes().to_vec())
                .collect();
            let heard = |key: &[u8]| {
                let key = Key::new(key, &seed);
                interest
                    .cores(other, bucket_of(kind, &key), kind != ChannelKind::Shard)
                    .next()
                    == Some(me)
            };
            for key in &keys {
                for index in 0..3 {
                    let name =
                        subscriptions.join(kind, &Key::new(key, &seed), conn(index), &interest, me);
                    assert_eq!(*name, key[..]);
                }
                subscriptions.join(kind, &Key::new(key, &seed), conn(0), &interest, me);
                assert!(heard(key));
                assert_eq!(subscriptions.of(kind, key).map(BTreeSet::len), Some(3));
            }
            assert_eq!(subscriptions.names(kind).count(), keys.len());
            for index in 0..3 {
                assert!(keys.iter().all(|key| heard(key)));
                keys.iter().for_each(|key| {
                    subscriptions.leave(kind, &Key::new(key, &seed), conn(index), &interest, me)
                });
            }
            assert!(!keys.iter().any(|key| heard(key)));
            assert!(subscriptions.is_empty());
        }
    }
}
