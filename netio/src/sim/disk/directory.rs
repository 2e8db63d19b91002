//! A simulated directory: its entries, and which of them would survive a power loss.

use crate::sim::rng::Rng;
use std::collections::BTreeMap;

/// Maps names to node numbers.
pub(super) type Names = BTreeMap<String, u64>;

/// A directory's visible and durable entries.
#[derive(Clone, Default)]
pub(super) struct Directory {
    /// The visible entries.
    names: Names,
    /// The entries that survive any crash.
    durable: Names,
    /// Unsynced changes in order, each with its logical time (the disk's request count).
    pending: Vec<(u64, Change)>,
}

#[derive(Clone)]
enum Change {
    Put { name: String, node: u64 },
    Remove { name: String },
    Rename { from: String, to: String },
}

impl Directory {
    pub(super) fn names(&self) -> &Names {
        &self.names
    }

    /// Every node that an entry refers to, now or possibly after a power loss.
    pub(super) fn nodes(&self) -> impl Iterator<Item = u64> + '_ {
        let pending = self.pending.iter().filter_map(|(_, change)| {
            if let Change::Put { node, .. } = change {
                Some(*node)
            } else {
                None
            }
        });
        self.names
            .values()
            .chain(self.durable.values())
            .copied()
            .chain(pending)
    }

    pub(super) fn put(&mut self, name: &str, node: u64, done_at: u64) {
        self.change(
            done_at,
            Change::Put {
                name: name.to_owned(),
                node,
            },
        );
    }

    pub(super) fn remove(&mut self, name: &str, done_at: u64) {
        self.change(
            done_at,
            Change::Remove {
                name: name.to_owned(),
            },
        );
    }

    pub(super) fn rename(&mut self, from: &str, to: &str, done_at: u64) {
        self.change(
            done_at,
            Change::Rename {
                from: from.to_owned(),
                to: to.to_owned(),
            },
        );
    }

    fn change(&mut self, done_at: u64, change: Change) {
        change.apply(&mut self.names);
        self.pending.push((done_at, change));
    }

    /// Makes changes before logical time `submitted_at` durable.
    pub(super) fn sync(&mut self, submitted_at: u64) {
        let count = self
            .pending
            .partition_point(|(done_at, _)| *done_at < submitted_at);
        self.persist(count);
    }

    /// Keeps a random prefix of the unsynced changes.
    pub(super) fn lose_power(&mut self, rng: &mut Rng) {
        let count = rng.below(self.pending.len() as u64 + 1) as usize;
        self.persist(count);
        self.pending.clear();
        self.names.clone_from(&self.durable);
    }

    fn persist(&mut self, count: usize) {
        for (_, change) in self.pending.drain(..count) {
            change.apply(&mut self.durable);
        }
    }
}

impl Change {
    fn apply(&self, names: &mut Names) {
        match self {
            Change::Put { name, node } => {
                names.insert(name.clone(), *node);
            }
            Change::Remove { name } => {
                names.remove(name);
            }
            Change::Rename { from, to } => {
                if let Some(node) = names.remove(from) {
                    names.insert(to.clone(), node);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn power_loss_keeps_a_prefix_of_changes() {
        let mut directory = Directory::default();
        directory.put("kept", 1, 1);
        directory.put("a.tmp", 2, 2);
        directory.sync(3);
        directory.rename("a.tmp", "a", 4);
        directory.remove("kept", 5);
        directory.put("b", 3, 6);
        // A sync submitted before the last change.
        let mut synced_early = directory.clone();
        synced_early.sync(5);
        let after = |directory: &Directory| -> BTreeSet<String> {
            let outcomes = (0..100).map(|seed| {
                let mut lost = directory.clone();
                lost.lose_power(&mut Rng::new(seed));
                lost.names()
                    .iter()
                    .map(|(name, node)| format!("{name}={node} "))
                    .collect()
            });
            outcomes.collect()
        };
        let of = |found: &[&str]| {
            found
                .iter()
                .map(|one| (*one).to_owned())
                .collect::<BTreeSet<String>>()
        };
        assert_eq!(
            after(&directory),
            of(&["a.tmp=2 kept=1 ", "a=2 kept=1 ", "a=2 ", "a=2 b=3 "])
        );
        assert_eq!(
            after(&synced_early),
            of(&["a=2 kept=1 ", "a=2 ", "a=2 b=3 "])
        );
        assert_eq!(
            directory.nodes().collect::<BTreeSet<_>>(),
            BTreeSet::from([1, 2, 3])
        );
    }
}
