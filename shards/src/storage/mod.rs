//! In-memory storage: the arena, the allocator on top of it, records and the hash table.

pub(crate) mod arena;
pub(crate) mod bytes;
pub(crate) mod heap;
pub(crate) mod item;
pub(crate) mod record;
pub(crate) mod retained;
mod sorted_chunks;
pub(crate) mod stub;
pub(crate) mod table;
pub(crate) mod tag_index;
