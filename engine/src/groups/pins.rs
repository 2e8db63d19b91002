//! Partitions that plans leave in a chosen group.

use super::operations::Operation;
use super::update_map;
use persistence::records::cluster_map::{ClusterMap, GroupState, Pins, Planned};
use replication::{CallError, GroupId, Network};
use serde_json::{Value, json};

pub(super) async fn read(network: &Network) -> Result<Pins, CallError> {
    Operation::ReadPins.send(network, GroupId::FIRST).await
}

/// Pins a partition and starts to move it, or without a group, unpins it.
pub(crate) async fn set(
    network: &Network,
    partition: u16,
    group: Option<String>,
) -> Result<Value, CallError> {
    let pins: Pins = Operation::Pin { partition, group }
        .send(network, GroupId::FIRST)
        .await?;
    update_map(network, |map| enforce(map, &pins))
        .await
        .map(|()| json!({ "pins": pins }))
}

/// The group with this name, if it can keep a partition.
pub(super) fn target(map: &ClusterMap, name: &str) -> Result<GroupId, String> {
    match map.groups.iter().find(|group| group.name == name) {
        Some(group) if group.is_draining => Err(format!(
            "group '{name}' cannot have a pinned partition while it is drained"
        )),
        Some(group) if group.state != GroupState::Serving => {
            Err(format!("group '{name}' has not finished joining"))
        }
        found => found
            .map(|group| group.id)
            .ok_or_else(|| format!("there is no group '{name}'")),
    }
}

/// Changes the pending moves so that each pinned partition ends in its group.
pub(super) fn enforce(map: &mut ClusterMap, pins: &Pins) -> Result<(), String> {
    let done = if map.is_moving() {
        (map.planned as usize).saturating_sub(map.pending.len())
    } else {
        0
    };
    for (&partition, name) in pins {
        let to = target(map, name).map_err(|why| format!("{why}; unpin partition {partition}"))?;
        let arriving = map
            .active
            .iter()
            .find(|step| step.partition == partition)
            .map(|step| step.to);
        map.pending.retain(|step| step.partition != partition);
        if arriving.or(map.owners.get(usize::from(partition)).copied()) != Some(to) {
            map.pending.insert(0, Planned { partition, to });
        }
    }
    map.planned = (done + map.pending.len()) as u32;
    map.error = None;
    Ok(())
}
