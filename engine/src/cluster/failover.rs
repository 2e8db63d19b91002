//! What each core has seen of the leadership, so that it can make its clients follow a change of
//! leader.

use super::ClusterState;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use config::replica_set::topology::Address;
use netio::MonotonicNs;
use replication::{Member, Status};

/// How long a former leader waits to learn of a successor. A transfer takes far less.
const ISOLATED_NS: u64 = 1_000_000_000;

impl ClusterState {
    /// Whether this node has just become isolated: it led last and knows no successor, so it can
    /// neither redirect clients nor deliver messages to subscribers.
    pub(crate) fn detect_isolation(&self, core: CoreId, status: &Status, now: MonotonicNs) -> bool {
        self.with_core(core, |state| {
            let is_deposed = status.leader.is_none()
                && state
                    .leader
                    .as_ref()
                    .is_some_and(|leader| leader.id == status.id);
            state.leaderless_since = is_deposed.then(|| state.leaderless_since.unwrap_or(now));
            let is_isolated = state
                .leaderless_since
                .is_some_and(|since| now.since(since) >= ISOLATED_NS);
            !std::mem::replace(&mut state.is_isolated, is_isolated) && is_isolated
        })
    }

    pub(crate) fn is_isolated(&self, core: CoreId) -> bool {
        self.with_core(core, |state| state.is_isolated)
    }

    /// Takes the replies that `core` must send, and the previous leader if `status` names a new
    /// one.
    pub(crate) fn poll(
        &self,
        core: CoreId,
        status: &Status,
    ) -> (Vec<(ReplyHandle, Vec<u8>)>, Option<Member>) {
        self.with_core(core, |state| {
            let new_leader = status.leader().filter(|leader| {
                state
                    .leader
                    .as_ref()
                    .is_none_or(|known| known.id != leader.id)
            });
            (
                std::mem::take(&mut state.replies),
                new_leader.and_then(|leader| state.leader.replace(leader.clone())),
            )
        })
    }
}

/// The message of Sentinel's `+switch-master` event.
pub(crate) fn switch_message(name: &str, previous: &Member, leader: &Member) -> String {
    let [old, new] = [previous, leader].map(|member| Address::of_member(member, false));
    format!("{name} {} {} {} {}", old.host, old.port, new.host, new.port)
}
