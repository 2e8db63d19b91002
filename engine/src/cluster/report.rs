//! Formats the replica set's status as JSON, `INFO` fields and metrics.

use super::{ClusterView, Node, differences};
use crate::replica_set::OUTDATED_LEVEL;
use config::replica_set::topology;
use config::replica_set::topology::{Address, CORES_KEY, PORT_KEY};
use persistence::timeline::Counters;
use replication::{CopyState, Diagnosis, Digest, Health, Member, MemberId, Problem, Role, Status};
use serde_json::{Value, json};
use shards::wal::FeatureLevel;
use std::collections::BTreeMap;
use std::io::Write;
use telemetry::prometheus::{Sample, Scrape, catalog};

/// Why the readiness probe should fail.
pub(crate) fn not_ready(node: &impl Node, view: &ClusterView) -> Option<&'static str> {
    if node.is_removed() {
        Some("this group was removed from the cluster")
    } else {
        let is_outdated = view.feature_level < FeatureLevel::OLDEST;
        let outdated = is_outdated.then_some(OUTDATED_LEVEL);
        view.diagnosis.not_ready.or(outdated)
    }
}

/// The reply to `REPLICASET STATUS`.
pub(crate) fn status(node: &impl Node, status: &ClusterView) -> Value {
    let mut report = json!(**status);
    report["members"] = status
        .members
        .iter()
        .map(|each| member(each, &status.diagnosis))
        .collect();
    report["replication"] = status.mode().into();
    report["serving"] = (status.is_serving() && !node.is_removed()).into();
    report["not_ready"] = not_ready(node, status).into();
    report["feature_level"] = status.feature_level.0.into();
    report["highest_feature_level"] = FeatureLevel::LATEST.0.into();
    if let Some(fields) = report.as_object_mut() {
        fields.remove("history");
        fields.extend(
            node.sharding_summary()
                .map(|summary| ("sharding".to_owned(), summary)),
        );
    }
    report
}

/// Replaces the metadata with typed fields.
fn member(member: &Member, diagnosis: &Diagnosis) -> Value {
    let mut report = json!(member);
    let metadata = &member.info.metadata;
    let ports = metadata
        .iter()
        .filter_map(|(name, port)| Some((name.strip_prefix(PORT_KEY)?, port.parse::<u16>().ok()?)));
    report["ports"] = json!(BTreeMap::from_iter(ports));
    report["problem"] = diagnosis
        .problems
        .get(&member.id)
        .copied()
        .map(Problem::description)
        .into();
    report["witness"] = member.info.is_witness().into();
    report["copy"] = json!(diagnosis.copies.get(&member.id));
    report["undersized"] = diagnosis.undersized.contains(&member.id).into();
    report["clock_offset_ms"] = diagnosis.clock_offsets_ms.get(&member.id).copied().into();
    report["cores"] = json!(
        metadata
            .get(CORES_KEY)
            .and_then(|cores| cores.parse::<u16>().ok())
    );
    if let Some(fields) = report.as_object_mut() {
        fields.remove("metadata");
    }
    report
}

/// The reply to `REPLICASET VERIFY`. A member that did not answer makes the result inconsistent.
pub(crate) fn digests(
    status: &Status,
    index: u64,
    members: &[(MemberId, Option<Digest>)],
) -> Value {
    let row = |(id, digest): &(MemberId, Option<Digest>)| {
        json!({
            "id": id,
            "peer_address": status
                .members
                .iter()
                .find(|member| member.id == *id)
                .map(|member| &member.info.peer_address),
            "digest": digest.map(|digest| format!("{:016x}", digest.digest)),
            "keys": digest.map(|digest| digest.keys),
        })
    };
    let consistent = members
        .iter()
        .all(|(_, digest)| digest.is_some() && *digest == members[0].1);
    json!({
        "index": index,
        "consistent": consistent,
        "members": members.iter().map(row).collect::<Value>()
    })
}

/// The reply to `REPLICASET FORCE-RECOVER`: what this node has, and what may be lost.
pub(crate) fn recovery(status: &Status, counters: Counters, started: bool) -> Value {
    let Status {
        id,
        last_index,
        commit_index,
        ..
    } = status;
    let others = || status.members.iter().filter(|member| member.id != *id);
    let mut warnings = vec![format!(
        "Writes after log index {last_index} are lost, even if other nodes acknowledged them."
    )];
    if last_index > commit_index {
        warnings.push(format!(
            "Log entries {} to {last_index} take effect, although they may not have committed.",
            commit_index + 1
        ));
    }
    for Member {
        info, synced_index, ..
    } in others().filter(|member| member.synced_index > *last_index)
    {
        warnings.push(format!(
            "{} has reached log index {synced_index}; recovering that node would lose less.",
            info.peer_address
        ));
    }
    let consequence = match counters {
        Counters::Raise => {
            "Revisions, fencing tokens and job IDs continue above any issued before."
        }
        Counters::Keep => "Fencing tokens and job IDs repeat, and watchers can miss changes.",
    };
    warnings.push(consequence.into());
    warnings.push("Links to other regions and sinks are suspended.".into());
    warnings.push(
        "If a majority still runs behind a partition, two replica sets will accept writes. Stop \
         the other nodes first."
            .into(),
    );
    warnings.push(
        "The other members are removed. They can only rejoin with empty data directories.".into(),
    );
    let removed: Vec<_> = others().map(|member| &member.info.peer_address).collect();
    json!({
        "id": id,
        "started": started,
        "last_index": last_index,
        "commit_index": commit_index,
        "removed": removed,
        "warnings": warnings
    })
}

/// A member's part of `INFO replication`.
pub(crate) fn info(node: &impl Node, status: &ClusterView, text: &mut Vec<u8>) {
    if status.role == Role::Leader {
        text.extend(b"role:master\r\n");
    } else {
        follower_info(status, node.replica_set().is_loading(), text);
    }
    raft_info(status, text);
    profile_info(status, text);
    let _ = write!(
        text,
        "replica_set_feature_level:{}\r\n",
        status.feature_level
    );
    node.sharding_info(text);
    for (index, follower) in topology::connected_followers(status).enumerate() {
        let Address { host, port } = Address::of_member(follower, false);
        let (state, offset) = match status.offset_of(follower) {
            Some(offset) => ("online", offset),
            None => ("send_bulk", 0),
        };
        let lag = follower.silent_ms / 1000;
        let _ = write!(
            text,
            "slave{index}:ip={host},port={port},state={state},offset={offset},lag={lag}\r\n"
        );
    }
}

fn follower_info(status: &ClusterView, is_loading: bool, text: &mut Vec<u8>) {
    let leader = topology::followed(status);
    let Address { host, port } = topology::last_leader(status)
        .map(|leader| Address::of_member(leader, false))
        .unwrap_or_default();
    let _ = write!(
        text,
        "role:slave\r\nmaster_host:{host}\r\nmaster_port:{port}\r\nmaster_link_status:{}\r\n\
         master_last_io_seconds_ago:{}\r\n\
         master_sync_in_progress:{}\r\nslave_read_repl_offset:{}\r\nslave_repl_offset:{}\r\n\
         slave_priority:{}\r\nslave_read_only:1\r\n\
         replica_announced:1\r\n",
        if leader.is_some() { "up" } else { "down" },
        leader.map_or(-1, |leader| (leader.silent_ms / 1000) as i64),
        u8::from(is_loading),
        status.stream_offset.unwrap_or(status.last_index),
        status.applied_offset(),
        status
            .members
            .iter()
            .find(|member| member.id == status.id)
            .map_or(0, topology::sentinel_priority),
    );
}

fn raft_info(status: &ClusterView, text: &mut Vec<u8>) {
    let (alive, voters) = topology::voters(status);
    let fields = [
        ("id", status.cluster_id.clone()),
        ("node_id", status.id.to_string()),
        ("role", name(status.role)),
        ("replication", status.mode().to_owned()),
        ("term", status.term.to_string()),
        (
            "leader",
            status.leader.map(|id| id.to_string()).unwrap_or_default(),
        ),
        ("commit_index", status.commit_index.to_string()),
        ("applied_index", status.applied_index.to_string()),
        ("voters", voters.to_string()),
        ("voters_alive", alive.to_string()),
        (
            "voter_regions",
            topology::voter_regions(&status.members).unwrap_or_default(),
        ),
        (
            "problem",
            status
                .problem
                .as_deref()
                .unwrap_or_default()
                .replace(char::is_control, " "),
        ),
    ];
    for (field, value) in fields {
        let _ = write!(text, "replica_set_{field}:{value}\r\n");
    }
    for (
        index,
        Member {
            id,
            info,
            role,
            health,
            lag_entries,
            ..
        },
    ) in status.members.iter().enumerate()
    {
        let peer = &info.peer_address;
        let role = name(role);
        let health = name(health);
        let problem = problem_name(status, *id);
        let fields = format!(
            "id={id},peer={peer},role={role},health={health},lag_entries={lag_entries},\
             problem={problem}"
        );
        let copy = copy_fields(status, *id, info.is_witness());
        let _ = write!(text, "replica_set_member{index}:{fields}{copy}\r\n");
    }
}

/// What a member's row adds in an asynchronous group.
fn copy_fields(status: &ClusterView, id: MemberId, is_witness: bool) -> String {
    match status.diagnosis.copies.get(&id) {
        _ if !status.is_async() => String::new(),
        _ if is_witness => ",copy=witness".to_owned(),
        None => ",copy=unknown".to_owned(),
        Some(copy) => {
            let lag = copy.lag_bytes.map(|bytes| format!(",lag_bytes={bytes}"));
            format!(",copy={}{}", name(copy.state), lag.unwrap_or_default())
        }
    }
}

/// Rows for what is wrong with the members' configuration.
fn profile_info(view: &ClusterView, text: &mut Vec<u8>) {
    let differences = differences::find(view);
    let rows = differences.iter().flat_map(|(setting, values)| {
        values
            .iter()
            .map(move |(peer, value)| (setting, peer, value))
    });
    for (index, (setting, peer, value)) in rows.enumerate() {
        // A comma would end the subfield.
        let value = value.replace(',', " ");
        let _ = write!(
            text,
            "replica_set_difference{index}:setting={setting},peer={peer},value={value}\r\n"
        );
    }
    for (index, Member { id, info, .. }) in view.members.iter().enumerate() {
        if view.diagnosis.undersized.contains(id) {
            let _ = write!(
                text,
                "replica_set_undersized{index}:peer={}\r\n",
                info.peer_address
            );
        }
        // `INFO server` has this node's own certificates.
        if *id != view.id
            && view
                .diagnosis
                .profiles
                .get(id)
                .is_some_and(|profile| profile.has_expired_certificate)
        {
            let _ = write!(
                text,
                "replica_set_expired_certificate{index}:peer={}\r\n",
                info.peer_address
            );
        }
    }
}

fn problem_name(view: &ClusterView, id: MemberId) -> String {
    view.diagnosis
        .problems
        .get(&id)
        .map_or_else(|| "none".to_owned(), name)
}

/// The name that an enum variant has in JSON.
fn name(variant: impl serde::Serialize) -> String {
    json!(variant).as_str().unwrap_or_default().to_owned()
}

pub(crate) fn metrics(status: &ClusterView, out: &mut Scrape) {
    let (alive, voters) = topology::voters(status);
    let counters = status.counters;
    let values = [
        (
            catalog::RAFT_IS_LEADER,
            u64::from(status.role == Role::Leader),
        ),
        (catalog::RAFT_HAS_LEADER, u64::from(status.leader.is_some())),
        (catalog::RAFT_TERM, status.term),
        (catalog::RAFT_VOTERS, voters as u64),
        (catalog::RAFT_VOTERS_ALIVE, alive as u64),
        (
            catalog::RAFT_DIFFERING_SETTINGS,
            differences::find(status).len() as u64,
        ),
        (catalog::RAFT_COMMIT_INDEX, status.commit_index),
        (catalog::RAFT_APPLIED_INDEX, status.applied_index),
        (catalog::RAFT_LOG_BYTES, status.log_bytes),
        (catalog::RAFT_LOG_SYNCS_TOTAL, counters.log_syncs),
        (catalog::RAFT_ELECTIONS_TOTAL, counters.elections),
        (catalog::RAFT_LEADER_CHANGES_TOTAL, counters.leader_changes),
        (catalog::RAFT_RELOADS_TOTAL, counters.reloads),
        (catalog::RAFT_SNAPSHOTS_SENT_TOTAL, counters.snapshots_sent),
        (
            catalog::RAFT_SNAPSHOTS_RECEIVED_TOTAL,
            counters.snapshots_received,
        ),
        (
            catalog::RAFT_PEERS_REFUSED_TOTAL,
            counters.refused_connections,
        ),
        (
            catalog::RAFT_MESSAGES_DROPPED_TOTAL,
            counters.dropped_broadcasts,
        ),
    ];
    values
        .into_iter()
        .for_each(|(metric, value)| out.add(metric, value));
    let mut each = |metric, sample: fn(&Member) -> Sample| {
        let series = |member: &Member| {
            (
                vec![member.id.to_string(), member.info.peer_address.clone()],
                sample(member),
            )
        };
        out.add_series(metric, status.members.iter().map(series).collect());
    };
    each(catalog::RAFT_MEMBER_UP, |member| {
        (member.health == Health::Alive).into()
    });
    each(catalog::RAFT_MEMBER_LAG_ENTRIES, |member| {
        member.lag_entries.into()
    });
    each(catalog::RAFT_MEMBER_SILENT_SECONDS, |member| {
        Sample::Float(member.silent_ms as f64 / 1000.0)
    });
    let mut problems = Vec::new();
    let mut offsets = Vec::new();
    let mut copies = Vec::new();
    let mut lags = Vec::new();
    for member in &status.members {
        let labels = vec![member.id.to_string(), member.info.peer_address.clone()];
        let offset_ms = status.diagnosis.clock_offsets_ms.get(&member.id);
        offsets.extend(offset_ms.map(|&ms| (labels.clone(), Sample::Float(ms as f64 / 1000.0))));
        if let Some(copy) = status.diagnosis.copies.get(&member.id) {
            let is_current = copy.state == CopyState::Whole && copy.is_connected;
            copies.push((labels.clone(), Sample::from(is_current)));
            lags.extend(copy.lag_bytes.map(|bytes| (labels.clone(), bytes.into())));
        }
        let has_problem = status.diagnosis.problems.contains_key(&member.id);
        problems.push((
            [labels, vec![problem_name(status, member.id)]].concat(),
            Sample::from(has_problem),
        ));
    }
    out.add_series(catalog::RAFT_MEMBER_HAS_COPY, copies);
    out.add_series(catalog::RAFT_MEMBER_LAG_BYTES, lags);
    out.add_series(catalog::RAFT_MEMBER_PROBLEM, problems);
    out.add_series(catalog::RAFT_MEMBER_CLOCK_OFFSET_SECONDS, offsets);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_different_or_missing_digest_is_inconsistent() {
        let of = |digest| Some(Digest { digest, keys: 1 });
        for (first, second, expected) in [
            (of(7), of(7), true),
            (of(7), of(8), false),
            (of(7), None, false),
            (None, None, false),
        ] {
            assert_eq!(
                digests(
                    &Status::default(),
                    1,
                    &[(MemberId(1), first), (MemberId(2), second)]
                )["consistent"],
                expected
            );
        }
    }
}
