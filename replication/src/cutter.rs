//! Groups the payloads of a leader's cores into *cuts*, each of which has all parts of a
//! cross-shard command or none.

use crate::log::record::payload_bytes;
use crate::{BarrierScope, Payload};
use std::collections::{BTreeMap, VecDeque};

#[derive(Default)]
struct CoreQueue {
    /// Payloads, each with the barrier that it waits for.
    payloads: VecDeque<(u64, Payload)>,
    /// This core's last barrier that all of its cores have reached.
    released: u64,
}

/// A barrier that some of its cores have yet to reach.
#[derive(Default)]
struct OpenBarrier {
    /// The cores that have reached it, each with its own number for it.
    reached: Vec<(u16, u64)>,
    splits_write: bool,
}

pub(crate) struct Cutter {
    queues: Vec<CoreQueue>,
    /// By [`BarrierScope::number`].
    open_barriers: BTreeMap<u64, OpenBarrier>,
    queued_bytes: usize,
}

impl Cutter {
    pub(crate) fn new(core_count: u16) -> Cutter {
        Cutter {
            queues: (0..core_count).map(|_| CoreQueue::default()).collect(),
            open_barriers: BTreeMap::new(),
            queued_bytes: 0,
        }
    }

    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    pub(crate) fn append(&mut self, core: u16, payload: Payload, barrier: u64) {
        self.queued_bytes += payload_bytes(std::slice::from_ref(&payload));
        self.queues[usize::from(core)]
            .payloads
            .push_back((barrier, payload));
    }

    /// Lets every payload into the next cut, whatever barrier it waits for.
    pub(crate) fn release_all(&mut self) {
        for queue in &mut self.queues {
            queue.released = u64::MAX;
        }
    }

    pub(crate) fn reach_barrier(&mut self, core: u16, barrier: u64, scope: BarrierScope) {
        let open = self.open_barriers.entry(scope.number).or_default();
        open.reached.push((core, barrier));
        open.splits_write |= !scope.has_all_peers;
        if open.reached.len() < usize::from(scope.core_count) {
            return;
        }
        // Otherwise a wider barrier follows, which releases the same payloads.
        if !open.splits_write {
            for &(core, barrier) in &open.reached {
                self.queues[usize::from(core)].released = barrier;
            }
        }
        self.open_barriers.remove(&scope.number);
    }

    /// Takes each core's payloads up to the first one whose barrier another core has yet to reach.
    /// `taken` sees each with its core.
    pub(crate) fn cut(&mut self, mut taken: impl FnMut(usize, &Payload)) -> Vec<Payload> {
        let mut cut = Vec::new();
        for (core, queue) in self.queues.iter_mut().enumerate() {
            let ready = queue
                .payloads
                .iter()
                .take_while(|(barrier, _)| *barrier <= queue.released)
                .count();
            for (_, payload) in queue.payloads.drain(..ready) {
                taken(core, &payload);
                cut.push(payload);
            }
        }
        self.queued_bytes -= payload_bytes(&cut);
        cut
    }
}
