//! Publishes the node's [`Status`] and [`Diagnosis`].

use super::Node;
use crate::api::handle::lock;
use crate::log::record::display_cluster;
use crate::runtime::now;
use crate::{Diagnosis, Event, Member, MemberId, NodeInfo, Problem, Role, Status};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

impl Node {
    fn role_of(&self, id: MemberId) -> Role {
        match self.membership().is_voter(id) {
            _ if self.leader() == Some(id) => Role::Leader,
            true => Role::Follower,
            false => Role::Learner,
        }
    }

    pub(super) fn own_role(&self) -> Role {
        match self.role_of(self.id) {
            _ if self.is_removed() => Role::Removed,
            Role::Learner if !self.membership().nodes.contains_key(&self.id) => Role::Joining,
            Role::Follower if self.vote().candidate == self.id => Role::Candidate,
            role => role,
        }
    }

    fn member(&self, id: MemberId, info: &NodeInfo) -> Member {
        let observed = self.peers.observed(id);
        let progress = if id == self.id {
            self.progress()
        } else {
            observed
                .as_ref()
                .map(|seen| seen.progress)
                .unwrap_or_default()
        };
        let synced_index = Some(self.leadership.matched(id))
            .filter(|&index| index > 0)
            .unwrap_or(progress.synced_index);
        Member {
            id,
            info: info.clone(),
            role: self.role_of(id),
            health: self.reported_health(id),
            silent_ms: observed
                .as_ref()
                .map_or(0, |observed| (now() - observed.answered).as_millis() as u64),
            synced_index,
            applied_index: progress.applied_index,
            lag_entries: self.log.state().commit.saturating_sub(synced_index),
            error: observed
                .and_then(|observed| observed.error)
                .map(|error| error.to_string()),
        }
    }

    fn diagnose(&self) -> Diagnosis {
        let membership = self.membership();
        let wall_ms = self.platform.wall_ms();
        Diagnosis {
            problem: self.problem_of(self.id),
            problems: membership
                .nodes
                .keys()
                .filter_map(|&id| Some((id, self.problem_of(id)?)))
                .collect(),
            clock_offsets_ms: membership
                .nodes
                .keys()
                .filter_map(|&id| Some((id, self.clock_offset_ms(id, wall_ms)?)))
                .collect(),
            not_ready: self.not_ready(),
            has_untrusted_log: !self.has_trusted_log(),
            lacks_disk_space: self.log.stats().disk_full || self.majority_lacks_space(),
            profiles: membership
                .nodes
                .keys()
                .filter_map(|&id| Some((id, self.profile_of(id)?)))
                .collect(),
            undersized: membership
                .nodes
                .keys()
                .copied()
                .filter(|&id| self.is_undersized(id))
                .collect(),
            copies: self.copy_statuses(),
            other_voters: self.voters_except(self.id).into_values().collect(),
            expires_ns: Some((now() + self.config.supervision.stall.max(self.call_timeout())).0),
        }
    }

    pub(super) fn publish_status(&self) {
        let diagnosis = self.diagnose();
        let problem = diagnosis
            .problem
            .filter(|&problem| problem != Problem::Learner)
            .map(|problem| problem.description().to_owned());
        let have_voters_changed = {
            let mut published = lock(&self.shared.health_signals.diagnosis);
            let previous = std::mem::replace(&mut *published, Arc::new(diagnosis));
            previous.other_voters != published.other_voters
        };
        let state = self.log.state();
        let writer = self.log.stats();
        let mut counters = *self.counters.borrow();
        counters.log_syncs = writer.syncs;
        counters.log_written_bytes = writer.written_bytes;
        counters.dropped_broadcasts += self.shared.dropped_broadcasts.load(Relaxed);
        let status = Arc::new(Status {
            cluster_name: self.config.cluster_name.clone(),
            cluster_id: state
                .hard
                .cluster
                .as_ref()
                .map(display_cluster)
                .unwrap_or_default(),
            id: self.id,
            role: self.own_role(),
            term: state.hard.vote.term,
            leader: self.leader(),
            last_index: state.last_index(),
            commit_index: state.commit,
            applied_index: self.applied_index(),
            log_bytes: self.log.disk_bytes(),
            snapshot: state.hard.snapshot.files(),
            members: state
                .tail
                .membership
                .nodes
                .iter()
                .map(|(&id, info)| self.member(id, info))
                .collect(),
            history: state.committed().elections.to_vec(),
            counters,
            problem: problem
                .or_else(|| self.identity_problem())
                .or_else(|| self.joining.problem()),
        });
        let previous = std::mem::replace(&mut *lock(&self.shared.status), status.clone());
        let [before, after] = [&previous, &status].map(|status| {
            status
                .members
                .iter()
                .map(|m| (m.id, &m.info, m.role, m.health))
        });
        if (previous.role, previous.leader, previous.term)
            != (status.role, status.leader, status.term)
            || before.ne(after)
        {
            self.cores.send_all(&Event::StatusChanged);
            self.groups.topology_changed();
        } else if have_voters_changed {
            // They decide which memory limit the cores enforce.
            self.cores.send_all(&Event::StatusChanged);
        }
    }
}
