//! Finds the settings in which the members' profiles differ.

use super::ClusterView;
use replication::{Capacity, Member, Profile, Role};
use std::collections::BTreeMap;

/// For each setting that differs, the members' peer addresses and values.
pub(super) type Differences<'a> = BTreeMap<&'a str, Vec<(&'a str, String)>>;

pub(super) fn find(view: &ClusterView) -> Differences<'_> {
    // These settings take effect only on a leader.
    let may_lead =
        |member: &&Member| member.role != Role::Learner || !member.info.permanent_learner;
    let members = view.members.iter().filter(may_lead);
    let profiles: Vec<(&str, &Profile)> = members
        .filter_map(|member| {
            Some((
                member.info.peer_address.as_str(),
                &**view.diagnosis.profiles.get(&member.id)?,
            ))
        })
        .collect();

    let mut found = Differences::new();
    for &(peer, profile) in &profiles {
        for (name, value) in &profile.settings {
            found.entry(name).or_default().push((peer, value.clone()));
        }
    }
    found.retain(|_, values| values.iter().any(|(_, value)| *value != values[0].1));

    let mut compare_limit = |name, limit_of: fn(Capacity) -> u64| {
        let limits = profiles
            .iter()
            .map(|&(peer, profile)| (peer, limit_of(profile.capacity)));
        let lowest_bytes = limits.clone().map(|(_, bytes)| bytes).min().unwrap_or(0);
        if limits
            .clone()
            .any(|(_, bytes)| Capacity::exceeds(bytes, lowest_bytes))
        {
            found.insert(
                name,
                limits
                    .map(|(peer, bytes)| (peer, bytes.to_string()))
                    .collect(),
            );
        }
    };
    compare_limit("maxmemory", |capacity| capacity.memory_bytes);
    compare_limit("disk-limit", |capacity| capacity.disk_bytes);
    found
}
