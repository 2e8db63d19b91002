//! Adjusts a plan for partitions of unequal size or load.

use persistence::records::cluster_map::Planned;
use replication::GroupId;
use std::collections::BTreeMap;

/// Equal counts are kept unless they leave a group with this many times the mean of a measure.
const IMBALANCE_FACTOR: f64 = 1.2;
/// Differences up to this factor are not worth a move. Both measures are estimates.
const TOLERANCE: f64 = 1.1;
/// The smallest gain of one further move, relative to the imbalance of equal groups.
const GAIN_MIN: f64 = 1e-4;

/// Each partition's share of the cluster's total, for each measure that is significant.
#[derive(Default)]
pub(super) struct Weights(Vec<(&'static str, Vec<f64>)>);

impl Weights {
    /// Adds a measure, by partition. Its total must be positive.
    pub(super) fn add(&mut self, name: &'static str, amounts: &[f64]) {
        let total: f64 = amounts.iter().sum();
        self.0
            .push((name, amounts.iter().map(|amount| amount / total).collect()));
    }

    pub(super) fn names(&self) -> Vec<&'static str> {
        self.0.iter().map(|(name, _)| *name).collect()
    }

    /// Corrects `even`, a plan for equal counts, if it is lopsided. A drain moves only the
    /// partitions that must leave.
    pub(super) fn adjust(
        &self,
        owners: &[GroupId],
        targets: &[GroupId],
        even: Vec<Planned>,
        is_drain: bool,
    ) -> Vec<Planned> {
        let mut planned = owners.to_vec();
        even.iter()
            .for_each(|step| planned[usize::from(step.partition)] = step.to);
        if self
            .peaks(&planned, targets)
            .all(|peak| peak <= IMBALANCE_FACTOR)
        {
            return even;
        }
        let movable: Vec<usize> = (0..owners.len())
            .filter(|index| !is_drain || !targets.contains(&owners[*index]))
            .collect();
        while self.peaks(&planned, targets).any(|peak| peak > TOLERANCE)
            && let Some((partition, to)) = self.best_move(&planned, targets, &movable)
        {
            planned[partition] = to;
        }
        let is_complete = owners.iter().all(|owner| targets.contains(owner))
            && targets.iter().all(|target| owners.contains(target));
        if is_complete
            && self
                .peaks(owners, targets)
                .zip(self.peaks(&planned, targets))
                .all(|(now, then)| now <= then * TOLERANCE)
        {
            return Vec::new();
        }
        // The order of `even` keeps the cores equally busy meanwhile.
        let others = (0..owners.len() as u16)
            .filter(|partition| even.iter().all(|step| step.partition != *partition));
        let moves = even.iter().map(|step| step.partition).chain(others);
        let moves = moves.map(|partition| Planned {
            partition,
            to: planned[usize::from(partition)],
        });
        moves
            .filter(|step| step.to != owners[usize::from(step.partition)])
            .collect()
    }

    /// For each measure, the share of every group.
    fn shares(&self, owners: &[GroupId], targets: &[GroupId]) -> Vec<BTreeMap<GroupId, f64>> {
        let of_measure = |weights: &[f64]| {
            let mut shares: BTreeMap<GroupId, f64> =
                targets.iter().map(|target| (*target, 0.0)).collect();
            owners
                .iter()
                .zip(weights)
                .for_each(|(owner, weight)| *shares.entry(*owner).or_default() += weight);
            shares
        };
        self.0
            .iter()
            .map(|(_, weights)| of_measure(weights))
            .collect()
    }

    /// For each measure, the largest share as a multiple of the mean.
    fn peaks(&self, owners: &[GroupId], targets: &[GroupId]) -> impl Iterator<Item = f64> {
        self.shares(owners, targets)
            .into_iter()
            .map(|shares| shares.into_values().fold(0.0, f64::max) * targets.len() as f64)
    }

    /// The move that most reduces the sum of the squared shares. Every move reduces it, so
    /// repeating this ends.
    fn best_move(
        &self,
        owners: &[GroupId],
        targets: &[GroupId],
        movable: &[usize],
    ) -> Option<(usize, GroupId)> {
        let shares = self.shares(owners, targets);
        let gain = |partition: usize, to: GroupId| -> f64 {
            let measures = self
                .0
                .iter()
                .map(|(_, weights)| weights[partition])
                .zip(&shares);
            measures
                .map(|(weight, shares)| {
                    2.0 * weight * (shares[&owners[partition]] - shares[&to] - weight)
                })
                .sum()
        };
        let moves = movable.iter().flat_map(|partition| {
            targets
                .iter()
                .map(|to| (gain(*partition, *to), *partition, *to))
        });
        let (gain, partition, to) = moves.max_by(|one, other| one.0.total_cmp(&other.0))?;
        (gain * targets.len() as f64 > GAIN_MIN).then_some((partition, to))
    }
}
