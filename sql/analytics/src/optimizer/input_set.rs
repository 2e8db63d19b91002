//! Sets of the inputs of a join graph.

/// Positions of inputs, below [`InputSet::CAPACITY`]. The order of sets breaks ties between plans.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct InputSet(u128);

impl InputSet {
    pub(super) const CAPACITY: usize = u128::BITS as usize;
    pub(super) const EMPTY: Self = Self(0);

    pub(super) fn only(position: usize) -> Self {
        debug_assert!(position < Self::CAPACITY);
        Self(1 << position)
    }

    pub(super) fn with(self, position: usize) -> Self {
        self.union(Self::only(position))
    }

    pub(super) fn without(self, position: usize) -> Self {
        Self(self.0 & !Self::only(position).0)
    }

    pub(super) fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    pub(super) fn count(self) -> usize {
        self.0.count_ones() as usize
    }

    pub(super) fn contains(self, position: usize) -> bool {
        self.overlaps(Self::only(position))
    }

    /// Whether it has all inputs of `other`.
    pub(super) fn includes(self, other: Self) -> bool {
        self.union(other) == self
    }

    pub(super) fn overlaps(self, other: Self) -> bool {
        self.0 & other.0 != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_holds_the_first_and_the_last_position() {
        let last = InputSet::CAPACITY - 1;
        let both = InputSet::only(0).with(last);
        assert_eq!(both.count(), 2);
        assert!(both.contains(last) && !both.contains(1));
        assert_eq!(both.without(0).without(1), InputSet::only(last));
        assert!(both.includes(InputSet::only(last)) && !InputSet::only(last).includes(both));
        assert!(both.includes(InputSet::EMPTY) && !both.overlaps(InputSet::EMPTY));
    }
}
