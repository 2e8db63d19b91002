//! Bounds the replies of commands that can return the same data many times, such as `MGET k k k` or `SRANDMEMBER` with a negative count.
//!
//! The limit grows with the namespace's data, so a request that reads each value once stays below it.

use crate::key::Db;
use crate::shard::Shard;
use crate::wire::Reply;

const BASE_BYTES: usize = 64 << 20;
/// Small elements are larger in a reply than in memory.
const DATA_FACTOR: usize = 4;

pub(super) const TOO_LARGE: &str = "ERR the result is larger than 64 MiB plus four times the data in its namespace";

impl Shard {
    /// The size beyond which a reply from this shard counts as repeating its data.
    #[doc(hidden)]
    pub fn reply_bytes_max(&self, db: Db) -> usize {
        BASE_BYTES + DATA_FACTOR * self.bytes_if_limited(db).unwrap_or_else(|| self.used_bytes())
    }
}

/// The limit of a reply that is being written.
#[derive(Clone, Copy)]
pub(super) struct ReplyLimit {
    start: usize,
    end: usize,
}

impl ReplyLimit {
    /// Call before the reply's first byte is written.
    pub(super) fn new(shard: &Shard, db: Db, reply: &Reply<'_>) -> ReplyLimit {
        ReplyLimit { start: reply.position(), end: reply.position() + shard.reply_bytes_max(db) }
    }

    pub(super) fn is_reached(self, reply: &Reply<'_>) -> bool {
        reply.position() > self.end
    }

    /// Writes an element, or beyond the limit an error in its place. For writes, whose effect must not depend on the limit.
    #[inline]
    pub(super) fn write(self, reply: &mut Reply<'_>, element: impl FnOnce(&mut Reply<'_>)) {
        if self.is_reached(reply) { reply.error("ERR reply too large") } else { element(reply) }
    }

    /// Call before each element. Beyond the limit, replaces the whole reply with an error and returns `true`.
    #[inline]
    pub(super) fn refuses(self, reply: &mut Reply<'_>) -> bool {
        let is_reached = self.is_reached(reply);
        if is_reached {
            reply.rewind(self.start);
            reply.error(TOO_LARGE);
        }
        is_reached
    }
}
