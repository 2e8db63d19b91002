//! One core's part in `verify`. The shard digests its data as of the request, in steps between
//! commands.

use super::Context;
use super::member::Transition;
use replication::Request;

/// Keys and fields that expire within this time are left out, because nodes free them at different
/// moments.
const EXPIRY_MARGIN_MS: u64 = 60_000;
const KEYS_PER_STEP: usize = 512;
/// A further request waits, and with it the leader's writes.
const CONCURRENT_MAX: usize = 4;

impl Context<'_> {
    /// Starts the requested digest, unless too many are in progress. Returns whether it did.
    pub(crate) fn begin_digest(&mut self) -> bool {
        let Some(Transition::Digest(index, leader_time_ms)) = self.member.transition else {
            unreachable!("only a digest has this step")
        };
        let may_begin = self.has_shard && self.state.shard.digests_in_progress() < CONCURRENT_MAX;
        if may_begin {
            self.install_definitions_of_digest(index);
            self.state
                .shard
                .begin_digest(index, leader_time_ms.saturating_add(EXPIRY_MARGIN_MS));
            self.member.has_digest_work = true;
        }
        may_begin
    }

    /// Adds the next keys, and answers the replication shard when that completes a digest.
    #[inline]
    pub(crate) fn step_digests(&mut self) {
        if self.member.has_digest_work && self.has_shard {
            if let Some(digest) = self.state.shard.step_digests(KEYS_PER_STEP) {
                self.send(Request::Digest {
                    index: digest.id,
                    digest: digest.sum,
                    keys: digest.keys,
                });
            }
            self.member.has_digest_work = self.state.shard.digests_in_progress() > 0;
        }
    }
}
