//! Restore points: one position in each group's log, all of which were current at the same moment.
//!
//! Every group pauses, and only then does each log a marker and resume. A write before any marker
//! therefore cannot depend on a write after another. The first group finally logs the list of
//! markers, so a point that was not completed leaves no trace there.

use super::{Node, read_map};
use config::settings::Settings;
use futures_util::future::{join_all, try_join_all};
use persistence::records::cluster_map::{ClusterMap, GroupState};
use persistence::restore_point::RestorePoint;
use replication::{CallError, GroupId, Network};
use std::sync::Arc;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Creates a point, and returns it with the groups in the order of its markers. With
/// `is_for_backup`, each leader keeps the files that lead up to its marker for
/// [`replication::offline::Marker::RETENTION`].
pub(super) async fn create(
    network: &Network,
    node: &dyn Node,
    is_for_backup: bool,
) -> Result<(RestorePoint, Vec<GroupId>), CallError> {
    let map = read_map(network).await?;
    if let Some(group) = map
        .groups
        .iter()
        .find(|group| group.state != GroupState::Serving || !node.topology(group.id).is_available)
    {
        return Err(CallError::Unavailable(format!(
            "group '{}' has no reachable leader, or has not finished joining",
            group.name
        )));
    }
    let groups = group_ids(&map);
    let id = network.random();
    let failed = |group, error| {
        CallError::Unavailable(format!(
            "cannot pause group '{}' with the others: {error}",
            map.name(group)
        ))
    };
    let pause = |&group: &GroupId| async move {
        network
            .pause(group, id)
            .await
            .map_err(|error| failed(group, error))
    };
    if let Err(error) = try_join_all(groups.iter().map(pause)).await {
        join_all(groups.iter().map(|group| network.resume(*group, id))).await;
        return Err(error);
    }
    let mark = |&group: &GroupId| async move {
        network
            .mark(group, id, is_for_backup)
            .await
            .map_err(|error| failed(group, error))
    };
    let markers = join_all(groups.iter().map(mark))
        .await
        .into_iter()
        .collect::<Result<Vec<_>, _>>()?;
    if group_ids(&read_map(network).await?) != groups {
        return Err(CallError::Unavailable(
            "a group joined or left meanwhile".to_owned(),
        ));
    }
    let point = RestorePoint {
        markers: map
            .groups
            .iter()
            .map(|group| group.name.clone())
            .zip(markers)
            .collect(),
        forked_ms: node.forked_ms(),
    };
    network
        .log_note(
            GroupId::FIRST,
            serde_json::to_vec(&point).expect("plain data"),
        )
        .await?;
    Ok((point, groups))
}

fn group_ids(map: &ClusterMap) -> Vec<GroupId> {
    map.groups.iter().map(|group| group.id).collect()
}

/// The task of the first group's leader. It does nothing unless that node backs up or archives.
pub(super) async fn create_periodically(
    network: &Network,
    node: &dyn Node,
    mut settings: Arc<Settings>,
) {
    let mut waited_s = 0;
    let mut last_error = None;
    while node
        .groups()
        .view()
        .is_some_and(|view| view.own == GroupId::FIRST)
    {
        network.sleep(POLL_INTERVAL).await;
        settings = node.latest_settings(&settings);
        waited_s += 1;
        let is_backed_up = node.groups().backups.is_enabled() || node.is_archiving();
        if !is_backed_up
            || settings.is_async_group()
            || !(1..=waited_s).contains(&u64::from(settings.restore_point_every_s))
        {
            continue;
        }
        let error = create(network, node, false).await.err();
        if let Some(error) = error.as_ref().filter(|_| error != last_error) {
            tracing::warn!("cannot create a restore point: {error}");
        }
        waited_s = 0;
        last_error = error;
    }
}
