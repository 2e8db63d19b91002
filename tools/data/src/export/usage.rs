//! Reads the eviction state of the source's keys.

use shards::rdb::KeyUsage;
use upstream::{Answer, Peer, UpstreamError};

/// What the source's eviction policy knows about a key.
#[derive(Clone, Copy)]
pub(super) enum UsageQuery {
    IdleTime,
    Frequency,
}

impl UsageQuery {
    /// `None` unless the policy is known, and depends on the use of keys.
    pub(super) fn for_source(peer: &mut Peer) -> Result<Option<UsageQuery>, UpstreamError> {
        let Answer::Bulk(memory) = peer.call(&[b"INFO", b"memory"])? else {
            return Ok(None);
        };
        let memory = String::from_utf8_lossy(&memory);
        let mut lines = memory.lines();
        let policy = lines.find_map(|line| line.strip_prefix("maxmemory_policy:"));
        Ok(match policy.and_then(|policy| policy.split_once('-')) {
            Some((_, "lfu")) => Some(UsageQuery::Frequency),
            Some((_, "lru" | "adaptive")) => Some(UsageQuery::IdleTime),
            _ => None,
        })
    }

    pub(super) fn request(self, key: &[u8]) -> [&[u8]; 3] {
        match self {
            UsageQuery::IdleTime => [b"OBJECT", b"IDLETIME", key],
            UsageQuery::Frequency => [b"OBJECT", b"FREQ", key],
        }
    }

    /// After an error, such as for a denied command, the key is exported without its state.
    pub(super) fn usage(self, answer: &Answer) -> KeyUsage {
        let mut usage = KeyUsage::default();
        match (self, answer) {
            (UsageQuery::IdleTime, &Answer::Integer(seconds)) => {
                usage.idle_seconds = seconds.try_into().ok()
            }
            (UsageQuery::Frequency, &Answer::Integer(counter)) => {
                usage.frequency = counter.try_into().ok()
            }
            _ => {}
        }
        usage
    }
}
