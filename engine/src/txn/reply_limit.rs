//! Bounds the replies of a transaction, which can read the same value in any number of commands.

/// Replies up to this size are always kept. Their total is proportional to the size of the queued
/// commands.
const KEPT_BYTES_MAX: usize = 256;
const DROPPED: &[u8] = b"-ERR the command ran, but the transaction's replies exceed 64 MiB plus \
    four times the data in its namespace\r\n";

/// The largest [`shards::Shard::reply_bytes_max`] so far. It never falls, so that a transaction can
/// return all the data that it deletes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RepliesLimit(usize);

impl RepliesLimit {
    /// Call before each command.
    pub(super) fn raise(&mut self, bytes_max: usize) {
        self.0 = self.0.max(bytes_max);
    }

    /// Replaces the last reply, which begins at `start`, with an error if the earlier ones have
    /// passed the limit.
    pub(super) fn apply(self, replies: &mut Vec<u8>, start: usize) {
        if start > self.0 && replies.len() - start > KEPT_BYTES_MAX {
            replies.truncate(start);
            replies.extend_from_slice(DROPPED);
        }
    }
}
