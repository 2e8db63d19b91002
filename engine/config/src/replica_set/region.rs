//! Turns the options for regions into what a node advertises.

use super::{conflict, invalid, items};
use crate::ConfigError;
use crate::settings::Settings;
use replication::{MEMBERS_MAX, NodeInfo, REGION_TAG, STALENESS_KEY, check_region};

/// The priority that a region has over the next in `leader-region`.
const PRIORITY_STEP: u32 = 1_000_000;
const STALENESS_MS_MIN: u128 = 50;

pub(super) fn configure(settings: &Settings, node: &mut NodeInfo) -> Result<(), ConfigError> {
    let region = settings.peers.region.as_str();
    if !region.is_empty() {
        check_region(region).map_err(|why| invalid("region", why))?;
        if node
            .tags
            .insert(REGION_TAG.to_owned(), region.to_owned())
            .is_some_and(|tag| tag != region)
        {
            return Err(conflict("--region differs from the region in --node-tags"));
        }
    }
    match settings.peers.follower_staleness.as_millis() {
        0 => {}
        1..STALENESS_MS_MIN => {
            return Err(invalid(
                "follower-staleness-ms",
                format!("expected 0, or at least {STALENESS_MS_MIN}"),
            ));
        }
        ms => {
            _ = node
                .metadata
                .insert(STALENESS_KEY.to_owned(), ms.to_string())
        }
    }
    node.priority += region_priority(
        &items(&settings.peers.leader_regions).collect::<Vec<_>>(),
        node,
    )?;
    Ok(())
}

fn region_priority(preferred: &[&str], node: &NodeInfo) -> Result<u32, ConfigError> {
    preferred
        .iter()
        .try_for_each(|name| check_region(name))
        .map_err(|why| invalid("leader-region", why))?;
    match node.region() {
        _ if preferred.is_empty() => Ok(0),
        _ if preferred.len() > MEMBERS_MAX => Err(invalid(
            "leader-region",
            format!("more than {MEMBERS_MAX} regions"),
        )),
        _ if node.priority >= PRIORITY_STEP => Err(conflict(format!(
            "--leader-region requires a --leader-priority below {PRIORITY_STEP}"
        ))),
        None => Err(conflict("--leader-region requires --region")),
        Some(own) => {
            Ok(preferred.iter().skip_while(|name| **name != own).count() as u32 * PRIORITY_STEP)
        }
    }
}
