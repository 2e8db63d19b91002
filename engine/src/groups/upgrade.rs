//! Raises the feature level of a replica set or sharded cluster, either once every member
//! supports it, or because the data's level is below this build's oldest. See
//! `docs/internals/upgrades.md`.

use super::control::{Control, decode};
use super::{Node, read_map};
use futures_util::future::try_join_all;
use replication::{CallError, Encoding, GroupId, Handle, Member, Network};
use rkyv::{Archive, Deserialize, Serialize};
use serde_json::{Value, json};
use shards::wal::FeatureLevel;
use std::time::Duration;

/// The service number of [`Upgrade`].
pub(super) const SERVICE: u8 = 2;
const SUPPORT_POLLS_MAX: u32 = 10;
const POLL_INTERVAL: Duration = Duration::from_millis(200);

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

    /// Why the group cannot run at `target`. Nothing stands in the way of the oldest level, because
    /// the handshake refuses a member that returns without it.
    pub(super) fn obstacles(&self, target: FeatureLevel) -> impl Iterator<Item = String> {
        self.members
            .iter()
            .filter(move |_| target > FeatureLevel::OLDEST)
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
    async fn send<T: Encoding>(self, network: &Network, group: GroupId) -> Result<T, CallError> {
        let request = self.encode(Vec::new());
        decode(&network.call(group, 0, SERVICE, request).await?)
    }
}

/// Runs on a leader whose level is below [`FeatureLevel::OLDEST`], and which therefore holds its
/// clients. Returns once that level is in force.
///
/// Only the first group logs a level, because the others replace their records with its own. So
/// this asks the first group's leader, which may be this node, and then waits for the copy.
pub(crate) async fn raise_to_oldest(network: &Network, node: &dyn Node) {
    let target = FeatureLevel::OLDEST;
    let mut last_error = None;
    while node.feature_level() < target {
        let request = Upgrade::Raise(target.0);
        let error = request.send::<()>(network, GroupId::FIRST).await.err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!(
                "clients wait until the feature level is {target}: {error}; `corewheel cluster \
                 finalize-upgrade --dry-run` shows what each member supports"
            );
        }
        last_error = error;
        network.sleep(POLL_INTERVAL).await;
    }
}

/// Asks again for a moment, since a member that has just restarted may have closed the connection,
/// or not have been pinged yet.
async fn query_support(network: &Network, group: GroupId) -> Result<Support, CallError> {
    for _ in 1..SUPPORT_POLLS_MAX {
        match Upgrade::QuerySupport.send::<Support>(network, group).await {
            Ok(support) if support.members.iter().any(|(_, highest)| highest.is_none()) => {}
            Err(CallError::Unknown(_)) => {}
            result => return result,
        }
        network.sleep(POLL_INTERVAL).await;
    }
    Upgrade::QuerySupport.send(network, group).await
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
    let groups: Vec<GroupId> = match &map {
        Some(map) => map.groups.iter().map(|group| group.id).collect(),
        None => vec![GroupId::FIRST],
    };
    let queries = groups.iter().map(|group| query_support(network, *group));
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
            .send::<()>(network, GroupId::FIRST)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_level_above_the_oldest_needs_every_member() {
        let oldest = FeatureLevel::OLDEST.0;
        let members = [("a", Some(oldest + 1)), ("b", Some(oldest)), ("c", None)];
        let support = Support {
            level: 4,
            members: members.map(|(name, level)| (name.to_owned(), level)).into(),
        };
        let obstacles = |level| support.obstacles(FeatureLevel(level)).collect::<Vec<_>>();
        assert!(obstacles(oldest).is_empty());
        assert_eq!(
            obstacles(oldest + 1),
            [
                format!("b supports feature levels up to {oldest}; upgrade it"),
                "c is unreachable; start it with the new release, or remove it".to_owned(),
            ]
        );
    }
}
