//! Incremental defragmentation of a shard.
//!
//! A cycle has up to two passes. The first empties sparse pages into each other and reallocates
//! what lives in the global allocator. If the remaining pages are scattered, the second moves them
//! to the start of the arena; otherwise the kernel would merge them and the gaps between them into
//! huge pages again.
//!
//! A *drain* is a cheaper cycle of one pass. It only empties the emptiest record pages into the
//! others, and reads no other record.
//!
//! A pass visits the timing wheel, the key tables, the large collections and the leaves of the
//! stores. The wheel cannot look up a handle, so a record with an expiry time moves when the pass
//! reaches its wheel entry. Before that, a sweep frees dead slots and rebuilds the wheel's own
//! chunks.
//!
//! A move copies bytes unchanged and keeps every table's order. Snapshots and scans remember keys
//! and hashes, never handles, so they are unaffected. Any command may run between two steps; an
//! allocation that is missed as a result waits for the next cycle.

use crate::collection::Larges;
use crate::expire::Expirer;
use crate::indexing::Indexing;
use crate::key::{Key, KeySeed, PartitionId};
use crate::keyspace::Keyspace;
use crate::storage::heap::{Handle, Heap, Relocation};
use crate::value::{Large, LargeValue, with_large};
use crate::wheel::BATCH;
use store::{LeafCursor, Stores};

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
    counts: DefragCounts,
}

struct Pass {
    relocation: Relocation,
    position: Position,
    is_last: bool,
    /// The pages to empty are chosen after the sweep, which changes their counts.
    plans_drain: bool,
}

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
    Leaves(LeafCursor),
}

/// The parts of a shard that hold or refer to allocations.
pub(crate) struct Context<'a> {
    pub(crate) heap: &'a mut Heap,
    pub(crate) dbs: &'a mut [Keyspace],
    pub(crate) larges: &'a mut Larges,
    pub(crate) expirer: &'a mut Expirer,
    pub(crate) indexing: &'a mut Indexing,
    pub(crate) stores: &'a mut Stores,
    pub(crate) key_seed: &'a KeySeed,
}

impl Defrag {
    /// Starts a cycle or a drain, replacing the current one.
    pub(crate) fn begin(&mut self, expirer: &mut Expirer, is_drain: bool) {
        expirer.start_sweep();
        self.pass = Some(Box::new(Pass {
            relocation: Relocation::new(None),
            position: Position::Sweep {
                entries: 2 * expirer.wheel().len(),
            },
            is_last: is_drain,
            plans_drain: is_drain,
        }));
    }

    pub(crate) fn abort(&mut self) {
        self.pass = None;
    }

    pub(crate) fn counts(&self) -> DefragCounts {
        self.counts
    }

    pub(crate) fn reset_counts(&mut self) {
        self.counts = DefragCounts::default();
    }

    /// Visits about `budget` allocations, or fewer large ones. Returns whether the cycle has more
    /// work.
    pub(crate) fn step(&mut self, cx: &mut Context<'_>, budget: usize) -> bool {
        let mut work = 0;
        while let Some(pass) = &mut self.pass {
            work += std::mem::take(&mut pass.relocation.work);
            self.counts.hits += std::mem::take(&mut pass.relocation.hits);
            self.counts.misses += std::mem::take(&mut pass.relocation.misses);
            if work >= budget {
                return true;
            }
            work += 1;
            if pass.plans_drain && !matches!(pass.position, Position::Sweep { .. }) {
                pass.plans_drain = false;
                pass.relocation = cx.heap.plan_drain();
            }
            if let Some(next) =
                relocate_at(cx, &pass.position, &mut pass.relocation, &mut self.counts)
            {
                pass.position = next;
                continue;
            }
            self.pass = match cx.heap.trim() {
                Some(frontier) if !pass.is_last => Some(Box::new(Pass {
                    relocation: Relocation::new(Some(frontier)),
                    position: Position::Wheel { cursor: 0 },
                    is_last: true,
                    plans_drain: false,
                })),
                _ => None,
            };
        }
        false
    }
}

/// Processes a few allocations. Returns the next position, or `None` at the end of the pass.
fn relocate_at(
    cx: &mut Context<'_>,
    position: &Position,
    pass: &mut Relocation,
    counts: &mut DefragCounts,
) -> Option<Position> {
    Some(match *position {
        Position::Sweep { entries } if entries == 0 || !cx.expirer.is_sweeping() => {
            Position::Wheel { cursor: 0 }
        }
        Position::Sweep { entries } => {
            pass.work += BATCH;
            cx.expirer.sweep(cx.heap, BATCH);
            Position::Sweep {
                entries: entries.saturating_sub(BATCH),
            }
        }
        Position::Wheel { cursor } => {
            let next = cx
                .expirer
                .relocate_armed(cx.heap, pass, cursor, |heap, pass, handle| {
                    let key = Key::new(heap.record(handle).key(), cx.key_seed);
                    let hash = key.hash;
                    let partition = key.partition();
                    let moved = cx.dbs.iter_mut().find_map(|keyspace| {
                        let (place, _) = keyspace
                            .table(partition)?
                            .find(hash, |other| other == handle)?;
                        heap.relocate(pass, handle, |_, new| {
                            keyspace.relocate(partition, place, new)
                        })
                    });
                    counts.count_key(moved).unwrap_or(handle)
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
            let Some(keyspace) = cx.dbs.get_mut(db) else {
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

            let next = table.defrag(cx.heap, pass, hash, |heap, pass, handle| {
                if heap.record(handle).is_armed() {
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
            let Some(slot) = cx.larges.slot_mut(index) else {
                let first_leaf = cx.stores.first_leaf().filter(|_| pass.has_reallocations());
                return first_leaf.map(Position::Leaves);
            };
            let large = slot.as_mut();
            if matches!(large, Some(Large::Hash(_))) {
                cx.indexing.invalidate_addresses();
            }
            let next = large
                .and_then(|large| with_large!(large, large => large.defrag(cx.heap, pass, cursor)));
            Position::Collections {
                index: index + usize::from(next.is_none()),
                cursor: next.unwrap_or(0),
            }
        }
        Position::Leaves(ref cursor) => {
            let reallocate = |bytes: &mut Vec<u8>| pass.reallocate_vec(bytes);
            Position::Leaves(cx.stores.defrag_leaf(cursor.clone(), reallocate)?)
        }
    })
}
