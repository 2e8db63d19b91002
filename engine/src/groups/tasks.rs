//! The background work of a group's leader. It ends with the term.

use super::control::{Control, Update, Version};
use super::{Node, replace, replace_first, restore_point, update_map};
use config::settings::Settings;
use futures_util::future::{LocalBoxFuture, join_all};
use persistence::records::cluster_map::GroupState;
use replication::{CallError, GroupId, Network, Status};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Runs once per term, from the moment that the leader has a map or waits for one. `coordinator`
/// carries out the planned moves.
pub(crate) async fn run(
    network: &Network,
    node: &dyn Node,
    settings: Arc<Settings>,
    term: u64,
    coordinator: impl Future<Output = ()>,
) {
    if settings.joins_cluster() {
        network
            .during_term(term, replace_first::rebuild(network, node, term))
            .await;
    }
    let tasks: [LocalBoxFuture<'_, ()>; _] = [
        Box::pin(copy_definitions(network, term)),
        Box::pin(maintain_map(network, node, term)),
        Box::pin(restore_point::create_periodically(network, node, settings)),
        Box::pin(coordinator),
    ];
    network
        .during_term(term, async { drop(join_all(tasks).await) })
        .await;
}

/// Copies from the first group. One update is in flight at a time, so an older one never replaces a
/// newer one.
async fn copy_definitions(network: &Network, term: u64) {
    let mut known = Version::default();
    let mut cluster = None;
    let mut last_error = None;
    while network.group() != Some(GroupId::FIRST) {
        // The versions of a first group mean nothing to its replacement.
        let current = network.directory().map(|directory| directory.cluster);
        if std::mem::replace(&mut cluster, current) != current {
            known = Version::default();
        }
        match copy_next(network, term, known).await {
            Ok(version) => {
                known = version;
                last_error = None;
            }
            Err(error) => {
                if last_error.as_ref() != Some(&error) {
                    tracing::warn!("cannot copy the cluster map and definitions: {error}");
                }
                last_error = Some(error);
                network.sleep(POLL_INTERVAL).await;
            }
        }
    }
}

async fn copy_next(network: &Network, term: u64, known: Version) -> Result<Version, CallError> {
    let Some(group) = network.group() else {
        network.sleep(POLL_INTERVAL).await;
        return Ok(known);
    };
    let update: Update = Control::Fetch { group, known }
        .send(network, GroupId::FIRST)
        .await?;
    let version = update.version;
    if version != known {
        Control::Install {
            term,
            group,
            update,
        }
        .send::<()>(network, group)
        .await?;
    }
    Ok(version)
}

/// Keeps this group's entry current. The first group also removes drained groups.
async fn maintain_map(network: &Network, node: &dyn Node, term: u64) {
    let mut has_claimed = false;
    loop {
        network.next_tick().await;
        let Some(view) = node.groups().view() else {
            continue;
        };
        let is_first = view.own == GroupId::FIRST;
        let peers = peers(&node.handle().status());
        let has_joined =
            view.own == network.group().unwrap_or(GroupId::FIRST) && (is_first || view.map.id != 0);
        let is_outdated = view
            .map
            .group(view.own)
            .is_some_and(|group| group.state != GroupState::Serving || group.peers != peers);
        let has_drained = is_first
            && !view.map.is_moving()
            && view.map.groups.iter().any(|group| group.is_draining);
        if has_joined && !has_claimed && view.map.is_joining(view.own) {
            if let Err(error) = replace::claim_partitions(network, view.own, term).await {
                tracing::debug!("cannot claim the partitions yet: {error}");
                continue;
            }
            has_claimed = true;
        }
        if has_joined && (is_outdated || has_drained) {
            let updated = update_map(network, |map| {
                if let Some(group) = map.groups.iter_mut().find(|group| group.id == view.own) {
                    group.state = GroupState::Serving;
                    group.founder = None;
                    group.peers = peers.clone();
                }
                map.finish_drains();
                Ok(())
            });
            updated
                .await
                .unwrap_or_else(|error| tracing::debug!("cannot update the cluster map: {error}"));
        }
    }
}

pub(super) fn peers(status: &Status) -> Vec<String> {
    status
        .members
        .iter()
        .map(|member| member.info.peer_address.clone())
        .collect()
}
