//! What one pass observes of a cluster.

use crate::admin::Endpoint;
use crate::leader_service::LeaderService;
use serde::Deserialize;
use std::collections::BTreeMap;

#[derive(Default)]
pub(crate) struct State {
    /// Every possible group, by index.
    pub(crate) groups: Vec<Group>,
    /// `None` unless the first group's leader confirmed it. It has no groups if the cluster was
    /// never sharded.
    pub(crate) map: Option<PartitionMap>,
    /// Whether members with an empty volume may now only join, not found a cluster or restore a
    /// backup.
    pub(crate) is_founded: bool,
    pub(crate) leader_service: LeaderService,
    /// The Secrets in use that exist, by name and key.
    pub(crate) secrets: BTreeMap<String, BTreeMap<String, String>>,
}

#[derive(Default)]
pub(crate) struct Group {
    pub(crate) index: usize,
    /// That of the members that hold data.
    pub(crate) stateful_set: Option<StatefulSet>,
    pub(crate) has_witness_set: bool,
    /// The witness, if any, and each replica of the StatefulSet, even if their pods are missing.
    pub(crate) members: Vec<Member>,
    /// By ordinal.
    pub(crate) claims: BTreeMap<usize, Claim>,
}

#[derive(Default)]
pub(crate) struct StatefulSet {
    pub(crate) uid: String,
    /// The size in its claim template, which is immutable.
    pub(crate) claim_size: String,
    pub(crate) template_digest: String,
}

#[derive(Default)]
pub(crate) struct Claim {
    pub(crate) name: String,
    pub(crate) is_retired: bool,
    pub(crate) is_deleted: bool,
    pub(crate) is_lost: bool,
    /// Known once it is bound.
    pub(crate) gibibytes: Option<u64>,
}

#[derive(Default)]
pub(crate) struct Member {
    pub(crate) name: String,
    pub(crate) peer_address: String,
    /// `None` if it is missing or terminating.
    pub(crate) pod: Option<Pod>,
    pub(crate) endpoint: Option<Endpoint>,
    pub(crate) report: Option<Report>,
    /// Why there is no report.
    pub(crate) error: String,
    /// The error is unlikely to pass by itself.
    pub(crate) has_failed: bool,
    /// The error is that its certificate has expired, or fails verification for another reason.
    pub(crate) has_invalid_certificate: bool,
}

#[derive(Default)]
pub(crate) struct Pod {
    pub(crate) uid: String,
    pub(crate) resource_version: String,
    pub(crate) is_outdated: bool,
    pub(crate) is_running: bool,
    pub(crate) is_ready: bool,
}

/// The reply to `GET /v1/cluster`.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) id: String,
    pub(crate) term: u64,
    pub(crate) serving: bool,
    pub(crate) not_ready: Option<String>,
    pub(crate) members: Vec<Peer>,
    pub(crate) feature_level: u32,
    pub(crate) highest_feature_level: u32,
    pub(crate) sharding: Option<PartitionMap>,
}

#[derive(Deserialize)]
pub(crate) struct Peer {
    pub(crate) id: String,
    pub(crate) peer_address: String,
    pub(crate) health: String,
    /// The data exceeds its limits, so it refuses to lead.
    #[serde(default)]
    pub(crate) undersized: bool,
    pub(crate) problem: Option<String>,
}

#[derive(Default, Deserialize)]
pub(crate) struct PartitionMap {
    #[serde(default)]
    pub(crate) is_current: bool,
    /// The ID of the reporting member's group.
    pub(crate) own: Option<u64>,
    pub(crate) groups: Vec<MapEntry>,
    pub(crate) remaining: u32,
    /// Why the last plan stopped early.
    pub(crate) error: Option<String>,
}

#[derive(Deserialize)]
pub(crate) struct MapEntry {
    pub(crate) id: u64,
    pub(crate) name: String,
    pub(crate) state: String,
    pub(crate) partitions: u32,
}

impl State {
    pub(crate) fn secret(&self, name: &str, key: &str) -> Option<&str> {
        self.secrets.get(name)?.get(key).map(String::as_str)
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = (&Group, &Member)> {
        self.groups
            .iter()
            .flat_map(|group| group.members.iter().map(move |member| (group, member)))
    }

    /// Whether every partition has a leader that serves.
    pub(crate) fn is_available(&self) -> bool {
        let has_leader = |name| {
            self.groups
                .iter()
                .any(|group| group.name() == name && group.leader().is_some())
        };
        self.map.as_ref().is_some_and(|map| {
            map.groups
                .iter()
                .all(|entry| entry.partitions == 0 || has_leader(entry.name.as_str()))
        })
    }
}

impl Group {
    pub(crate) fn name(&self) -> String {
        crate::resource::group_name(self.index)
    }

    pub(crate) fn leader(&self) -> Option<(&Member, &Report)> {
        let reports = self
            .members
            .iter()
            .filter_map(|member| Some((member, member.report.as_ref()?)));
        reports
            .filter(|(_, report)| report.serving)
            .max_by_key(|(_, report)| report.term)
    }

    pub(crate) fn is_retired(&self, ordinal: usize) -> bool {
        self.claims
            .get(&ordinal)
            .is_some_and(|claim| claim.is_retired)
    }

    /// Why a member does not count as a voter that has caught up. The member, its leader and the
    /// kubelet must all agree that it does.
    pub(crate) fn problem<'a>(&self, member: &'a Member) -> Option<&'a str> {
        let (Some(pod), Some(report)) = (&member.pod, &member.report) else {
            return Some(&member.error);
        };
        report.not_ready.as_deref().or(match self.leader() {
            None => Some("its group has no leader"),
            Some((_, view))
                if !view
                    .members
                    .iter()
                    .any(|peer| peer.id == report.id && peer.is_healthy()) =>
            {
                Some("its leader does not report it as healthy")
            }
            _ => (!pod.is_ready).then_some("its readiness probe has not passed"),
        })
    }
}

impl Member {
    pub(crate) fn is_outdated(&self) -> bool {
        self.pod.as_ref().is_some_and(|pod| pod.is_outdated)
    }

    /// Whether a restart would replace the certificate that keeps the operator from asking it.
    pub(crate) fn awaits_certificate(&self) -> bool {
        self.has_invalid_certificate && self.is_outdated()
    }
}

impl Peer {
    pub(crate) fn is_healthy(&self) -> bool {
        self.health == "alive"
            && self
                .problem
                .as_ref()
                .is_none_or(|problem| problem == "shifted_clock")
    }
}

impl PartitionMap {
    pub(crate) fn is_moving(&self) -> bool {
        self.remaining > 0 || self.groups.iter().any(|entry| entry.state == "draining")
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.groups.iter().any(|entry| entry.name == name)
    }
}
