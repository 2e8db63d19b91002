//! A shared bitmap of the cores that have subscribers, so that publishers can skip the rest.
//!
//! Channels hash to buckets with one bit per core. False positives are possible, false negatives
//! are not. A core changes only its own bits, and only for a bucket's first or last subscription,
//! so the bitmap usually stays in every core's cache.

use super::Publication;
use super::keyspace_events::KeyspaceEvents;
use super::subscriptions::{ChannelKind, SharedSubscriptions, bucket_of};
use super::tracking::TrackingRegistry;
use base::slot_map::CoreId;
use shards::Shard;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

/// Buckets that channels are spread over.
pub(super) const BUCKET_COUNT: usize = 1 << 15;

/// The subscriber bitmap of all cores.
pub struct Interest {
    /// Words per bucket: one for every 64 cores.
    words: usize,
    buckets: Box<[AtomicU64]>,
    /// Cores with pattern subscriptions, which may match any channel.
    patterns: Box<[AtomicU64]>,
    tables: Box<[Arc<SharedSubscriptions>]>,
    pub(super) tracking: TrackingRegistry,
}

impl Interest {
    /// An empty bitmap for `core_count` cores.
    pub fn new(core_count: u16) -> Interest {
        let words = usize::from(core_count).div_ceil(64);
        let zeroed = |count: usize| (0..count).map(|_| AtomicU64::new(0)).collect();
        Interest {
            words,
            buckets: zeroed(BUCKET_COUNT * words),
            patterns: zeroed(words),
            tables: (0..core_count).map(|_| Arc::default()).collect(),
            tracking: TrackingRegistry::new(core_count.into()),
        }
    }

    /// The names that have subscribers on `core` and match `pattern`.
    pub(crate) fn names(
        &self,
        core: CoreId,
        kind: ChannelKind,
        pattern: Option<&[u8]>,
    ) -> Vec<Vec<u8>> {
        let matches =
            |name: &[u8]| pattern.is_none_or(|pattern| shards::glob::matches(pattern, name));
        self.subscriptions(core)
            .read()
            .names(kind)
            .filter(|name| matches(name))
            .map(|name| name.to_vec())
            .collect()
    }

    /// The number of subscribers to each name on `core`.
    pub(crate) fn counts(&self, core: CoreId, kind: ChannelKind, names: &[Vec<u8>]) -> Vec<u64> {
        let table = self.subscriptions(core).read();
        names
            .iter()
            .map(|name| {
                table
                    .of(kind, name)
                    .map_or(0, |subscribers| subscribers.len() as u64)
            })
            .collect()
    }

    /// The cores other than `me` that may have subscribers to this channel.
    pub(crate) fn remote_cores(
        &self,
        me: CoreId,
        shard: &Shard,
        is_shard: bool,
        channel: &[u8],
    ) -> impl Iterator<Item = CoreId> + use<'_> {
        let kind = if is_shard {
            ChannelKind::Shard
        } else {
            ChannelKind::Channel
        };
        self.cores(me, bucket_of(kind, &shard.key(channel)), !is_shard)
    }

    /// The number of subscriptions on all cores that a publication would reach.
    pub(crate) fn count_subscribers(
        &self,
        me: CoreId,
        shard: &Shard,
        publication: &Publication,
    ) -> usize {
        let channel = publication.channel();
        let matches_patterns = !publication.is_shard;
        let count_on = |core| {
            let table = self.subscriptions(core).read();
            let by_pattern = if matches_patterns {
                table
                    .matching(channel)
                    .map(|(_, subscribers)| subscribers.len())
                    .sum()
            } else {
                0
            };
            table
                .of(publication.kind(), channel)
                .map_or(0, BTreeSet::len)
                + by_pattern
        };
        self.cores(
            me,
            bucket_of(publication.kind(), &shard.key(channel)),
            matches_patterns,
        )
        .chain([me])
        .map(count_on)
        .sum()
    }

    /// Whether a transaction can cause pushes on any core.
    #[inline]
    pub(crate) fn may_cause_pushes(
        &self,
        events: &KeyspaceEvents,
        writes: impl FnOnce() -> bool,
    ) -> bool {
        events.is_on() || (self.tracking.in_use.is_held() && writes())
    }

    pub(super) fn subscriptions(&self, core: CoreId) -> &Arc<SharedSubscriptions> {
        &self.tables[usize::from(core.0)]
    }

    /// Sets whether `core` has a subscriber in this bucket.
    pub(super) fn listen(&self, core: CoreId, bucket: usize, on: bool) {
        set(&self.buckets[bucket * self.words..], core, on);
    }

    /// Sets whether `core` has a pattern subscriber.
    pub(super) fn listen_to_patterns(&self, core: CoreId, on: bool) {
        set(&self.patterns, core, on);
    }

    /// The cores other than `me` that may have subscribers in this bucket, including pattern
    /// subscribers if `patterned`.
    pub(super) fn cores(
        &self,
        me: CoreId,
        bucket: usize,
        patterned: bool,
    ) -> impl Iterator<Item = CoreId> + '_ {
        (0..self.words).flat_map(move |word| {
            let patterns = if patterned {
                self.patterns[word].load(Ordering::Acquire)
            } else {
                0
            };
            let mut bits =
                self.buckets[bucket * self.words + word].load(Ordering::Acquire) | patterns;
            std::iter::from_fn(move || {
                let bit = bits.trailing_zeros() as u16;
                bits &= bits.wrapping_sub(1);
                (bit < 64).then_some(CoreId(word as u16 * 64 + bit))
            })
            .filter(move |core| *core != me)
        })
    }
}

fn set(words: &[AtomicU64], core: CoreId, on: bool) {
    let word = &words[usize::from(core.0) / 64];
    let bit = 1 << (core.0 % 64);
    // The subscription is confirmed after this, so every later publish sees the bit.
    if on {
        word.fetch_or(bit, Ordering::AcqRel)
    } else {
        word.fetch_and(!bit, Ordering::AcqRel)
    };
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_exactly_the_cores_with_subscribers() {
        let interest = Interest::new(130);
        let cores = |me, bucket, patterned| {
            interest
                .cores(CoreId(me), bucket, patterned)
                .map(|core| core.0)
                .collect::<Vec<_>>()
        };
        assert_eq!(cores(0, 7, true), [0; 0]);
        for core in [0, 63, 64, 129] {
            interest.listen(CoreId(core), 7, true);
        }
        interest.listen_to_patterns(CoreId(5), true);
        assert_eq!(cores(0, 7, true), [5, 63, 64, 129]);
        assert_eq!(cores(64, 7, false), [0, 63, 129]);
        assert_eq!(cores(1, 8, true), [5]);
        interest.listen(CoreId(63), 7, false);
        interest.listen_to_patterns(CoreId(5), false);
        assert_eq!(cores(1, 7, true), [0, 64, 129]);
        assert_eq!(cores(1, BUCKET_COUNT - 1, true), [0; 0]);
    }
}
