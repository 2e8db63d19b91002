//! The released form of a [`KeyView`], and the methods that use it.

use crate::command::{Call, errors};
use crate::key::{Db, Key};
use crate::shard::{Cursor, Deadline, KeyView, Kind, Shard};
use wire::slot::Slot;

/// A borrowed view of a live record.
#[derive(Clone, Copy, Debug)]
pub struct Found<'a> {
    /// The key's bytes.
    pub key: &'a [u8],
    /// The value's type. A type that [`Kind`] has no variant for is reported as [`Kind::Stream`].
    pub kind: Kind,
    /// The value's bytes: the packed elements of a small collection, and empty for a large one.
    pub value: &'a [u8],
    /// Whether it is a large collection, whose elements are outside the record.
    pub is_large: bool,
    /// The key's expiry time.
    pub deadline: Option<Deadline>,
    /// When the key disappears. A hash whose fields all have TTLs also disappears when the last one
    /// expires.
    pub ends_at: Option<Deadline>,
    /// Whether it is a hash with field TTLs.
    pub is_timed: bool,
}

impl<'a> Found<'a> {
    #[inline]
    fn of(view: KeyView<'a>) -> Found<'a> {
        Found {
            key: view.key,
            kind: view.kind().unwrap_or(Kind::Stream),
            value: view.value,
            is_large: view.is_large,
            deadline: view.deadline,
            ends_at: view.ends_at,
            is_timed: view.is_timed,
        }
    }
}

impl Shard {
    /// Reads a key for a client: counts a hit or a miss and updates the access data. An expired key
    /// is removed and never returned.
    #[inline]
    pub fn read(&mut self, db: Db, key: &Key<'_>, now: u64) -> Option<Found<'_>> {
        self.read_key(db, key, now).map(Found::of)
    }

    /// Looks up a key without side effects.
    #[inline]
    pub fn peek(&self, db: Db, key: &Key<'_>, now: u64) -> Option<Found<'_>> {
        self.peek_key(db, key, now).map(Found::of)
    }

    /// Visits about `count` live records in hash order from `cursor`. A full scan visits each
    /// record that exists throughout exactly once. Returns the next cursor, or zero at the end. A
    /// value that is on disk appears empty.
    pub fn scan(
        &self,
        db: Db,
        cursor: Cursor,
        count: usize,
        now: u64,
        visit: &mut dyn FnMut(&Found<'_>),
    ) -> Cursor {
        self.scan_keys(db, cursor, count, now, &mut |view| visit(&Found::of(*view)))
    }

    /// Visits the keys of one slot in database 0 until `visit` returns false.
    pub fn visit_slot(&self, slot: Slot, now: u64, visit: &mut dyn FnMut(&Found<'_>) -> bool) {
        self.scan_slot(slot, now, &mut |view| visit(&Found::of(*view)));
    }
}

impl Call<'_, '_> {
    /// The value of a string record. Replies with an error and returns `None` for any other type.
    #[inline]
    pub fn string<'s>(&mut self, found: &Found<'s>) -> Option<&'s [u8]> {
        if found.kind == Kind::String {
            Some(found.value)
        } else {
            self.reply.error(errors::WRONG_TYPE);
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::scan::{Filter, KindFilter};
    use crate::command::test_support::{run, with_args};
    use crate::key::KeySeed;
    use crate::shard::{ShardConfig, Type};
    use wire::{Proto, Reply};

    fn shard() -> Shard {
        Shard::new(ShardConfig {
            key_seed: KeySeed::new(1),
            chance_seed: 1,
            db_count: 1,
        })
    }

    #[test]
    fn only_the_released_view_reports_a_document_as_a_stream() {
        let mut shard = shard();
        run(&mut shard, "JSON.SET document $ 1", 1);
        let key = shard.key(b"document");

        let view = shard.peek_key(Db(0), &key, 1).unwrap();
        assert_eq!((view.value_type(), view.kind()), (Type::Json, None));
        assert!(!view.is(Kind::Stream));
        assert_eq!(shard.peek(Db(0), &key, 1).unwrap().kind, Kind::Stream);
    }

    #[test]
    fn the_released_filter_knows_only_the_core_types() {
        let key = shard().key(b"");
        let kind_of = |name: &str| {
            with_args(&format!("SCAN 0 TYPE {name}"), |args| {
                let mut out = Vec::new();
                let reply = Reply::new(&mut out, Proto::Resp2);
                let mut call = Call {
                    args,
                    key,
                    db: Db(0),
                    now: 1,
                    reply,
                };
                Filter::parse(&mut call, 2).unwrap().kind
            })
        };
        assert_eq!(kind_of("HASH"), KindFilter::Only(Kind::Hash));
        assert_eq!(kind_of("ReJSON-RL"), KindFilter::Unknown);
    }
}
