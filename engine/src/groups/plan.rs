//! Plans the moves that spread the partitions evenly over some groups.
//!
//! Cores own contiguous ranges of partitions, so each group's partitions must be interleaved with the others' to use all its cores.

use super::map::Planned;
use replication::GroupId;
use std::cmp::Reverse;

/// The fewest moves after which `targets`, which must not be empty, own equally many partitions and other groups none.
pub(super) fn rebalance(owners: &[GroupId], targets: &[GroupId]) -> Vec<Planned> {
    let mut fullest_first = targets.to_vec();
    fullest_first.sort_by_key(|group| Reverse(count(owners, *group)));
    let quota = |rank| owners.len() / targets.len() + usize::from(rank < owners.len() % targets.len());
    moves_to(owners, &fullest_first.into_iter().enumerate().map(|(rank, group)| (group, quota(rank))).collect::<Vec<_>>())
}

/// Moves only the partitions of groups outside `targets`, which must not be empty, to the targets that have the fewest.
pub(super) fn drain(owners: &[GroupId], targets: &[GroupId]) -> Vec<Planned> {
    let mut quotas: Vec<_> = targets.iter().map(|group| (*group, count(owners, *group))).collect();
    for _ in owners.iter().filter(|owner| !targets.contains(owner)) {
        quotas.iter_mut().min_by_key(|(_, quota)| *quota).expect("there is a target").1 += 1;
    }
    moves_to(owners, &quotas)
}

fn count(owners: &[GroupId], group: GroupId) -> usize {
    owners.iter().filter(|owner| **owner == group).count()
}

/// `quotas` must add up to the number of partitions.
fn moves_to(owners: &[GroupId], quotas: &[(GroupId, usize)]) -> Vec<Planned> {
    let donors: Vec<_> = quotas.iter().filter(|(group, quota)| count(owners, *group) > *quota).collect();
    // A donor gives up evenly spaced partitions. Each has another offset, or all would give up neighbouring ones.
    let is_given_up = |partition: &usize| {
        let owner = owners[*partition];
        let Some(rank) = donors.iter().position(|(group, _)| *group == owner) else {
            return quotas.iter().all(|(group, _)| *group != owner);
        };
        let (owned, index) = (count(owners, owner), count(&owners[..*partition], owner));
        let given_before = |index| (index * (owned - donors[rank].1) + rank * owned / donors.len()) / owned;
        given_before(index + 1) > given_before(index)
    };
    // Likewise, each receiver takes evenly spaced places in that sequence.
    let places = |(group, quota): &(GroupId, usize)| {
        let (group, missing) = (*group, quota.saturating_sub(count(owners, *group)));
        (0..missing).map(move |index| ((2 * index + 1) * owners.len() / missing, group))
    };
    let mut receivers: Vec<_> = quotas.iter().flat_map(places).collect();
    receivers.sort_unstable();
    let given_up = (0..owners.len()).filter(is_given_up);
    let mut moves: Vec<_> = given_up.zip(receivers).map(|(partition, (_, to))| Planned { partition: partition as u16, to }).collect();
    // Consecutive moves then involve different cores.
    moves.sort_by_key(|step| step.partition.reverse_bits());
    moves
}
