//! Reports on the groups, and starts and cancels plans. The reports are JSON.

use super::control::{Control, Usage};
use super::operations::{Operation, Profile};
use super::report::summary;
use super::weights::Weights;
use super::{Node, pins, plan, read_map, update_map};
use config::args::human_bytes;
use futures_util::future::{join, join_all};
use persistence::records::cluster_map::{ClusterMap, Group, GroupState, Planned};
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

/// Below this, the partitions' sizes do not matter.
const WEIGHED_BYTES_MIN: f64 = (16 << 20) as f64;
/// With fewer sampled requests per group, differences in load may be chance.
const WEIGHED_SAMPLES_MIN: f32 = 400.0;
const ADDRESSES_SHOWN: usize = 3;

/// By core. Empty for a group that is down.
type Profiles = BTreeMap<GroupId, Vec<Profile>>;
type Usages = BTreeMap<GroupId, Result<Usage, CallError>>;

/// The [`summary`] of the first group's map, or of this node's copy while that group is down, with
/// the leaders' memory use.
pub(crate) async fn groups(network: &Network, node: &dyn Node) -> Result<Value, CallError> {
    let (map, is_current) = match read_map(network).await {
        Ok(map) => (map, true),
        Err(error) => (node.groups().view().ok_or(error)?.map.clone(), false),
    };
    let mut report = summary(node, &map);
    report["is_current"] = is_current.into();
    report["pins"] = if is_current {
        json!(pins::read(network).await.ok())
    } else {
        Value::Null
    };
    for (index, usage) in usages(network, &map).await.into_values().enumerate() {
        let row = &mut report["groups"][index];
        let usage = usage.as_ref().ok();
        row["keys"] =
            json!(usage.map(|usage| usage.partitions.iter().map(|(keys, _)| keys).sum::<u64>()));
        row["memory_bytes"] = json!(usage.map(|usage| usage.used_bytes));
        row["memory_bytes_max"] = json!(usage.map(|usage| usage.bytes_max));
    }
    Ok(report)
}

async fn usages(network: &Network, map: &ClusterMap) -> Usages {
    join_all(
        map.groups
            .iter()
            .map(|group| async { (group.id, usage(network, group.id).await) }),
    )
    .await
    .into_iter()
    .collect()
}

async fn usage(network: &Network, group: GroupId) -> Result<Usage, CallError> {
    let mut all = Usage::default();
    while all.partitions.len() < PARTITION_COUNT.into() {
        let core: Usage = Control::Usage
            .send_to_core(network, group, all.partitions.len() as u16)
            .await?;
        all = Usage {
            partitions: [all.partitions, core.partitions].concat(),
            ..core
        };
    }
    Ok(all)
}

/// Computes a plan, and unless it is a dry run, puts it in place of the pending moves.
pub(crate) async fn plan(network: &Network, request: &PlanRequest) -> Result<Value, CallError> {
    let mut map = read_map(network).await?;
    let pins = pins::read(network).await?;
    let (usages, profiles) = join(usages(network, &map), profiles(network, &map)).await;
    let weights = weights(&usages, &profiles);
    let replan = |map: &mut ClusterMap| {
        let sources = request.apply(map, &weights)?;
        pins::enforce(map, &pins)?;
        let moves = describe_moves(map, &sources, &usages, &profiles)?;
        Ok(json!({
            "started": !request.is_dry_run,
            "moves": moves,
            "active": map.active.len(),
            "bytes_per_second": map.bytes_per_second,
            "weighed": weights.names(),
            "warnings": warnings(map, &sources, &usages, &profiles),
        }))
    };
    if request.is_dry_run {
        replan(&mut map).map_err(CallError::Refused)
    } else {
        update_map(network, replan).await
    }
}

async fn profiles(network: &Network, map: &ClusterMap) -> Profiles {
    let profile = |id| async move {
        (
            id,
            Operation::Profile
                .send_to_cores(network, id)
                .await
                .unwrap_or_default(),
        )
    };
    join_all(map.groups.iter().map(|group| profile(group.id)))
        .await
        .into_iter()
        .collect()
}

fn evicts(profiles: &Profiles, group: GroupId) -> bool {
    profiles
        .get(&group)
        .is_some_and(|cores| cores.iter().any(|core| core.evicts))
}

/// The measures that say something about the partitions. In a full cache, their sizes only reflect
/// how many share a group.
fn weights(usages: &Usages, profiles: &Profiles) -> Weights {
    let mut weights = Weights::default();
    let mut sizes = [0.0; PARTITION_COUNT as usize];
    let mut loads = [0.0; PARTITION_COUNT as usize];
    let mut is_full_cache = false;
    for (group, usage) in usages
        .iter()
        .filter_map(|(group, usage)| Some((*group, usage.as_ref().ok()?)))
    {
        sizes
            .iter_mut()
            .zip(&usage.partitions)
            .for_each(|(size, (_, bytes))| *size += *bytes as f64);
        is_full_cache |= evicts(profiles, group)
            && usage.bytes_max > 0
            && usage.used_bytes >= usage.bytes_max / 4 * 3;
    }
    if !is_full_cache && sizes.iter().sum::<f64>() >= WEIGHED_BYTES_MIN {
        weights.add("size", &sizes);
    }
    let cores = || profiles.values().flatten();
    cores().for_each(|core| {
        loads
            .iter_mut()
            .zip(&core.loads)
            .for_each(|(total, load)| *total += f64::from(*load))
    });
    let is_complete = profiles.values().all(|cores| !cores.is_empty());
    if is_complete
        && cores().map(|core| core.samples).sum::<f32>()
            >= WEIGHED_SAMPLES_MIN * profiles.len() as f32
    {
        weights.add("load", &loads);
    }
    weights
}

/// What the operator should know before the pending moves start.
fn warnings(
    map: &ClusterMap,
    sources: &[GroupId],
    usages: &Usages,
    profiles: &Profiles,
) -> Vec<String> {
    let mut warnings = Vec::new();
    for (group, cores) in profiles.iter().filter(|(group, _)| {
        map.pending
            .iter()
            .any(|step| sources[usize::from(step.partition)] == **group)
    }) {
        let name = map.name(*group);
        let count = cores.iter().map(|core| core.plain_clients).sum::<u64>();
        let addresses: Vec<&str> = cores
            .iter()
            .flat_map(|core| &core.addresses)
            .take(ADDRESSES_SHOWN)
            .map(String::as_str)
            .collect();
        let examples = if addresses.is_empty() {
            String::new()
        } else {
            format!(", from {}", addresses.join(", "))
        };
        let effect = "Such clients get MOVED and CROSSSLOT errors, and their SCAN, KEYS and \
            FLUSHALL miss the keys of other groups.";
        warnings.extend((count > 0).then(|| {
            format!(
                "Connections to group '{name}' that are not in cluster mode: {count}{examples}. \
                 {effect}"
            )
        }));
    }
    for (group, excess) in excesses(map, usages)
        .into_iter()
        .filter(|(group, _)| evicts(profiles, *group))
    {
        warnings.push(format!(
            "Group '{}' will evict about {} of keys to make room.",
            map.name(group),
            human_bytes(excess.bytes())
        ));
    }
    warnings
}

/// A target whose memory is too small for the pending moves.
struct Excess {
    incoming: u64,
    used: u64,
    limit: u64,
}

impl Excess {
    fn bytes(&self) -> u64 {
        self.used + self.incoming - self.limit
    }
}

fn excesses(map: &ClusterMap, usages: &Usages) -> BTreeMap<GroupId, Excess> {
    let usage = |group| usages.get(&group)?.as_ref().ok();
    let mut targets = BTreeMap::new();
    for &Planned { partition, to } in &map.pending {
        if let Some((source, target)) = usage(map.owners[usize::from(partition)]).zip(usage(to)) {
            let excess = targets.entry(to).or_insert(Excess {
                incoming: 0,
                used: target.used_bytes,
                limit: target.bytes_max,
            });
            excess.incoming += source.partitions[usize::from(partition)].1;
        }
    }
    targets.retain(|_, target| target.limit > 0 && target.used + target.incoming > target.limit);
    targets
}

impl PlanRequest {
    /// Returns the owners from which the plan starts: those after the moves in progress.
    pub(super) fn apply(
        &self,
        map: &mut ClusterMap,
        weights: &Weights,
    ) -> Result<Vec<GroupId>, String> {
        if let Some(name) = &self.drain {
            map.groups
                .iter_mut()
                .find(|group| group.name == *name)
                .ok_or_else(|| format!("there is no group '{name}'"))?
                .is_draining = true;
        }
        let staying = || map.groups.iter().filter(|group| !group.is_draining);
        let is_needed = |group: &&Group| self.drain.is_none() || map.owners.contains(&group.id);
        if let Some(group) = staying()
            .filter(is_needed)
            .find(|group| group.state != GroupState::Serving)
        {
            return Err(format!(
                "group '{}' has not finished joining; wait for it, or drain it",
                group.name
            ));
        }
        let targets: Vec<GroupId> = staying()
            .filter(|group| group.state == GroupState::Serving)
            .map(|group| group.id)
            .collect();
        if targets.is_empty() {
            return Err("no other group can take the partitions".to_owned());
        }
        let mut owners = map.owners.clone();
        map.active
            .iter()
            .for_each(|step| owners[usize::from(step.partition)] = step.to);
        map.bytes_per_second = self.bytes_per_second.unwrap_or(if map.is_moving() {
            map.bytes_per_second
        } else {
            0
        });
        let even = if self.drain.is_some() {
            plan::drain(&owners, &targets)
        } else {
            plan::rebalance(&owners, &targets)
        };
        map.pending = weights.adjust(&owners, &targets, even, self.drain.is_some());
        map.planned = (map.pending.len() + map.active.len()) as u32;
        map.error = None;
        Ok(owners)
    }
}

/// Lists the pending moves. Fails if a group that they involve is down, or if they do not fit in a
/// target that cannot evict.
fn describe_moves(
    map: &ClusterMap,
    sources: &[GroupId],
    usages: &Usages,
    profiles: &Profiles,
) -> Result<Vec<Value>, String> {
    let usage = |group| {
        let advice = "if it is lost for good, start a node in its place and run `corewheel cluster \
            force-recover` there";
        usages
            .get(&group)
            .ok_or("a group has just joined; try again")?
            .as_ref()
            .map_err(|error| format!("{error}; {advice}"))
    };
    let mut moves = Vec::new();
    for &Planned { partition, to } in &map.pending {
        let index = usize::from(partition);
        let (keys, bytes) = usage(to).and(usage(map.owners[index]))?.partitions[index];
        moves.push(json!({
            "partition": partition,
            "from": map.name(sources[index]),
            "to": map.name(to),
            "keys": keys,
            "bytes": bytes
        }));
    }
    if let Some((group, excess)) = excesses(map, usages)
        .into_iter()
        .find(|(group, _)| !evicts(profiles, *group))
    {
        let name = map.name(group);
        let [bytes, used, limit] = [excess.incoming, excess.used, excess.limit].map(human_bytes);
        return Err(format!(
            "{bytes} would not fit in the memory of group '{name}', which uses {used} of its \
             maxmemory of {limit}"
        ));
    }
    Ok(moves)
}

/// Drops the moves that have not started.
pub(crate) async fn cancel(network: &Network) -> Result<Value, CallError> {
    let cancel = |map: &mut ClusterMap| {
        if map.is_moving() {
            map.planned = 0;
            map.error = Some("the plan was cancelled".to_owned());
        }
        Ok(json!({
            "cancelled": std::mem::take(&mut map.pending).len(),
            "active": map.active.len()
        }))
    };
    update_map(network, cancel).await
}
