//! Reports on the groups, and starts and cancels plans. The reports are JSON.

use super::control::{Control, Usage};
use super::map::{ClusterMap, Group, GroupState, Planned};
use super::report::summary;
use super::{plan, read_map, update_map};
use crate::config::args::human_bytes;
use crate::shared_state::SharedState;
use futures_util::future::join_all;
use replication::{CallError, GroupId, Network};
use serde_json::{Value, json};
use shards::key::PARTITION_COUNT;
use std::collections::BTreeMap;

/// A request to rebalance or drain.
#[derive(Default)]
pub(crate) struct PlanRequest {
    /// The name of the group to drain.
    pub(crate) drain: Option<String>,
    pub(crate) is_dry_run: bool,
    /// `None` keeps the limit of a plan in progress, and otherwise means unlimited.
    pub(crate) bytes_per_second: Option<u64>,
}

type Usages = BTreeMap<GroupId, Result<Usage, CallError>>;

/// The [`summary`] of the first group's map, or of this node's copy while that group is down, with the leaders' memory use.
pub(crate) async fn groups(network: &Network, shared: &SharedState) -> Result<Value, CallError> {
    let (map, is_current) = match read_map(network).await {
        Ok(map) => (map, true),
        Err(error) => (shared.groups.view().ok_or(error)?.map.clone(), false),
    };
    let mut report = summary(shared, &map);
    report["is_current"] = is_current.into();
    for (index, usage) in usages(network, &map).await.into_values().enumerate() {
        let (row, usage) = (&mut report["groups"][index], usage.as_ref().ok());
        row["keys"] = json!(usage.map(|usage| usage.partitions.iter().map(|(keys, _)| keys).sum::<u64>()));
        row["memory_bytes"] = json!(usage.map(|usage| usage.used_bytes));
        row["memory_bytes_max"] = json!(usage.map(|usage| usage.bytes_max));
    }
    Ok(report)
}

async fn usages(network: &Network, map: &ClusterMap) -> Usages {
    join_all(map.groups.iter().map(|group| async { (group.id, usage(network, group.id).await) })).await.into_iter().collect()
}

async fn usage(network: &Network, group: GroupId) -> Result<Usage, CallError> {
    let mut all = Usage::default();
    while all.partitions.len() < PARTITION_COUNT.into() {
        let core: Usage = Control::Usage.send_to_core(network, group, all.partitions.len() as u16).await?;
        all = Usage { partitions: [all.partitions, core.partitions].concat(), ..core };
    }
    Ok(all)
}

/// Computes a plan, and unless it is a dry run, puts it in place of the pending moves.
pub(crate) async fn plan(network: &Network, request: &PlanRequest) -> Result<Value, CallError> {
    let mut map = read_map(network).await?;
    let usages = usages(network, &map).await;
    let replan = |map: &mut ClusterMap| {
        let sources = request.apply(map)?;
        let moves = describe_moves(map, &sources, &usages)?;
        Ok(json!({ "started": !request.is_dry_run, "moves": moves, "active": map.active.len(), "bytes_per_second": map.bytes_per_second }))
    };
    if request.is_dry_run { replan(&mut map).map_err(CallError::Refused) } else { update_map(network, replan).await }
}

impl PlanRequest {
    /// Returns the owners from which the plan starts: those after the moves in progress.
    pub(super) fn apply(&self, map: &mut ClusterMap) -> Result<Vec<GroupId>, String> {
        if let Some(name) = &self.drain {
            map.groups.iter_mut().find(|group| group.name == *name).ok_or_else(|| format!("there is no group '{name}'"))?.is_draining =
                true;
        }
        let staying = || map.groups.iter().filter(|group| !group.is_draining);
        let is_needed = |group: &&Group| self.drain.is_none() || map.owners.contains(&group.id);
        if let Some(group) = staying().filter(is_needed).find(|group| group.state != GroupState::Serving) {
            return Err(format!("group '{}' has not finished joining; wait for it, or drain it", group.name));
        }
        let targets: Vec<GroupId> = staying().filter(|group| group.state == GroupState::Serving).map(|group| group.id).collect();
        if targets.is_empty() {
            return Err("no other group can take the partitions".to_owned());
        }
        let mut owners = map.owners.clone();
        map.active.iter().for_each(|step| owners[usize::from(step.partition)] = step.to);
        map.bytes_per_second = self.bytes_per_second.unwrap_or(if map.is_moving() { map.bytes_per_second } else { 0 });
        map.pending = if self.drain.is_some() { plan::drain(&owners, &targets) } else { plan::rebalance(&owners, &targets) };
        (map.planned, map.error) = ((map.pending.len() + map.active.len()) as u32, None);
        Ok(owners)
    }
}

/// Lists the pending moves. Fails if a group that they involve is down, or if they do not fit in a target's memory.
fn describe_moves(map: &ClusterMap, sources: &[GroupId], usages: &Usages) -> Result<Vec<Value>, String> {
    let usage = |group| usages.get(&group).ok_or("a group has just joined; try again")?.as_ref().map_err(CallError::to_string);
    let (mut moves, mut incoming) = (Vec::new(), BTreeMap::<GroupId, u64>::new());
    for &Planned { partition, to } in &map.pending {
        let index = usize::from(partition);
        let (keys, bytes) = usage(map.owners[index])?.partitions[index];
        *incoming.entry(to).or_default() += bytes;
        moves.push(json!({ "partition": partition, "from": map.name(sources[index]), "to": map.name(to), "keys": keys, "bytes": bytes }));
    }
    for (group, bytes) in incoming {
        let &Usage { used_bytes, bytes_max, .. } = usage(group)?;
        if bytes_max > 0 && used_bytes + bytes > bytes_max {
            let (name, [bytes, used, limit]) = (map.name(group), [bytes, used_bytes, bytes_max].map(human_bytes));
            return Err(format!("{bytes} would not fit in the memory of group '{name}', which uses {used} of its maxmemory of {limit}"));
        }
    }
    Ok(moves)
}

/// Drops the moves that have not started.
pub(crate) async fn cancel(network: &Network) -> Result<Value, CallError> {
    let cancel = |map: &mut ClusterMap| {
        if map.is_moving() {
            (map.planned, map.error) = (0, Some("the plan was cancelled".to_owned()));
        }
        Ok(json!({ "cancelled": std::mem::take(&mut map.pending).len(), "active": map.active.len() }))
    };
    update_map(network, cancel).await
}
