//! The members to which a node sends the stream. Each has one queue for each of this node's lanes.

use super::backlog::memory_bytes;
use crate::lanes::lane_of;
use crate::{MemberId, StreamPayload};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::watch;

/// One payload counts for at most this fraction of the lag limit, so that a large value alone
/// causes no full sync.
const PAYLOAD_SHARE_DIVISOR: usize = 4;

/// What a lane sends next.
pub(super) enum Outgoing {
    Payload(Queued),
    /// Asks for an acknowledgement as soon as this sequence number is applied.
    AckWanted(u64),
}

/// A payload that counts towards a member's lag until this is dropped.
pub(super) struct Queued {
    pub(super) payload: Arc<StreamPayload>,
    bytes: usize,
    lag_bytes: Arc<AtomicUsize>,
}

impl Drop for Queued {
    fn drop(&mut self) {
        self.lag_bytes.fetch_sub(self.bytes, Relaxed);
    }
}

/// Notifies a lane's task that its subscriber is gone.
pub(super) struct Subscription(watch::Receiver<()>);

impl Subscription {
    pub(super) async fn ended(mut self) {
        let _ = self.0.changed().await;
    }
}

struct Subscriber {
    /// Identifies its lanes' connections.
    ticket: u64,
    queues: Vec<flume::Sender<Outgoing>>,
    /// The queues of the lanes that have not connected yet.
    unclaimed: Vec<Option<flume::Receiver<Outgoing>>>,
    lag_bytes: Arc<AtomicUsize>,
    /// `None` until its copy is whole.
    acknowledged: Option<u64>,
    wanted: u64,
    subscription: watch::Sender<()>,
}

impl Subscriber {
    /// Returns whether its lag is within the limit.
    fn push(&self, payload: &Arc<StreamPayload>, lag_bytes_max: usize) -> bool {
        let bytes = memory_bytes(payload).min(lag_bytes_max / PAYLOAD_SHARE_DIVISOR);
        let lag_bytes = self.lag_bytes.fetch_add(bytes, Relaxed) + bytes;
        // After a failover, the backlog may have payloads of more cores than this node has.
        let lane = lane_of(payload.payload.core) % self.queues.len();
        let _ = self.queues[lane].send(Outgoing::Payload(Queued {
            payload: payload.clone(),
            bytes,
            lag_bytes: self.lag_bytes.clone(),
        }));
        lag_bytes <= lag_bytes_max
    }

    /// Whether it has applied `sequence`. If not, asks it to report that without delay.
    fn poll_applied(&mut self, sequence: u64) -> bool {
        let has_applied = self.acknowledged >= Some(sequence);
        if !has_applied && self.wanted < sequence {
            self.wanted = sequence;
            let _ = self.queues[0].send(Outgoing::AckWanted(sequence));
        }
        has_applied
    }
}

#[derive(Default)]
pub(super) struct Subscribers(BTreeMap<MemberId, Subscriber>);

impl Subscribers {
    /// Replaces the member's previous subscription. `missed` is sent first.
    pub(super) fn add<'a>(
        &mut self,
        member: MemberId,
        ticket: u64,
        lane_count: usize,
        missed: impl Iterator<Item = &'a Arc<StreamPayload>>,
        lag_bytes_max: usize,
    ) {
        let (queues, unclaimed) = (0..lane_count)
            .map(|_| flume::unbounded())
            .map(|(sender, receiver)| (sender, Some(receiver)))
            .unzip();
        let subscriber = Subscriber {
            ticket,
            queues,
            unclaimed,
            lag_bytes: Arc::default(),
            acknowledged: None,
            wanted: 0,
            subscription: watch::Sender::new(()),
        };
        for payload in missed {
            subscriber.push(payload, lag_bytes_max);
        }
        self.0.insert(member, subscriber);
    }

    pub(super) fn retain(&mut self, mut keeps: impl FnMut(MemberId) -> bool) {
        self.0.retain(|member, _| keeps(*member));
    }

    pub(super) fn remove(&mut self, ticket: u64) {
        self.0.retain(|_, subscriber| subscriber.ticket != ticket);
    }

    pub(super) fn push(&mut self, payload: &Arc<StreamPayload>, lag_bytes_max: usize) {
        self.0.retain(|member, subscriber| {
            let keeps_up = subscriber.push(payload, lag_bytes_max);
            if !keeps_up {
                tracing::warn!(
                    "member {member} is more than {lag_bytes_max} bytes behind and needs a full \
                     sync; see peer-catch-up-bytes"
                );
            }
            keeps_up
        });
    }

    fn with_ticket(&mut self, ticket: u64) -> Option<&mut Subscriber> {
        self.0.values_mut().find(|each| each.ticket == ticket)
    }

    pub(super) fn subscription(&mut self, ticket: u64) -> Option<Subscription> {
        let subscriber = self.with_ticket(ticket)?;
        Some(Subscription(subscriber.subscription.subscribe()))
    }

    /// Takes a lane's queue, for the one connection that sends it.
    pub(super) fn claim(&mut self, ticket: u64, lane: usize) -> Option<flume::Receiver<Outgoing>> {
        self.with_ticket(ticket)?.unclaimed.get_mut(lane)?.take()
    }

    pub(super) fn acknowledge(&mut self, ticket: u64, sequence: u64) {
        if let Some(subscriber) = self.with_ticket(ticket) {
            subscriber.acknowledged = Some(sequence);
        }
    }

    /// Each member with a whole copy, and whether it has applied `sequence`.
    pub(super) fn poll_applied(&mut self, sequence: u64) -> Vec<(MemberId, bool)> {
        self.0
            .iter_mut()
            .filter(|(_, subscriber)| subscriber.acknowledged.is_some())
            .map(|(member, subscriber)| (*member, subscriber.poll_applied(sequence)))
            .collect()
    }
}
