//! The data path of an asynchronous group. See `docs/internals/async-groups.md`.
//!
//! The leader's cores append their payloads to the [`Stream`], which numbers them. Its lanes send
//! them to the followers' lanes, which restore their order and pass them to the owning cores. Every
//! whole copy is therefore a prefix of the same sequence, and one position describes it.
//!
//! All threads share one lock. They take it once per payload, and copy no data under it.

mod backlog;
mod deliveries;
mod inflow;
pub(crate) mod receiver;
pub(crate) mod sender;
mod subscribers;
#[cfg(test)]
mod tests;
pub(crate) mod wire;

use crate::api::handle::lock;
use crate::cutter::Cutter;
use crate::peer::PeerError;
use crate::{
    BarrierScope, CoreInput, MemberId, Payload, StreamBug, StreamInput, StreamPayload,
    StreamPosition, StreamSettings,
};
use backlog::Backlog;
use deliveries::Deliveries;
use inflow::Inflow;
use shards::wal::Lsn;
use std::future::poll_fn;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Poll, Waker};
use subscribers::Subscribers;
use wire::{Offer, Subscribe, Subscribed};

/// The stream of one node, as its leader or a follower.
pub struct Stream {
    queues: Vec<flume::Sender<CoreInput>>,
    settings: OnceLock<StreamSettings>,
    injected_bug: OnceLock<StreamBug>,
    state: Mutex<State>,
    /// Held while a connection queues its requests for sections.
    scan_order: Mutex<()>,
}

/// A term in which the cores append.
struct Leading {
    term: u64,
    cutter: Cutter,
    /// Each core's last LSN in the stream.
    streamed: Vec<Lsn>,
}

/// A subscription of this node.
struct Receiving {
    ticket: u64,
    term: u64,
    inflow: Inflow,
}

struct State {
    /// `None` while this node has no data and receives none.
    backlog: Option<Backlog>,
    /// The cores have, or have been sent, all data up to the end of the backlog.
    is_whole: bool,
    /// The highest term whose winner has asked for this node's position. Older terms are refused.
    fence: u64,
    leading: Option<Leading>,
    receiving: Option<Receiving>,
    subscribers: Subscribers,
    deliveries: Deliveries,
    /// Tasks in [`Stream::wait_for`].
    waiters: Vec<Waker>,
}

/// A node's copy of the data.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Holding {
    /// `None` unless the copy is whole.
    pub(crate) position: Option<StreamPosition>,
    /// The sequence numbers of the last cut that has arrived, and the last that was applied.
    pub(crate) received: u64,
    pub(crate) applied: u64,
    pub(crate) is_receiving: bool,
    pub(crate) is_leading: bool,
}

impl State {
    fn end(&self) -> StreamPosition {
        self.backlog.as_ref().map(Backlog::end).unwrap_or_default()
    }

    fn applied(&self) -> u64 {
        let applied = self.deliveries.applied();
        applied.unwrap_or_else(|| self.end().sequence)
    }

    fn leading(&mut self, term: u64) -> Option<&mut Leading> {
        self.leading.as_mut().filter(|leading| leading.term == term)
    }

    fn inflow(&mut self, ticket: u64) -> Result<&mut Inflow, PeerError> {
        let receiving = self.receiving.as_mut();
        let current = receiving.filter(|receiving| receiving.ticket == ticket);
        Ok(&mut current.ok_or(PeerError::Closed)?.inflow)
    }

    /// Numbers the payloads that no longer wait for a barrier, and queues them for the lanes.
    fn publish_cut(&mut self, settings: &StreamSettings) {
        let (Some(leading), Some(backlog)) = (&mut self.leading, &mut self.backlog) else {
            return;
        };
        let cut = leading
            .cutter
            .cut(|core, payload| leading.streamed[core] = payload.last_lsn);
        let last = backlog.end().sequence + cut.len() as u64;
        for payload in cut {
            let sequence = backlog.end().sequence + 1;
            let payload = Arc::new(StreamPayload {
                term: leading.term,
                sequence,
                ends_cut: sequence == last,
                payload,
            });
            self.subscribers.push(&payload, settings.lag_bytes_max);
            backlog.push(payload, settings.backlog_bytes);
        }
    }

    fn stop_receiving(&mut self) {
        self.receiving = None;
        if !self.is_whole {
            self.backlog = None;
        }
    }
}

/// Releases the lock, and then wakes the tasks that wait for a change.
fn notify(mut state: MutexGuard<'_, State>) {
    let waiters = std::mem::take(&mut state.waiters);
    drop(state);
    waiters.into_iter().for_each(Waker::wake);
}

/// What the cores call.
impl Stream {
    /// Call it before [`Handle::start`](crate::Handle::start). Only the first call has an effect.
    pub fn configure(&self, settings: StreamSettings) {
        assert_eq!(settings.partitions.len(), self.queues.len());
        self.settings.get_or_init(|| settings);
    }

    /// It is ignored without the `injected-bugs` feature.
    pub fn inject(&self, bug: StreamBug) {
        self.injected_bug.get_or_init(|| bug);
    }

    /// Like [`Request::Append`](crate::Request::Append). The leader never waits for its followers.
    pub fn append(&self, term: u64, payload: Payload, barrier: u64) {
        let mut state = lock(&self.state);
        let Some(leading) = state.leading(term) else {
            return;
        };
        let splits = self.has_bug(StreamBug::CutsSplit);
        let barrier = if splits { 0 } else { barrier };
        leading.cutter.append(payload.core, payload, barrier);
        state.publish_cut(self.settings());
    }

    /// Like [`Request::Barrier`](crate::Request::Barrier).
    pub fn reach_barrier(&self, core: u16, term: u64, barrier: u64, scope: BarrierScope) {
        let mut state = lock(&self.state);
        if let Some(leading) = state.leading(term) {
            leading.cutter.reach_barrier(core, barrier, scope);
            state.publish_cut(self.settings());
        }
    }

    /// The end of the last cut, or zeros if this node has no data.
    pub fn position(&self) -> StreamPosition {
        lock(&self.state).end()
    }

    /// Reports that `core` has applied its next `count` inputs.
    pub fn note_applied(&self, core: u16, count: usize) {
        let mut state = lock(&self.state);
        state.deliveries.note_applied(core, count);
        notify(state);
    }

    /// Reports how much a core has retained for the section that it loads. Beyond the lag limit,
    /// the full sync starts again.
    pub fn note_retained(&self, bytes: usize) {
        let bytes_max = self.settings().lag_bytes_max;
        if bytes <= bytes_max {
            return;
        }
        let mut state = lock(&self.state);
        if !state.is_whole && state.receiving.is_some() {
            tracing::warn!(
                "over {bytes_max} bytes were written to one partition during its copy; raise \
                 peer-catch-up-bytes or peer-sync-rate"
            );
            state.stop_receiving();
            notify(state);
        }
    }

    /// Each follower with a whole copy, and whether it has applied `sequence`. Those that have not
    /// are asked to report it without delay.
    pub fn poll_followers(&self, sequence: u64) -> Vec<(MemberId, bool)> {
        let ignores = self.has_bug(StreamBug::UnappliedCounted);
        let sequence = if ignores { 0 } else { sequence };
        lock(&self.state).subscribers.poll_applied(sequence)
    }
}

/// What the replication shard calls.
impl Stream {
    pub(crate) fn new(queues: Vec<flume::Sender<CoreInput>>) -> Stream {
        Stream {
            settings: OnceLock::new(),
            injected_bug: OnceLock::new(),
            scan_order: Mutex::new(()),
            state: Mutex::new(State {
                backlog: None,
                is_whole: false,
                fence: 0,
                leading: None,
                receiving: None,
                subscribers: Subscribers::default(),
                deliveries: Deliveries::new(queues.clone()),
                waiters: Vec::new(),
            }),
            queues,
        }
    }

    fn settings(&self) -> &StreamSettings {
        self.settings.get().expect("configured before the start")
    }

    fn core_count(&self) -> u16 {
        self.queues.len() as u16
    }

    pub(crate) fn partitions(&self) -> &[Range<u16>] {
        &self.settings().partitions
    }

    pub(crate) fn has_bug(&self, bug: StreamBug) -> bool {
        cfg!(feature = "injected-bugs") && self.injected_bug.get() == Some(&bug)
    }

    pub(crate) fn holding(&self) -> Holding {
        let state = lock(&self.state);
        Holding {
            position: state.is_whole.then(|| state.end()),
            received: state.end().sequence,
            applied: state.applied(),
            is_receiving: state.receiving.is_some(),
            is_leading: state.leading.is_some(),
        }
    }

    /// Whether the stream has the entries of this leader's `core` up to `lsn`.
    pub(crate) fn has_streamed(&self, core: u16, lsn: Lsn) -> bool {
        let state = lock(&self.state);
        let leading = state.leading.as_ref();
        leading.is_some_and(|leading| leading.streamed[usize::from(core)] >= lsn)
    }

    /// Accepts no more payloads from a leader before `term`, so that this node's position stays as
    /// the winner of `term` will see it.
    pub(crate) fn fence(&self, term: u64) {
        let mut state = lock(&self.state);
        state.fence = state.fence.max(term);
        let receiving = state.receiving.as_ref();
        if receiving.is_some_and(|receiving| receiving.term < term) {
            state.stop_receiving();
            notify(state);
        }
    }

    /// Forgets the copy. The caller makes the cores discard their data.
    pub(crate) fn discard(&self) {
        let mut state = lock(&self.state);
        state.is_whole = false;
        state.leading = None;
        state.subscribers = Subscribers::default();
        state.stop_receiving();
        notify(state);
    }

    /// Declares the cores' data whole, at a position that no other member can resume from. Returns
    /// the cores to wake.
    pub(crate) fn begin_history(&self, term: u64) -> Vec<u16> {
        let mut state = lock(&self.state);
        assert!(state.backlog.is_none(), "the data was discarded");
        state.backlog = Some(Backlog::starting_at(StreamPosition {
            term,
            ..StreamPosition::default()
        }));
        self.declare_whole(&mut state)
    }

    fn declare_whole(&self, state: &mut State) -> Vec<u16> {
        state.is_whole = true;
        let after = state.end().sequence;
        for core in 0..self.core_count() {
            state.deliveries.deliver(core, StreamInput::Whole, after);
        }
        state.deliveries.take_recipients()
    }

    /// Lets the cores of a witness, which will never get any data, finish loading. Returns the
    /// cores to wake.
    pub(crate) fn stay_empty(&self) -> Vec<u16> {
        let mut state = lock(&self.state);
        let cores = self.declare_whole(&mut state);
        state.is_whole = false;
        cores
    }

    pub(crate) fn begin_term(&self, term: u64) {
        let mut state = lock(&self.state);
        assert!(state.is_whole && state.receiving.is_none());
        state.subscribers = Subscribers::default();
        state.leading = Some(Leading {
            term,
            cutter: Cutter::new(self.core_count()),
            streamed: vec![Lsn(0); self.queues.len()],
        });
    }

    /// Call it once the cores execute nothing more. What they have executed is then one cut.
    pub(crate) fn end_term(&self) {
        let mut state = lock(&self.state);
        if let Some(leading) = &mut state.leading {
            leading.cutter.release_all();
        }
        state.publish_cut(self.settings());
        state.leading = None;
    }

    pub(crate) fn retain_subscribers(&self, keeps: impl FnMut(MemberId) -> bool) {
        lock(&self.state).subscribers.retain(keeps);
    }

    pub(crate) fn subscribe(
        &self,
        member: MemberId,
        request: &Subscribe,
        ticket: u64,
    ) -> Subscribed {
        let state = &mut *lock(&self.state);
        let is_source = if request.is_elected {
            // A section must not be older than the start of the stream that follows it.
            let is_at_rest = state.leading.is_none() && state.deliveries.is_idle();
            state.fence == request.term
                && state.receiving.is_none()
                && (is_at_rest || request.position.is_some())
        } else {
            state.leading(request.term).is_some()
        };
        let Some(backlog) = state.backlog.as_ref().filter(|_| is_source) else {
            return Subscribed::Unavailable;
        };
        let start = request.position.unwrap_or(backlog.end());
        let is_prefix = backlog
            .term_at(start.sequence)
            .is_some_and(|term| term == start.term || self.has_bug(StreamBug::DivergenceKept));
        if !is_prefix {
            return Subscribed::NeedsFullSync;
        }
        let lane_count = crate::lanes::lane_count(self.core_count());
        state.subscribers.add(
            member,
            ticket,
            lane_count,
            backlog.after(start.sequence),
            self.settings().lag_bytes_max,
        );
        Subscribed::Accepted(Offer {
            ticket,
            lane_count: lane_count as u8,
            start,
        })
    }

    /// Starts to accept the payloads of an offer. Without a whole copy, a full sync begins.
    fn start_receiving(&self, term: u64, offer: Offer) -> Result<(), PeerError> {
        let mut state = lock(&self.state);
        assert!(state.leading.is_none() && state.receiving.is_none());
        if term < state.fence {
            return Err(PeerError::Refused("a later term has begun".into()));
        }
        if offer.lane_count == 0 || state.is_whole && offer.start != state.end() {
            return Err(PeerError::Unexpected);
        }
        if !state.is_whole {
            state.backlog = Some(Backlog::starting_at(offer.start));
        }
        state.subscribers = Subscribers::default();
        state.receiving = Some(Receiving {
            ticket: offer.ticket,
            term,
            inflow: Inflow::after(offer.start.sequence, offer.lane_count.into()),
        });
        Ok(())
    }

    fn stop_receiving(&self) {
        let mut state = lock(&self.state);
        state.stop_receiving();
        notify(state);
    }
}

/// What a follower's lanes call. Each method fails once the subscription with `ticket` has ended,
/// and most return the cores to wake.
impl Stream {
    /// Waits for `value`, which may change whenever payloads arrive or are applied.
    async fn wait_for<T>(
        &self,
        ticket: u64,
        mut value: impl FnMut(&mut State) -> Option<T>,
    ) -> Result<T, PeerError> {
        poll_fn(|cx| {
            let mut state = lock(&self.state);
            state.inflow(ticket)?;
            if let Some(value) = value(&mut state) {
                return Poll::Ready(Ok(value));
            }
            let is_this_task = |waker: &Waker| waker.data() == cx.waker().data();
            if !state.waiters.iter().any(is_this_task) {
                state.waiters.push(cx.waker().clone());
            }
            Poll::Pending
        })
        .await
    }

    /// Backpressure: waits until the cores, and for `lane` the other lanes, have caught up.
    async fn wait_for_window(&self, ticket: u64, lane: Option<usize>) -> Result<(), PeerError> {
        let is_open = |state: &mut State| {
            let inflow = state.inflow(ticket).ok()?;
            let may_read = lane.is_none_or(|lane| inflow.may_read(lane));
            (may_read && state.deliveries.is_window_open()).then_some(())
        };
        self.wait_for(ticket, is_open).await
    }

    /// Waits until a whole copy has applied more than `known`, and returns how much.
    async fn wait_for_applied(&self, ticket: u64, known: Option<u64>) -> Result<u64, PeerError> {
        let progress = |state: &mut State| {
            let applied = state.is_whole.then(|| state.applied());
            applied.filter(|_| applied > known)
        };
        self.wait_for(ticket, progress).await
    }

    async fn wait_for_received(&self, ticket: u64, sequence: u64) -> Result<(), PeerError> {
        let has_it = |state: &mut State| (state.end().sequence >= sequence).then_some(());
        self.wait_for(ticket, has_it).await
    }

    fn receive(
        &self,
        ticket: u64,
        lane: usize,
        payload: StreamPayload,
    ) -> Result<Vec<u16>, PeerError> {
        let settings = self.settings();
        let mut state = lock(&self.state);
        for cut in state.inflow(ticket)?.add(lane, payload)? {
            state.deliveries.deliver_cut(&cut, &settings.partitions);
            let backlog = state.backlog.as_mut().expect("a receiver has a backlog");
            for payload in cut {
                backlog.push(payload, settings.backlog_bytes);
            }
        }
        let cores = state.deliveries.take_recipients();
        notify(state);
        Ok(cores)
    }

    /// Passes a step of a full sync to a core, in order with the cuts.
    fn deliver(&self, ticket: u64, core: u16, input: StreamInput) -> Result<Vec<u16>, PeerError> {
        let mut state = lock(&self.state);
        state.inflow(ticket)?;
        let after = state.end().sequence;
        state.deliveries.deliver(core, input, after);
        Ok(state.deliveries.take_recipients())
    }

    fn finish_full_sync(&self, ticket: u64) -> Result<Vec<u16>, PeerError> {
        let mut state = lock(&self.state);
        state.inflow(ticket)?;
        let cores = self.declare_whole(&mut state);
        notify(state);
        Ok(cores)
    }
}
