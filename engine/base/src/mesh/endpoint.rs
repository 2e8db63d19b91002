//! One core's end of the mesh: the state of its queues, and how the cores are connected.
//!
//! Each pair of cores has two queues in each direction, one per [`Channel`]. A core also has queues
//! to itself, for local work that must follow the request order.
//!
//! An iteration visits only the links that have traffic: a sender sets its bit in the receiver's
//! ready bitmap after each batch, and keeps its own bitmap of the destinations that need a visit.
//!
//! | Module | Step of an event-loop iteration |
//! | --- | --- |
//! | `receive` | Takes responses from each sender in turn, and requests in the request order |
//! | `send` | Fills the outboxes, and publishes them at the end |
//! | `credit` | Accounts for the queued bytes, and tells which destinations are congested |
//! | `push` | Sends and receives pub/sub messages and invalidations, which bypass the batches |
//! | `sleep` | Decides whether the core may block in the kernel |

mod credit;
mod push;
mod receive;
mod send;
mod sleep;

pub use push::Push;

use crate::mesh::batch::{BATCH_BYTES_TARGET, Message, MessageBatch};
use crate::mesh::core_set::{AtomicCoreSet, CoreSet};
use crate::mesh::linked::{self, Receiver, Sender};
use crate::mesh::sequencer::Sequencer;
use crate::slot_map::{CoreId, SlotMap};
use credit::{CREDIT_BYTES, Credit};
use netio::Wake;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, mpsc};

/// One of the two queues to a core. The engine refers to them as `Channel::REQUESTS` and
/// `Channel::RESPONSES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// Requests.
    Ask,
    /// Responses.
    Answer,
}

impl Channel {
    /// Follows the request order. The receiver takes a batch only while it can respond.
    pub const REQUESTS: Channel = Channel::Ask;
    /// Ordered only per sender. The receiver always takes these batches.
    pub const RESPONSES: Channel = Channel::Answer;
}

/// One core's view of the others.
pub struct Mesh<W: Wake, M: Send> {
    me: CoreId,
    /// By core, including this one.
    links: Vec<Link<W, M>>,
    /// By core, and shared by all.
    inboxes: Arc<[Inbox<M>]>,
    pushes: mpsc::Receiver<Push<M>>,
    /// Indexed by [`Channel`].
    polls: [Poll; 2],
    /// Destinations with unsent messages or a pending wakeup.
    dirty: CoreSet,
    /// Includes the destinations that this core's requests or pushes have congested.
    backlogged: CoreSet,
    /// The credit of each queue.
    credit_bytes: u64,
    sequencer: Arc<Sequencer>,
    /// The number of the newest request batch to receive before the next publication. `None` until
    /// it is read, once per iteration.
    horizon: Option<u64>,
    /// The senders whose oldest request batch is within the horizon, by its number.
    backlog: BinaryHeap<Reverse<(u64, CoreId)>>,
    /// The sender of the oldest request batch, if that last had to wait for response credit.
    unanswerable: Option<CoreId>,
    /// This core has set its [`Inbox::is_sleeping`].
    has_announced_sleep: bool,
    /// This is the only core, and it has sent itself nothing since it last had no messages.
    is_unused: bool,
    /// Emptied batches, which become the next outboxes.
    spare: Vec<MessageBatch<M>>,
    /// Messages to other cores since [`Mesh::take_messages_sent`].
    messages_sent: u64,
}

/// The state that senders share with one core.
#[repr(align(128))]
struct Inbox<M> {
    /// Whether the core may be blocked in the kernel.
    is_sleeping: AtomicBool,
    /// Per channel, the senders of batches since the core last looked.
    ready: [AtomicCoreSet; 2],
    pushes: mpsc::Sender<Push<M>>,
    /// The size of the queued pushes.
    push_bytes: AtomicUsize,
    /// The cores to notify when the pushes are no longer congested.
    push_waiters: AtomicCoreSet,
    /// By sender and channel, the total credit that the core has returned. Only it writes these.
    returned_bytes: Box<[[AtomicU64; 2]]>,
    /// An emptied batch of this core; see [`Mesh::return_batch`]. No core waits for the lock.
    returned: Mutex<Option<MessageBatch<M>>>,
}

impl<M> Inbox<M> {
    fn new(pushes: mpsc::Sender<Push<M>>, placement: SlotMap) -> Inbox<M> {
        Inbox {
            is_sleeping: AtomicBool::new(false),
            ready: Default::default(),
            pushes,
            push_bytes: AtomicUsize::new(0),
            push_waiters: AtomicCoreSet::default(),
            returned_bytes: placement.cores().map(|_| Default::default()).collect(),
            returned: Mutex::default(),
        }
    }
}

/// The receive state of one channel.
#[derive(Default)]
struct Poll {
    /// The senders that may have a batch queued.
    ready: CoreSet,
    /// The sender of responses to try first.
    cursor: u16,
    /// Bytes received in this iteration.
    bytes: usize,
}

/// This core's connection to one core.
struct Link<W: Wake, M: Send> {
    /// Set once every kernel exists. A core has none for itself.
    waker: Option<W>,
    /// Indexed by [`Channel`].
    queues: [Queues<M>; 2],
    /// The oldest request batch from that core, taken off its queue to read the stamp.
    head: Option<MessageBatch<M>>,
    /// Something was sent since the last publication, which must wake that core if it sleeps.
    needs_wake: bool,
}

impl<W: Wake, M: Message> Link<W, M> {
    fn new(requests: Queues<M>, responses: Queues<M>) -> Self {
        Link {
            waker: None,
            queues: [requests, responses],
            head: None,
            needs_wake: false,
        }
    }

    /// Whether both outboxes are empty.
    #[inline]
    fn is_flushed(&self) -> bool {
        self.queues.iter().all(|queues| queues.outbox.is_empty())
    }
}

/// Both directions of one channel.
struct Queues<M: Send> {
    sender: Sender<MessageBatch<M>>,
    receiver: Receiver<MessageBatch<M>>,
    /// The batch being filled in this iteration.
    outbox: MessageBatch<M>,
    /// Of the outgoing queue.
    credit: Credit,
}

impl<M: Message> Queues<M> {
    fn new(sender: Sender<MessageBatch<M>>, receiver: Receiver<MessageBatch<M>>) -> Self {
        Queues {
            sender,
            receiver,
            outbox: MessageBatch::default(),
            credit: Credit::default(),
        }
    }

    /// A channel from a core to itself.
    fn loopback() -> Self {
        let (sender, receiver) = linked::queue();
        Queues::new(sender, receiver)
    }

    /// The ends of a channel between two cores.
    fn pair() -> (Self, Self) {
        let (to_b, from_a) = linked::queue();
        let (to_a, from_b) = linked::queue();
        (Queues::new(to_b, from_b), Queues::new(to_a, from_a))
    }
}

impl<W: Wake, M: Message> Mesh<W, M> {
    /// Creates the endpoints of all cores, in core order.
    pub fn all(placement: SlotMap) -> Vec<Self> {
        let (senders, receivers): (Vec<_>, Vec<_>) =
            placement.cores().map(|_| mpsc::channel()).unzip();
        let inboxes: Arc<[Inbox<M>]> = senders
            .into_iter()
            .map(|pushes| Inbox::new(pushes, placement))
            .collect();
        let sequencer = Arc::new(Sequencer::default());
        let unconnected = |(me, pushes)| Mesh {
            me,
            links: Vec::new(),
            inboxes: inboxes.clone(),
            pushes,
            polls: Default::default(),
            dirty: CoreSet::default(),
            backlogged: CoreSet::default(),
            credit_bytes: CREDIT_BYTES,
            sequencer: sequencer.clone(),
            horizon: None,
            backlog: BinaryHeap::new(),
            unanswerable: None,
            has_announced_sleep: false,
            is_unused: false,
            spare: Vec::new(),
            messages_sent: 0,
        };
        let mut endpoints: Vec<Self> = placement.cores().zip(receivers).map(unconnected).collect();
        // Core `a` gets its links to the lower cores from their passes, so all are in core order.
        for a in 0..endpoints.len() {
            assert_eq!(endpoints[a].links.len(), a, "links are indexed by core");
            let to_itself = Link::new(Queues::loopback(), Queues::loopback());
            endpoints[a].links.push(to_itself);
            for b in a + 1..endpoints.len() {
                let (requests_at_a, requests_at_b) = Queues::pair();
                let (responses_at_a, responses_at_b) = Queues::pair();
                endpoints[a]
                    .links
                    .push(Link::new(requests_at_a, responses_at_a));
                endpoints[b]
                    .links
                    .push(Link::new(requests_at_b, responses_at_b));
            }
        }
        endpoints
    }

    /// Sets the wakers, given in core order.
    pub fn set_wakers(&mut self, wakers: &[W]) {
        for core in self.others() {
            self.link(core).waker = Some(wakers[usize::from(core.0)].clone());
        }
    }

    /// The waker of another core.
    pub fn waker_of(&mut self, core: CoreId) -> Option<&W> {
        self.link(core).waker.as_ref()
    }

    /// Every other core.
    pub fn others(&self) -> impl Iterator<Item = CoreId> + use<W, M> {
        let me = self.me;
        (0..self.inboxes.len() as u16)
            .map(CoreId)
            .filter(move |core| *core != me)
    }

    /// Memory of the outgoing and spare batches, and of incoming pushes. Linear in the number of
    /// cores.
    ///
    /// An outgoing batch counts up to its target size: a burst of large replies leaves at once, and
    /// must not evict keys.
    pub fn memory_bytes(&self) -> usize {
        let outgoing_bytes: usize = self
            .links
            .iter()
            .flat_map(|link| &link.queues)
            .map(|queues| queues.outbox.memory_bytes().min(BATCH_BYTES_TARGET))
            .sum();
        let spare_bytes: usize = self.spare.iter().map(MessageBatch::memory_bytes).sum();
        outgoing_bytes + spare_bytes + self.push_bytes(self.me)
    }

    #[inline]
    fn inbox(&self, core: CoreId) -> &Inbox<M> {
        &self.inboxes[usize::from(core.0)]
    }

    #[inline]
    fn queues(&mut self, core: CoreId, channel: Channel) -> &mut Queues<M> {
        &mut self.link(core).queues[channel as usize]
    }

    #[inline]
    fn link(&mut self, core: CoreId) -> &mut Link<W, M> {
        &mut self.links[usize::from(core.0)]
    }
}
