//! Bounds the replies of commands that can return the same data many times, such as `MGET k k k` or
//! `SRANDMEMBER` with a negative count.
//!
//! The limit grows with the namespace's data, so a request that reads each value once stays below
//! it.

use crate::key::Db;
use crate::shard::Shard;
use wire::Reply;

const BASE_BYTES: usize = 64 << 20;
/// Small elements are larger in a reply than in memory.
const DATA_FACTOR: usize = 4;

pub(super) const TOO_LARGE: &str =
    "ERR the result is larger than 64 MiB plus four times the data in its namespace";

impl Shard {
    /// The size beyond which a reply from this shard counts as repeating its data.
    #[inline]
    pub fn reply_bytes_max(&self, db: Db) -> usize {
        BASE_BYTES
            + DATA_FACTOR
                * self
                    .bytes_if_limited(db)
                    .unwrap_or_else(|| self.used_bytes())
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
        ReplyLimit {
            start: reply.position(),
            end: reply.position() + shard.reply_bytes_max(db),
        }
    }

    pub(super) fn is_reached(self, reply: &Reply<'_>) -> bool {
        reply.position() > self.end
    }

    /// Writes an element, or beyond the limit an error in its place. For writes, whose effect must
    /// not depend on the limit.
    #[inline]
    pub(super) fn write(self, reply: &mut Reply<'_>, element: impl FnOnce(&mut Reply<'_>)) {
        if self.is_reached(reply) {
            reply.error("ERR reply too large")
        } else {
            element(reply)
        }
    }

    /// Call before each element. Beyond the limit, replaces the whole reply with an error and
    /// returns `true`.
    #[inline]
    pub(super) fn refuses(self, reply: &mut Reply<'_>) -> bool {
        let is_reached = self.is_reached(reply);
        if is_reached {
            reply.rewind(self.start);
            reply.error(TOO_LARGE);
        }
        is_reached
    }

    /// Like [`ReplyLimit::refuses`], with an error that is already encoded.
    #[inline]
    pub(super) fn replaces(self, reply: &mut Reply<'_>, error: &[u8]) -> bool {
        let is_reached = self.is_reached(reply);
        if is_reached {
            reply.rewind(self.start);
            reply.raw(error);
        }
        is_reached
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::test_support::execute;
    use crate::key::KeySeed;
    use crate::shard::ShardConfig;

    const ENTRIES: usize = 80_000;
    const CUT: &[u8] = b"-ERR reply too large\r\n";

    fn run(shard: &mut Shard, line: &str) -> Vec<u8> {
        execute(shard, line, 1000)
    }

    #[test]
    fn stream_replies_cannot_repeat_entries_or_field_names_without_limit() {
        let mut shard = Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 1,
            db_count: 1,
        });
        // The entries of a node share one copy of this name.
        let name = "n".repeat(1500);
        (1..=ENTRIES).for_each(|id| _ = run(&mut shard, &format!("XADD s {id} {name} v")));
        for line in [
            "XRANGE s - +",
            "XREVRANGE s + -",
            "XREAD STREAMS s 0",
            "XINFO STREAM s FULL COUNT 0",
        ] {
            assert!(
                run(&mut shard, line) == format!("-{TOO_LARGE}\r\n").as_bytes(),
                "{line}"
            );
        }
        assert!(run(&mut shard, "XRANGE s - + COUNT 100").starts_with(b"*100\r\n"));

        run(&mut shard, "XGROUP CREATE s g 0");
        for (line, end) in [
            ("XREADGROUP GROUP g c STREAMS s >".to_owned(), ""),
            ("XREADGROUP GROUP g c STREAMS s 0".to_owned(), ""),
            (
                format!("XAUTOCLAIM s g other 0 0 COUNT {ENTRIES}"),
                "*0\r\n",
            ),
            (format!("XCLAIM s g other 0{}", " 1".repeat(ENTRIES)), ""),
        ] {
            let reply = run(&mut shard, &line);
            assert!(
                reply.len() > BASE_BYTES && reply.ends_with(&[CUT, end.as_bytes()].concat()),
                "{line:.40}"
            );
        }
        assert!(
            run(&mut shard, "XPENDING s g")
                .ends_with(format!("other\r\n$5\r\n{ENTRIES}\r\n").as_bytes())
        );
    }
}
