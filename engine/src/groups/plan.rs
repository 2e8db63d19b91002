//! Plans the moves that spread the partitions evenly over some groups.
//!
//! Cores own contiguous ranges of partitions, so each group's partitions must be interleaved with
//! the others' to use all its cores.

use persistence::records::cluster_map::Planned;
use replication::GroupId;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The fewest moves after which `targets`, which must not be empty, own equally many partitions and
/// other groups none.
pub(super) fn rebalance(owners: &[GroupId], targets: &[GroupId]) -> Vec<Planned> {
    let mut fullest_first = targets.to_vec();
    fullest_first.sort_by_key(|group| Reverse(count(owners, *group)));
    let quota =
        |rank| owners.len() / targets.len() + usize::from(rank < owners.len() % targets.len());
    moves_to(
        owners,
        &fullest_first
            .into_iter()
            .enumerate()
            .map(|(rank, group)| (group, quota(rank)))
            .collect::<Vec<_>>(),
    )
}

/// Moves only the partitions of groups outside `targets`, which must not be empty, to the targets
/// that have the fewest.
pub(super) fn drain(owners: &[GroupId], targets: &[GroupId]) -> Vec<Planned> {
    let mut quotas: Vec<_> = targets
        .iter()
        .map(|group| (*group, count(owners, *group)))
        .collect();
    for _ in owners.iter().filter(|owner| !targets.contains(owner)) {
        quotas
            .iter_mut()
            .min_by_key(|(_, quota)| *quota)
            .expect("there is a target")
            .1 += 1;
    }
    moves_to(owners, &quotas)
}

fn count(owners: &[GroupId], group: GroupId) -> usize {
    owners.iter().filter(|owner| **owner == group).count()
}

/// `quotas` must add up to the number of partitions.
fn moves_to(owners: &[GroupId], quotas: &[(GroupId, usize)]) -> Vec<Planned> {
    let mut owners = owners.to_vec();
    let mut moves = Vec::new();
    let mut surplus = BTreeMap::<GroupId, isize>::new();
    owners
        .iter()
        .for_each(|owner| *surplus.entry(*owner).or_default() += 1);
    quotas
        .iter()
        .for_each(|(group, quota)| *surplus.entry(*group).or_default() -= *quota as isize);
    while let Some((&from, 1..)) = surplus.iter().max_by_key(|(_, surplus)| **surplus)
        && let Some((&to, _)) = surplus.iter().min_by_key(|(_, surplus)| **surplus)
    {
        let partition = choose(&owners, from, to);
        owners[partition] = to;
        surplus.extend([(from, surplus[&from] - 1), (to, surplus[&to] + 1)]);
        moves.push(Planned {
            partition: partition as u16,
            to,
        });
    }
    moves
}

/// Picks a partition of `from` by bisection, in the half where it outnumbers `to` the most. That
/// keeps both evenly spread.
fn choose(owners: &[GroupId], from: GroupId, to: GroupId) -> usize {
    let (low, high) = owners.split_at(owners.len() / 2);
    let lead = |half: &[GroupId]| {
        half.contains(&from)
            .then(|| count(half, from) as isize - count(half, to) as isize)
    };
    match low.len() {
        0 => 0,
        _ if lead(low) > lead(high) => choose(low, from, to),
        skipped => skipped + choose(high, from, to),
    }
}
