//! Durability barriers: consistent cuts across the WALs that split no cross-shard write.
//!
//! Other commands may build on a cross-shard write as soon as it has executed. If a crash loses one
//! of its parts, recovery truncates the other WALs at theirs, which can discard parts of further
//! writes. It never truncates before a completed barrier, so an LSN after a part counts as
//! committed only once a barrier covers that part.
//!
//! A core that needs a barrier requests one for itself and its *peers*: the cores that have other
//! parts of its uncommitted writes. One barrier runs at a time, and the next serves all the
//! requests made meanwhile.
//!
//! 1. [`BarrierStep::Draw`] goes to the barrier's cores. Requests have one global order, so a
//!    cross-shard write precedes the barrier on all of them or on none.
//! 2. Each core places the barrier after the earlier writes, reports its peers, and syncs its WAL
//!    if it has an uncommitted part.
//! 3. If a peer is outside the barrier, the last core to place it starts a wider one instead.
//! 4. Otherwise the last core to sync sends [`BarrierStep::Safe`] to the others.
//!
//! For example, one write has parts on cores 1 and 2, and a later one on cores 2 and 3. Core 1
//! requests a barrier for {1, 2}. Core 2 reports the peer 3, so that barrier commits nothing: it
//! would split the later write. The barrier for {1, 2, 3} commits both.
//!
//! Entries that need a [cut](super::cut) are like parts of a write on all cores. Their barrier is
//! also a cut, and every core syncs for it.

use crate::wal::buffer::{EVERY_SYNC_NS, PartTag};
use crate::wal::cut::WalCut;
use base::fault_injection::{Bug, is_injected};
use base::mesh::core_set::CoreSet;
use base::slot_map::{CoreId, SlotMap};
use config::durability::Level;
use replication::BarrierScope;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// How often a barrier is widened by the missing peers. After that it takes all cores, since new
/// writes may keep adding peers.
const WIDENINGS_MAX: u8 = 2;

/// A barrier protocol message.
#[derive(Debug)]
pub enum BarrierStep {
    /// Place the running barrier, and its cut if it has one, at this point of the request order.
    Draw(Option<Arc<WalCut>>),
    /// The WALs of all its cores are durable up to the barrier with this number.
    Safe(u64),
}

/// A summary of some parts of cross-shard writes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Parts {
    /// Every core that has a part of one of these writes.
    pub peers: CoreSet,
    /// The parts of one write add up to zero.
    balance: i64,
    /// Only a barrier with a cut commits them.
    needs_cut: bool,
}

impl Parts {
    /// Adds the part of `core`.
    pub fn add(&mut self, core: CoreId, tag: &PartTag) {
        let participants = &tag.participants;
        participants
            .iter()
            .for_each(|peer| self.peers.insert(*peer));
        let other_parts = participants.len() as i64 - 1;
        self.balance += if core == participants[0] {
            other_parts
        } else {
            -1
        };
    }

    pub fn merge(&mut self, other: Parts) {
        self.peers = self.peers.union(other.peers);
        self.balance += other.balance;
        self.needs_cut |= other.needs_cut;
    }

    /// Adds entries that need a cut.
    pub fn require_cut(&mut self, placement: SlotMap) {
        self.peers = placement.cores().collect();
        self.needs_cut = true;
    }
}

/// A barrier that has started. The caller must send [`BarrierStep::Draw`] to its cores.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[must_use]
pub struct Started {
    pub number: u64,
    pub cores: CoreSet,
    pub has_cut: bool,
}

/// The progress of the current barrier, shared by all cores.
#[derive(Default)]
#[repr(align(128))]
pub struct BarrierProgress(Mutex<State>);

#[derive(Default)]
struct State {
    running: Option<Running>,
    /// The cores of the next barrier. Empty unless one is running.
    requested: CoreSet,
    is_cut_requested: bool,
    last_started: u64,
    last_completed: u64,
    is_abandoned: bool,
}

struct Running {
    cores: CoreSet,
    has_cut: bool,
    /// The barriers that it has replaced.
    widenings: u8,
    unplaced: CoreSet,
    /// Includes the unplaced cores.
    unsynced: CoreSet,
    /// What it covers on the cores that have placed it.
    covered: Parts,
}

impl State {
    /// Starts a barrier for the requested cores, if there are any.
    fn start(&mut self, widenings: u8) -> Option<Started> {
        let cores = std::mem::take(&mut self.requested);
        if cores.is_empty() {
            return None;
        }
        let has_cut = std::mem::take(&mut self.is_cut_requested);
        self.running = Some(Running {
            cores,
            has_cut,
            widenings,
            unplaced: cores,
            unsynced: cores,
            covered: Parts::default(),
        });
        self.last_started += 1;
        Some(Started {
            number: self.last_started,
            cores,
            has_cut,
        })
    }

    /// Makes the next barrier able to commit `parts`.
    fn extend_next(&mut self, parts: &Parts) {
        self.requested = self.requested.union(parts.peers);
        self.is_cut_requested |= parts.needs_cut;
    }
}

impl BarrierProgress {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes sure that `core` gets a barrier after the parts that it has logged so far.
    pub fn request(&self, core: CoreId, parts: &Parts) -> Option<Started> {
        debug_assert!(parts.peers.contains(core));
        let mut state = self.state();
        let Some(running) = &state.running else {
            state.extend_next(parts);
            return state.start(0);
        };
        // Otherwise the running barrier has yet to reach that core, and will cover those parts.
        if !running.unplaced.contains(core) {
            state.extend_next(parts);
        }
        None
    }

    /// Starts a barrier for all cores, unless one is in progress.
    pub fn try_start_all(&self, placement: SlotMap) -> Option<Started> {
        let mut state = self.state();
        if state.running.is_some() {
            return None;
        }
        state.requested = placement.cores().collect();
        state.start(0)
    }

    pub fn is_running(&self) -> bool {
        self.state().running.is_some()
    }

    /// Whether the barrier still depends on requests being executed.
    pub fn is_being_placed(&self) -> bool {
        let state = self.state();
        let running = state.running.as_ref();
        running.is_some_and(|running| !running.unplaced.is_empty())
    }

    /// Whether this barrier, or one that has replaced it, is complete.
    pub fn is_complete(&self, number: u64) -> bool {
        self.state().last_completed >= number
    }

    /// Records that `core` has placed the running barrier after its `covered` parts. Returns that
    /// barrier, and the one that replaces it if it is too narrow.
    ///
    /// # Panics
    /// If a write precedes the barrier on some of its cores and follows it on others.
    pub fn note_placed(
        &self,
        core: CoreId,
        covered: Parts,
        placement: SlotMap,
    ) -> (BarrierScope, Option<Started>) {
        let state = &mut *self.state();
        let running = state.running.as_mut().expect("a barrier was drawn");
        debug_assert!(running.unplaced.contains(core));
        running.unplaced.remove(core);
        running.covered.merge(covered);
        let has_needed_cut = running.has_cut || !running.covered.needs_cut;
        let has_all_peers = has_needed_cut
            && (running.cores.includes(running.covered.peers)
                || is_injected(Bug::BarrierNeverWidened));
        let scope = BarrierScope {
            number: state.last_started,
            core_count: running.cores.count(),
            has_all_peers,
        };
        if !running.unplaced.is_empty() {
            return (scope, None);
        }
        if has_all_peers {
            assert!(
                running.covered.balance == 0 || state.is_abandoned,
                "a barrier splits a transaction"
            );
            return (scope, None);
        }
        let widenings = running.widenings + 1;
        state.is_cut_requested |= running.covered.needs_cut;
        let wider = if widenings > WIDENINGS_MAX {
            placement.cores().collect()
        } else {
            running.cores.union(running.covered.peers)
        };
        state.requested = state.requested.union(wider);
        (scope, state.start(widenings))
    }

    /// Records that `core` is durable up to barrier `number`. If that completes it, returns its
    /// cores and the next barrier.
    pub fn note_synced(&self, core: CoreId, number: u64) -> Option<(CoreSet, Option<Started>)> {
        let mut state = self.state();
        let was_replaced = number != state.last_started;
        if was_replaced || state.is_abandoned {
            return None;
        }
        let running = state.running.as_mut().expect("it awaits this core");
        running.unsynced.remove(core);
        let completed = state.running.take_if(|it| it.unsynced.is_empty())?;
        state.last_completed = number;
        Some((completed.cores, state.start(0)))
    }

    /// Records that a shutdown has left a part unexecuted. No further barrier completes, and
    /// recovery truncates the other parts.
    pub fn abandon(&self) {
        self.state().is_abandoned = true;
    }

    pub fn is_abandoned(&self) -> bool {
        self.state().is_abandoned
    }
}

/// How long a part may wait for a barrier if no reply does: 3/8 of the sync period, which leaves
/// time for two slow syncs.
pub(crate) fn barrier_delay_ns(levels: impl Iterator<Item = Level>) -> u64 {
    let periods = levels.filter_map(|level| match level {
        Level::Periodic { ms } => Some(u64::from(ms) * 375_000),
        Level::Every { .. } => Some(EVERY_SYNC_NS / 8 * 3),
        Level::Batch | Level::None => None,
    });
    periods.min().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::request::TxnId;
    use shards::wal::PartMode;

    fn set(cores: &[u16]) -> CoreSet {
        cores.iter().copied().map(CoreId).collect()
    }

    /// The parts that `core` has of writes on these cores.
    fn parts(core: u16, writes: &[[u16; 2]]) -> Parts {
        let mut parts = Parts::default();
        for write in writes.iter().filter(|write| write.contains(&core)) {
            let tag = PartTag {
                joint: TxnId {
                    core: CoreId(0),
                    number: 0,
                },
                mode: PartMode::Cut,
                participants: write.map(CoreId).into(),
                line: 0,
            };
            parts.add(CoreId(core), &tag);
        }
        parts
    }

    /// Places a barrier on all its cores, and returns the one that replaces it.
    fn place(progress: &BarrierProgress, barrier: Started, writes: &[[u16; 2]]) -> Option<Started> {
        let place_on = |core: CoreId| {
            let (_, wider) = progress.note_placed(core, parts(core.0, writes), SlotMap::new(8));
            wider
        };
        barrier.cores.iter().find_map(place_on)
    }

    #[test]
    fn a_barrier_grows_by_its_missing_peers_and_then_takes_all_cores() {
        let chain = [[1, 2], [2, 3], [3, 4], [4, 5]];
        let progress = BarrierProgress::default();
        let first = progress.request(CoreId(1), &parts(1, &[[1, 2]]));
        let barriers = std::iter::successors(first, |barrier| place(&progress, *barrier, &chain));
        let sizes: Vec<u16> = barriers.map(|barrier| barrier.cores.count()).collect();
        assert_eq!(sizes, [2, 3, 4, 8]);
        assert_eq!(progress.note_synced(CoreId(1), 1), None);
        assert!(progress.is_running() && !progress.is_complete(1));
    }

    #[test]
    fn a_barrier_without_a_cut_is_repeated_for_entries_that_need_one() {
        let (progress, placement) = (BarrierProgress::default(), SlotMap::new(2));
        assert!(!progress.try_start_all(placement).unwrap().has_cut);
        let mut ordered = Parts::default();
        ordered.require_cut(placement);
        assert_eq!(progress.note_placed(CoreId(0), ordered, placement).1, None);
        let (_, next) = progress.note_placed(CoreId(1), Parts::default(), placement);
        assert!(next.unwrap().has_cut);
    }

    #[test]
    fn the_next_barrier_serves_the_requests_that_the_running_one_does_not() {
        let progress = BarrierProgress::default();
        let first = progress.request(CoreId(1), &parts(1, &[[1, 2]])).unwrap();
        assert_eq!(progress.request(CoreId(2), &parts(2, &[[1, 2]])), None);
        assert_eq!(progress.request(CoreId(5), &parts(5, &[[5, 6]])), None);
        assert_eq!(place(&progress, first, &[[1, 2]]), None);
        assert_eq!(progress.note_synced(CoreId(2), 1), None);
        let (cores, next) = progress.note_synced(CoreId(1), 1).unwrap();
        assert_eq!((cores, next.unwrap().cores), (first.cores, set(&[5, 6])));
        assert!(progress.is_complete(1) && !progress.is_complete(2));
    }
}
