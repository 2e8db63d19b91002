//! Edits a sorted set in either encoding.

use crate::change_index::{CAPTURED_ELEMENTS_MAX, score_increment};
use crate::collection::compact::{self, Compact, Layout, write_varint};
use crate::collection::element::{Element, Needle};
use crate::collection::order::Direction;
use crate::collection::pack::{Pack, Packer, SCORE_BYTES};
use crate::collection::ranked::{Ranked, ScoredLookup};
use crate::collection::sorted_set::{Point, SortedSet};
use crate::collection::{Large, LargeId, View, WrongKind};
use crate::key::{Db, Key};
use crate::shard::collections::{Open, OpenLarge};
use crate::shard::{Expiry, Kind, Shard};
use crate::storage::heap::Heap;
use crate::storage::record::Tag;
use crate::wal::varint;
use std::ops::Range;

/// An open edit of a sorted set. It must be closed, which stores the changes.
pub(crate) struct SortedSetEdit<'s, 'k> {
    shard: &'s mut Shard,
    db: Db,
    key: Key<'k>,
    now: u64,
    form: Form,
    changed: bool,
    is_increment: bool,
}

enum Form {
    /// The value of its record.
    Packed(Vec<u8>),
    /// Already large before this edit.
    Large(OpenLarge),
    /// Outgrew the packed form during this edit. Boxed because it is rare.
    Grown(Box<Ranked>),
}

impl<'s, 'k> SortedSetEdit<'s, 'k> {
    /// Opens a sorted set for editing. The key need not exist.
    ///
    /// # Errors
    /// If the key holds another type.
    pub(crate) fn open(
        shard: &'s mut Shard,
        db: Db,
        key: &Key<'k>,
        now: u64,
    ) -> Result<SortedSetEdit<'s, 'k>, WrongKind> {
        let form = match shard.open(db, key, Kind::SortedSet, now)? {
            Open::Packed(bytes) => {
                Form::Packed(bytes.unwrap_or_else(|| Packer::default().finish()))
            }
            Open::Large(open) => Form::Large(open),
        };
        Ok(SortedSetEdit {
            shard,
            db,
            key: *key,
            now,
            form,
            changed: false,
            is_increment: false,
        })
    }

    /// The current contents.
    pub(crate) fn view(&self) -> SortedSet<'_> {
        match &self.form {
            Form::Packed(bytes) => SortedSet::Packed(Compact::trusted(bytes)),
            Form::Large(open) => SortedSet::of(self.shard.view_of_large(open.id)),
            Form::Grown(ranked) => SortedSet::Large(ranked, &self.shard.heap),
        }
    }

    /// Sets whether updates add to a score, and so add up with those of other regions.
    #[inline]
    pub(crate) fn set_increments(&mut self, is_increment: bool) {
        self.is_increment = is_increment;
    }

    /// Sets a member's score to the result of `decide`, which receives the current score, if any.
    /// Returns the old and new scores. Nothing changes if they are equal or `decide` returns
    /// `None`.
    ///
    /// # Errors
    /// If `decide` fails.
    pub(crate) fn update<E>(
        &mut self,
        member: &[u8],
        decide: impl FnOnce(Option<f64>) -> Result<Option<f64>, E>,
    ) -> Result<(Option<f64>, Option<f64>), E> {
        let found = match self.view() {
            SortedSet::Packed(_) => None,
            SortedSet::Large(ranked, heap) => Some(ranked.seek(heap, member)),
        };
        let before = found.map_or_else(|| self.view().score(member), |found| found.score);
        let after = decide(before)?;
        if self.shard.captures_elements(self.db)
            && let Some(after) = after
        {
            let delta = score_increment(before.unwrap_or(0.0), after);
            if let Some(delta) = delta.filter(|_| self.is_increment) {
                self.shard.announce_increment(self.db, delta);
            }
            self.capture(member);
        }
        if let Some(score) = after.filter(|score| before != Some(*score)) {
            self.set(member, found, before.is_some(), score);
        }
        Ok((before, after))
    }

    /// Inserts a member or updates its score. `found` is its lookup result if the set is large.
    fn set(&mut self, member: &[u8], found: Option<ScoredLookup>, exists: bool, score: f64) {
        debug_assert!(!score.is_nan());
        self.changed = true;
        if let Form::Packed(bytes) = &mut self.form {
            if exists {
                cut_member(bytes, member);
            }
            let (count_max, bytes_max) = self.shard.pack_limits.sorted_set;
            let pack = Compact::trusted(bytes);
            if pack.len() < count_max && member.len() <= bytes_max {
                return put_member(bytes, member, packed_score(score));
            }
            let ranked = Ranked::of(
                pack.len() + 1,
                Pack::trusted(&pack.to_text(Layout::Scored)).scored(),
                &self.shard.config.key_seed,
                &mut self.shard.heap,
            );
            self.form = Form::Grown(Box::new(ranked));
        }
        let (ranked, heap) = self.large();
        match found {
            Some(found) => ranked.set_at(heap, found, member, score),
            None => ranked.set(heap, member, score),
        }
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, member: &[u8]) -> bool {
        // Another region may hold a key that was evicted here.
        if self.shard.captures_elements(self.db)
            && (self.view().len() == 0 || self.view().score(member).is_some())
        {
            self.capture(member);
        }
        let removed = if let Form::Packed(bytes) = &mut self.form {
            cut_member(bytes, member)
        } else {
            let (ranked, heap) = self.large();
            ranked.remove(heap, member)
        };
        self.changed |= removed;
        removed
    }

    /// Removes the members in a range of ranks, all of which must exist.
    pub(crate) fn remove_places(&mut self, places: Range<usize>) {
        // Without the names, the change index takes this for a write of the whole key.
        if self.shard.captures_elements(self.db) && places.len() <= CAPTURED_ELEMENTS_MAX {
            let mut members = Vec::new();
            self.view()
                .visit(places.clone(), Direction::Up, &mut |member, _| {
                    members.push(member.to_vec());
                });
            members.iter().for_each(|member| self.capture(member));
        }
        self.changed |= !places.is_empty();
        if let Form::Packed(bytes) = &mut self.form {
            return cut_places(bytes, places);
        }
        if matches!(self.form, Form::Large(_)) && places.len() == self.view().len() {
            // Closing then deletes the key, and the collection is freed incrementally.
            self.form = Form::Packed(Packer::default().finish());
            return;
        }
        let id = if let Form::Large(open) = &self.form {
            Some(open.id)
        } else {
            None
        };
        let (ranked, heap) = self.large();
        let was_queued = ranked.needs_purge();
        ranked.remove_places(heap, places, id.is_some());
        if ranked.needs_purge()
            && !was_queued
            && let Some(id) = id
        {
            self.shard.larges.purge_later(id);
        }
    }

    /// Stores any changes, deleting the key if it is now empty.
    pub(crate) fn close(self) {
        if !self.changed {
            return;
        }
        match self.form {
            Form::Packed(bytes) => {
                self.shard
                    .close(self.db, &self.key, Kind::SortedSet, &bytes, self.now)
            }
            Form::Large(open) => self.shard.close_large(self.db, &self.key, open, self.now),
            Form::Grown(ranked) => {
                self.shard.close_as_large(
                    self.db,
                    &self.key,
                    Kind::SortedSet,
                    Large::SortedSet(*ranked),
                    self.now,
                );
            }
        }
    }

    fn capture(&mut self, member: &[u8]) {
        self.shard
            .capture_element(self.db, &self.key, (Kind::SortedSet, member), self.now);
    }

    /// The large form and its heap. The set must not be packed.
    fn large(&mut self) -> (&mut Ranked, &mut Heap) {
        match &mut self.form {
            Form::Packed(_) => unreachable!("the caller checked that the set is large"),
            Form::Grown(ranked) => (ranked, &mut self.shard.heap),
            Form::Large(open) => match self.shard.large_mut(open.id) {
                (Large::SortedSet(ranked), heap) => (ranked, heap),
                _ => unreachable!("the record is tagged as a sorted set"),
            },
        }
    }
}

impl Shard {
    /// Replaces the key's value with a sorted set of these distinct, sorted members, or deletes the
    /// key if there are none.
    pub(crate) fn store_sorted_set(
        &mut self,
        db: Db,
        key: &Key<'_>,
        scored: &[(&[u8], f64)],
        now: u64,
    ) {
        let (count_max, bytes_max) = self.pack_limits.sorted_set;
        if scored.is_empty() {
            self.delete(db, key, now);
        } else if scored.len() <= count_max
            && scored.iter().all(|(member, _)| member.len() <= bytes_max)
        {
            let text_bytes: usize = scored.iter().map(|(member, _)| member.len()).sum();
            let mut bytes = Vec::with_capacity(text_bytes + (scored.len() + 1) * 2 * SCORE_BYTES);
            varint::put(scored.len() as u64, &mut bytes);
            for (member, score) in scored {
                compact::put(Element::of(member), &mut bytes);
                bytes.extend_from_slice(&packed_score(*score).to_le_bytes());
            }
            self.put(db, key, Kind::SortedSet, &bytes, Expiry::Never, now);
        } else {
            let ranked = Ranked::of(
                scored.len(),
                scored.iter().copied(),
                &self.config.key_seed,
                &mut self.heap,
            );
            let id = self.larges.insert(Large::SortedSet(ranked));
            self.put_tagged(
                db,
                key,
                Tag::large(Kind::SortedSet),
                &id.bytes(),
                Expiry::Never,
                now,
            );
        }
    }

    fn view_of_large(&self, id: LargeId) -> View<'_> {
        let (large, heap) = self.large(id);
        View::Large(large, heap)
    }
}

/// Normalizes negative zero, as Redis does in small sorted sets only.
fn packed_score(score: f64) -> f64 {
    score + 0.0
}

/// Replaces a range of a pack's elements with `gap_bytes`, and sets its count. Returns the gap.
fn splice(bytes: &mut Vec<u8>, cut: Range<usize>, gap_bytes: usize, count: usize) -> &mut [u8] {
    let old_head_bytes = bytes.len() - Compact::trusted(bytes).elements().len();
    let head_bytes = varint::len(count as u64);
    if head_bytes != old_head_bytes {
        bytes.splice(..old_head_bytes, std::iter::repeat_n(0, head_bytes));
    }
    write_varint(count, &mut bytes[..head_bytes]);
    let gap = head_bytes + cut.start..head_bytes + cut.start + gap_bytes;
    let suffix = head_bytes + cut.end..bytes.len();
    let new_len = gap.end + suffix.len();
    bytes.resize(new_len.max(bytes.len()), 0);
    bytes.copy_within(suffix, gap.end);
    bytes.truncate(new_len);
    &mut bytes[gap]
}

/// Removes a member from a pack. Returns whether it existed.
fn cut_member(bytes: &mut Vec<u8>, member: &[u8]) -> bool {
    let pack = Compact::trusted(bytes);
    let Some(found) = pack.find(Layout::Scored, &Needle::of(member)) else {
        return false;
    };
    let count = pack.len() - 1;
    splice(bytes, found.start..found.value.end, 0, count);
    true
}

fn cut_places(bytes: &mut Vec<u8>, places: Range<usize>) {
    if places.is_empty() {
        return;
    }
    let pack = Compact::trusted(bytes);
    let from_start = pack.after(Layout::Scored, places.start);
    let from_end = from_start.after(Layout::Scored, places.len());
    let [start, end] = [from_start, from_end].map(|rest| offset_of(&pack, &rest));
    let count = pack.len() - places.len();
    splice(bytes, start..end, 0, count);
}

/// Inserts a new member into a pack.
fn put_member(bytes: &mut Vec<u8>, member: &[u8], score: f64) {
    let pack = Compact::trusted(bytes);
    let place = SortedSet::Packed(pack).place(&Point::At(score, member));
    let start = offset_of(&pack, &pack.after(Layout::Scored, place));
    let element = Element::of(member);
    let element_bytes = compact::bytes_of(element);
    let count = pack.len() + 1;
    let gap = splice(bytes, start..start, element_bytes + SCORE_BYTES, count);
    compact::write(element, &mut gap[..element_bytes]);
    gap[element_bytes..].copy_from_slice(&score.to_le_bytes());
}

/// The offset at which `rest` starts among a pack's elements.
fn offset_of(pack: &Compact<'_>, rest: &Compact<'_>) -> usize {
    pack.elements().len() - rest.elements().len()
}
