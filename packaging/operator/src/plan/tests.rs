//! The safety rules, in states that are hard to hold still in a running cluster.

use super::*;
use crate::resource::group_name;
use crate::state::{Claim, MapEntry, PartitionMap, Peer, Pod, StatefulSet};

/// Two healthy groups of three, each led by its first member.
fn healthy() -> (Cluster, State) {
    healthy_groups(false)
}

/// With witnesses, the member after each one leads.
fn healthy_groups(has_witnesses: bool) -> (Cluster, State) {
    let mut cluster = Cluster::default();
    cluster.spec.witness = has_witnesses;
    (cluster.name, cluster.spec.groups, cluster.spec.replicas) = ("db".to_owned(), 2, 3);
    let group = |index| {
        let name = |ordinal| cluster.pod_name(index, ordinal);
        let address = |ordinal| cluster.peer_address(&name(ordinal));
        let peer = |ordinal| Peer {
            id: name(ordinal),
            peer_address: address(ordinal),
            health: "alive".to_owned(),
            undersized: false,
            problem: None,
        };
        let member = |ordinal| Member {
            name: name(ordinal),
            peer_address: address(ordinal),
            pod: Some(Pod {
                is_running: true,
                is_ready: true,
                ..Pod::default()
            }),
            report: Some(Report {
                id: name(ordinal),
                serving: ordinal == cluster.first_copy(),
                members: (0..3).map(peer).collect(),
                ..Report::default()
            }),
            ..Member::default()
        };
        let claims = (0..3)
            .map(|ordinal| {
                (
                    ordinal,
                    Claim {
                        name: name(ordinal),
                        ..Claim::default()
                    },
                )
            })
            .collect();
        Group {
            index,
            stateful_set: Some(StatefulSet::default()),
            has_witness_set: has_witnesses,
            members: (0..3).map(member).collect(),
            claims,
        }
    };
    let entry = |index| MapEntry {
        id: index as u64,
        name: group_name(index),
        state: "serving".to_owned(),
        partitions: 128,
    };
    let map = Some(PartitionMap {
        groups: (0..2).map(entry).collect(),
        ..PartitionMap::default()
    });
    let state = State {
        groups: (0..2).map(group).collect(),
        map,
        is_founded: true,
        ..State::default()
    };
    assert_eq!(decide(&cluster, &state), Decision::Ready);
    (cluster, state)
}

fn next(cluster: &Cluster, state: &State) -> String {
    match decide(cluster, state) {
        Decision::Run(step) => step.describe().1,
        Decision::Stalled(reason, _) => reason.to_owned(),
        Decision::Wait(_) => "wait".to_owned(),
        other => format!("{other:?}"),
    }
}

fn pod(state: &mut State, ordinal: usize) -> &mut Pod {
    state.groups[0].members[ordinal].pod.as_mut().unwrap()
}

fn report(state: &mut State, ordinal: usize) -> &mut Report {
    state.groups[0].members[ordinal].report.as_mut().unwrap()
}

#[test]
fn leadership_does_not_move_to_an_undersized_member() {
    let (cluster, mut state) = healthy();
    pod(&mut state, 0).is_outdated = true;
    report(&mut state, 0).members[1].undersized = true;
    assert_eq!(next(&cluster, &state), "moved leadership to db-main-2");
    report(&mut state, 0).members[2].undersized = true;
    assert_eq!(next(&cluster, &state), "restarting db-main-0");
}

#[test]
fn a_witness_restarts_but_neither_leads_nor_grows() {
    let (mut cluster, mut state) = healthy_groups(true);
    cluster.spec.storage.size = "10Gi".to_owned();
    state.groups[0].claims.get_mut(&0).unwrap().gibibytes = Some(1);
    assert_eq!(next(&cluster, &state), "Ready");
    pod(&mut state, 1).is_outdated = true;
    assert_eq!(next(&cluster, &state), "moved leadership to db-main-1");
    pod(&mut state, 0).is_outdated = true;
    assert_eq!(next(&cluster, &state), "restarting db-witness-0");
}

#[test]
fn leader_restarts_last() {
    let (cluster, mut state) = healthy();
    pod(&mut state, 0).is_outdated = true;
    assert_eq!(next(&cluster, &state), "moved leadership to db-main-1");
    pod(&mut state, 2).is_outdated = true;
    assert_eq!(next(&cluster, &state), "restarting db-main-2");
}

#[test]
fn restart_waits_for_every_other_member() {
    let faults: [fn(&mut State); 8] = [
        |state| state.groups[0].members[2].pod = None,
        |state| state.groups[1].members[2].report = None,
        |state| pod(state, 2).is_ready = false,
        |state| report(state, 2).not_ready = Some("loading".to_owned()),
        |state| report(state, 2).id = "wiped".to_owned(),
        |state| report(state, 0).members[2].problem = Some("lagging".to_owned()),
        |state| report(state, 0).serving = false,
        |state| state.map.as_mut().unwrap().remaining = 1,
    ];
    for (index, fault) in faults.iter().enumerate() {
        let (cluster, mut state) = healthy();
        pod(&mut state, 1).is_outdated = true;
        fault(&mut state);
        assert_eq!(next(&cluster, &state), "wait", "fault {index}");
    }
}

#[test]
fn failed_member_gets_the_new_spec_first() {
    let (cluster, mut state) = healthy();
    (0..3).for_each(|ordinal| pod(&mut state, ordinal).is_outdated = true);
    state.groups[0].members[2].report = None;
    assert_eq!(next(&cluster, &state), "restarting db-main-2");
    pod(&mut state, 2).is_running = false;
    assert_eq!(next(&cluster, &state), "replacing db-main-2");
}

#[test]
fn failed_only_member_bypasses_the_disruption_budget() {
    let (mut cluster, mut state) = healthy();
    cluster.spec.replicas = 1;
    state
        .groups
        .iter_mut()
        .for_each(|group| group.members.truncate(1));
    pod(&mut state, 0).is_outdated = true;
    state.groups[0].members[0].report = None;
    assert_eq!(next(&cluster, &state), "replacing db-main-0");
}

#[test]
fn deleted_claim_is_released_only_with_a_majority() {
    let (cluster, mut state) = healthy();
    state.groups[0].claims.get_mut(&1).unwrap().is_deleted = true;
    assert_eq!(next(&cluster, &state), "replacing db-main-1");
    state.groups[0].members[2].report = None;
    assert_eq!(next(&cluster, &state), "VolumeLost");
}

#[test]
fn shrinking_keeps_a_majority() {
    let (mut cluster, mut state) = healthy();
    cluster.spec.replicas = 1;
    assert_eq!(next(&cluster, &state), "retired claim db-main-2");
    state
        .groups
        .iter_mut()
        .for_each(|group| group.members[1].report = None);
    assert_eq!(next(&cluster, &state), "wait");
}

#[test]
fn retired_member_leaves_after_the_spec_is_reverted() {
    let (cluster, mut state) = healthy();
    state.groups[0].claims.get_mut(&2).unwrap().is_retired = true;
    assert_eq!(
        next(&cluster, &state),
        "removed member db-main-2 from group main"
    );
    report(&mut state, 0).members.pop();
    assert_eq!(next(&cluster, &state), "scaled group main to 2");
    state.groups[0].members.pop();
    assert_eq!(next(&cluster, &state), "RetiredVolume");
}

#[test]
fn group_stops_only_after_it_left_the_map() {
    let (mut cluster, mut state) = healthy();
    cluster.spec.groups = 1;
    assert_eq!(next(&cluster, &state), "draining group g1");
    let mut map = state.map.take().unwrap();
    assert_eq!(next(&cluster, &state), "wait");
    map.groups.pop();
    state.map = Some(map);
    assert_eq!(next(&cluster, &state), "retired claim db-g1-0");
}

#[test]
fn joining_group_is_not_mistaken_for_a_drained_one() {
    let (cluster, mut state) = healthy();
    state.map.as_mut().unwrap().groups.pop();
    assert_eq!(next(&cluster, &state), "wait");
    state.groups[1].members[0].report.as_mut().unwrap().sharding = Some(PartitionMap {
        own: Some(1),
        ..PartitionMap::default()
    });
    assert_eq!(next(&cluster, &state), "retired claim db-g1-0");
}

#[test]
fn existing_volumes_start_even_if_the_spec_omits_them() {
    let (mut cluster, mut state) = healthy();
    cluster.spec.groups = 1;
    (state.groups[1].stateful_set, state.groups[1].members) = (None, Vec::new());
    assert_eq!(next(&cluster, &state), "scaled group g1 to 3");
}

#[test]
fn only_the_named_version_is_finalized() {
    let (mut cluster, mut state) = healthy();
    report(&mut state, 0).highest_feature_level = 1;
    cluster.spec.finalize_version = Some("2".to_owned());
    assert_eq!(next(&cluster, &state), "Ready");
    cluster.spec.version = "2".to_owned();
    assert_eq!(next(&cluster, &state), "raised the feature level");
}

/// The Secret was renewed only after the certificate of all members had expired.
fn expired() -> (Cluster, State) {
    let (cluster, mut state) = healthy();
    state.map = None;
    for member in state.groups.iter_mut().flat_map(|group| &mut group.members) {
        member.report = None;
        member.has_invalid_certificate = true;
        member.pod.as_mut().unwrap().is_outdated = true;
    }
    (cluster, state)
}

#[test]
fn a_renewed_certificate_reaches_every_member() {
    let (cluster, mut state) = expired();
    let (_, renewed) = healthy();
    state.map = renewed.map;
    for group in renewed.groups {
        for (ordinal, member) in group.members.into_iter().enumerate() {
            assert_eq!(
                next(&cluster, &state),
                format!("restarting {}", member.name)
            );
            state.groups[group.index].members[ordinal] = member;
        }
    }
    assert_eq!(next(&cluster, &state), "Ready");
}

#[test]
fn a_renewal_waits_for_every_other_member() {
    let faults: [fn(&mut State); 4] = [
        |state| state.groups[0].members[0].pod = None,
        // It has the new certificate, which is invalid too.
        |state| pod(state, 0).is_outdated = false,
        // It does not answer for another reason.
        |state| state.groups[1].members[2].has_invalid_certificate = false,
        |state| (1..3).for_each(|ordinal| pod(state, ordinal).is_ready = false),
    ];
    for (index, fault) in faults.iter().enumerate() {
        let (cluster, mut state) = expired();
        fault(&mut state);
        assert_eq!(next(&cluster, &state), "wait", "fault {index}");
    }
    let (cluster, mut state) = expired();
    pod(&mut state, 2).is_ready = false;
    assert_eq!(next(&cluster, &state), "restarting db-main-2");
}
