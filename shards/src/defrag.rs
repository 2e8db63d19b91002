//! Incremental defragmentation of a shard.
//!
//! A cycle has up to two passes. The first empties sparse pages into each other and reallocates
//! what lives in the global allocator. If the remaining pages are scattered, the second moves them
//! to the start of the arena; otherwise the kernel would merge them and the gaps between them into
//! huge pages again.
//!
//! A pass visits the timing wheel, the key tables and the large collections. The wheel cannot look
//! up a handle, so a record with an expiry time moves when the pass reaches its wheel entry. Before
//! that, a sweep frees dead slots and rebuilds the wheel's own chunks.
//!
//! A move copies bytes unchanged and keeps every table's order. Snapshots and scans remember keys
//! and hashes, never handles, so they are unaffected. Any command may run between two steps; an
//! allocation that is missed as a result waits for the next cycle.

use crate::expire::handle_of;
use crate::key::{Key, PartitionId};
use crate::shard::Shard;
use crate::storage::heap::{Handle, Relocation};
use crate::storage::record::{self, Record};
use crate::value::{Large, LargeValue, with_large};
use crate::wheel::BATCH;

/// Defragmentation counters since the last `CONFIG RESETSTAT`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DefragCounts {
    /// Allocations moved.
    pub hits: u64,
    /// Allocations left in place.
    pub misses: u64,
    /// Keys whose record moved.
    pub key_hits: u64,
    /// Keys whose record stayed.
    pub key_misses: u64,
}

impl DefragCounts {
    fn count_key(&mut self, moved: Option<Handle>) -> Option<Handle> {
        self.key_hits += u64::from(moved.is_some());
        self.key_misses += u64::from(moved.is_none());
        moved
    }
}

/// A shard's defragmentation state.
#[derive(Default)]
pub(crate) struct Defrag {
    pass: Option<Box<Pass>>,
    pub(crate) counts: DefragCounts,
}

struct Pass {
    relocation: Relocation,
    position: Position,
    is_last: bool,
}

#[derive(Clone, Copy)]
enum Position {
    /// The count bounds this phase, because deletions can restart a sweep.
    Sweep {
        entries: usize,
    },
    Wheel {
        cursor: u64,
    },
    Keys {
        db: usize,
        partition: u16,
        hash: u32,
    },
    Collections {
        index: usize,
        cursor: u64,
    },
}

impl Shard {
    /// Starts a defragmentation cycle, replacing the current one.
    pub fn defrag_begin(&mut self) {
        self.begin_pass(None);
    }

    /// Abandons the current cycle.
    pub fn defrag_abort(&mut self) {
        self.defrag.pass = None;
    }

    /// Visits about `budget` allocations, or fewer large ones. Returns whether the cycle has more
    /// work.
    pub fn defrag_step(&mut self, budget: usize) -> bool {
        let mut work = 0;
        while let Some(pass) = &mut self.defrag.pass {
            work += std::mem::take(&mut pass.relocation.work);
            self.defrag.counts.hits += std::mem::take(&mut pass.relocation.hits);
            self.defrag.counts.misses += std::mem::take(&mut pass.relocation.misses);
            if work >= budget {
                return true;
            }
            work += 1;
            let (position, is_last) = (pass.position, pass.is_last);
            match (self.defrag_at(position), &mut self.defrag.pass) {
                (Some(next), Some(pass)) => pass.position = next,
                _ => match self.heap.trim() {
                    Some(frontier) if !is_last => self.begin_pass(Some(frontier)),
                    _ => self.defrag_abort(),
                },
            }
        }
        false
    }

    /// The defragmentation counters.
    pub fn defrag_counts(&self) -> DefragCounts {
        self.defrag.counts
    }

    fn begin_pass(&mut self, frontier: Option<u32>) {
        let position = if frontier.is_some() {
            Position::Wheel { cursor: 0 }
        } else {
            self.wheel.start_sweep();
            Position::Sweep {
                entries: 2 * self.wheel.len(),
            }
        };
        self.defrag.pass = Some(Box::new(Pass {
            relocation: Relocation::new(frontier),
            position,
            is_last: frontier.is_some(),
        }));
    }

    /// Processes a few allocations. Returns the next position, or `None` at the end of the pass.
    fn defrag_at(&mut self, position: Position) -> Option<Position> {
        let pass = &mut self.defrag.pass.as_mut()?.relocation;
        Some(match position {
            Position::Sweep { entries } if entries == 0 || !self.wheel.is_sweeping() => {
                Position::Wheel { cursor: 0 }
            }
            Position::Sweep { entries } => {
                pass.work += BATCH;
                self.sweep(BATCH);
                Position::Sweep {
                    entries: entries.saturating_sub(BATCH),
                }
            }
            Position::Wheel { cursor } => {
                let next = self.wheel.update_at(cursor, |id| {
                    let handle = handle_of(*id);
                    if record::is_dead(self.heap.bytes(handle)) {
                        return;
                    }
                    let key = Key::new(
                        Record::trusted(self.heap.bytes(handle)).key(),
                        &self.config.key_seed,
                    );
                    let (hash, partition) = (key.hash, key.partition());
                    let moved = self.dbs.iter_mut().find_map(|keyspace| {
                        let (place, _) = keyspace
                            .table(partition)?
                            .find(hash, |other| other == handle)?;
                        self.heap.relocate(pass, handle, |_, new| {
                            keyspace.replace(partition, place, new)
                        })
                    });
                    *id = self.defrag.counts.count_key(moved).unwrap_or(handle).bits();
                });
                next.map_or(
                    Position::Keys {
                        db: 0,
                        partition: 0,
                        hash: 0,
                    },
                    |cursor| Position::Wheel { cursor },
                )
            }
            Position::Keys {
                db,
                partition,
                hash,
            } => {
                let Some(keyspace) = self.dbs.get_mut(db) else {
                    return Some(Position::Collections {
                        index: 0,
                        cursor: 0,
                    });
                };
                let Some(table) = keyspace.table_mut(PartitionId(partition)) else {
                    return Some(Position::Keys {
                        db: db + 1,
                        partition: 0,
                        hash: 0,
                    });
                };
                let counts = &mut self.defrag.counts;
                let next = table.defrag(&mut self.heap, pass, hash, |heap, pass, handle| {
                    if Record::trusted(heap.bytes(handle)).is_armed() {
                        pass.work += 1;
                        return None;
                    }
                    counts.count_key(heap.relocate(pass, handle, |_, _| {}))
                });
                Position::Keys {
                    db,
                    partition: partition + u16::from(next.is_none()),
                    hash: next.unwrap_or(0),
                }
            }
            Position::Collections { index, cursor } => {
                let large = self.larges.slot_mut(index)?.as_mut();
                if matches!(large, Some(Large::Hash(_))) {
                    self.indexing.invalidate_addresses();
                }
                let next = large.and_then(
                    |large| with_large!(large, large => large.defrag(&mut self.heap, pass, cursor)),
                );
                Position::Collections {
                    index: index + usize::from(next.is_none()),
                    cursor: next.unwrap_or(0),
                }
            }
        })
    }
}
