//! The leader's data path: payloads are cut into batches at barriers, proposed, and reported as
//! committed.

use super::Node;
use crate::cutter::Cutter;
use crate::log::batch::Splitter;
use crate::log::record::{Command, payload_bytes};
use crate::raft::Proposal;
use crate::runtime::{Instant, Sleep, now, sleep};
use crate::{Election, Event, InjectedBug, Payload};
use futures_util::FutureExt;
use shards::wal::Lsn;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Beyond this many uncommitted fragments, payloads accumulate until they fill one.
const SMALL_FRAGMENTS_IN_FLIGHT: usize = 2;
const FRAGMENTS_IN_FLIGHT: usize = 16;
/// A fragment of this size shows heavy load, under which fewer and larger ones save CPU. The next
/// small one waits for its commit, unless that takes longer than the delay, as it does between
/// regions.
const BUSY_FRAGMENT_BYTES: usize = 4096;
const BUSY_DELAY: Duration = Duration::from_millis(5);
/// Between regions, waiting for a commit would add up to a round trip. Further small fragments are
/// paced instead: this many in the time of one commit, at intervals within these limits.
const PACED_FRAGMENTS: u32 = 14;
const PACE_MIN: Duration = Duration::from_millis(1);
const PACE_MAX: Duration = Duration::from_millis(50);

#[derive(Default)]
struct CoreQueue {
    batched: Lsn,
    committed: Lsn,
    /// The newest ReadIndex request that waits for the next round, and the one in the current
    /// round.
    waiting_read: Option<u64>,
    current_read: Option<u64>,
}

struct InFlight {
    proposal: Proposal,
    /// For the last fragment of a batch, each core's last LSN.
    lsns: Option<Vec<Lsn>>,
    /// Ends [`BUSY_DELAY`] after the proposal, if it has [`BUSY_FRAGMENT_BYTES`].
    busy_delay: Option<Sleep>,
    proposed: Instant,
    /// Between regions, ends when the next paced fragment is due.
    pace: Option<Sleep>,
}

pub(super) struct Proposer {
    term: u64,
    queues: Vec<CoreQueue>,
    pub(super) cutter: Cutter,
    splitter: Splitter,
    in_flight: VecDeque<InFlight>,
    read_round: Option<u64>,
    /// How long the last fragment took to commit.
    commit_time: Duration,
}

enum Step {
    Propose(Command, Option<Vec<Lsn>>),
    Heartbeat,
    Demote,
}

impl Proposer {
    pub(super) fn request_read(&mut self, core: u16, id: u64) {
        self.queues[usize::from(core)].waiting_read = Some(id);
    }

    fn is_idle(&self) -> bool {
        self.cutter.queued_bytes() == 0
            && self
                .queues
                .iter()
                .all(|queue| queue.committed == queue.batched)
    }

    fn cut_batch(&mut self) -> Vec<Payload> {
        self.cutter
            .cut(|core, payload| self.queues[core].batched = payload.last_lsn)
    }

    fn report_commit(&mut self, node: &Node, index: u64, lsns: &[Lsn]) {
        for ((core, queue), &lsn) in (0..).zip(&mut self.queues).zip(lsns) {
            if lsn > queue.committed {
                queue.committed = lsn;
                node.cores.send(core, Event::Commit { index, lsn });
            } else {
                node.cores.send_quietly(
                    core,
                    Event::Commit {
                        index,
                        lsn: queue.committed,
                    },
                );
            }
        }
        node.cores.update_all(|core| core.applied = index);
        node.changed.notify();
    }

    /// Confirms the reads of a finished round. Returns whether it started another.
    fn advance_reads(&mut self, node: &Node) -> bool {
        if self
            .read_round
            .is_some_and(|round| !node.is_confirmed(round))
        {
            return false;
        }
        for (core, queue) in (0..).zip(&mut self.queues) {
            if let Some(id) = std::mem::replace(&mut queue.current_read, queue.waiting_read.take())
            {
                node.cores.send(core, Event::ReadConfirmed(id));
            }
        }
        self.read_round = self
            .queues
            .iter()
            .any(|queue| queue.current_read.is_some())
            .then(|| node.leadership.start_round());
        self.read_round.is_some()
    }

    fn next_fragment(&mut self, node: &Node, cx: &mut Context<'_>) -> Option<Step> {
        let fragment_bytes = node.config.limits.fragment_bytes;
        let is_small = self.splitter.is_idle() && self.cutter.queued_bytes() < fragment_bytes;
        // Followers alone can commit, so the leader's own disk needs a separate limit.
        let is_backlogged = self.in_flight.len() >= FRAGMENTS_IN_FLIGHT
            || node.log.unsynced_bytes() > 2 * FRAGMENTS_IN_FLIGHT * fragment_bytes;
        if is_backlogged
            || self.splitter.is_idle() && self.cutter.queued_bytes() == 0
            || !node.can_propose()
        {
            return None;
        }
        let is_paced = is_small && self.in_flight.len() >= SMALL_FRAGMENTS_IN_FLIGHT;
        if is_paced
            && self
                .in_flight
                .back_mut()?
                .pace
                .as_mut()
                .is_none_or(|pace| pace.poll_unpin(cx).is_pending())
        {
            return None;
        }
        let busy_delay = self
            .in_flight
            .back_mut()
            .and_then(|last| last.busy_delay.as_mut());
        if is_small && busy_delay.is_some_and(|delay| delay.poll_unpin(cx).is_pending()) {
            return None;
        }
        if self.splitter.is_idle() {
            let batch = Some(self.cut_batch()).filter(|batch| !batch.is_empty())?;
            self.splitter.start(batch);
            node.counters.borrow_mut().batches += 1;
        }
        let fragment = self.splitter.next(fragment_bytes, node.platform.wall_ms());
        let lsns: Option<Vec<Lsn>> = fragment
            .last
            .then(|| self.queues.iter().map(|queue| queue.batched).collect());
        if let Some(lsns) = lsns
            .as_ref()
            .filter(|_| node.has_bug(InjectedBug::ReplyBeforeCommit))
        {
            self.report_commit(node, node.cores.applied(), lsns);
        }
        Some(Step::Propose(Command::Fragment(fragment.into()), lsns))
    }

    fn poll_step(&mut self, node: &Rc<Node>, cx: &mut Context<'_>) -> Poll<Step> {
        node.publish_positions();
        while let Some(Poll::Ready(outcome)) = self
            .in_flight
            .front_mut()
            .map(|first| first.proposal.poll_unpin(cx))
        {
            let Some(index) = outcome else {
                return Poll::Ready(Step::Demote);
            };
            self.commit_time = now() - self.in_flight[0].proposed;
            if let Some(lsns) = self.in_flight.pop_front().and_then(|first| first.lsns) {
                self.report_commit(node, index, &lsns);
            }
        }
        if node.active_term() != Some(self.term) {
            return Poll::Ready(Step::Demote);
        }
        if self.advance_reads(node) {
            return Poll::Ready(Step::Heartbeat);
        }
        node.changed.register(cx);
        self.next_fragment(node, cx)
            .map_or(Poll::Pending, Poll::Ready)
    }
}

impl Node {
    pub(super) fn with_proposer(&self, term: u64, action: impl FnOnce(&mut Proposer)) {
        if let Some(proposer) = self
            .proposer
            .borrow_mut()
            .as_mut()
            .filter(|proposer| proposer.term == term)
        {
            action(proposer);
        }
    }

    /// The term in which the cores accept writes.
    pub(crate) fn serving_term(&self) -> Option<u64> {
        self.active_term().filter(|&term| {
            self.proposer
                .borrow()
                .as_ref()
                .is_some_and(|proposer| proposer.term == term)
        })
    }

    pub(super) fn has_committed_everything(&self) -> bool {
        let proposer = self.proposer.borrow();
        proposer.as_ref().is_none_or(Proposer::is_idle) && !self.has_queued_updates()
    }

    /// Promotes the cores, and demotes them when the term ends. Returns whether they hold writes
    /// that may not have committed.
    pub(super) async fn lead(self: &Rc<Self>, term: u64) -> bool {
        tracing::info!("leading term {term}");
        let queues = (0..self.config.cores)
            .map(|_| CoreQueue::default())
            .collect();
        let proposer = Proposer {
            term,
            queues,
            cutter: Cutter::new(self.config.cores),
            splitter: Default::default(),
            in_flight: Default::default(),
            read_round: None,
            commit_time: Default::default(),
        };
        self.proposer.replace(Some(proposer));
        self.extend_lease();
        self.cores.update_all(|core| {
            core.leading = true;
            core.drains = 0;
        });
        self.cores.send_all(&Event::Promote { term });
        self.publish_status();
        self.changed.notify();
        let peer_address = self.config.node.peer_address.clone();
        let transferred = self.leadership.was_transferred(term);
        let election = Election {
            term,
            leader: self.id,
            peer_address,
            time_ms: self.platform.wall_ms(),
            transferred,
        };
        drop(self.raft().propose(term, Command::Elected(election)).await);
        loop {
            match poll_fn(|cx| {
                self.proposer
                    .borrow_mut()
                    .as_mut()
                    .expect("set above")
                    .poll_step(self, cx)
            })
            .await
            {
                Step::Propose(command, lsns) => {
                    let is_large = matches!(
                        &command,
                        Command::Fragment(fragment)
                            if payload_bytes(&fragment.pieces) >= BUSY_FRAGMENT_BYTES
                    );
                    let proposal = self.raft().propose(term, command).await;
                    let busy_delay = is_large.then(|| sleep(BUSY_DELAY));
                    self.with_proposer(term, |proposer| {
                        let pace = self.spans_regions().then(|| {
                            sleep(
                                (proposer.commit_time / PACED_FRAGMENTS).clamp(PACE_MIN, PACE_MAX),
                            )
                        });
                        proposer.in_flight.push_back(InFlight {
                            proposal,
                            lsns,
                            busy_delay,
                            proposed: now(),
                            pace,
                        });
                    });
                }
                Step::Heartbeat => self.raft().send_heartbeat().await,
                Step::Demote => break,
            }
        }
        if self.active_term() == Some(term) {
            self.step_down("a proposal was refused");
        }
        let uncommitted = self
            .proposer
            .take()
            .is_some_and(|proposer| !proposer.is_idle());
        self.counters.borrow_mut().demotions += 1;
        self.cores.send_all(&Event::Demote);
        self.publish_status();
        self.changed.notify();
        self.changed
            .wait_until(|| !self.cores.any(|core| core.leading))
            .await;
        uncommitted || self.cores.any(|core| core.dirty)
    }
}
