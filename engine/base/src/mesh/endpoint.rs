//! The SPSC queues between each pair of cores, and the wakeup protocol.
//!
//! Requests and responses use separate queues. A core always accepts responses, and accepts
//! requests only while it can respond. Two congested cores therefore cannot deadlock.
//!
//! An iteration visits only the links that have traffic. A sender sets its bit in the receiver's
//! ready bitmap after each batch, and the receiver takes batches until the iteration's byte budget
//! is spent: responses from each sender in turn, and requests oldest first, in the order of the
//! `sequencer`. A core also has queues to itself, for local work that must follow that order.
//!
//! Push messages (pub/sub, invalidations) bypass the batches. Each core has one multi-producer
//! queue for them, written at once, so a push is there before any client or core can learn of the
//! write that caused it.

use crate::fault_injection::{Bug, planted};
use crate::mesh::batch::{BATCH_BYTES_TARGET, BATCHES_IN_FLIGHT_MAX, Message, MessageBatch};
use crate::mesh::core_set::{AtomicCoreSet, CoreSet};
use crate::mesh::sequencer::{Sequencer, Stamp};
use crate::mesh::spsc::{Receiver, Sender, lane};
use crate::request::{Arrival, Departure, ReplyHandle};
use crate::slot_map::{CoreId, SlotMap};
use netio::{Kernel, Wake};
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering, fence};
use std::sync::{Arc, Mutex, mpsc};

/// Maximum message batches kept for reuse.
const SPARE_MAX: usize = 64;
/// The largest batch that is returned to its sender. No one is charged for it.
const RETURNED_BYTES_MAX: usize = 16 * 1024;
/// Bytes received per channel and iteration. The last batch may exceed it.
const POLL_BYTES_MAX: usize = 1024 * 1024;
/// Queued push bytes above which a core counts as congested.
const PUSH_BYTES_CONGESTED: usize = BATCHES_IN_FLIGHT_MAX * BATCH_BYTES_TARGET;

/// One of the two queues to a core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Channel {
    /// Requests.
    Ask,
    /// Responses.
    Answer,
}

/// A message that is delivered ahead of all batches.
pub struct Push<M> {
    pub from: CoreId,
    pub message: M,
    /// The receiver's request that caused it, if any.
    pub cause: Option<ReplyHandle>,
    bytes: usize,
}

/// One core's view of the others.
pub struct Mesh<W: Wake, M> {
    me: CoreId,
    links: Vec<Link<W, M>>,
    inboxes: Arc<[Inbox<M>]>,
    pushes: mpsc::Receiver<Push<M>>,
    /// Indexed by [`Channel`].
    polls: [Poll; 2],
    /// Destinations with unsent messages, a pending wakeup or a push backlog.
    dirty: CoreSet,
    sequencer: Arc<Sequencer>,
    /// The newest request batch to receive before the next publication.
    horizon: Option<u64>,
    /// The senders whose oldest request batch is within the horizon, by its number.
    backlog: BinaryHeap<Reverse<(u64, CoreId)>>,
    /// The last publication of requests failed, because one of its queues was full.
    is_blocked: bool,
    asleep: bool,
    /// This is the only core, and it has sent itself nothing since it last had no messages.
    is_unused: bool,
    spare: Vec<MessageBatch<M>>,
    messages_sent: u64,
}

/// The state that senders share with one core.
#[repr(align(128))]
struct Inbox<M> {
    /// Whether the core may be blocked in the kernel.
    sleeping: AtomicBool,
    /// Per channel, the senders of batches since the core last looked.
    ready: [AtomicCoreSet; 2],
    pushes: mpsc::Sender<Push<M>>,
    push_bytes: AtomicUsize,
    /// An emptied batch of this core; see [`Mesh::return_batch`]. No core waits for the lock.
    returned: Mutex<Option<MessageBatch<M>>>,
}

/// The receive state of one channel.
#[derive(Default)]
struct Poll {
    ready: CoreSet,
    /// The sender of responses to try first.
    cursor: u16,
    /// Bytes received in this iteration.
    bytes: usize,
}

impl Poll {
    fn charge<M: Message>(&mut self, batch: &MessageBatch<M>) {
        self.bytes += batch.weight_bytes() + batch.len() * size_of::<M>();
    }
}

struct Link<W: Wake, M> {
    /// Set once every kernel exists.
    waker: Option<W>,
    queues: [Queues<M>; 2],
    /// The oldest request batch from this core, taken off its queue to read the stamp.
    head: Option<MessageBatch<M>>,
    wake: bool,
    /// The destination may be congested with pushes from this core.
    has_pushed: bool,
}

/// Both directions of one channel.
struct Queues<M> {
    sender: Sender<MessageBatch<M>>,
    receiver: Receiver<MessageBatch<M>>,
    /// The batch being filled in this iteration.
    outbox: MessageBatch<M>,
}

impl<M: Message> Queues<M> {
    fn loopback() -> Self {
        let (sender, receiver) = lane(BATCHES_IN_FLIGHT_MAX);
        Queues {
            sender,
            receiver,
            outbox: MessageBatch::default(),
        }
    }

    fn pair() -> [Queues<M>; 2] {
        let (to_b, from_a) = lane(BATCHES_IN_FLIGHT_MAX);
        let (to_a, from_b) = lane(BATCHES_IN_FLIGHT_MAX);
        [(to_b, from_b), (to_a, from_a)].map(|(sender, receiver)| Queues {
            sender,
            receiver,
            outbox: MessageBatch::default(),
        })
    }
}

impl<W: Wake, M: Message> Mesh<W, M> {
    /// Creates the endpoints of all cores, in core order.
    pub fn all(placement: SlotMap) -> Vec<Self> {
        let (senders, receivers): (Vec<_>, Vec<_>) =
            placement.cores().map(|_| mpsc::channel()).unzip();
        let inbox = |pushes| Inbox {
            sleeping: AtomicBool::new(false),
            ready: Default::default(),
            pushes,
            push_bytes: AtomicUsize::new(0),
            returned: Mutex::default(),
        };
        let inboxes: Arc<[Inbox<M>]> = senders.into_iter().map(inbox).collect();
        let sequencer = Arc::new(Sequencer::default());
        let view = |(me, pushes)| Mesh {
            me,
            links: Vec::new(),
            inboxes: inboxes.clone(),
            pushes,
            polls: Default::default(),
            dirty: CoreSet::default(),
            sequencer: sequencer.clone(),
            horizon: None,
            backlog: BinaryHeap::new(),
            is_blocked: false,
            asleep: false,
            is_unused: false,
            spare: Vec::new(),
            messages_sent: 0,
        };
        let mut views: Vec<Self> = placement.cores().zip(receivers).map(view).collect();
        for a in 0..views.len() {
            views[a].links.push(Link {
                waker: None,
                queues: [Queues::loopback(), Queues::loopback()],
                head: None,
                wake: false,
                has_pushed: false,
            });
            for b in a + 1..views.len() {
                for ((core, asks), answers) in
                    [a, b].into_iter().zip(Queues::pair()).zip(Queues::pair())
                {
                    views[core].links.push(Link {
                        waker: None,
                        queues: [asks, answers],
                        head: None,
                        wake: false,
                        has_pushed: false,
                    });
                }
            }
        }
        views
    }

    /// Sets the wakers, given in core order.
    pub fn set_wakers(&mut self, wakers: &[W]) {
        for core in self.others() {
            self.link(core).waker = Some(wakers[usize::from(core.0)].clone());
        }
    }

    /// Every other core.
    pub fn others(&self) -> impl Iterator<Item = CoreId> + use<W, M> {
        let me = self.me;
        (0..self.inboxes.len() as u16)
            .map(CoreId)
            .filter(move |core| *core != me)
    }

    /// The batch to send to `core` at the end of this iteration.
    #[inline]
    pub fn outbox(&mut self, core: CoreId, channel: Channel) -> &mut MessageBatch<M> {
        self.is_unused = false;
        self.dirty.insert(core);
        &mut self.queues(core, channel).outbox
    }

    /// Queues a message for `core`.
    pub fn put(&mut self, core: CoreId, channel: Channel, item: M) {
        self.outbox(core, channel).put(item);
    }

    /// Sends a [`Push`] that references `bytes` of data. The caller must bound
    /// [`Mesh::push_bytes`].
    pub fn push(&mut self, core: CoreId, message: M, cause: Option<ReplyHandle>, bytes: usize) {
        let inbox = self.inbox(core);
        let bytes = bytes + size_of::<Push<M>>();
        inbox.push_bytes.fetch_add(bytes, Ordering::SeqCst);
        if inbox
            .pushes
            .send(Push {
                from: self.me,
                message,
                cause,
                bytes,
            })
            .is_err()
        {
            // That core has shut down, and has no clients left.
            inbox.push_bytes.store(0, Ordering::SeqCst);
        }
        let link = &mut self.links[usize::from(core.0)];
        link.wake = core != self.me;
        link.has_pushed = true;
        self.is_unused = false;
        self.dirty.insert(core);
        self.messages_sent += u64::from(core != self.me);
    }

    /// The size of the pushes that are queued for `core`.
    #[inline]
    pub fn push_bytes(&self, core: CoreId) -> usize {
        self.inbox(core).push_bytes.load(Ordering::SeqCst)
    }

    /// The next push, if `bytes_left` is positive. Its size is deducted.
    pub fn next_push(&mut self, bytes_left: &mut usize) -> Option<Push<M>> {
        let push = if *bytes_left > 0 {
            self.pushes.try_recv().ok()?
        } else {
            return None;
        };
        *bytes_left = bytes_left.saturating_sub(push.bytes);
        self.inbox(self.me)
            .push_bytes
            .fetch_sub(push.bytes, Ordering::SeqCst);
        Some(push)
    }

    /// Whether backpressure applies: both the request batch and the queue to `core` are full.
    #[inline]
    pub fn is_congested(&mut self, core: CoreId) -> bool {
        self.queues(core, Channel::Ask).outbox.is_heavy() && !self.has_room(core)
    }

    /// Whether any core is congested with this core's requests or pushes.
    #[inline]
    pub fn any_congested(&mut self) -> bool {
        self.dirty
            .iter()
            .any(|core| self.is_congested(core) || self.has_push_backlog(core))
    }

    fn has_push_backlog(&mut self, core: CoreId) -> bool {
        self.link(core).has_pushed && self.push_bytes(core) > PUSH_BYTES_CONGESTED
    }

    /// Whether the request queue to `core` can take this iteration's batch.
    pub fn has_room(&mut self, core: CoreId) -> bool {
        !self.is_blocked && !self.queues(core, Channel::Ask).sender.is_full()
    }

    /// The next response batch and its sender, within the budget that [`Mesh::publish`] renews.
    #[inline]
    pub fn next_answers(&mut self) -> Option<(CoreId, MessageBatch<M>)> {
        if self.may_receive(Channel::Answer) {
            self.receive_answers()
        } else {
            None
        }
    }

    /// Whether any sender has announced a batch that has not been received.
    #[inline(always)]
    fn may_receive(&self, channel: Channel) -> bool {
        !self.polls[channel as usize].ready.is_empty()
            || !self.inbox(self.me).ready[channel as usize].is_empty()
    }

    fn receive_answers(&mut self) -> Option<(CoreId, MessageBatch<M>)> {
        let poll = &mut self.polls[Channel::Answer as usize];
        if poll.bytes == 0 || poll.ready.is_empty() {
            self.inboxes[usize::from(self.me.0)].ready[Channel::Answer as usize]
                .drain_into(&mut poll.ready);
        }
        while poll.bytes < POLL_BYTES_MAX && !poll.ready.is_empty() {
            let core = poll.ready.take_next(poll.cursor)?;
            let receiver =
                &mut self.links[usize::from(core.0)].queues[Channel::Answer as usize].receiver;
            let Some(batch) = receiver.receive() else {
                continue;
            };
            if !receiver.is_empty() {
                poll.ready.insert(core);
            }
            poll.cursor = core.0 + 1;
            poll.charge(&batch);
            return Some((core, batch));
        }
        None
    }

    /// The next request batch in the global order, within the same budget. It waits while its
    /// sender's response queue is backed up.
    #[inline]
    pub fn next_asks(&mut self) -> Option<(CoreId, MessageBatch<M>)> {
        self.find_backlog().and_then(|core| self.receive_asks(core))
    }

    fn receive_asks(&mut self, core: CoreId) -> Option<(CoreId, MessageBatch<M>)> {
        if self.polls[Channel::Ask as usize].bytes >= POLL_BYTES_MAX
            || (self.queues(core, Channel::Answer).outbox.is_heavy()
                && !self.send(core, Channel::Answer))
        {
            return None;
        }
        let batch = self.link(core).head.take()?;
        self.backlog.pop();
        self.load_head(core);
        self.polls[Channel::Ask as usize].charge(&batch);
        Some((core, batch))
    }

    /// The sender of the oldest request batch within the horizon. The first call after a
    /// publication reads a new horizon.
    #[inline(always)]
    pub fn find_backlog(&mut self) -> Option<CoreId> {
        if self.horizon.is_none() {
            // In this order: a batch is announced before it is numbered.
            self.horizon = Some(self.sequencer.horizon());
            if self.may_receive(Channel::Ask) {
                self.load_heads();
            }
        }
        self.backlog.peek().map(|Reverse((_, core))| *core)
    }

    fn load_heads(&mut self) {
        let ready = &mut self.polls[Channel::Ask as usize].ready;
        self.inboxes[usize::from(self.me.0)].ready[Channel::Ask as usize].drain_into(ready);
        self.backlog.clear();
        { *ready }.iter().for_each(|core| self.load_head(core));
    }

    /// Announces that this core's clock has reached `time_ms`, so that later publications carry at
    /// least that time. Returns the timestamp of the oldest request batch that was published before
    /// and has not been received.
    pub fn announce_time(&mut self, time_ms: u64) -> Option<u64> {
        self.sequencer.announce(time_ms);
        self.horizon = None;
        let oldest_ms = self.find_backlog().map(|_| self.ordered_time_ms());
        // Requests need a horizon that is read after this iteration's responses.
        self.horizon = None;
        oldest_ms
    }

    /// Withdraws the announcements of later times. A core whose clock is still ahead renews them.
    pub fn rewind_time(&self, time_ms: u64) {
        self.sequencer.rewind(time_ms);
    }

    /// The latest time that any core has announced.
    pub fn latest_time_ms(&self) -> u64 {
        self.sequencer.time_ms(self.sequencer.horizon())
    }

    /// The timestamp of the next request batch. Without a backlog, the latest time that no request
    /// batch can precede.
    #[inline(always)]
    pub fn ordered_time_ms(&mut self) -> u64 {
        self.find_backlog();
        self.sequencer.time_ms(
            self.backlog
                .peek()
                .map(|Reverse((number, _))| *number)
                .or(self.horizon)
                .unwrap_or(0),
        )
    }

    /// Adds the oldest request batch of `core` to the backlog, if it is within the horizon.
    fn load_head(&mut self, core: CoreId) {
        let link = &mut self.links[usize::from(core.0)];
        if link.head.is_none() {
            link.head = link.queues[Channel::Ask as usize].receiver.receive();
        }
        match link
            .head
            .as_ref()
            .and_then(|batch| batch.stamp.as_ref())
            .map(|stamp| self.sequencer.number(stamp))
        {
            Some(number) if Some(number) > self.horizon => {}
            Some(number) => self.backlog.push(Reverse((
                if planted(Bug::BatchesUnordered) {
                    0
                } else {
                    number
                },
                core,
            ))),
            None => self.polls[Channel::Ask as usize].ready.remove(core),
        }
    }

    /// Whether this core has yet to execute requests whose effects on other shards a client may
    /// already have seen.
    #[inline]
    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Whether this core has unpublished requests for itself.
    #[inline]
    pub fn has_local_requests(&mut self) -> bool {
        !self.queues(self.me, Channel::Ask).outbox.is_empty()
    }

    /// Keeps a batch for reuse.
    #[inline]
    pub fn recycle(&mut self, batch: MessageBatch<M>, items: Vec<M>) {
        if self.spare.len() < SPARE_MAX {
            self.spare.push(batch);
            self.spare.last_mut().expect("just pushed").reset(items);
        }
    }

    /// Spares the next publication a visit to `core`, if nothing was put into the [`Mesh::outbox`]
    /// after all.
    #[doc(hidden)]
    #[inline]
    pub fn skip_if_empty(&mut self, core: CoreId) {
        let link = &self.links[usize::from(core.0)];
        if !link.wake
            && !link.has_pushed
            && link.queues.iter().all(|queues| queues.outbox.is_empty())
        {
            self.dirty.remove(core);
        }
    }

    /// Returns a request batch to its sender, which may get no response batch to reuse instead.
    #[doc(hidden)]
    #[inline]
    pub fn return_batch(&mut self, sender: CoreId, mut batch: MessageBatch<M>, items: Vec<M>) {
        batch.reset(items);
        if batch.memory_bytes() <= RETURNED_BYTES_MAX
            && let Ok(mut returned) = self.inbox(sender).returned.try_lock()
        {
            *returned = Some(batch);
        }
    }

    /// Frees half of the spare batches. Called periodically, so that a burst does not count toward
    /// `maxmemory` forever.
    pub fn trim_spare(&mut self) {
        self.spare.truncate(self.spare.len() / 2);
    }

    /// Sends the batches and wakes sleeping receivers. `arrival` is set if requests are being
    /// timed.
    #[inline]
    pub fn publish<K: Kernel<Waker = W>>(&mut self, kernel: &mut K, arrival: Option<Arrival>) {
        self.polls.iter_mut().for_each(|poll| poll.bytes = 0);
        self.horizon = None;
        if !self.dirty.is_empty() {
            self.send_all(kernel, arrival);
        }
    }

    fn send_all<K: Kernel<Waker = W>>(&mut self, kernel: &mut K, arrival: Option<Arrival>) {
        let dirty = self.dirty;
        let mut targets = CoreSet::default();
        self.is_blocked = false;
        for core in dirty.iter() {
            let [asks, answers] = &mut self.links[usize::from(core.0)].queues;
            if !asks.outbox.is_empty() {
                targets.insert(core);
                self.is_blocked |= asks.sender.is_full();
            }
            if !answers.outbox.is_empty() {
                self.send(core, Channel::Answer);
            }
        }
        if !self.is_blocked && !targets.is_empty() {
            self.send_requests(
                targets,
                arrival.map(|arrival| Departure {
                    arrival,
                    sent_ns: kernel.stamp_ns(),
                }),
            );
        }
        // Pairs with the fence in `may_sleep`: either we see that the core sleeps, or it sees what
        // we sent.
        fence(Ordering::SeqCst);
        for core in dirty.iter() {
            let has_push_backlog = self.has_push_backlog(core);
            let link = &mut self.links[usize::from(core.0)];
            if !has_push_backlog && link.queues.iter().all(|queues| queues.outbox.is_empty()) {
                link.has_pushed = false;
                self.dirty.remove(core);
            }
            if std::mem::take(&mut link.wake)
                && self.inboxes[usize::from(core.0)]
                    .sleeping
                    .load(Ordering::Relaxed)
            {
                kernel.wake(
                    link.waker
                        .as_ref()
                        .expect("wakers are set before the first iteration"),
                );
            }
        }
    }

    /// Sends the request batches for `targets` under one stamp. None of their queues may be full.
    fn send_requests(&mut self, targets: CoreSet, departure: Option<Departure>) {
        let stamp = Stamp::open();
        for core in targets.iter() {
            let batch = &mut self.queues(core, Channel::Ask).outbox;
            batch.stamp = Some(stamp.clone());
            batch.departure = departure;
            self.send(core, Channel::Ask);
        }
        self.sequencer.mark_queued(&stamp);
    }

    /// Sends the current batch, if there is one. Returns `false` if it must wait because the queue
    /// is full.
    fn send(&mut self, core: CoreId, channel: Channel) -> bool {
        let queues = self.queues(core, channel);
        if queues.outbox.is_empty() || queues.sender.is_full() {
            return queues.outbox.is_empty();
        }
        let count = queues.outbox.len() as u64;
        self.messages_sent += if core == self.me { 0 } else { count };
        let spare = self
            .spare
            .pop()
            .or_else(|| self.inbox(self.me).returned.try_lock().ok()?.take())
            .unwrap_or_default();
        let Queues { sender, outbox, .. } = self.queues(core, channel);
        assert!(
            sender.send(std::mem::replace(outbox, spare)).is_ok(),
            "the queue is not full"
        );
        self.inbox(core).ready[channel as usize].insert(self.me);
        self.link(core).wake = core != self.me;
        true
    }

    /// Takes the number of messages sent since the last call.
    pub fn take_messages_sent(&mut self) -> u64 {
        std::mem::take(&mut self.messages_sent)
    }

    /// Announces that this core is about to sleep. Returns `false` if it must not, because work is
    /// pending.
    #[inline(always)]
    pub fn may_sleep(&mut self) -> bool {
        if self.links.len() == 1 {
            self.is_unused = self.is_unused || !self.has_work();
            return self.is_unused;
        }
        self.asleep = true;
        self.inbox(self.me).sleeping.store(true, Ordering::Relaxed);
        fence(Ordering::SeqCst);
        if self.has_work() {
            self.awake();
            return false;
        }
        true
    }

    /// Whether there is certainly nothing to receive or publish, which is usual on a server with
    /// one core.
    #[inline]
    pub fn is_unused(&self) -> bool {
        self.is_unused
    }

    /// Clears this core's sleeping flag.
    #[inline]
    pub fn awake(&mut self) {
        if std::mem::take(&mut self.asleep) {
            self.inbox(self.me).sleeping.store(false, Ordering::Relaxed);
        }
    }

    /// Whether any message is waiting to be received or sent.
    #[inline(always)]
    pub fn has_work(&mut self) -> bool {
        !self.dirty.is_empty()
            || self.may_receive(Channel::Ask)
            || self.may_receive(Channel::Answer)
            || self.push_bytes(self.me) > 0
    }

    /// Memory of the outgoing and spare batches, and of incoming pushes. Linear in the number of
    /// cores.
    ///
    /// An outgoing batch counts up to its target size: a burst of large replies leaves at once, and
    /// must not evict keys.
    pub fn memory_bytes(&self) -> usize {
        let outboxes = self
            .links
            .iter()
            .flat_map(|link| &link.queues)
            .map(|queues| &queues.outbox);
        let outgoing: usize = outboxes
            .map(|outbox| outbox.memory_bytes().min(BATCH_BYTES_TARGET))
            .sum();
        outgoing
            + self
                .spare
                .iter()
                .map(MessageBatch::memory_bytes)
                .sum::<usize>()
            + self.push_bytes(self.me)
    }

    #[inline]
    fn inbox(&self, core: CoreId) -> &Inbox<M> {
        &self.inboxes[usize::from(core.0)]
    }

    fn queues(&mut self, core: CoreId, channel: Channel) -> &mut Queues<M> {
        &mut self.link(core).queues[channel as usize]
    }

    fn link(&mut self, core: CoreId) -> &mut Link<W, M> {
        &mut self.links[usize::from(core.0)]
    }
}
