//! Keeps the undelivered messages of the SDKs' reliable inboxes from being evicted.
//!
//! An inbox is a stream named `groups/GROUP/inbox/ID`. Every release of the SDKs uses that name,
//! and members of different releases share a group, so the server is the only place that can
//! protect all of them. The SDKs bound an inbox's length and lifetime.

use super::{Context, Victim};
use crate::collection::stream::stream_of;
use crate::collection::{LargeId, Larges};
use crate::storage::record::{Kind, Record, Tag};

impl Context<'_> {
    /// Whether the victim is an inbox with messages. An empty inbox may be evicted, because the
    /// next message creates it again.
    #[inline(always)]
    pub(super) fn has_undelivered_messages(&self, victim: &Victim) -> bool {
        let record = self.heap.record(victim.entry.handle);
        record.tag() == Tag::large(Kind::Stream) && is_nonempty_inbox(self.larges, record)
    }
}

#[cold]
fn is_nonempty_inbox(larges: &Larges, stream: Record<'_>) -> bool {
    let message_count = stream_of(larges.get(LargeId::of(stream))).entries().len();
    message_count > 0 && is_inbox_name(stream.key())
}

/// A group's name has no `/`, but a member's ID may.
fn is_inbox_name(key: &[u8]) -> bool {
    let mut parts = key.splitn(4, |byte| *byte == b'/');
    matches!(
        [parts.next(), parts.next(), parts.next(), parts.next()],
        [Some(b"groups"), Some([_, ..]), Some(b"inbox"), Some(_)]
    )
}

#[cfg(test)]
mod tests {
    use crate::command::test_support::{execute, run};
    use crate::evict::{Eviction, Lfu, evict_one};
    use crate::key::{Db, KeySeed};
    use crate::shard::{Shard, ShardConfig};

    const START: u64 = 1_700_000_000_000;
    const INBOXES: usize = 20;

    /// The streams are the oldest keys and expire first, so every policy prefers them.
    fn shard_with_streams(eviction: Eviction, others: &[&str]) -> Shard {
        let mut shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 1,
            db_count: 1,
        });
        shard.set_eviction(eviction, Lfu::default());
        let inboxes = (0..INBOXES).map(|member| format!("groups/shop/inbox/web/{member}"));
        for key in inboxes.chain(others.iter().map(|key| (*key).to_owned())) {
            run(&mut shard, &format!("XADD {key} 1-1 message hello"), START);
            run(&mut shard, &format!("EXPIRE {key} 10000"), START);
        }
        shard
    }

    fn assert_inboxes_are_kept(shard: &mut Shard, now: u64) {
        for member in 0..INBOXES {
            assert_eq!(
                execute(shard, &format!("XLEN groups/shop/inbox/web/{member}"), now),
                b":1\r\n",
                "{:?}",
                shard.eviction()
            );
        }
    }

    fn evicting_policies() -> impl Iterator<Item = Eviction> {
        Eviction::ALL
            .into_iter()
            .filter(|eviction| *eviction != Eviction::NoEviction)
    }

    #[test]
    fn a_full_cache_keeps_its_inboxes_and_accepts_writes() {
        for eviction in evicting_policies() {
            let mut shard = shard_with_streams(eviction, &[]);
            shard.set_memory_budget(Some(shard.used_bytes() + 200_000));
            let now = START + 600_000;
            for index in 0..300 {
                assert!(shard.make_room(now), "{eviction:?}");
                run(
                    &mut shard,
                    &format!("SET cached:{index} {} EX 100000", "x".repeat(2000)),
                    now,
                );
            }
            assert!(shard.counts().evicted > 0);
            assert_inboxes_are_kept(&mut shard, now);
        }
    }

    #[test]
    fn only_inboxes_with_messages_are_kept() {
        let others = [
            "groups/shop/inbox/idle",
            "groups/shop/outbox/a",
            "groups//inbox/a",
            "groups/shop/inbox",
            "old/groups/shop/inbox/a",
        ];
        for (eviction, only_db) in
            evicting_policies().flat_map(|eviction| [(eviction, None), (eviction, Some(Db(0)))])
        {
            let mut shard = shard_with_streams(eviction, &others);
            run(&mut shard, "XDEL groups/shop/inbox/idle 1-1", START);
            let evicted = (0..20)
                .filter(|_| evict_one(&mut shard, only_db, START))
                .count();
            assert_eq!(evicted, others.len(), "{eviction:?} {only_db:?}");
            assert_inboxes_are_kept(&mut shard, START);
        }
    }
}
