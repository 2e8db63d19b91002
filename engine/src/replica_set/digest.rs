//! One core's part in `verify`. The shard digests its data as of the request, in steps between commands.

use replication::Request;
use shards::Shard;

/// Keys and fields that expire within this time are left out, because nodes free them at different moments.
const EXPIRY_MARGIN_MS: u64 = 60_000;
const KEYS_PER_STEP: usize = 512;
/// A further request waits, and with it the leader's writes.
const CONCURRENT_MAX: usize = 4;

/// Starts the digest of the request at log index `index`, unless too many are in progress. Returns whether it did.
pub(super) fn begin(shard: &mut Shard, index: u64, leader_time_ms: u64) -> bool {
    let may_begin = shard.digests_in_progress() < CONCURRENT_MAX;
    if may_begin {
        shard.begin_digest(index, leader_time_ms.saturating_add(EXPIRY_MARGIN_MS));
    }
    may_begin
}

/// Adds the next keys. Returns the answer for the replication shard when that completes a digest.
pub(super) fn step(shard: &mut Shard) -> Option<Request> {
    shard.step_digests(KEYS_PER_STEP).map(|digest| Request::Digest { index: digest.id, digest: digest.sum, keys: digest.keys })
}
