//! Choosing a successor, and handing leadership over when the cores or the disk cannot take part in
//! an orderly transfer.

use super::Node;
use super::admin::{Outcome, refuse};
use crate::runtime::{now, timeout};
use crate::{AdminError, Health, MemberId};
use futures_util::future::join_all;
use std::rc::Rc;

impl Node {
    /// Gives way whenever this node leads, cannot serve, and has a successor. Without one, it keeps
    /// serving what it can.
    pub(super) async fn step_down_when_impaired(self: Rc<Self>) {
        loop {
            let (term, problem) = self
                .ticked
                .wait_for(|| self.active_term().zip(self.impairment()))
                .await;
            match self.force_transfer(term, None, problem.description()).await {
                Ok(successor) => tracing::info!("{successor} took over"),
                Err(error) => tracing::debug!("cannot give way: {error}"),
            }
            self.pause(self.config.timeouts.heartbeat * 2).await;
        }
    }

    /// The voters among `wanted` that report, now, that they can lead. Those that are keeping up
    /// are preferred.
    pub(super) async fn successors(
        self: &Rc<Self>,
        wanted: Option<MemberId>,
    ) -> Outcome<Vec<MemberId>> {
        let voters = self.membership().voters.last().cloned().unwrap_or_default();
        let election = self.config.timeouts.election;
        if let Some(id) = wanted.filter(|id| !voters.contains(id)) {
            return refuse(format!("{id} is a learner and cannot lead"));
        }
        if let Some(id) = wanted.filter(|&id| self.is_witness(id)) {
            return refuse(format!("{id} is a witness and cannot lead"));
        }
        let others = voters.into_iter().filter(|&id| {
            id != self.id && wanted.map_or(self.health(id) == Health::Alive, |to| to == id)
        });
        let pings = others.map(|id| async move {
            let observed = timeout(election, self.ping(id))
                .await?
                .filter(|observed| observed.progress.can_lead)?;
            Some((
                id,
                observed.condition.is_some_and(|condition| {
                    u128::from(condition.stalled_ms) >= election.as_millis() / 2
                }),
            ))
        });
        let ready: Vec<(MemberId, bool)> = join_all(pings).await.into_iter().flatten().collect();
        let (fit, undersized): (Vec<_>, Vec<_>) = ready
            .into_iter()
            .partition(|&(id, _)| self.larger_successor(id).is_none());
        if let ([], [(id, _), ..]) = (&fit[..], &undersized[..]) {
            return refuse(format!(
                "{id} cannot lead: the data exceeds its maxmemory and disk-limit; give all members \
                 the same limits"
            ));
        }
        match (fit.iter().map(|&(_, is_slow)| is_slow).min(), wanted) {
            (Some(best), _) => Ok(fit
                .into_iter()
                .filter(|&(_, is_slow)| is_slow == best)
                .map(|(id, _)| id)
                .collect()),
            (None, None) => refuse("no other voter is ready to lead"),
            (None, Some(id)) => {
                let cause = self.problem_of(id).map_or(
                    "it is unreachable, busy, loading or shutting down",
                    |problem| problem.description(),
                );
                refuse(format!("{id} cannot lead: {cause}"))
            }
        }
    }

    pub(super) fn has_log(&self, id: MemberId) -> bool {
        self.leadership.matched(id) == self.log.state().last_index()
    }

    /// The candidate with the highest priority among those that have the whole log.
    pub(super) fn best_successor(&self, candidates: &[MemberId]) -> Option<MemberId> {
        candidates
            .iter()
            .copied()
            .filter(|&id| self.has_log(id))
            .max_by_key(|&id| self.priority(id))
    }

    pub(super) fn priority(&self, id: MemberId) -> u32 {
        self.membership()
            .nodes
            .get(&id)
            .map_or(0, |info| info.priority)
    }

    /// Ends `term` at once. The outcome of uncommitted writes is unknown, as in a crash.
    pub(super) async fn force_transfer(
        self: &Rc<Self>,
        term: u64,
        wanted: Option<MemberId>,
        reason: &str,
    ) -> Outcome<MemberId> {
        let commit = self.log.state().commit;
        let candidates = self.successors(wanted).await?;
        // Commits also pause while a voter of the majority catches up. A change of leader would
        // only restart that.
        let synced = |id| {
            self.peers.observed(id).map_or(u64::MAX, |seen| {
                seen.progress.synced_index.max(self.leadership.matched(id))
            })
        };
        let is_healthy = |id| self.is_storing(id) && synced(id) >= commit;
        let can_succeed = || {
            self.membership().quorum(|id| is_healthy(id).into()) > 0
                && candidates.iter().any(|&id| is_healthy(id))
        };
        if wanted.is_some() && !can_succeed() {
            // A named successor need not be in the majority that committed the newest entries.
            timeout(
                self.config.timeouts.election / 2,
                self.changed.wait_until(&can_succeed),
            )
            .await;
        }
        if !can_succeed() {
            return refuse("no majority of the voters is healthy and up to date");
        }
        if self.active_term() != Some(term) {
            return Err(AdminError::NoLeader);
        }
        tracing::warn!("giving up leadership in term {term}: {reason}");
        self.retire(term);
        match timeout(
            self.config.timeouts.election / 2,
            self.changed.wait_for(|| self.best_successor(&candidates)),
        )
        .await
        {
            Some(target) if self.vote().term == term => self.raft().transfer(target).await,
            None if self.vote().term == term => self.step_down("no successor has the whole log"),
            _ => {}
        }
        self.await_successor(term, &candidates).await
    }

    /// Waits for the election that follows a transfer.
    pub(super) async fn await_successor(
        self: &Rc<Self>,
        term: u64,
        candidates: &[MemberId],
    ) -> Outcome<MemberId> {
        // A node whose disk is stalled cannot follow its successor, but sees it in the pings.
        let serves = |&id: &MemberId| {
            self.peers
                .observed(id)
                .and_then(|observed| observed.condition?.serving_term)
                > Some(term)
        };
        let successor = || {
            self.leader()
                .or_else(|| candidates.iter().copied().find(serves))
        };
        let deadline = now() + self.call_timeout();
        let mut found = None;
        while found.is_none() && now() < deadline {
            found = timeout(
                self.config.timeouts.heartbeat,
                self.changed.wait_for(successor),
            )
            .await;
            self.ping_all();
        }
        if self.vote().term == term {
            self.step_down("the transfer timed out");
        }
        found
            .filter(|id| candidates.contains(id))
            .ok_or_else(|| AdminError::Unknown("the successor was not elected in time".into()))
    }
}
