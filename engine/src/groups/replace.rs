//! Replaces a group whose nodes are all lost, and keeps that group from serving if it returns.
//!
//! The replacement has the lost group's name and partitions, but a new number. The lost group
//! therefore finds itself removed from the map, and no call for the replacement can reach it. The
//! first group needs [`replace_first`].

use super::operations::{self, Operation};
use super::{Node, read_map, replace_first};
use futures_util::future::select;
use futures_util::stream::{FuturesUnordered, StreamExt};
use persistence::records::cluster_map::{ClusterMap, Group, GroupState, View};
use replication::{CallError, GroupId, MemberId, Network};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use shards::{PartitionId, Slot};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

/// How long a node that has started waits for the other groups' answers before it serves.
const CHECK_TIMEOUT: Duration = Duration::from_secs(3);
const RETRY: Duration = Duration::from_millis(100);

/// The stores that each namespace has only one of: their names, contents and counters.
const SINGLE_STORES: [(&str, &str, &str); 2] = [
    (
        "kv",
        "versioned keys, leases and locks",
        "revisions and fencing tokens",
    ),
    ("sm", "state machines", "offsets"),
];

/// A waiting node's request to found a lost group again.
#[derive(Clone, Serialize, Deserialize)]
pub(crate) struct Replacement {
    pub(super) group: String,
    /// The node's ID and peer address.
    pub(super) member: u64,
    pub(super) address: String,
    /// Whether its directory was restored from a backup.
    pub(super) has_data: bool,
    /// Without confirmation, nothing changes.
    pub(super) is_confirmed: bool,
}

impl Replacement {
    /// Sends the request from a node that belongs to no group. The report lists what is lost.
    pub(crate) async fn request(
        network: &Network,
        group: String,
        id: MemberId,
        is_confirmed: bool,
    ) -> Result<Value, CallError> {
        let address = network.peer_address();
        let has_data = network.has_standalone_data();
        let replacement = Replacement {
            group,
            member: id.0,
            address,
            has_data,
            is_confirmed,
        };
        match network
            .call_before_joining(
                operations::SERVICE,
                operations::encode(&Operation::Replace(replacement.clone())),
            )
            .await
        {
            Err(error @ CallError::Unavailable(_)) => replace_first::request(network, &replacement)
                .await?
                .ok_or(error),
            reply => operations::decode(&reply?),
        }
    }

    pub(super) fn lost_group(&self, map: &ClusterMap) -> Result<GroupId, String> {
        match map.groups.iter().find(|group| group.name == self.group) {
            None => Err(format!("there is no group '{}'", self.group)),
            Some(group) if group.id == GroupId::FIRST => Err(format!(
                "group '{}' is not lost: it has a leader",
                self.group
            )),
            Some(group) if group.founder == Some(self.member) => Err(format!(
                "this node is already founding group '{}'",
                self.group
            )),
            Some(group) => Ok(group.id),
        }
    }

    /// Puts a new group in the place of `lost`, and gives up the plan. The coordinator settles a
    /// move that involves it.
    pub(super) fn apply(&self, map: &mut ClusterMap, lost: GroupId) -> Result<Value, String> {
        let report = self.report(map, lost);
        let id = GroupId(
            map.last_group
                .0
                .checked_add(1)
                .ok_or("the cluster has run out of group numbers")?,
        );
        let name = self.group.clone();
        let peers = vec![self.address.clone()];
        let founder = Some(self.member);
        map.groups.retain(|group| group.id != lost);
        map.groups.push(Group {
            id,
            name,
            peers,
            state: GroupState::Joining,
            founder,
            is_draining: false,
        });
        map.last_group = id;
        let references = map.owners.iter_mut().chain(
            map.active
                .iter_mut()
                .flat_map(|step| [&mut step.from, &mut step.to]),
        );
        references
            .filter(|group| **group == lost)
            .for_each(|group| *group = id);
        if map.is_moving() {
            map.pending = Vec::new();
            map.planned = 0;
            map.error = Some(format!("group '{}' was replaced", self.group));
        }
        Ok(report)
    }

    pub(super) fn report(&self, map: &ClusterMap, lost: GroupId) -> Value {
        let name = &self.group;
        let partitions = map.partitions_of(lost).collect::<Vec<_>>();
        let scope = format!(
            "the {} of {} partitions that group '{name}' owns",
            partitions.len(),
            map.owners.len()
        );
        let mut warnings = vec![match self.has_data {
            true => format!(
                "Writes since the backup are lost in {scope}. Those that it has received since \
                 then start empty."
            ),
            false => format!("All keys, job queues and SQL databases are lost in {scope}."),
        }];
        let is_lost =
            |store: &str| partitions.contains(&PartitionId::of(Slot::of(store.as_bytes())).0);
        for (_, contents, counters) in SINGLE_STORES.iter().filter(|(store, ..)| is_lost(store)) {
            let exception = if self.has_data {
                " if the restore used --keep-counters"
            } else {
                ""
            };
            warnings.push(format!(
                "This includes all {contents}: {counters} will repeat{exception}."
            ));
        }
        if lost == GroupId::FIRST {
            warnings.push(
                "Users, namespaces and functions come from the other groups. Changes that they had \
                 not copied are lost.".into()
            );
        }
        warnings.extend(
            map.is_moving()
                .then(|| "The rebalance or drain in progress is cancelled.".to_owned()),
        );
        warnings.push(
            "If the old group still runs behind a network partition, it accepts writes until it is \
             reconnected. Stop it.".into()
        );
        warnings.push("The old nodes can only rejoin with empty data directories.".into());
        let id = MemberId(self.member);
        json!({
            "id": id,
            "started": self.is_confirmed,
            "group": name,
            "partitions": partitions,
            "warnings": warnings
        })
    }
}

/// On the leader of a group that is joining, logs its claim to the partitions that the map gives
/// it, and deletes any others that its restored data has. Only a replacement has either.
pub(super) async fn claim_partitions(
    network: &Network,
    own: GroupId,
    term: u64,
) -> Result<(), CallError> {
    let map = read_map(network).await?;
    if !map.is_joining(own) {
        return Ok(());
    }
    if map
        .active
        .iter()
        .any(|step| step.from == own || step.to == own)
    {
        return Err(CallError::Unavailable(
            "a move of the lost group is not settled yet".to_owned(),
        ));
    }
    Operation::Assign {
        term,
        epoch: map.epoch,
        owners: map.owners,
    }
    .send_to_cores::<()>(network, own)
    .await
    .map(drop)
}

/// Runs once in each process, which does not serve as the leader meanwhile. Asks the other groups
/// whether this one was removed while the node was down. If none answers, the group serves, because
/// it must not depend on them. A first group that was replaced learns of it from the replication
/// shard, before these calls can end.
pub(super) async fn check_membership(network: Network, node: impl Node, view: Arc<View>) {
    let network = &network;
    let own = view.own;
    let query = |group| async move {
        (
            group,
            Operation::WasRemoved(own)
                .send::<bool>(network, group)
                .await,
        )
    };
    let check = async {
        let mut answers: FuturesUnordered<_> = view
            .map
            .joined_groups()
            .map(|group| group.id)
            .filter(|id| *id != own)
            .map(query)
            .collect();
        while let Some(answer) = answers.next().await {
            match answer {
                (_, Ok(true)) => return node.groups().was_removed.store(true, SeqCst),
                (GroupId::FIRST, Ok(false)) => return,
                _ => {}
            }
        }
    };
    // The replication shard may not have the directory yet.
    let check = async {
        while network.group().is_none() {
            network.sleep(RETRY).await;
        }
        check.await;
    };
    select(pin!(check), pin!(network.sleep(CHECK_TIMEOUT))).await;
    node.groups().is_checked.store(true, SeqCst);
    node.groups().version.fetch_add(1, SeqCst);
}
