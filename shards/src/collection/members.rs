//! The elements of a large set or hash, indexed by their bytes.
//!
//! Each element is its own record, with the member or field as its key, stored in a [`Table`] like
//! the keys of a partition. As a result, resizing never pauses, `SCAN` is stable at any size,
//! random picks are possible, and removals free memory immediately.

use super::field_ttl;
use super::order::{self, Direction, Order};
use super::pack::Packer;
use super::snapshot_cursor::{Budget, Early, MARK_MAX};
use super::undo::{OldMember, UndoLog};
use crate::key::KeySeed;
use crate::storage::heap::{ElementStore, Handle, Heap, LINE_BYTES, Relocation};
use crate::storage::record::{self, Deadline, Kind, Record, Shape, Tag};
use crate::storage::table::{Entry, Place, Table};
use crate::value::{Large, LargeValue};

/// A collection with this many elements or bytes is detached; see [`ElementStore`]. A smaller one
/// is copied if it changes shards.
const DETACHED_LEN_MIN: usize = 1024;
const DETACHED_BYTES_MIN: usize = 256 * 1024;

/// Defragmentation returns a collection to the shard's heap once it is this many times smaller than
/// that.
const REATTACH_RATIO: usize = 4;

/// A hash table of element records.
pub(crate) struct Members {
    table: Table,
    pub(super) store: ElementStore,
    seed: KeySeed,
    /// Total size of the elements' records.
    record_bytes: usize,
    /// The part of that in records that [`Members::unlink`] has taken out of the table.
    unlinked_bytes: usize,
    /// The last snapshot mark; see [`super::snapshot_cursor`].
    mark: u32,
    snapshot: Option<Box<SnapshotCursor>>,
    pub(super) undo: UndoLog<OldMember>,
}

/// The result of looking up a member, so that a write need not repeat it. Valid until the
/// collection changes.
#[derive(Clone, Copy)]
pub(crate) struct Lookup {
    hash: u32,
    found: Option<(Place, Handle)>,
}

impl Lookup {
    /// The member's record, if it exists.
    #[inline]
    pub(crate) fn record(self) -> Option<Handle> {
        self.found.map(|(_, handle)| handle)
    }
}

/// An ordered index that refers to elements by handle.
pub(super) struct Index<'a> {
    pub(super) order: &'a mut Order,
    /// Equal scores are ordered by handle rather than by member.
    pub(super) breaks_ties_by_handle: bool,
}

impl Index<'_> {
    /// `moves` pairs each old handle with the new one.
    fn rebuild(self, heap: &mut Heap, mut moves: Vec<(u32, Handle)>) {
        moves.sort_unstable_by_key(|(old, _)| *old);
        let old = std::mem::take(self.order);
        let mut entries = Vec::new();
        old.visit(0..old.len(), Direction::Up, &mut |entry| {
            let at = moves
                .binary_search_by_key(&entry.handle.bits(), |(old, _)| *old)
                .expect("every element has moved");
            entries.push(order::Entry {
                handle: moves[at].1,
                ..entry
            });
        });
        if self.breaks_ties_by_handle {
            entries.sort_unstable_by(|a, b| {
                a.score
                    .total_cmp(&b.score)
                    .then(a.handle.bits().cmp(&b.handle.bits()))
            });
        }
        entries
            .into_iter()
            .enumerate()
            .for_each(|(place, entry)| self.order.insert(place, entry));
        heap.note_directory(old.bytes(), self.order.bytes());
    }
}

/// What a snapshot emits for each element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Elements {
    /// A member.
    Members,
    /// A field and its value.
    Pairs,
    /// A field, its expiry time and its value.
    Timed,
}

/// Serialization progress of a set or a hash.
struct SnapshotCursor {
    format: Elements,
    /// Elements with lower hashes have been emitted or are new. `None` once that holds for all.
    from: Option<u32>,
    early: Early,
}

impl Members {
    /// Builds a collection from distinct elements.
    pub(crate) fn of<'e>(
        elements: impl Iterator<Item = (&'e [u8], &'e [u8])> + Clone,
        key_seed: &KeySeed,
        heap: &mut Heap,
    ) -> Members {
        let mut members = Members::with_capacity(key_seed, elements.clone().count(), heap);
        for (member, value) in elements {
            members.set(heap, member, value);
        }
        members
    }

    /// An empty collection.
    pub(crate) fn new(seed: &KeySeed) -> Members {
        Members {
            table: Table::of_elements(),
            store: ElementStore::default(),
            seed: *seed,
            record_bytes: 0,
            unlinked_bytes: 0,
            mark: 0,
            snapshot: None,
            undo: UndoLog::default(),
        }
    }

    /// An empty collection sized for `count` elements. Those of another collection come in hash
    /// order, and would all collide at the front of a table that is still growing.
    pub(crate) fn with_capacity(seed: &KeySeed, count: usize, heap: &mut Heap) -> Members {
        let mut members = Members::new(seed);
        if count >= DETACHED_LEN_MIN {
            members.switch_store(heap, None);
        }
        members.change_table(heap, |table, heap| table.reserve(heap, count));
        members
    }

    /// A copy with the same handles, if the collection is detached. The caller accounts for its
    /// directory.
    pub(super) fn duplicate(&mut self, heap: &mut Heap) -> Option<Members> {
        let store = self.store.duplicate(heap)?;
        Some(Members {
            table: self.table.duplicate(heap),
            store,
            record_bytes: self.record_bytes,
            mark: self.mark,
            ..Members::new(&self.seed)
        })
    }

    pub(crate) fn is_detached(&self) -> bool {
        self.store.is_detached()
    }

    /// The seed of the element hash.
    pub(crate) fn seed(&self) -> KeySeed {
        self.seed
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.table.len()
    }

    /// The value of a member.
    #[inline]
    pub(crate) fn get<'h>(&'h self, heap: &'h Heap, member: &[u8]) -> Option<&'h [u8]> {
        self.find(heap, member)
            .map(|handle| self.store.record(heap, handle).value())
    }

    /// The member that a handle refers to.
    #[inline]
    pub(super) fn name<'h>(&'h self, heap: &'h Heap, handle: Handle) -> &'h [u8] {
        self.store.record(heap, handle).key()
    }

    /// The record of a member.
    #[inline]
    pub(crate) fn find(&self, heap: &Heap, member: &[u8]) -> Option<Handle> {
        self.seek(heap, member).record()
    }

    /// Charges a detached collection's memory to another shard's heap.
    pub(crate) fn transfer_accounting(&self, from: &mut Heap, to: &mut Heap) {
        self.store.transfer_accounting(from, to);
    }

    /// The record of an element that [`Members::find`] has returned.
    #[inline]
    pub(crate) fn record<'a>(&'a self, heap: &'a Heap, handle: Handle) -> Record<'a> {
        self.store.record(heap, handle)
    }

    /// Prefetches the bucket for an element hash.
    #[inline]
    pub(crate) fn prefetch(&self, hash: u32) {
        self.table.prefetch(hash);
    }

    /// Prefetches the records that match an element hash. Call it some time after
    /// [`Members::prefetch`].
    #[inline]
    pub(crate) fn prefetch_record(&self, heap: &Heap, hash: u32) {
        self.table
            .visit_candidates(hash, |handle| self.store.prefetch(heap, handle));
    }

    /// Looks up a member.
    #[inline]
    pub(crate) fn seek(&self, heap: &Heap, member: &[u8]) -> Lookup {
        let hash = self.seed.hash(member);
        Lookup {
            hash,
            found: self.table.find(hash, |handle| {
                self.store.record(heap, handle).key() == member
            }),
        }
    }

    /// Adds a member without a value. Returns whether it is new; if not, nothing changes.
    pub(crate) fn add(&mut self, heap: &mut Heap, member: &[u8]) -> bool {
        let lookup = self.seek(heap, member);
        let is_new = lookup.found.is_none() && self.put_at(heap, lookup, member, b"", None).0;
        self.detach_if_big(heap, None);
        is_new
    }

    /// Inserts or updates a member. Returns whether it is new.
    pub(crate) fn set(&mut self, heap: &mut Heap, member: &[u8], value: &[u8]) -> bool {
        let (is_new, _) = self.put(heap, member, value);
        self.detach_if_big(heap, None);
        is_new
    }

    /// Like [`Members::set`], but also returns the record's handle, which is valid until the
    /// value's length changes or the member is removed. The caller must call
    /// [`Members::detach_if_big`] once it has indexed the handle.
    pub(crate) fn put(&mut self, heap: &mut Heap, member: &[u8], value: &[u8]) -> (bool, Handle) {
        self.put_until(heap, member, value, None)
    }

    /// Like [`Members::put`], and stores an expiry time that only the caller interprets.
    #[inline]
    pub(crate) fn put_until(
        &mut self,
        heap: &mut Heap,
        member: &[u8],
        value: &[u8],
        deadline: Option<Deadline>,
    ) -> (bool, Handle) {
        let lookup = self.seek(heap, member);
        self.put_at(heap, lookup, member, value, deadline)
    }

    /// Like [`Members::put_until`], for a member that has already been looked up.
    #[inline]
    pub(crate) fn put_at(
        &mut self,
        heap: &mut Heap,
        lookup: Lookup,
        member: &[u8],
        value: &[u8],
        deadline: Option<Deadline>,
    ) -> (bool, Handle) {
        let Lookup { hash, found } = lookup;
        debug_assert!(
            found.is_none_or(|(_, handle)| self.store.record(heap, handle).key() == member),
            "the lookup is stale"
        );
        let bytes = Shape::new(member.len(), value.len(), deadline).bytes();
        self.undo
            .record(|| old_member(&self.store, heap, member, lookup.record()));
        let mark = if self.snapshot.is_some() {
            self.emit_early(heap, hash, found.map(|(_, handle)| handle))
        } else {
            0
        };
        if let Some((_, handle)) = found
            && self.store.fits_exactly(heap, handle, bytes)
        {
            record::write(
                self.store.bytes_mut(heap, handle),
                Tag::of(Kind::String),
                mark,
                deadline,
                member,
                value,
            );
            return (false, handle);
        }
        let new = self.store.take(heap, bytes);
        record::write(
            self.store.bytes_mut(heap, new),
            Tag::of(Kind::String),
            mark,
            deadline,
            member,
            value,
        );
        self.record_bytes += self.store.bytes_of(heap, new);
        match found {
            Some((place, old)) => {
                self.table.replace(place, new);
                self.free_record(heap, old);
            }
            None => self.change_table(heap, |table, heap| table.insert(heap, hash, new)),
        }
        (found.is_none(), new)
    }

    /// Removes a member. Returns whether it existed.
    pub(crate) fn remove(&mut self, heap: &mut Heap, member: &[u8]) -> bool {
        let hash = self.seed.hash(member);
        let Some((place, handle)) = self.table.find(hash, |handle| {
            self.store.record(heap, handle).key() == member
        }) else {
            return false;
        };
        self.undo
            .record(|| old_member(&self.store, heap, member, Some(handle)));
        if self.snapshot.is_some() {
            self.emit_early(heap, hash, Some(handle));
        }
        self.change_table(heap, |table, heap| table.remove(heap, place));
        self.free_record(heap, handle);
        true
    }

    /// Takes a member that no longer counts out of the table, and leaves its record to
    /// [`Members::purge`]. Returns the new lookup.
    pub(super) fn unlink(&mut self, heap: &mut Heap, lookup: Lookup) -> Lookup {
        if let Some((place, handle)) = lookup.found {
            self.change_table(heap, |table, heap| table.remove(heap, place));
            self.unlinked_bytes += self.store.bytes_of(heap, handle);
        }
        Lookup {
            found: None,
            ..lookup
        }
    }

    /// Frees records that no longer count, unknown to snapshots and the undo log. Returns how many
    /// were still in the table.
    pub(super) fn purge(&mut self, heap: &mut Heap, handles: &[Handle]) -> usize {
        handles
            .iter()
            .for_each(|handle| self.store.prefetch(heap, *handle));
        let hashes: Vec<u32> = handles
            .iter()
            .map(|handle| self.seed.hash(self.name(heap, *handle)))
            .collect();
        hashes.iter().for_each(|hash| self.table.prefetch(*hash));
        let len = self.len();
        for (&handle, hash) in handles.iter().zip(hashes) {
            self.unlink(
                heap,
                Lookup {
                    hash,
                    found: self.table.find(hash, |other| other == handle),
                },
            );
            self.unlinked_bytes -= self.store.bytes_of(heap, handle);
            self.free_record(heap, handle);
        }
        len - self.len()
    }

    /// A uniformly random member and its value, or `None` if the collection is empty. `rng` must
    /// return 64 random bits per call.
    pub(crate) fn pick<'h>(
        &'h self,
        heap: &'h Heap,
        rng: impl FnMut() -> u64,
    ) -> Option<(&'h [u8], &'h [u8])> {
        self.pick_record(heap, rng).map(pair)
    }

    /// Like [`Members::pick`], but returns the record.
    pub(crate) fn pick_record<'h>(
        &'h self,
        heap: &'h Heap,
        mut rng: impl FnMut() -> u64,
    ) -> Option<Record<'h>> {
        if self.table.len() == 0 {
            return None;
        }
        // Redraw after an empty slot, which keeps the choice uniform.
        loop {
            if let Some(Entry { handle, .. }) = self.table.pick(rng()) {
                return Some(self.store.record(heap, handle));
            }
        }
    }

    /// Visits one hash range from `cursor`. Returns the next cursor, or `None` at the end. A member
    /// that exists throughout the scan is visited at least once, whatever changes between calls.
    pub(crate) fn scan<'h>(
        &'h self,
        heap: &'h Heap,
        cursor: u32,
        visit: &mut dyn FnMut(&'h [u8], &'h [u8]),
    ) -> Option<u32> {
        self.scan_records(heap, cursor, |record| visit(record.key(), record.value()))
    }

    /// Like [`Members::scan`], but visits records.
    pub(crate) fn scan_records<'h>(
        &'h self,
        heap: &'h Heap,
        cursor: u32,
        mut visit: impl FnMut(Record<'h>),
    ) -> Option<u32> {
        self.table.visit_range(cursor, &mut |entry| {
            visit(self.store.record(heap, entry.handle))
        })
    }

    /// Visits every member and its value.
    pub(crate) fn visit<'h>(&'h self, heap: &'h Heap, visit: &mut dyn FnMut(&'h [u8], &'h [u8])) {
        self.visit_records(heap, |record| visit(record.key(), record.value()));
    }

    /// Visits every member's record.
    pub(crate) fn visit_records<'h>(&'h self, heap: &'h Heap, mut visit: impl FnMut(Record<'h>)) {
        self.table
            .visit(&mut |entry| visit(self.store.record(heap, entry.handle)));
    }

    /// Starts a snapshot of the current contents; see [`super::snapshot_cursor`]. O(1).
    pub(crate) fn begin_snapshot(&mut self, format: Elements) {
        self.mark = self.mark % MARK_MAX + 1;
        self.snapshot = Some(Box::new(SnapshotCursor {
            format,
            from: Some(0),
            early: Early::default(),
        }));
    }

    /// Call before an element is changed, removed or added. Emits its old record unless the
    /// snapshot already has it. Returns the mark for the new record.
    #[cold]
    fn emit_early(&mut self, heap: &Heap, hash: u32, old: Option<Handle>) -> u32 {
        let Some(snapshot) = self
            .snapshot
            .as_mut()
            .filter(|snapshot| snapshot.from.is_some_and(|from| hash >= from))
        else {
            return 0;
        };
        if let Some(old) = old
            .map(|old| self.store.record(heap, old))
            .filter(|old| old.access() != self.mark)
        {
            push(snapshot.early.pack(), old, snapshot.format);
        }
        self.mark
    }

    /// Like [`LargeValue::defrag`]. `moved` gets the old and the new handle while both are
    /// readable.
    pub(super) fn defrag_with(
        &mut self,
        heap: &mut Heap,
        pass: &mut Relocation,
        cursor: u64,
        mut moved: impl FnMut(&ElementStore, &mut Heap, Handle, Handle),
    ) -> Option<u64> {
        let from = u32::try_from(cursor).ok()?;
        let relocate = |heap: &mut Heap, pass: &mut Relocation, old| {
            self.store.relocate(heap, pass, old, |store, heap, new| {
                moved(store, heap, old, new)
            })
        };
        self.table.defrag(heap, pass, from, relocate).map(u64::from)
    }

    /// Detaches a collection that has reached the threshold. That changes all handles, including
    /// those in `index`.
    #[inline]
    pub(super) fn detach_if_big(&mut self, heap: &mut Heap, index: Option<Index<'_>>) {
        if !self.store.is_detached()
            && (self.len() >= DETACHED_LEN_MIN || self.record_bytes >= DETACHED_BYTES_MIN)
        {
            self.switch_store(heap, index);
        }
    }

    /// Reverses [`Members::detach_if_big`], so that a few remaining elements do not keep whole
    /// pages.
    pub(super) fn reattach_if_small(
        &mut self,
        heap: &mut Heap,
        pass: &mut Relocation,
        index: Option<Index<'_>>,
    ) {
        let is_small = self.len() < DETACHED_LEN_MIN / REATTACH_RATIO
            && self.record_bytes < DETACHED_BYTES_MIN / REATTACH_RATIO;
        if self.store.is_detached() && is_small && !heap.is_almost_full() {
            pass.work += self.len();
            self.switch_store(heap, index);
        }
    }

    /// Copies the records unchanged and keeps the table's order, so scans and snapshots in progress
    /// are unaffected.
    #[cold]
    fn switch_store(&mut self, heap: &mut Heap, index: Option<Index<'_>>) {
        let mut store = ElementStore::new(!self.store.is_detached());
        let mut moves = Vec::with_capacity(self.len());
        let mut buffer = Vec::new();
        self.record_bytes = 0;
        self.table
            .set_detached(heap, store.is_detached(), |heap, old| {
                self.store.record(heap, old).bytes().clone_into(&mut buffer);
                self.store.free(heap, old);
                let new = store.take(heap, buffer.len());
                store.bytes_mut(heap, new)[..buffer.len()].copy_from_slice(&buffer);
                self.record_bytes += store.bytes_of(heap, new);
                moves.push((old.bits(), new));
                new
            });
        store.note_blocks(0, self.table.stats().buckets * LINE_BYTES);
        self.store = store;
        if let Some(index) = index {
            index.rebuild(heap, moves);
        }
    }

    fn free_record(&mut self, heap: &mut Heap, handle: Handle) {
        self.record_bytes -= self.store.bytes_of(heap, handle);
        self.store.free(heap, handle);
    }

    /// Modifies the table and accounts for its change in size.
    fn change_table(&mut self, heap: &mut Heap, change: impl FnOnce(&mut Table, &mut Heap)) {
        let before = self.table.directory_bytes();
        let blocks_before = heap.bytes_blocks();
        change(&mut self.table, heap);
        self.store.note_blocks(blocks_before, heap.bytes_blocks());
        heap.note_directory(before, self.table.directory_bytes());
    }
}

impl LargeValue for Members {
    #[inline]
    fn len(&self) -> usize {
        Members::len(self)
    }

    fn element_bytes(&self) -> usize {
        self.record_bytes
    }

    fn directory_bytes(&self) -> usize {
        self.table.directory_bytes()
    }

    fn bytes(&self, _heap: &Heap) -> usize {
        let stats = self.table.stats();
        self.record_bytes + stats.buckets * LINE_BYTES + stats.directory_bytes
    }

    #[inline]
    fn table(&self) -> Option<&Members> {
        Some(self)
    }

    fn check(&self, heap: &Heap) {
        self.table.check();
        let mut record_bytes = self.unlinked_bytes;
        self.table.visit(&mut |entry| {
            assert_eq!(
                self.seed.hash(self.store.record(heap, entry.handle).key()),
                entry.hash,
                "an element is stored under the wrong hash"
            );
            record_bytes += self.store.bytes_of(heap, entry.handle);
        });
        assert_eq!(record_bytes, self.record_bytes);
        self.store
            .check(record_bytes, self.table.stats().buckets * LINE_BYTES);
    }

    fn free_some(&mut self, heap: &mut Heap, budget: usize) -> usize {
        let mut handles = Vec::new();
        let mut freed = 0;
        while freed < budget.max(1) {
            let mut more = false;
            self.change_table(heap, |table, heap| {
                more = table.take_segment(heap, &mut handles)
            });
            if !more {
                // Free the rest of the directory too, and stop accounting for it.
                self.change_table(heap, |table, _| *table = Table::of_elements());
                break;
            }
            freed += handles.len().max(1);
            for handle in handles.drain(..) {
                self.free_record(heap, handle);
            }
        }
        freed
    }

    fn defrag(&mut self, heap: &mut Heap, pass: &mut Relocation, cursor: u64) -> Option<u64> {
        self.reattach_if_small(heap, pass, None);
        self.defrag_with(heap, pass, cursor, |_, _, _, _| {})
    }

    fn set_undo_active(&mut self, is_active: bool) {
        self.undo.set_active(is_active);
    }

    fn is_undo_active(&self) -> bool {
        self.undo.is_active()
    }

    fn undo(&mut self, heap: &mut Heap) {
        for OldMember { name, value } in self.undo.take() {
            match value {
                Some((value, _)) => self.set(heap, &name, &value),
                None => self.remove(heap, &name),
            };
        }
    }

    fn emit_next(&mut self, heap: &mut Heap, budget: Budget, out: &mut Packer) -> bool {
        let Some(mut snapshot) = self.snapshot.take() else {
            return true;
        };
        if !snapshot.early.pop_into(out) {
            let mut entries = Vec::new();
            let mut seen = 0;
            while let Some(from) = snapshot
                .from
                .filter(|_| seen < budget.len && !budget.is_spent(out))
            {
                entries.clear();
                let next = self
                    .table
                    .visit_range(from, &mut |entry| entries.push(entry));
                if let Some(next) = next {
                    self.table
                        .visit_range(next, &mut |entry| self.store.prefetch(heap, entry.handle));
                }
                if !emit_range(
                    &mut self.store,
                    heap,
                    &entries,
                    self.mark,
                    snapshot.format,
                    budget,
                    out,
                ) {
                    break;
                }
                snapshot.from = next;
                seen += entries.len().max(1);
            }
        }
        let is_done = snapshot.from.is_none() && snapshot.early.is_empty();
        self.snapshot = Some(snapshot);
        is_done
    }

    fn snapshot_saved_bytes(&self) -> Option<usize> {
        self.snapshot
            .as_ref()
            .map(|snapshot| snapshot.early.bytes())
    }

    fn end_snapshot(&mut self) -> Option<Large> {
        self.snapshot = None;
        None
    }
}

fn old_member(store: &ElementStore, heap: &Heap, name: &[u8], handle: Option<Handle>) -> OldMember {
    OldMember {
        name: name.into(),
        value: handle
            .map(|handle| store.record(heap, handle))
            .map(|old| (old.value().into(), old.deadline())),
    }
}

#[inline]
fn pair(record: Record<'_>) -> (&[u8], &[u8]) {
    (record.key(), record.value())
}

/// Emits the elements of one hash range. Returns `false` if the budget ran out, after marking those
/// already emitted.
fn emit_range(
    store: &mut ElementStore,
    heap: &mut Heap,
    entries: &[Entry],
    mark: u32,
    format: Elements,
    budget: Budget,
    out: &mut Packer,
) -> bool {
    for (index, entry) in entries.iter().enumerate() {
        let record = store.record(heap, entry.handle);
        if record.access() == mark {
            continue;
        }
        if budget.is_spent(out) {
            entries[..index].iter().for_each(|emitted| {
                record::set_access(store.bytes_mut(heap, emitted.handle), mark)
            });
            return false;
        }
        push(out, record, format);
    }
    // Marks behind the cursor are never read. Clearing them here leaves none after a complete scan.
    for entry in entries {
        if store.record(heap, entry.handle).access() == mark {
            record::set_access(store.bytes_mut(heap, entry.handle), 0);
        }
    }
    true
}

fn push(out: &mut Packer, record: Record<'_>, format: Elements) {
    match format {
        Elements::Members => out.push(record.key()),
        Elements::Pairs => out.push_pair(record.key(), record.value()),
        Elements::Timed => out.push_pair(
            record.key(),
            &field_ttl::stored(record.value(), record.deadline()),
        ),
    }
}
