//! Replaces a lost first group, from the copies of the map and the definitions that the other
//! groups hold.
//!
//! The first group's number is fixed, so the cluster gets a new identity instead, which cuts the
//! lost group off. Once one surviving group has logged that identity and the founder, the founder
//! leads and completes the rest, also after a restart.

use super::Node;
use super::control::{self, Control, Update};
use super::operations::{self, Operation, SERVICE};
use super::replace::Replacement;
use persistence::records::cluster_map::{ClusterMap, Group, GroupState, Move};
use replication::{CallError, Directory, GroupId, Network};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// What a group other than the first has stored.
#[derive(Serialize, Deserialize)]
pub(super) struct Survivor {
    pub(super) own: GroupId,
    pub(super) map: ClusterMap,
}

/// Makes a surviving group follow the node that founds the first group again.
#[derive(Serialize, Deserialize)]
pub(super) struct Succession {
    /// The receiver.
    pub(super) group: GroupId,
    /// The cluster's new identity.
    cluster: u64,
    member: u64,
    address: String,
}

/// One core's ownership records.
#[derive(Serialize, Deserialize)]
pub(crate) struct Holdings {
    /// The partitions that it owns, even if they are frozen.
    pub(crate) partitions: Vec<u16>,
    /// The highest epoch of any of its records.
    pub(crate) epoch: u64,
    /// The move that it is the source of.
    pub(crate) outgoing: Option<Move>,
}

impl Succession {
    /// Changes a surviving group's copy of the map. Repeating it changes nothing.
    pub(super) fn apply(&self, map: &mut ClusterMap) -> Result<(), String> {
        let is_repeated = map.id == self.cluster
            && map
                .group(GroupId::FIRST)
                .is_some_and(|first| first.founder == Some(self.member));
        if !is_repeated && !Directory::supersedes(self.cluster, map.id) {
            return Err(
                "this group is in another cluster, or follows another replacement".to_owned(),
            );
        }
        map.id = self.cluster;
        for first in map
            .groups
            .iter_mut()
            .filter(|group| group.id == GroupId::FIRST)
        {
            first.state = GroupState::Joining;
            first.founder = Some(self.member);
            first.peers = vec![self.address.clone()];
        }
        Ok(())
    }
}

/// The groups whose ownership records count.
fn survivors(map: &ClusterMap) -> impl Iterator<Item = &Group> {
    map.joined_groups()
        .filter(|group| group.id != GroupId::FIRST)
}

/// Sends a request to `group` through any of its members, whichever identity of the cluster they
/// have.
async fn call_group(
    network: &Network,
    group: &Group,
    request: &Operation,
) -> Result<Survivor, CallError> {
    let mut error = CallError::Unavailable("it has no known address".to_owned());
    for address in &group.peers {
        match call_at::<Survivor>(network, Some(address), request).await {
            Ok(survivor) if survivor.own == group.id => return Ok(survivor),
            Ok(_) => error = CallError::Unavailable(format!("{address} is in another group")),
            Err(rejection @ CallError::Refused(_)) => return Err(rejection),
            Err(other) => error = other,
        }
    }
    Err(CallError::Unavailable(format!(
        "replacing the first group needs a leader in group '{}': {error}",
        group.name
    )))
}

async fn call_at<T: DeserializeOwned>(
    network: &Network,
    address: Option<&str>,
    request: &Operation,
) -> Result<T, CallError> {
    operations::decode(
        &network
            .call_group_at(address, SERVICE, operations::encode(request))
            .await?,
    )
}

/// Sends `request` to every surviving group, including those that only a newer map lists. Returns
/// the holder of the newest map, and the cluster's latest identity.
async fn ask_all(
    network: &Network,
    mut newest: Survivor,
    request: impl Fn(GroupId) -> Operation,
) -> Result<(Survivor, u64), CallError> {
    let mut queried = Vec::new();
    let mut cluster = newest.map.id;
    while let Some(group) = {
        survivors(&newest.map)
            .find(|group| !queried.contains(&group.id))
            .cloned()
    } {
        let survivor = call_group(network, &group, &request(group.id)).await?;
        if Directory::supersedes(survivor.map.id, cluster) {
            cluster = survivor.map.id;
        } else if survivor.map.id != cluster && !Directory::supersedes(cluster, survivor.map.id) {
            return Err(CallError::Refused(format!(
                "the address of group '{}' belongs to another cluster",
                group.name
            )));
        }
        queried.push(group.id);
        if survivor.map.epoch > newest.map.epoch {
            newest = survivor;
        }
    }
    Ok((newest, cluster))
}

/// Runs on the waiting node after the first group has not answered. Returns `None` if the node is
/// not meant for that group.
pub(super) async fn request(
    network: &Network,
    replacement: &Replacement,
) -> Result<Option<Value>, CallError> {
    let seed: Survivor = call_at(network, None, &Operation::ReadCopy).await?;
    if seed.map.name(GroupId::FIRST) != replacement.group {
        return Ok(None);
    }
    let group = seed.own;
    let (newest, cluster) = ask_all(network, seed, |_| Operation::ConfirmFirstIsLost).await?;
    if replacement.is_confirmed {
        let cluster = cluster.wrapping_add(1);
        let member = replacement.member;
        let address = replacement.address.clone();
        call_at::<Survivor>(
            network,
            None,
            &Operation::Follow(Succession {
                group,
                cluster,
                member,
                address,
            }),
        )
        .await?;
    }
    Ok(Some(replacement.report(&newest.map, GroupId::FIRST)))
}

/// On the leader of a group that has no current map, logs one if this is the replacement of the
/// first group.
pub(super) async fn rebuild(network: &Network, node: &dyn Node, term: u64) {
    let mut last_error = None;
    while node.groups().view().is_none_or(|view| view.map.id == 0) {
        match network.directory() {
            Some(directory) if directory.own != GroupId::FIRST => return,
            Some(directory) => {
                let error = install(network, &directory, node.handle().status().id.0, term)
                    .await
                    .err();
                if let Some(error) = error.as_ref().filter(|_| error != last_error) {
                    tracing::warn!("cannot take over as the first group yet: {error}");
                }
                last_error = error;
            }
            None => {}
        }
        network.next_tick().await;
    }
}

async fn install(
    network: &Network,
    directory: &Directory,
    member: u64,
    term: u64,
) -> Result<(), CallError> {
    let succession = |group| Succession {
        group,
        cluster: directory.cluster,
        member,
        address: network.peer_address(),
    };
    let seed: Survivor = call_at(network, None, &Operation::ReadCopy).await?;
    let (
        Survivor {
            own: source,
            mut map,
        },
        _,
    ) = ask_all(network, seed, |group| Operation::Follow(succession(group))).await?;
    succession(GroupId::FIRST)
        .apply(&mut map)
        .map_err(CallError::Refused)?;
    network.extend_directory(map.directory(GroupId::FIRST));
    // No move can start any more. One that ends during the first pass leaves the second with
    // settled records.
    let active = holdings(network, &map)
        .await?
        .into_iter()
        .find_map(|(_, holdings)| holdings.outgoing);
    let settled = holdings(network, &map).await?;
    reconcile(&mut map, &settled, active);
    let copy: Update = control::decode(
        &network
            .call(
                source,
                0,
                SERVICE,
                operations::encode(&Operation::ReadDefinitions),
            )
            .await?,
    )?;
    tracing::warn!(
        "taking over as the first group, with the users, namespaces and functions of group '{}'",
        map.name(source)
    );
    Control::Install {
        term,
        group: GroupId::FIRST,
        update: Update { map, ..copy },
    }
    .send(network, GroupId::FIRST)
    .await
}

async fn holdings(
    network: &Network,
    map: &ClusterMap,
) -> Result<Vec<(GroupId, Holdings)>, CallError> {
    let mut all = Vec::new();
    for group in survivors(map) {
        all.extend(
            Operation::Holdings
                .send_to_cores(network, group.id)
                .await?
                .into_iter()
                .map(|holdings| (group.id, holdings)),
        );
    }
    Ok(all)
}

/// Corrects a copy of the map, which may lack the last moves, by the groups' own records. The first
/// group gets what none of them holds.
fn reconcile(map: &mut ClusterMap, holdings: &[(GroupId, Holdings)], active: Option<Move>) {
    let surviving: Vec<GroupId> = survivors(map).map(|group| group.id).collect();
    map.owners
        .iter_mut()
        .filter(|owner| surviving.contains(owner))
        .for_each(|owner| *owner = GroupId::FIRST);
    for (group, holdings) in holdings {
        holdings
            .partitions
            .iter()
            .for_each(|partition| map.owners[usize::from(*partition)] = *group);
        map.epoch = map.epoch.max(holdings.epoch);
    }
    if map.is_moving() {
        map.error = Some(format!("group '{}' was replaced", map.name(GroupId::FIRST)));
    }
    // The coordinator settles it. A source whose target has left the cluster keeps its partition by
    // itself.
    map.active = active
        .into_iter()
        .filter(|step| map.group(step.to).is_some())
        .collect();
    for step in &map.active {
        map.owners[usize::from(step.partition)] = step.from;
        map.epoch = map.epoch.max(step.epoch);
    }
    map.pending = Vec::new();
    map.planned = 0;
    map.epoch += 1;
}
