//! The table from an entry's ID to its place. Owners hold only IDs, so compaction moves an entry
//! without finding its owner.

use shards::cold::{Location, SpillId};

const CHUNK_LEN: usize = 4096;
/// The segment number of a free slot, whose offset is the next free slot.
const FREE: u32 = u32::MAX;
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
        let fresh = (self.len < NONE as usize).then_some(self.len as u32);
        (self.first_free != NONE)
            .then_some(self.first_free)
            .or(fresh)
            .map(SpillId)
    }

    pub(super) fn insert(&mut self, location: Location) -> SpillId {
        let id = self.next_id().expect("the caller checked for a free ID");
        if self.first_free != NONE {
            self.first_free = std::mem::replace(self.slot_mut(id), location).offset;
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
        let old = self.replace(
            id,
            Location {
                segment: FREE,
                offset: self.first_free,
                len: 0,
            },
        );
        self.first_free = id.0;
        self.len -= 1;
        if self.len == 0 {
            *self = Slots::new();
        }
        old
    }

    fn slot_mut(&mut self, SpillId(id): SpillId) -> &mut Location {
        &mut self.chunks[id as usize / CHUNK_LEN][id as usize % CHUNK_LEN]
    }
}
