//! Membership changes, leadership transfer and verification. The leader runs one at a time.

mod pause;

use super::Node;
use crate::log::record::Command;
use crate::peer::handshake::dial_member;
use crate::peer::message::{Call, Purpose, Reply};
use crate::peer::{PeerError, within};
use crate::raft::MembershipChange;
use crate::runtime::{now, race, sleep, timeout};
use crate::{
    AdminError, AdminReply, AdminRequest, Digest, Event, Health, Intervention, MEMBERS_MAX,
    MemberId, NodeInfo,
};
use futures_util::future::{FutureExt, join_all};
use std::collections::BTreeSet;
use std::rc::Rc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;
use tokio::sync::{Mutex, MutexGuard, Semaphore};

const REQUESTS_MAX: usize = 64;
const HOPS_MAX: u8 = 3;
const DIGEST_TIMEOUT: Duration = Duration::from_secs(600);

pub(super) type Outcome<T> = Result<T, AdminError>;

pub(super) fn refuse<T>(reason: impl Into<String>) -> Outcome<T> {
    Err(AdminError::Refused(reason.into()))
}

pub(super) struct Admin {
    requests: Semaphore,
    running: Mutex<()>,
}

impl Default for Admin {
    fn default() -> Admin {
        Admin {
            requests: Semaphore::new(REQUESTS_MAX),
            running: Mutex::new(()),
        }
    }
}

impl Node {
    pub(crate) async fn admin(
        self: &Rc<Self>,
        request: AdminRequest,
        hops: u8,
    ) -> Outcome<AdminReply> {
        let _permit = self
            .admin
            .requests
            .try_acquire()
            .map_err(|_| AdminError::Busy)?;
        self.await_election().await;
        // A node that has just won serves only once its cores have applied the log.
        timeout(
            self.bulk_timeout(),
            self.changed
                .wait_until(|| self.leader().is_some() || self.active_term().is_none()),
        )
        .await;
        let reply = match self.begin().await? {
            Some((leader, running)) => Box::pin(leader.execute(request, hops, running)).await,
            None => self.forward(self.leader(), request, hops).await,
        };
        self.publish_status();
        reply
    }

    pub(crate) async fn intervene(
        self: &Rc<Self>,
        request: Intervention,
        hops: u8,
    ) -> Outcome<AdminReply> {
        let _permit = self
            .admin
            .requests
            .try_acquire()
            .map_err(|_| AdminError::Busy)?;
        self.await_election().await;
        let member = match (&request, self.active_term()) {
            (_, None) => {
                return self
                    .ask_leader(
                        self.leader(),
                        Call::Intervene {
                            request: Box::new(request),
                            hops: hops.saturating_add(1),
                        },
                        hops,
                        Duration::ZERO,
                    )
                    .await;
            }
            // This waits neither for the cores nor for another operation, either of which may be
            // stuck.
            (Intervention::ForceTransfer(name), Some(term)) => {
                match name.as_deref().map(|name| self.find(name)).transpose()? {
                    Some(id) if id == self.id => Ok(id),
                    wanted => {
                        self.force_transfer(term, wanted, "a transfer was forced")
                            .await
                    }
                }
            }
            (Intervention::ResetClock, Some(_)) => {
                let (leader, _running) = self.begin().await?.ok_or(AdminError::NoLeader)?;
                leader.reset_clock().await
            }
        };
        self.publish_status();
        member.map(AdminReply::Done)
    }

    /// Gives an election that may be in progress the time to end.
    async fn await_election(&self) {
        timeout(
            self.config.timeouts.election,
            self.changed
                .wait_until(|| self.leader().is_some() || self.active_term().is_some()),
        )
        .await;
    }

    /// Waits for the operation in progress. Returns `None` if this node does not lead.
    async fn begin(self: &Rc<Self>) -> Outcome<Option<(Leader<'_>, MutexGuard<'_, ()>)>> {
        let running = timeout(self.bulk_timeout(), self.admin.running.lock())
            .await
            .ok_or(AdminError::Busy)?;
        Ok(self
            .serving_term()
            .map(|term| (Leader { node: self, term }, running)))
    }

    async fn forward(
        &self,
        leader: Option<MemberId>,
        request: AdminRequest,
        hops: u8,
    ) -> Outcome<AdminReply> {
        let extra_time = if request == AdminRequest::Verify {
            DIGEST_TIMEOUT
        } else {
            Duration::ZERO
        };
        self.ask_leader(
            leader,
            Call::Admin {
                request,
                hops: hops.saturating_add(1),
            },
            hops,
            extra_time,
        )
        .await
    }

    async fn ask_leader(
        &self,
        leader: Option<MemberId>,
        call: Call,
        hops: u8,
        extra_time: Duration,
    ) -> Outcome<AdminReply> {
        let leader = leader
            .filter(|_| hops < HOPS_MAX)
            .ok_or(AdminError::NoLeader)?;
        let (mut connection, _) = dial_member(self, leader, Purpose::Calls)
            .await
            .map_err(|_| AdminError::NoLeader)?;
        let died = self
            .changed
            .wait_until(|| self.health(leader) == Health::Dead)
            .map(|()| Err(PeerError::TimedOut));
        match race(
            within(self.bulk_timeout() * 3 + extra_time, connection.call(&call)),
            died,
        )
        .await
        {
            Ok(Reply::Admin(reply)) => reply,
            other => Err(AdminError::Unknown(format!(
                "no reply from the leader: {}",
                other.err().unwrap_or(PeerError::Unexpected)
            ))),
        }
    }

    fn find(&self, name: &str) -> Outcome<MemberId> {
        let membership = self.membership();
        let mut matches = membership.nodes.iter().filter(|(id, info)| {
            !name.is_empty()
                && (id.to_string().eq_ignore_ascii_case(name)
                    || info.peer_address == name
                    || info.client_address == name)
        });
        match (matches.next(), matches.next()) {
            (Some((&id, _)), None) => Ok(id),
            (Some(_), Some(_)) => refuse(format!(
                "several members have the address {name}; use an ID"
            )),
            (None, _) => Err(AdminError::UnknownMember(name.to_owned())),
        }
    }

    pub(super) async fn resign(self: &Rc<Self>) -> Outcome<AdminReply> {
        self.leadership.resign();
        match self.begin().await? {
            Some((leader, _running)) if !self.is_only_voter() => {
                leader.transfer(None).await.map(AdminReply::Done)
            }
            _ => Ok(AdminReply::Done(self.leader().unwrap_or(self.id))),
        }
    }

    pub(super) async fn maintain_membership(self: Rc<Self>) {
        loop {
            self.next_tick().await;
            let Ok(Some((leader, running))) = self.begin().await else {
                continue;
            };
            if let Err(error) = leader.maintain().await {
                drop(running);
                tracing::warn!("an automatic membership change or transfer failed: {error}");
                sleep(self.bulk_timeout()).await;
            }
        }
    }
}

/// A node that served `term` when the operation began.
struct Leader<'a> {
    node: &'a Rc<Node>,
    term: u64,
}

impl Leader<'_> {
    async fn execute(
        &self,
        request: AdminRequest,
        hops: u8,
        running: MutexGuard<'_, ()>,
    ) -> Outcome<AdminReply> {
        let member = match &request {
            AdminRequest::Join(id, info) => self.join(*id, info).await,
            AdminRequest::Promote(name) => self.promote(self.node.find(name)?).await,
            AdminRequest::Remove(name) if self.node.find(name)? == self.node.id => {
                self.voters_without(self.node.id)?;
                // This node may know its successor only from a ping, and not follow it yet.
                let successor = self.transfer(None).await?;
                return self.node.forward(Some(successor), request, hops).await;
            }
            AdminRequest::Remove(name) => self.remove(self.node.find(name)?).await,
            AdminRequest::TransferLeader(name) => {
                self.transfer(
                    name.as_deref()
                        .map(|name| self.node.find(name))
                        .transpose()?,
                )
                .await
            }
            AdminRequest::Verify => {
                let (index, behind) = self.request_digests().await?;
                drop(running);
                let membership = self.node.membership();
                let ids = membership.nodes.keys().copied();
                let behind = &behind;
                let digests = ids
                    .filter(|&id| !self.node.is_witness(id))
                    .map(|id| async move {
                        if behind.contains(&id) {
                            return (id, None);
                        }
                        let digest = timeout(DIGEST_TIMEOUT, self.digest(id, index)).await;
                        (id, digest.flatten())
                    });
                return Ok(AdminReply::Digests {
                    index,
                    members: join_all(digests).await,
                });
            }
        };
        member.map(AdminReply::Done)
    }

    fn voters(&self) -> BTreeSet<MemberId> {
        self.node
            .membership()
            .voters
            .last()
            .cloned()
            .unwrap_or_default()
    }

    fn is_serving(&self) -> bool {
        self.node.serving_term() == Some(self.term)
    }

    /// Waits for `future`, unless the term ends or it takes too long.
    async fn while_serving<T>(
        &self,
        limit: Duration,
        what: &str,
        future: impl Future<Output = T>,
    ) -> Outcome<T> {
        let deposed = self
            .node
            .changed
            .wait_until(|| !self.is_serving())
            .map(|()| Err(AdminError::Unknown("the leader changed".into())));
        let outcome = timeout(limit, race(deposed, future.map(Ok))).await;
        outcome.unwrap_or_else(|| Err(AdminError::Unknown(format!("timed out waiting for {what}"))))
    }

    async fn change(&self, change: MembershipChange) -> Outcome<()> {
        let node = self.node;
        let is_possible = || {
            node.can_propose()
                && node.log.state().tail.membership_position.index <= node.log.state().commit
        };
        let changed = node
            .changed
            .wait_until(is_possible)
            .then(|()| Box::pin(node.raft().change_membership(change)));
        self.while_serving(
            node.bulk_timeout(),
            "the membership change to commit",
            changed,
        )
        .await??;
        node.peers.reconcile(node);
        Ok(())
    }

    async fn join(&self, id: MemberId, info: &NodeInfo) -> Outcome<MemberId> {
        info.validate().map_err(AdminError::Refused)?;
        let own = &self.node.config.node;
        own.check_mode(info).map_err(AdminError::Refused)?;
        let membership = self.node.membership();
        match membership.nodes.get(&id) {
            Some(known) if known == info => return Ok(id),
            Some(_) if id == self.node.id && *info == self.node.config.node => {}
            Some(_) => self
                .node
                .learn_address(id, &info.peer_address)
                .map_err(AdminError::Refused)?,
            None if id == MemberId(0) || self.node.log.state().tail.removed.contains(&id) => {
                return refuse("this node was removed; empty its data directory to join again");
            }
            None if membership.nodes.len() >= MEMBERS_MAX => {
                return refuse(format!("a replica set has at most {MEMBERS_MAX} members"));
            }
            None => {
                // This also gives the node the cluster ID.
                self.node
                    .learn_address(id, &info.peer_address)
                    .map_err(AdminError::Refused)?;
                if let Err(error) = dial_member(self.node, id, Purpose::Calls).await {
                    return refuse(format!(
                        "the leader cannot reach this node at {}: {error}",
                        info.peer_address
                    ));
                }
                tracing::info!("adding {id} at {} as a learner", info.peer_address);
            }
        }
        self.change(MembershipChange::Set(id, info.clone()))
            .await
            .map(|()| id)
    }

    /// Whether the member has kept up with the log for `duration`.
    fn is_current(&self, id: MemberId, duration: Duration) -> bool {
        let since = self
            .node
            .peers
            .observed(id)
            .and_then(|observed| observed.current_since);
        self.node.is_reachable(id)
            && self.node.leadership.matched(id) > 0
            && since.is_some_and(|since| now() - since >= duration)
    }

    /// Whether `new` answers at the address of `old`, whose directory was therefore wiped.
    fn replaces(&self, new: MemberId, old: MemberId) -> bool {
        self.is_current(new, Duration::ZERO)
            && !self.node.is_reachable(old)
            && self.node.address_of(old) == self.node.address_of(new)
    }

    async fn promote(&self, id: MemberId) -> Outcome<MemberId> {
        let mut voters = self.voters();
        if !voters.insert(id) {
            return Ok(id);
        }
        if timeout(
            self.node.call_timeout(),
            self.node
                .changed
                .wait_until(|| self.is_current(id, Duration::ZERO)),
        )
        .await
        .is_none()
        {
            return refuse(format!("learner {id} is unreachable or has not caught up"));
        }
        voters.retain(|&old| !self.replaces(id, old));
        tracing::info!("promoting learner {id}");
        self.change(MembershipChange::Voters(voters))
            .await
            .map(|()| id)
    }

    fn voters_without(&self, id: MemberId) -> Outcome<BTreeSet<MemberId>> {
        let mut voters = self.voters();
        voters.remove(&id);
        if voters.is_empty() {
            return refuse("the last voter cannot be removed");
        }
        if voters.iter().all(|&voter| self.node.is_witness(voter)) {
            return refuse("the last voter that holds data cannot be removed");
        }
        if voters
            .iter()
            .filter(|&&voter| self.node.is_reachable(voter))
            .count()
            * 2
            <= voters.len()
        {
            return refuse(format!(
                "without {id}, no majority of the voters would be reachable"
            ));
        }
        Ok(voters)
    }

    async fn remove(&self, id: MemberId) -> Outcome<MemberId> {
        let is_voter = self.node.membership().is_voter(id);
        let change = if is_voter {
            MembershipChange::Voters(self.voters_without(id)?)
        } else {
            MembershipChange::RemoveLearner(id)
        };
        tracing::info!("removing member {id}");
        self.change(change).await.map(|()| id)
    }

    /// Makes at most one change that needs no operator.
    async fn maintain(&self) -> Outcome<()> {
        let node = self.node;
        let membership = self.node.membership();
        if membership.voters.len() > 1 {
            return self.change(MembershipChange::Voters(self.voters())).await;
        }
        if membership
            .nodes
            .get(&node.id)
            .is_some_and(|info| *info != node.config.node)
        {
            return self.join(node.id, &node.config.node).await.map(drop);
        }
        for (&id, info) in &membership.nodes {
            let is_voter = membership.is_voter(id);
            if !is_voter && !info.permanent_learner && self.is_current(id, Duration::ZERO) {
                return self.promote(id).await.map(drop);
            }
            if membership
                .nodes
                .keys()
                .any(|&new| (!is_voter || membership.is_voter(new)) && self.replaces(new, id))
            {
                return self.remove(id).await.map(drop);
            }
        }
        let stable = node.config.timeouts.suspect;
        let is_recovering = |id| {
            node.peers
                .observed(id)
                .and_then(|seen| seen.condition)
                .is_some_and(|condition| condition.is_recovering)
        };
        let reliable = self.voters().into_iter().filter(|&id| {
            self.is_current(id, stable) && !is_recovering(id) && !node.is_witness(id)
        });
        match reliable.max_by_key(|&id| node.priority(id)).filter(|&id| {
            node.priority(id) > node.config.node.priority && node.leadership.term_age() >= stable
        }) {
            Some(id) => self.transfer(Some(id)).await.map(drop),
            None => Ok(()),
        }
    }

    /// Runs `action` once writes are paused and all earlier ones are committed.
    async fn while_drained<T>(&self, action: impl Future<Output = Outcome<T>>) -> Outcome<T> {
        let node = self.node;
        if !self.is_serving() {
            return Err(AdminError::NoLeader);
        }
        node.cores.update_all(|core| core.drains += 1);
        node.cores.send_all(&Event::Drain);
        let drained = node.changed.wait_until(|| {
            !node.cores.any(|core| core.drains > 0) && node.has_committed_everything()
        });
        let outcome = match self
            .while_serving(node.bulk_timeout(), "running writes to commit", drained)
            .await
        {
            Ok(()) => action.await,
            Err(error) => Err(error),
        };
        if self.is_serving() {
            node.cores.send_all(&Event::Resume);
        }
        outcome
    }

    async fn transfer(&self, wanted: Option<MemberId>) -> Outcome<MemberId> {
        let node = self.node;
        if wanted == Some(node.id) {
            return Ok(node.id);
        }
        let candidates = node.successors(wanted).await?;
        let hand_over = async {
            let candidates = self.keep_those_with_all_writes(&candidates).await?;
            timeout(
                node.config.timeouts.heartbeat / 2,
                node.changed
                    .wait_until(|| candidates.iter().all(|&id| node.has_log(id))),
            )
            .await;
            let best = node.changed.wait_for(|| node.best_successor(&candidates));
            let target = self
                .while_serving(node.call_timeout(), "the successor to catch up", best)
                .await?;
            tracing::info!("transferring leadership to {target}");
            // The message may arrive at any later time, so this term must never have a lease again.
            node.retire(self.term);
            node.raft().transfer(target).await;
            Ok(())
        };
        self.while_drained(hand_over).await?;
        node.await_successor(self.term, &candidates).await
    }

    /// The successors to which a drained leader loses nothing. In an asynchronous group, having the
    /// log does not show that.
    async fn keep_those_with_all_writes(&self, candidates: &[MemberId]) -> Outcome<Vec<MemberId>> {
        let node = self.node;
        if node.asynchronous.is_none() {
            return Ok(candidates.to_vec());
        }
        let grace = node.config.timeouts.heartbeat / 2;
        let current = node
            .followers_with_all_writes(candidates, grace, node.call_timeout())
            .await;
        if current.is_empty() {
            return refuse("no successor has all the data yet");
        }
        Ok(current)
    }

    /// The cores reset their clocks at the end of a drain, when no message carries the old time.
    async fn reset_clock(&self) -> Outcome<MemberId> {
        let node = self.node;
        let is_requested = &self.node.shared.health_signals.resets_clock;
        if !node.is_clock_confirmed() {
            return refuse(
                "the leader's system clock is far from those of the other voters; correct it first",
            );
        }
        is_requested.store(true, SeqCst);
        let drained = self.while_drained(async { Ok(()) }).await;
        match is_requested.swap(false, SeqCst) {
            true => drained.map(|()| node.id),
            false => refuse(
                "a snapshot or partition move is in progress; repeat the reset when it has \
                 finished",
            ),
        }
    }

    /// Logs a digest request while the cores' data equals the committed log. Returns its index, and
    /// the members of an asynchronous group that did not see it at the same point in the stream.
    async fn request_digests(&self) -> Outcome<(u64, Vec<MemberId>)> {
        let node = self.node;
        let request = async {
            let mut behind = Vec::new();
            let mut current = Vec::new();
            if node.asynchronous.is_some() {
                let limit = node.config.timeouts.election;
                behind = node.other_data_members();
                current = node.followers_with_all_writes(&behind, limit, limit).await;
            }
            let time_ms = node
                .platform
                .wall_ms()
                .max(node.shared.health_signals.core_clock_ms());
            let proposal = node
                .raft()
                .propose(self.term, Command::Digest { time_ms })
                .await;
            let index = self
                .while_serving(node.bulk_timeout(), "the request to commit", proposal)
                .await?
                .ok_or(AdminError::NoLeader)?;
            node.cores.request_digest(index, time_ms);
            let in_step = node.followers_that_replay(&current, index).await;
            behind.retain(|id| !in_step.contains(id));
            Ok((index, behind))
        };
        self.while_drained(request).await
    }

    async fn digest(&self, id: MemberId, index: u64) -> Option<Digest> {
        if id == self.node.id {
            return Some(
                self.node
                    .changed
                    .wait_for(|| self.node.cores.digest(index))
                    .await,
            );
        }
        loop {
            match self.node.call(id, Call::Digest { index }).await {
                Ok(Reply::Digest(Some(digest))) => return Some(digest),
                Ok(Reply::Digest(None)) if self.node.membership().nodes.contains_key(&id) => {
                    sleep(self.node.config.timeouts.heartbeat / 4).await
                }
                _ => return None,
            }
        }
    }
}
