//! Passes what a follower receives to its cores, and tracks what they have yet to apply.

use crate::{CoreInput, StreamInput, StreamPayload};
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use wire::slot::SLOT_COUNT;

/// Lanes stop reading while more than this is unapplied, or the minimum if that is more.
const WINDOW_BYTES_PER_CORE: usize = 1 << 20;
const WINDOW_BYTES_MIN: usize = 4 << 20;
const INPUT_OVERHEAD_BYTES: usize = 128;

struct Unapplied {
    /// The sequence number of the cut before it.
    after: u64,
    bytes: usize,
}

pub(super) struct Deliveries {
    queues: Vec<flume::Sender<CoreInput>>,
    unapplied: Vec<VecDeque<Unapplied>>,
    unapplied_bytes: usize,
    /// The cores that the caller must wake.
    recipients: Vec<u16>,
}

impl Deliveries {
    pub(super) fn new(queues: Vec<flume::Sender<CoreInput>>) -> Deliveries {
        Deliveries {
            unapplied: queues.iter().map(|_| VecDeque::new()).collect(),
            queues,
            unapplied_bytes: 0,
            recipients: Vec::new(),
        }
    }

    pub(super) fn is_idle(&self) -> bool {
        self.unapplied_bytes == 0
    }

    pub(super) fn is_window_open(&self) -> bool {
        self.unapplied_bytes < WINDOW_BYTES_MIN.max(self.queues.len() * WINDOW_BYTES_PER_CORE)
    }

    /// The last cut that all cores have applied. `None` if they have applied everything.
    pub(super) fn applied(&self) -> Option<u64> {
        let oldest = self.unapplied.iter().filter_map(VecDeque::front);
        oldest.map(|input| input.after).min()
    }

    /// `after` is the sequence number of the last cut that was delivered before.
    pub(super) fn deliver(&mut self, core: u16, input: StreamInput, after: u64) {
        let bytes = INPUT_OVERHEAD_BYTES + input.bytes();
        self.unapplied[usize::from(core)].push_back(Unapplied { after, bytes });
        self.unapplied_bytes += bytes;
        let _ = self.queues[usize::from(core)].send(CoreInput::Stream(input));
        self.recipients.push(core);
    }

    /// `partitions` are those of each core, in ascending order.
    pub(super) fn deliver_cut(&mut self, cut: &[Arc<StreamPayload>], partitions: &[Range<u16>]) {
        let sequence = cut.last().expect("a cut has a payload").sequence;
        let after = sequence - cut.len() as u64;
        let partition_count = partitions.last().expect("a node has a core").end;
        let slots_per_partition = SLOT_COUNT / partition_count;
        let overlaps = |streamed: &StreamPayload, owned: &Range<u16>| {
            let slots = &streamed.payload.slots;
            slots.start / slots_per_partition < owned.end
                && owned.start < slots.end / slots_per_partition
        };
        for (core, owned) in (0..).zip(partitions) {
            let own = cut.iter().filter(|each| overlaps(each, owned));
            let input = StreamInput::Cut {
                payloads: own.cloned().collect(),
                sequence,
            };
            self.deliver(core, input, after);
        }
    }

    /// The cores that have received something since the last call.
    pub(super) fn take_recipients(&mut self) -> Vec<u16> {
        self.recipients.sort_unstable();
        self.recipients.dedup();
        std::mem::take(&mut self.recipients)
    }

    pub(super) fn note_applied(&mut self, core: u16, count: usize) {
        let applied = self.unapplied[usize::from(core)].drain(..count);
        self.unapplied_bytes -= applied.map(|input| input.bytes).sum::<usize>();
    }
}
