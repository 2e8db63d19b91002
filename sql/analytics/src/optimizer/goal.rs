//! What an operator asks of its input, and how plans are compared under that request.

use sql_planner::{ColumnId, Expr, SortKey};

use crate::operator::{Operator, Tree};
use crate::rewrite::{Columns, can_inline, reads_only};

/// The assumed part of the input that a cursor, or a `LIMIT` of unknown size, reads.
pub(super) const UNKNOWN_FRACTION: f64 = 0.1;

/// `order` and `lookup` are requirements, which a plan meets or not. The other fields only change
/// what a plan costs.
#[derive(Clone, PartialEq)]
pub(super) struct Goal {
    /// The order that the result must have.
    pub(super) order: Vec<SortKey>,
    /// The part of the result that will be read.
    pub(super) fraction: f64,
    /// Whether a `LIMIT` ends the reading. Only then may a vector index supply the order.
    pub(super) is_limited: bool,
    /// Values of the result, each with the position of the index join's key that it must equal.
    /// The plan must search an index for at least one of them. The join checks all its keys again,
    /// so other rows may be returned or left out.
    pub(super) lookup: Vec<(usize, Expr)>,
    /// How many keys the index join passes at once.
    pub(super) keys_per_lookup: f64,
}

impl Goal {
    /// Every row, in any order.
    pub(super) const ALL_ROWS: Self = Self {
        order: Vec::new(),
        fraction: 1.0,
        is_limited: false,
        lookup: Vec::new(),
        keys_per_lookup: 0.0,
    };

    pub(super) fn first_rows(fraction: f64) -> Self {
        Self {
            fraction,
            ..Self::ALL_ROWS
        }
    }

    pub(super) fn sorted(order: &[SortKey], fraction: f64) -> Self {
        Self {
            order: order.to_vec(),
            fraction,
            ..Self::ALL_ROWS
        }
    }

    pub(super) fn is_ordered(&self) -> bool {
        !self.order.is_empty()
    }

    pub(super) fn is_lookup(&self) -> bool {
        !self.lookup.is_empty()
    }

    /// Whether some plans do not meet it.
    pub(super) fn has_requirements(&self) -> bool {
        self.is_ordered() || self.is_lookup()
    }

    /// The cost of the rows that will be read.
    pub(super) fn cost(&self, plan: &Operator) -> f64 {
        let estimate = plan.estimate;
        estimate.startup + self.fraction * (estimate.total - estimate.startup)
    }

    /// The first of the cheapest plans.
    pub(super) fn cheapest(&self, plans: impl IntoIterator<Item = Option<Tree>>) -> Option<Tree> {
        let plans = plans.into_iter().flatten();
        plans.min_by(|a, b| self.cost(a).total_cmp(&self.cost(b)))
    }

    /// The same goal in terms of an input, unless that cannot meet it. `translate` gives the
    /// input's form of a value, if it has one.
    pub(super) fn translate(&self, translate: impl Fn(&Expr) -> Option<Expr>) -> Option<Self> {
        // An order needs all its keys, but a lookup is useful with any one of its values.
        let mut order = Vec::new();
        for key in &self.order {
            let expr = translate(&key.expr)?;
            order.push(SortKey { expr, ..*key });
        }
        let mut lookup = Vec::new();
        for (position, value) in &self.lookup {
            if let Some(value) = translate(value) {
                lookup.push((*position, value));
            }
        }
        if self.is_lookup() && lookup.is_empty() {
            return None;
        }
        Some(Self {
            order,
            lookup,
            ..*self
        })
    }

    /// The goal for the input from which these columns are computed.
    pub(super) fn through(&self, definitions: &[(ColumnId, Expr)]) -> Option<Self> {
        self.translate(|value| {
            if !can_inline(value, definitions) {
                return None;
            }
            let mut value = value.clone();
            value.inline(definitions);
            Some(value)
        })
    }

    /// The goal for an input that has only some of the columns.
    pub(super) fn within(&self, columns: &Columns) -> Option<Self> {
        self.translate(|value| reads_only(value, columns).then(|| value.clone()))
    }
}
