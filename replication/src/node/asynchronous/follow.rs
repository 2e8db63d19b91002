//! Subscribes to another member's stream, and keeps the subscription.

use crate::node::Node;
use crate::peer::PeerError;
use crate::peer::message::{Call, Reply};
use crate::runtime::{now, race, random, sleep};
use crate::stream::receiver::Receiver;
use crate::stream::wire::{Subscribe, Subscribed};
use crate::{Health, MemberId};
use futures_util::FutureExt;
use std::future::pending;
use std::rc::Rc;
use std::time::Duration;

/// The delay doubles up to the heartbeat interval. It starts short, because a busy leader's backlog
/// covers only a few milliseconds.
const FIRST_RETRY: Duration = Duration::from_millis(1);

/// Why there is no subscription.
#[derive(Debug)]
pub(super) enum Refusal {
    NeedsFullSync,
    Unavailable,
    Failed(PeerError),
}

impl From<PeerError> for Refusal {
    fn from(error: PeerError) -> Refusal {
        Refusal::Failed(error)
    }
}

impl Node {
    /// Answers [`Call::Subscribe`].
    pub(crate) fn accept_subscriber(&self, member: MemberId, request: &Subscribe) -> Subscribed {
        let is_member = self.membership().nodes.contains_key(&member);
        if !is_member || self.asynchronous.is_none() {
            return Subscribed::Unavailable;
        }
        let answer = self.stream().subscribe(member, request, random());
        if request.position.is_none() && matches!(answer, Subscribed::Accepted(_)) {
            tracing::info!("sending a full sync to {member}");
            self.counters.borrow_mut().snapshots_sent += 1;
        }
        answer
    }

    /// Returns when `term` has ended or its leader is dead.
    pub(super) async fn follow_leader(self: &Rc<Self>, leader: MemberId, term: u64) {
        let is_over = || {
            self.vote().term != term
                || self.health(leader) == Health::Dead && self.leader() != Some(leader)
        };
        let following = async {
            let heartbeat = self.config.timeouts.heartbeat;
            let mut retry = FIRST_RETRY;
            loop {
                match self.subscribe(leader, term).await {
                    Ok(receiver) => {
                        let started = now();
                        let error = race(
                            self.receive(leader, &receiver, pending()),
                            self.stream_stalled(leader)
                                .map(|()| Err(PeerError::TimedOut)),
                        )
                        .await;
                        drop(receiver);
                        if now() - started > heartbeat {
                            retry = FIRST_RETRY;
                        }
                        if let Err(error) = error {
                            tracing::info!("the stream from {leader} ended: {error}");
                        }
                    }
                    Err(Refusal::NeedsFullSync) => {
                        tracing::warn!(
                            "discarding the data, which is too far behind {leader}'s or has \
                             diverged from it"
                        );
                        self.counters.borrow_mut().reloads += 1;
                        self.clear_cores().await;
                    }
                    // A winner first compares positions, which takes a few round trips.
                    Err(Refusal::Unavailable | Refusal::Failed(_)) => {}
                }
                sleep(retry).await;
                retry = (retry * 2).min(heartbeat);
            }
        };
        race(self.changed.wait_until(is_over), following).await;
    }

    /// Asks `source` for what follows this node's copy, or for a full sync if that is not whole.
    pub(super) async fn subscribe(
        self: &Rc<Self>,
        source: MemberId,
        term: u64,
    ) -> Result<Receiver<'_>, Refusal> {
        let position = self.stream().holding().position;
        if position.is_none() {
            self.clear_cores().await;
        }
        let request = Subscribe {
            term,
            is_elected: self.active_term() == Some(term),
            position,
        };
        let offer = match self
            .call(source, Call::Subscribe(Box::new(request)))
            .await?
        {
            Reply::Subscribed(answer) => match *answer {
                Subscribed::Accepted(offer) => offer,
                Subscribed::NeedsFullSync => return Err(Refusal::NeedsFullSync),
                Subscribed::Unavailable => return Err(Refusal::Unavailable),
            },
            _ => return Err(PeerError::Unexpected.into()),
        };
        let source = self.route_to(source).ok_or(Refusal::Unavailable)?;
        let asynchronous = self.asynchronous();
        let receiver = Receiver::start(self.stream(), &self.lanes, source, term, offer)?;
        asynchronous.are_cores_clear.set(false);
        Ok(receiver)
    }

    /// Receives a full sync if the copy needs one, and then payloads until `enough` is ready.
    pub(super) async fn receive(
        &self,
        source: MemberId,
        receiver: &Receiver<'_>,
        enough: impl Future<Output = Result<(), PeerError>>,
    ) -> Result<(), PeerError> {
        let progress = async {
            if self.stream().holding().position.is_none() {
                tracing::info!("receiving a full sync from {source}");
                receiver.receive_full_sync().await?;
                tracing::info!("the full sync from {source} is complete");
                self.counters.borrow_mut().snapshots_received += 1;
                self.publish_status();
            }
            enough.await
        };
        race(receiver.receive_payloads().map(Err), progress).await
    }

    /// Returns once nothing has arrived for a while, although the source has reported more and the
    /// cores are not what holds it up. A connection can fail without either side noticing.
    pub(super) async fn stream_stalled(&self, source: MemberId) {
        let mut received = None;
        let mut progress_at = now();
        let is_stalled = || {
            let holding = self.stream().holding();
            let reported = self.reported_position(source);
            let is_waiting = holding.applied == holding.received
                && reported.is_some_and(|position| position.sequence > holding.received);
            if received.replace(holding.received) != Some(holding.received) || !is_waiting {
                progress_at = now();
            }
            now() - progress_at > self.bulk_timeout() * crate::peer::snapshot::STEP_TIMEOUTS
        };
        self.ticked.wait_until(is_stalled).await;
    }
}
