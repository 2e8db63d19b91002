//! The table from an entry's ID to its place. Owners hold only IDs, so compaction moves an entry
//! without finding its owner.

use shards::cold::{Location, SpillId};

const CHUNK_LEN: usize = 4096;
/// The segment number of a free slot. Free slots form a list, linked through their offsets, so that
/// a slot takes only the 12 bytes of a location.
const FREE: u32 = u32::MAX;
/// The end of that list.
const NONE: u32 = u32::MAX;

/// Grows in chunks, so that no insert copies the table.
pub(super) struct Slots {
    chunks: Vec<Vec<Location>>,
    first_free: u32,
    len: usize,
}

impl Slots {
    pub(super) fn new() -> Slots {
        Slots {
            chunks: Vec::new(),
            first_free: NONE,
            len: 0,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.chunks.len() * CHUNK_LEN * size_of::<Location>()
    }

    /// The ID that [`Slots::insert`] will return, or `None` if all are in use.
    pub(super) fn next_id(&self) -> Option<SpillId> {
        if self.first_free != NONE {
            Some(SpillId(self.first_free))
        } else if self.len < NONE as usize {
            // No slot is free, so the IDs in use are exactly those below `len`.
            Some(SpillId(self.len as u32))
        } else {
            None
        }
    }

    pub(super) fn insert(&mut self, location: Location) -> SpillId {
        let id = self.next_id().expect("the caller checked for a free ID");
        if self.first_free != NONE {
            let free = std::mem::replace(self.slot_mut(id), location);
            debug_assert_eq!(free.segment, FREE, "the list has only free slots");
            self.first_free = free.offset;
        } else {
            if self.len.is_multiple_of(CHUNK_LEN) {
                self.chunks.push(Vec::with_capacity(CHUNK_LEN));
            }
            self.chunks[self.len / CHUNK_LEN].push(location);
        }
        self.len += 1;
        id
    }

    /// `None` if the ID is not in use.
    pub(super) fn get(&self, SpillId(id): SpillId) -> Option<Location> {
        self.chunks
            .get(id as usize / CHUNK_LEN)?
            .get(id as usize % CHUNK_LEN)
            .copied()
            .filter(|location| location.segment != FREE)
    }

    /// Returns the old location.
    pub(super) fn replace(&mut self, id: SpillId, location: Location) -> Location {
        let old = std::mem::replace(self.slot_mut(id), location);
        assert!(old.segment != FREE, "{id:?} was already released");
        old
    }

    pub(super) fn remove(&mut self, id: SpillId) -> Location {
        let free = Location {
            segment: FREE,
            offset: self.first_free,
            len: 0,
        };
        let old = self.replace(id, free);
        self.first_free = id.0;
        self.len -= 1;
        // This is the only time that the table can shrink, because owners keep their IDs.
        if self.len == 0 {
            *self = Slots::new();
        }
        old
    }

    fn slot_mut(&mut self, SpillId(id): SpillId) -> &mut Location {
        &mut self.chunks[id as usize / CHUNK_LEN][id as usize % CHUNK_LEN]
    }
}
