//! Chooses the next step of a cluster whose manifests are up to date. Does no I/O.
//!
//! Each procedure returns a step only if that step is safe now. One that must wait does not block
//! the later ones, because a new spec may be what repairs the cluster.

use crate::resource::{Cluster, gibibytes};
use crate::state::{Group, Member, Report, State};
use crate::step::{Decision, Step};

#[cfg(test)]
mod tests;

pub(crate) fn decide(cluster: &Cluster, state: &State) -> Decision {
    let procedures = [
        remove_group,
        replace,
        shrink,
        grow,
        restart,
        renew_certificate,
    ];
    let step = procedures.iter().find_map(|procedure| {
        state
            .groups
            .iter()
            .find_map(|group| procedure(cluster, state, group))
    });
    // These can be refused indefinitely, so they come last. A full volume is expanded even though
    // its member is unhealthy.
    match step
        .or_else(|| drain(cluster, state))
        .or_else(|| expand(cluster, state))
    {
        Some(step) => Decision::Run(step),
        None => obstacle(cluster, state)
            .or_else(|| {
                rebalance(state)
                    .or_else(|| finalize(cluster, state))
                    .map(Decision::Run)
            })
            .unwrap_or(Decision::Ready),
    }
}

/// Stops a group that has left the partition map, even if the spec wants it again by now.
fn remove_group(cluster: &Cluster, state: &State, group: &Group) -> Option<Step> {
    if group.index == 0
        || group.stateful_set.is_none()
        || state.map.as_ref()?.contains(&group.name())
    {
        return None;
    }
    let mut maps = group
        .members
        .iter()
        .filter_map(|member| member.report.as_ref()?.sharding.as_ref());
    let was_drained = maps.any(|map| {
        map.own
            .is_some_and(|own| map.groups.iter().all(|entry| entry.id != own))
    });
    if group.index < cluster.spec.groups && !was_drained && !group.is_retired(0) {
        return None;
    }
    let claim = group.claims.values().find(|claim| !claim.is_retired);
    Some(
        claim.map_or(Step::RemoveGroup(group.index), |claim| Step::Retire {
            claim: claim.name.clone(),
        }),
    )
}

/// A pod keeps its deleted claim in use. Its successor gets an empty volume and takes over the
/// membership by itself.
fn replace(_: &Cluster, _: &State, group: &Group) -> Option<Step> {
    group
        .members
        .iter()
        .enumerate()
        .find_map(|(ordinal, member)| {
            let pod = member.pod.as_ref()?;
            let is_due = if group
                .claims
                .get(&ordinal)
                .is_some_and(|claim| claim.is_deleted)
            {
                let healthy = group
                    .members
                    .iter()
                    .filter(|other| other.name != member.name && group.problem(other).is_none());
                healthy.count() > group.members.len() / 2
            } else {
                pod.is_outdated && !pod.is_running
            };
            is_due.then(|| Step::Replace {
                pod: member.name.clone(),
                resource_version: pod.resource_version.clone(),
            })
        })
}

/// Removes the last member. Retiring its claim commits to that, even if the spec is reverted.
fn shrink(cluster: &Cluster, _: &State, group: &Group) -> Option<Step> {
    let (leader, view) = group.leader()?;
    let last = group.members.len() - 1;
    let wanted = cluster.spec.replicas;
    let remove = |ordinal| {
        let address = cluster.peer_address(&cluster.pod_name(group.index, ordinal));
        let peer = view
            .members
            .iter()
            .find(|peer| peer.peer_address == address)?;
        Some(Step::RemoveMember {
            group: group.index,
            id: peer.id.clone(),
        })
    };
    // A pod that was still starting may have joined just before it was stopped.
    if let Some(step) = group
        .claims
        .keys()
        .filter(|&&ordinal| ordinal > last && group.is_retired(ordinal))
        .find_map(|&ordinal| remove(ordinal))
    {
        return Some(step);
    }
    let is_surplus = last >= wanted || last > 0 && group.is_retired(last);
    let is_healthy = |member: &Member| group.problem(member).is_none();
    let keeps_majority = remove(last).is_none()
        || group.members[..last]
            .iter()
            .filter(|member| is_healthy(member))
            .count()
            > last / 2;
    if !is_surplus || !keeps_majority || !group.members[..wanted.min(last)].iter().all(is_healthy) {
        return None;
    }
    if let Some(claim) = group.claims.get(&last).filter(|claim| !claim.is_retired) {
        Some(Step::Retire {
            claim: claim.name.clone(),
        })
    } else if leader.name == group.members[last].name {
        Some(Step::TransferLeader {
            group: group.index,
            to: group.members[cluster.first_copy()].name.clone(),
        })
    } else {
        remove(last).or(Some(Step::Resize {
            group: group.index,
            replicas: last,
        }))
    }
}

fn grow(cluster: &Cluster, state: &State, group: &Group) -> Option<Step> {
    // Volumes without a StatefulSet may hold the majority or partitions, so they all start,
    // regardless of the spec.
    if group.stateful_set.is_none()
        && let Some((last, _)) = group
            .claims
            .iter()
            .rfind(|(_, claim)| !claim.is_retired && !claim.is_deleted)
    {
        // A witness alone would wait for the others forever.
        let has_only_witness = *last < cluster.first_copy();
        return Some(Step::Resize {
            group: group.index,
            replicas: if has_only_witness {
                cluster.spec.replicas
            } else {
                last + 1
            },
        });
    }
    let replicas = cluster.spec.replicas;
    let is_wanted = group.index < cluster.spec.groups && group.members.len() < replicas;
    // The founders must all have the same list of peers.
    let is_possible = (state.is_founded || group.stateful_set.is_none())
        && !(0..replicas).any(|ordinal| group.is_retired(ordinal));
    (is_wanted && is_possible).then_some(Step::Resize {
        group: group.index,
        replicas,
    })
}

/// Restarts one outdated member, the leader last, and only while all others in the cluster are
/// healthy.
fn restart(cluster: &Cluster, state: &State, group: &Group) -> Option<Step> {
    let leads = |member: &Member| {
        group
            .leader()
            .is_some_and(|(leader, _)| leader.name == member.name)
    };
    let outdated = group.members.iter().filter(|member| member.is_outdated());
    let target = outdated.min_by_key(|member| (group.problem(member).is_none(), leads(member)))?;
    let is_healthy = group.problem(target).is_none();
    let mut peers = group
        .leader()
        .into_iter()
        .flat_map(|(_, view)| &view.members);
    if state
        .members()
        .any(|(of, member)| member.name != target.name && of.problem(member).is_some())
        || peers.any(|peer| peer.peer_address != target.peer_address && !peer.is_healthy())
        || group
            .claims
            .range(..group.members.len())
            .any(|(_, claim)| claim.is_deleted)
        || is_healthy && state.map.as_ref()?.is_moving()
    {
        return None;
    }
    // A rollout that lowers the memory limit of a full cache has no successor for the last leader,
    // whose restart causes an election.
    let is_undersized = |member: &Member| {
        let mut peers = group
            .leader()
            .into_iter()
            .flat_map(|(_, view)| &view.members);
        peers.any(|peer| peer.peer_address == member.peer_address && peer.undersized)
    };
    Some(
        match group
            .members
            .iter()
            .skip(cluster.first_copy())
            .find(|member| member.name != target.name && !is_undersized(member))
        {
            Some(successor) if leads(target) => Step::TransferLeader {
                group: group.index,
                to: successor.name.clone(),
            },
            // The disruption budget would never release a failed member that is the only one.
            None if !is_healthy && group.members.len() == 1 => Step::Replace {
                pod: target.name.clone(),
                resource_version: target.pod.as_ref()?.resource_version.clone(),
            },
            _ => Step::Restart {
                pod: target.name.clone(),
                uid: target.pod.as_ref()?.uid.clone(),
            },
        },
    )
}

/// Restarts one member whose certificate is invalid. [`restart`] would wait forever, because the
/// others have that certificate too, and the operator does not send them its password.
///
/// The readiness probe stands in for their reports: it passes only on a voter that has caught up. A
/// member that has restarted must report, so a new certificate that is also invalid stops the
/// rollout.
fn renew_certificate(_: &Cluster, state: &State, group: &Group) -> Option<Step> {
    let is_ready = |member: &Member| member.pod.as_ref().is_some_and(|pod| pod.is_ready);
    let waiting = group
        .members
        .iter()
        .filter(|member| member.awaits_certificate());
    let target = waiting.min_by_key(|member| is_ready(member))?;
    let can_spare_target = |member: &Member| {
        let report = member.report.as_ref();
        let reports_ready = report.is_some_and(|report| report.not_ready.is_none());
        is_ready(member) && (reports_ready || member.awaits_certificate())
    };
    let mut others = state
        .members()
        .filter(|(_, member)| member.name != target.name);
    let mut claims = group.claims.range(..group.members.len());
    let is_safe = others.all(|(_, member)| can_spare_target(member))
        && claims.all(|(_, claim)| !claim.is_deleted);
    is_safe.then_some(Step::Restart {
        pod: target.name.clone(),
        uid: target.pod.as_ref()?.uid.clone(),
    })
}

/// Only the groups that receive partitions must be healthy.
fn drain(cluster: &Cluster, state: &State) -> Option<Step> {
    let map = state
        .map
        .as_ref()
        .filter(|map| state.is_founded && !map.is_moving())?;
    let surplus = state
        .groups
        .iter()
        .skip(cluster.spec.groups)
        .rfind(|group| map.contains(&group.name()))?;
    state
        .members()
        .all(|(group, member)| group.index >= surplus.index || group.problem(member).is_none())
        .then_some(Step::Drain(surplus.index))
}

fn expand(cluster: &Cluster, state: &State) -> Option<Step> {
    let wanted = gibibytes(&cluster.spec.storage.size)?;
    let mut claims = state
        .groups
        .iter()
        .flat_map(|group| group.claims.range(cluster.first_copy()..))
        .map(|(_, claim)| claim)
        .filter(|claim| !claim.is_retired && !claim.is_deleted);
    claims
        .find(|claim| claim.gibibytes.is_some_and(|size| size < wanted))
        .map(|claim| Step::Expand {
            claim: claim.name.clone(),
        })
}

/// What keeps the members from being complete, healthy and idle.
fn obstacle(cluster: &Cluster, state: &State) -> Option<Decision> {
    if let Some(stalled) = state
        .groups
        .iter()
        .find_map(|group| needs_user(cluster, state, group))
    {
        return Some(stalled);
    }
    if let Some((_, member)) = state.members().find(|(_, member)| member.has_failed) {
        return Some(Decision::Stalled(
            "PodFailed",
            format!("{}: {}", member.name, member.error),
        ));
    }
    // A member that is down explains the problems of the others.
    let problems = state
        .members()
        .filter_map(|(group, member)| Some((member, group.problem(member)?)));
    if let Some((member, problem)) = problems.min_by_key(|(member, _)| member.report.is_some()) {
        return Some(Decision::Wait(format!("{}: {problem}", member.name)));
    }
    let mut peers = state
        .groups
        .iter()
        .filter_map(Group::leader)
        .flat_map(|(_, view)| &view.members);
    if let Some(peer) = peers.find(|peer| !peer.is_healthy()) {
        return Some(Decision::Wait(format!(
            "member {} at {} is not healthy",
            peer.id, peer.peer_address
        )));
    }
    Some(Decision::Wait(match &state.map {
        None => "the first group does not report the partition map".to_owned(),
        Some(map) if map.is_moving() => format!("{} partitions have yet to move", map.remaining),
        Some(map)
            if map
                .groups
                .iter()
                .filter(|entry| entry.state == "serving")
                .count()
                .max(1)
                < cluster.spec.groups =>
        {
            "a group is joining".to_owned()
        }
        Some(_) => return None,
    }))
}

fn needs_user(cluster: &Cluster, state: &State, group: &Group) -> Option<Decision> {
    if group.index >= cluster.spec.groups {
        let is_restoring = !state.is_founded
            && group.stateful_set.is_none()
            && state.map.as_ref()?.contains(&group.name());
        return is_restoring.then(|| {
            Decision::Stalled(
                "InvalidSpec",
                format!("spec.groups: the data also has group {}", group.name()),
            )
        });
    }
    group
        .claims
        .range(..cluster.spec.replicas)
        .find_map(|(&ordinal, claim)| {
            let has_pod = group
                .members
                .get(ordinal)
                .is_some_and(|member| member.pod.is_some());
            let (reason, advice) = match claim {
                _ if claim.is_deleted && has_pod => (
                    "VolumeLost",
                    "was deleted, but the other members are not a healthy majority",
                ),
                _ if claim.is_deleted => return None,
                _ if claim.is_lost => (
                    "VolumeLost",
                    "has lost its volume; delete the claim to replace the member",
                ),
                _ if claim.is_retired => (
                    "RetiredVolume",
                    "belongs to a removed member; delete it to scale out",
                ),
                _ => return None,
            };
            Some(Decision::Stalled(
                reason,
                format!("claim {} {advice}", claim.name),
            ))
        })
}

fn rebalance(state: &State) -> Option<Step> {
    let map = state.map.as_ref()?;
    (map.error.is_some() || map.groups.iter().any(|entry| entry.partitions == 0))
        .then_some(Step::Rebalance)
}

fn finalize(cluster: &Cluster, state: &State) -> Option<Step> {
    let is_behind = |(_, view): (_, &Report)| view.feature_level < view.highest_feature_level;
    let is_requested = cluster.spec.finalize_version.as_ref() == Some(&cluster.spec.version);
    (is_requested && state.groups.iter().filter_map(Group::leader).any(is_behind))
        .then_some(Step::FinalizeUpgrade)
}
