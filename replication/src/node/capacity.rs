//! Keeps leadership with a voter that can hold the data. Only the leader evicts, and its evictions
//! apply to every member.
//!
//! A voter is *undersized* if the data exceeds its limits and another voter holds more. That is not
//! a [`Problem`](crate::Problem): the node stays ready, or a rolling restart that raises the limits
//! would stop after the first member.

use super::Node;
use crate::api::handle::lock;
use crate::api::profile::Voter;
use crate::peer::PeerError;
use crate::peer::message::Reply;
use crate::{AdminRequest, LargerVoter, MemberId, Profile};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

/// A hop count with which an administrative request is not forwarded to another leader.
const NO_FORWARDING: u8 = u8::MAX;

/// Each peer's last answer to a request for its profile. It outlasts the peer's failure.
#[derive(Default)]
pub(super) struct PeerProfiles(RefCell<BTreeMap<MemberId, Arc<Profile>>>);

impl Node {
    /// Transfers leadership whenever this node leads and is undersized, and a larger voter can
    /// lead.
    pub(super) async fn step_down_when_undersized(self: Rc<Self>) {
        loop {
            let successor = self
                .ticked
                .wait_for(|| {
                    self.serving_term()
                        .and_then(|_| self.larger_successor(self.id))
                })
                .await;
            tracing::warn!(
                "the data exceeds this node's maxmemory and disk-limit; giving way to {successor}, \
                 which holds more"
            );
            let request = AdminRequest::TransferLeader(Some(successor.to_string()));
            if let Err(error) = self.admin(request, NO_FORWARDING).await {
                tracing::warn!("cannot give way: {error}");
                // Each attempt pauses writes.
                self.pause(self.call_timeout()).await;
            }
            self.next_tick().await;
        }
    }

    /// The voter that should lead instead of `id`, if that is undersized.
    pub(super) fn larger_successor(&self, id: MemberId) -> Option<MemberId> {
        let profile = self.profile_of(id).filter(|profile| profile.is_overfull)?;
        let larger = self
            .voters_except(id)
            .into_iter()
            .filter(|(_, voter)| voter.compare(profile.capacity) == LargerVoter::Available);
        larger
            .map(|(id, _)| id)
            .max_by_key(|&id| (!self.is_undersized(id), self.priority(id)))
    }

    pub(super) fn is_undersized(&self, id: MemberId) -> bool {
        let Some(profile) = self.profile_of(id).filter(|profile| profile.is_overfull) else {
            return false;
        };
        let mut others = self
            .voters_except(id)
            .into_values()
            .filter_map(|voter| voter.profile);
        self.membership().is_voter(id)
            && others.any(|other| other.holds_more_than(profile.capacity))
    }

    /// The voters that `id` can be compared with.
    pub(super) fn voters_except(&self, id: MemberId) -> BTreeMap<MemberId, Voter> {
        let membership = self.membership();
        let others = membership
            .voters
            .last()
            .into_iter()
            .flatten()
            .copied()
            .filter(|&other| other != id && !self.is_witness(other));
        others
            .map(|other| {
                (
                    other,
                    Voter {
                        profile: self.profile_of(other),
                        can_lead: self.is_fit(other),
                    },
                )
            })
            .collect()
    }

    fn is_fit(&self, id: MemberId) -> bool {
        if id == self.id {
            return self.can_lead() && self.impairment().is_none();
        }
        let can_lead = self
            .peers
            .observed(id)
            .is_some_and(|observed| observed.progress.can_lead);
        can_lead && self.is_reachable(id) && self.problem_of(id).is_none()
    }

    pub(crate) fn profile_of(&self, id: MemberId) -> Option<Arc<Profile>> {
        // The limits of a witness concern no data.
        if self.is_witness(id) {
            return None;
        }
        if id == self.id {
            return lock(&self.shared.health_signals.profile).clone();
        }
        self.profiles.0.borrow().get(&id).cloned()
    }

    pub(super) fn learn_profile(&self, id: MemberId, reply: Result<Reply, PeerError>) {
        let Ok(Reply::Profile(Some(profile))) = reply else {
            // The peer is starting, or the ping that went with the request reports the error.
            return;
        };
        let membership = self.membership();
        let mut profiles = self.profiles.0.borrow_mut();
        profiles.insert(id, profile.into());
        profiles.retain(|id, _| membership.nodes.contains_key(id));
    }
}
