//! Tries several writes to one document before any of them is made, so that a command can make all
//! or none.

use super::tree::Tree;
use super::{Document, Plan, Value};
use crate::key::KeySeed;

/// A private copy of a document.
pub(crate) struct Trial(Tree);

impl Trial {
    /// O(n).
    pub(crate) fn new(root: Value<'_>, seed: KeySeed) -> Trial {
        let mut packed = Vec::new();
        root.pack(&mut packed);
        Trial(Tree::build(&packed, seed))
    }

    pub(crate) fn root(&self) -> Value<'_> {
        self.0.root()
    }

    /// `plan` must have been made for [`Trial::root`].
    pub(crate) fn apply(&mut self, mut plan: Plan<'_>) {
        self.0.apply(plan.sorted_edits());
    }
}

impl Plan<'_> {
    /// Whether the document could grow by all of these values.
    pub(crate) fn has_capacity_for<'d>(&self, values: impl Iterator<Item = &'d Document>) -> bool {
        values
            .map(|value| value.root().size_up_to(usize::MAX))
            .sum::<usize>()
            <= self.spare_size
    }
}
