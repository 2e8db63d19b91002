//! Formats the cluster map as JSON, `INFO` fields and metrics.

use super::Node;
use config::replica_set::topology::voter_regions;
use persistence::records::cluster_map::{ClusterMap, Group};
use replication::{GroupId, Member};
use serde_json::{Value, json};
use std::io::Write;
use telemetry::prometheus::{Sample, Scrape, catalog};

/// Describes `map` with what this node knows about the members.
pub(crate) fn summary(node: &dyn Node, map: &ClusterMap) -> Value {
    let member = |Member {
                      id,
                      info,
                      role,
                      health,
                      ..
                  }: &Member| {
        json!({
            "id": id,
            "client_address": info.client_address,
            "peer_address": info.peer_address,
            "http_address": info.http_address,
            "role": role,
            "health": health
        })
    };
    let group = |group: &Group| {
        let topology = node.topology(group.id);
        json!({
            "id": group.id,
            "name": group.name,
            "state": if group.is_draining { json!("draining") } else { json!(group.state) },
            "leader": topology
                .last_leader()
                .filter(|_| topology.is_available)
                .map(|leader| &leader.info.client_address),
            "members": topology.members.iter().map(member).collect::<Value>(),
            "partitions": map.partitions_of(group.id).count(),
        })
    };
    json!({
        "own": node.groups().view().map(|view| view.own),
        "epoch": map.epoch,
        "groups": map.groups.iter().map(group).collect::<Value>(),
        "owners": map.owners,
        "active": map.active,
        "pending": map.pending,
        "planned": map.planned,
        "remaining": map.pending.len() + map.active.len(),
        "bytes_per_second": map.bytes_per_second,
        "error": map.error,
    })
}

pub(crate) fn info(node: &dyn Node, text: &mut Vec<u8>) {
    let Some(view) = node.groups().view() else {
        return;
    };
    let is_removed = u8::from(node.groups().has_left(&view));
    let _ = write!(
        text,
        "sharding_own_group:{}\r\nsharding_own_group_removed:{is_removed}\r\n",
        view.map.name(view.own)
    );
    for (index, Group { id, name, .. }) in view.map.groups.iter().enumerate() {
        let up = u8::from(node.topology(*id).is_available);
        let partitions = view.map.partitions_of(*id).count();
        let regions = voter_regions(&node.topology(*id).members)
            .map(|list| format!(",voter_regions={list}"))
            .unwrap_or_default();
        let _ = write!(
            text,
            "sharding_group{index}:name={name},up={up},partitions={partitions}{regions}\r\n"
        );
    }
}

pub(crate) fn metrics(node: &dyn Node, out: &mut Scrape) {
    let Some(view) = node.groups().view() else {
        return;
    };
    let series = |sample: &dyn Fn(GroupId) -> Sample| {
        view.map
            .groups
            .iter()
            .map(|group| (vec![group.name.clone()], sample(group.id)))
            .collect()
    };
    out.add_series(
        catalog::GROUP_UP,
        series(&|group| node.topology(group).is_available.into()),
    );
    out.add_series(
        catalog::GROUP_PARTITIONS,
        series(&|group| (view.map.partitions_of(group).count() as u64).into()),
    );
    out.add(
        catalog::PARTITION_MOVES_REMAINING,
        (view.map.pending.len() + view.map.active.len()) as u64,
    );
}
