//! Writes the elements of a long reply in slices.
//!
//! A handler writes the header of its reply, and passes a [`Selection`] to [`write_elements`]. By
//! default that writes all of it. A caller that can reply later takes these steps instead:
//!
//! 1. It runs the handler after [`Shard::allow_long_reply`], and gets a [`LongReply`].
//! 2. It keeps writers away from the key while it calls [`LongReply::write_slice`].
//! 3. It runs the handler again after [`Shard::begin_written_reply`]. That run counts as the
//!    command, and writes only the header.
//!
//! The key may expire or be evicted meanwhile. The second run then selects something else, and
//! writes a complete reply.

use super::Call;
use crate::collection::elements::Elements;
use crate::collection::order::Direction;
use crate::collection::sorted_set::SortedSet;
use crate::shard::long_reply::Mode;
pub(super) use crate::shard::long_reply::{Selection, Source};
use crate::shard::{Kind, Shard};

/// A reply with fewer elements takes at most half a millisecond.
const LONG_ELEMENTS_MIN: usize = 4096;

/// The limits of a slice, which take about 250 µs.
const SLICE_ELEMENTS_MAX: usize = 2048;
const SLICE_BYTES: usize = 128 * 1024;
/// The size of the elements is unknown at first.
const FIRST_SLICE_ELEMENTS: usize = 16;

/// Whether a reply with this many elements must go through [`write_elements`].
#[inline]
pub(crate) fn is_long(count: usize) -> bool {
    count >= LONG_ELEMENTS_MIN
}

/// Writes the selected elements of the call's key, unless the caller of the handler does.
#[cold]
pub(super) fn write_elements(shard: &mut Shard, call: &mut Call<'_, '_>, selection: Selection) {
    match shard.long_reply {
        Mode::MayDefer => {
            shard.long_reply = Mode::Deferred(selection);
            shard.uncount_hit();
        }
        Mode::Written(written) if written == selection => shard.long_reply = Mode::Confirmed,
        _ => {
            let mut reply = LongReply::new(selection);
            reply.write(shard, call, selection.count);
            assert_eq!(reply.written, selection.count, "the header has this count");
        }
    }
}

/// The progress of a long reply.
#[derive(Debug)]
pub struct LongReply {
    selection: Selection,
    written: usize,
    /// The scan cursor of a set or a hash.
    cursor: u64,
    slice_elements: usize,
}

impl LongReply {
    fn new(selection: Selection) -> LongReply {
        LongReply {
            selection,
            written: 0,
            cursor: 0,
            slice_elements: FIRST_SLICE_ELEMENTS,
        }
    }

    /// Writes the next elements to the call's reply. Returns whether more are left.
    pub fn write_slice(&mut self, shard: &Shard, call: &mut Call<'_, '_>) -> bool {
        let start = call.reply.position();
        let written_before = self.written;
        let has_more = self.write(shard, call, self.slice_elements);
        let element_bytes =
            (call.reply.position() - start) / (self.written - written_before).max(1);
        self.slice_elements = (SLICE_BYTES / element_bytes.max(1)).clamp(1, SLICE_ELEMENTS_MAX);
        has_more
    }

    /// Writes about `wanted` elements. Returns whether more are left, which none are if the key is
    /// gone.
    fn write(&mut self, shard: &Shard, call: &mut Call<'_, '_>, wanted: usize) -> bool {
        let left = self.selection.count.saturating_sub(self.written);
        let count = wanted.min(left);
        let key = call.key;
        match self.selection.source {
            Source::Set => self.scan(shard, call, Kind::Set, wanted, [true, false]),
            Source::Hash {
                with_fields,
                with_values,
            } => self.scan(shard, call, Kind::Hash, wanted, [with_fields, with_values]),
            Source::List { first_index } => {
                let Ok(Some(list)) = shard.peek_view(call.db, &key, Kind::List, call.now) else {
                    return false;
                };
                list.visit_range(first_index + self.written, count, |element| {
                    call.reply.bulk(element)
                });
                self.written += count;
                count < left
            }
            Source::SortedSet {
                lowest_rank,
                direction,
                with_scores,
            } => {
                let Ok(Some(set)) = shard.peek_view(call.db, &key, Kind::SortedSet, call.now)
                else {
                    return false;
                };
                let start = match direction {
                    Direction::Up => lowest_rank + self.written,
                    Direction::Down => lowest_rank + left - count,
                };
                SortedSet::of(set).visit(start..start + count, direction, &mut |member, score| {
                    call.member(member, score, with_scores)
                });
                self.written += count;
                count < left
            }
        }
    }

    /// A scan visits each member once, because it goes by hash and nothing is added meanwhile.
    fn scan(
        &mut self,
        shard: &Shard,
        call: &mut Call<'_, '_>,
        kind: Kind,
        wanted: usize,
        [with_members, with_values]: [bool; 2],
    ) -> bool {
        let Ok(Some(view)) = shard.peek_view(call.db, &call.key, kind, call.now) else {
            return false;
        };
        let elements = Elements::of(view, kind);
        let goal = self.written + wanted;
        loop {
            self.cursor = elements.scan(self.cursor, goal - self.written, &mut |member, value| {
                if with_members {
                    call.reply.bulk(member);
                }
                if with_values {
                    call.reply.bulk(value);
                }
                self.written += 1;
            });
            if self.cursor == 0 || self.written >= goal {
                return self.cursor != 0 && self.written < self.selection.count;
            }
        }
    }
}

impl Shard {
    /// Lets the next handler leave out the elements of a long reply. [`Shard::take_long_reply`]
    /// must follow it.
    #[inline]
    pub fn allow_long_reply(&mut self) {
        self.long_reply = Mode::MayDefer;
    }

    /// Whether the handler has left them out. Its output must then be discarded.
    #[inline]
    pub fn has_long_reply(&self) -> bool {
        matches!(self.long_reply, Mode::Deferred(_))
    }

    /// The elements that the handler has left out, if any.
    #[inline]
    pub fn take_long_reply(&mut self) -> Option<LongReply> {
        let reply = match self.long_reply {
            Mode::Deferred(selection) => Some(LongReply::new(selection)),
            _ => None,
        };
        self.long_reply = Mode::WritesAll;
        reply
    }

    /// Tells the next handler that the caller has the elements of `reply`, if it is complete.
    pub fn begin_written_reply(&mut self, reply: &LongReply) {
        if reply.written == reply.selection.count {
            self.long_reply = Mode::Written(reply.selection);
        }
    }

    /// Whether the handler has written only the header for those elements.
    pub fn end_written_reply(&mut self) -> bool {
        matches!(std::mem::take(&mut self.long_reply), Mode::Confirmed)
    }
}
