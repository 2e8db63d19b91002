//! Raises the feature level of a replica set or sharded cluster, once every member supports it. See
//! `docs/internals/upgrades.md`.

use super::control::{Control, decode};
use super::{Node, read_map};
use futures_util::future::try_join_all;
use replication::{CallError, Encoding, GroupId, Handle, Member, Network};
use rkyv::{Archive, Deserialize, Serialize};
use serde_json::{Value, json};
use shards::wal::FeatureLevel;
use std::time::Duration;
use wire::error::NodeError;

/// The service number of [`Upgrade`].
pub(super) const SERVICE: u8 = 2;
const SUPPORT_POLLS_MAX: u32 = 10;
const SUPPORT_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A request to core 0 of a leader. Every release must understand this layout.
#[derive(Archive, Serialize, Deserialize)]
pub(super) enum Upgrade {
    /// Replies with the group's [`Support`].
    QuerySupport,
    /// Logs this level, unless a higher one is in use.
    Raise(u8),
}

/// One group's level, and its members' peer addresses with the highest level of each that is
/// reachable.
#[derive(Archive, Serialize, Deserialize)]
pub(super) struct Support {
    level: u8,
    members: Vec<(String, Option<u8>)>,
}

impl Support {
    pub(super) fn of(handle: &Handle) -> Support {
        let member = |member: &Member| {
            (
                member.info.peer_address.clone(),
                handle.highest_level(member).map(|level| level.0),
            )
        };
        Support {
            level: handle.feature_level().get().0,
            members: handle.status().members.iter().map(member).collect(),
        }
    }

    /// Why the group cannot run at `target`.
    pub(super) fn obstacles(&self, target: FeatureLevel) -> impl Iterator<Item = String> {
        self.members
            .iter()
            .filter_map(move |(address, highest)| match highest {
                None => Some(format!(
                    "{address} is unreachable; start it with the new release, or remove it"
                )),
                Some(highest) if *highest < target.0 => Some(format!(
                    "{address} supports feature levels up to {highest}; upgrade it"
                )),
                Some(_) => None,
            })
    }
}

impl Upgrade {
    async fn send<T: Encoding>(
        self,
        network: &Network,
        group: GroupId,
        name: &str,
    ) -> Result<T, CallError> {
        match network
            .call(group, 0, SERVICE, self.encode(Vec::new()))
            .await
        {
            Err(CallError::Refused(why))
                if NodeError::parse(&why) == Some(NodeError::UnknownService(SERVICE)) =>
            {
                Err(CallError::Refused(format!(
                    "the leader of {name} runs an older release; upgrade every node first"
                )))
            }
            reply => decode(&reply?),
        }
    }
}

/// Asks again for a moment, since a member that has just restarted may have closed the connection,
/// or not have been pinged yet.
async fn query_support(
    network: &Network,
    group: GroupId,
    name: &str,
) -> Result<Support, CallError> {
    for _ in 1..SUPPORT_POLLS_MAX {
        match Upgrade::QuerySupport
            .send::<Support>(network, group, name)
            .await
        {
            Ok(support) if support.members.iter().any(|(_, highest)| highest.is_none()) => {}
            Err(CallError::Unknown(_)) => {}
            result => return result,
        }
        network.sleep(SUPPORT_POLL_INTERVAL).await;
    }
    Upgrade::QuerySupport.send(network, group, name).await
}

/// Reports the level in use and what each member supports. Unless it is a dry run, raises the level
/// to this node's highest.
pub(crate) async fn finalize(
    network: &Network,
    node: &dyn Node,
    is_dry_run: bool,
) -> Result<Value, CallError> {
    let map = if node.groups().view().is_some() {
        Some(read_map(network).await?)
    } else {
        None
    };
    let groups: Vec<(GroupId, String)> = match &map {
        Some(map) => map
            .groups
            .iter()
            .map(|group| (group.id, format!("group '{}'", group.name)))
            .collect(),
        None => vec![(GroupId::FIRST, "the replica set".to_owned())],
    };
    let queries = groups
        .iter()
        .map(|(group, name)| query_support(network, *group, name));
    let supports = try_join_all(queries).await?;
    let target = FeatureLevel::LATEST;
    let level = FeatureLevel(supports[0].level);
    let obstacles: Vec<String> = supports
        .iter()
        .flat_map(|support| support.obstacles(target))
        .filter(|_| level < target)
        .collect();
    let is_raised = !is_dry_run && level < target;
    if is_raised {
        if !obstacles.is_empty() {
            return Err(CallError::Refused(obstacles.join("; ")));
        }
        Upgrade::Raise(target.0)
            .send::<()>(network, GroupId::FIRST, &groups[0].1)
            .await?;
        if map.is_some() {
            Control::AwaitCopies
                .send::<()>(network, GroupId::FIRST)
                .await?;
        }
    }
    let members = supports.iter().flat_map(|support| &support.members);
    Ok(json!({
        "level": if is_raised { target.0 } else { level.0 },
        "target": target.0,
        "raised": is_raised,
        "members": members
            .map(|(address, highest)| json!({ "peer_address": address, "highest_level": highest }))
            .collect::<Value>(),
        "obstacles": obstacles,
    }))
}
