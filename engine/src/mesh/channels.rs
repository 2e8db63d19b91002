//! The SPSC queues between each pair of cores, and the wakeup protocol.

use crate::mesh::message::{BATCHES_IN_FLIGHT_MAX, MeshMessage, MessageBatch};
use crate::mesh::slot_map::{CoreId, SlotMap};
use crate::mesh::spsc::{Receiver, Sender, lane};
use crate::telemetry::request_trace::{Arrival, Departure};
use netio::{Kernel, Wake};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering, fence};

/// Maximum message batches kept for reuse.
const SPARE_MAX: usize = 64;

/// One of the two queues to a core; see [`crate::mesh::message`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// Requests.
    Ask,
    /// Responses.
    Answer,
}

/// One core's view of the others.
pub struct Mesh<W: Wake> {
    me: CoreId,
    links: Vec<Link<W>>,
    sleeping: Arc<[Sleeping]>,
    asleep: bool,
    spare: Vec<MessageBatch>,
}

/// Whether a core may be blocked in the kernel. Written by that core and read by senders.
#[repr(align(128))]
struct Sleeping(AtomicBool);

struct Link<W: Wake> {
    core: CoreId,
    /// Set once every kernel exists.
    waker: Option<W>,
    asks_out: Sender<MessageBatch>,
    asks_in: Receiver<MessageBatch>,
    answers_out: Sender<MessageBatch>,
    answers_in: Receiver<MessageBatch>,
    /// The batch being filled in this iteration.
    asks: MessageBatch,
    answers: MessageBatch,
    wake: bool,
}

impl<W: Wake> Mesh<W> {
    /// Creates the endpoints of all cores, in core order.
    pub fn all(placement: SlotMap) -> Vec<Mesh<W>> {
        let sleeping: Arc<[Sleeping]> = placement.cores().map(|_| Sleeping(AtomicBool::new(false))).collect();
        let mut views: Vec<Mesh<W>> = placement
            .cores()
            .map(|me| Mesh { me, links: Vec::new(), sleeping: sleeping.clone(), asleep: false, spare: Vec::new() })
            .collect();
        for a in 0..views.len() {
            for b in a + 1..views.len() {
                let (asks_ab, asks_ab_in) = lane(BATCHES_IN_FLIGHT_MAX);
                let (asks_ba, asks_ba_in) = lane(BATCHES_IN_FLIGHT_MAX);
                let (answers_ab, answers_ab_in) = lane(BATCHES_IN_FLIGHT_MAX);
                let (answers_ba, answers_ba_in) = lane(BATCHES_IN_FLIGHT_MAX);
                let link = |core: usize, asks_out, asks_in, answers_out, answers_in| Link {
                    core: CoreId(core as u16),
                    waker: None,
                    asks_out,
                    asks_in,
                    answers_out,
                    answers_in,
                    asks: MessageBatch::default(),
                    answers: MessageBatch::default(),
                    wake: false,
                };
                views[a].links.push(link(b, asks_ab, asks_ba_in, answers_ab, answers_ba_in));
                views[b].links.push(link(a, asks_ba, asks_ab_in, answers_ba, answers_ab_in));
            }
        }
        for view in &mut views {
            view.links.sort_by_key(|link| link.core);
        }
        views
    }

    /// Sets the wakers, given in core order.
    pub fn set_wakers(&mut self, wakers: &[W]) {
        for link in &mut self.links {
            link.waker = Some(wakers[usize::from(link.core.0)].clone());
        }
    }

    /// Every other core.
    pub fn others(&self) -> impl Iterator<Item = CoreId> + use<W> {
        self.links.iter().map(|link| link.core).collect::<Vec<_>>().into_iter()
    }

    /// The batch to send to `core` at the end of this iteration.
    ///
    /// # Panics
    /// If `core` is this core.
    #[inline]
    pub fn outbox(&mut self, core: CoreId, way: Channel) -> &mut MessageBatch {
        let link = self.link(core);
        match way {
            Channel::Ask => &mut link.asks,
            Channel::Answer => &mut link.answers,
        }
    }

    /// Queues a message for `core`.
    pub fn put(&mut self, core: CoreId, way: Channel, item: MeshMessage) {
        self.outbox(core, way).put(item);
    }

    /// Whether backpressure applies: both the request batch and the queue to `core` are full.
    #[inline]
    pub fn is_congested(&mut self, core: CoreId) -> bool {
        let link = self.link(core);
        link.asks.is_heavy() && link.asks_out.is_full()
    }

    /// Whether any core is congested.
    pub fn any_congested(&mut self) -> bool {
        self.links.iter_mut().any(|link| link.asks.is_heavy() && link.asks_out.is_full())
    }

    /// Whether the request queue to `core` can take this iteration's batch.
    pub fn has_room(&mut self, core: CoreId) -> bool {
        !self.link(core).asks_out.is_full()
    }

    /// The next response batch and its sender.
    pub fn next_answers(&mut self) -> Option<(CoreId, MessageBatch)> {
        self.links.iter_mut().find_map(|link| Some((link.core, link.answers_in.receive()?)))
    }

    /// The next request batch and its sender. Skips cores whose response queue is backed up.
    pub fn next_asks(&mut self) -> Option<(CoreId, MessageBatch)> {
        self.links.iter_mut().find_map(|link| {
            if link.answers.is_heavy() {
                link.publish(Channel::Answer, &mut self.spare);
            }
            if link.answers.is_heavy() { None } else { Some((link.core, link.asks_in.receive()?)) }
        })
    }

    /// Keeps a batch for reuse.
    pub fn recycle(&mut self, parcel: MessageBatch, items: Vec<MeshMessage>) {
        if self.spare.len() < SPARE_MAX {
            self.spare.push(parcel.recycle(items));
        }
    }

    /// Sends this iteration's batches and wakes sleeping receivers. `arrival` is set if requests are being timed.
    pub fn publish<K: Kernel<Waker = W>>(&mut self, kernel: &mut K, arrival: Option<Arrival>) {
        let mut sent = false;
        if self.links.iter().any(|link| !link.asks.is_empty()) {
            let departure = arrival.map(|arrival| Departure { arrival, sent_ns: kernel.stamp_ns() });
            self.links.iter_mut().for_each(|link| link.asks.departure = departure);
        }
        for link in &mut self.links {
            sent |= link.publish(Channel::Answer, &mut self.spare);
            sent |= link.publish(Channel::Ask, &mut self.spare);
        }
        if !sent {
            return;
        }
        // Pairs with the fence in `may_sleep`: either we see that the core sleeps, or it sees what we sent.
        fence(Ordering::SeqCst);
        for link in &mut self.links {
            if std::mem::take(&mut link.wake) && self.sleeping[usize::from(link.core.0)].0.load(Ordering::Relaxed) {
                kernel.wake(link.waker.as_ref().expect("wakers are set before the first turn"));
            }
        }
    }

    /// Announces that this core is about to sleep. Returns `false` if it must not, because work is pending.
    pub fn may_sleep(&mut self) -> bool {
        if self.links.is_empty() {
            return true;
        }
        self.asleep = true;
        self.sleeping[usize::from(self.me.0)].0.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.has_work() {
            self.awake();
            return false;
        }
        true
    }

    /// Clears this core's sleeping flag.
    #[inline]
    pub fn awake(&mut self) {
        if std::mem::take(&mut self.asleep) {
            self.sleeping[usize::from(self.me.0)].0.store(false, Ordering::Relaxed);
        }
    }

    /// Whether any batch is waiting to be received or sent.
    pub fn has_work(&mut self) -> bool {
        self.links
            .iter_mut()
            .any(|link| !link.answers_in.is_empty() || !link.asks_in.is_empty() || !link.asks.is_empty() || !link.answers.is_empty())
    }

    /// Memory of the outgoing and spare batches.
    pub fn memory_bytes(&self) -> usize {
        self.links.iter().map(|link| link.asks.memory_bytes() + link.answers.memory_bytes()).sum::<usize>()
            + self.spare.iter().map(MessageBatch::memory_bytes).sum::<usize>()
    }

    fn link(&mut self, core: CoreId) -> &mut Link<W> {
        assert_ne!(core, self.me, "a core does not send to itself");
        let index = usize::from(core.0) - usize::from(core > self.me);
        &mut self.links[index]
    }
}

impl<W: Wake> Link<W> {
    /// Sends the current batch unless it is empty or the queue is full. Returns whether it was sent.
    fn publish(&mut self, way: Channel, spare: &mut Vec<MessageBatch>) -> bool {
        let (parcel, lane) = match way {
            Channel::Ask => (&mut self.asks, &mut self.asks_out),
            Channel::Answer => (&mut self.answers, &mut self.answers_out),
        };
        if parcel.is_empty() || lane.is_full() {
            return false;
        }
        let full = std::mem::replace(parcel, spare.pop().unwrap_or_default());
        assert!(lane.send(full).is_ok(), "just seen that it has room");
        self.wake = true;
        true
    }
}
