//! Tracks which columns of a result still tell the worker of each row. Rows that agree in those can
//! be grouped or joined where they are.

use std::collections::BTreeSet;
use std::sync::Arc;

use sql_executor::Scheme;
use sql_planner::{ColumnId, Expr};

/// The columns that are equal to one part of the key. There is none once that part is lost.
type KeyPart = BTreeSet<ColumnId>;

/// Each row is on the worker to which a scheme assigns its key.
#[derive(Clone)]
pub(super) struct Partitioning {
    scheme: Arc<Scheme>,
    key: Vec<KeyPart>,
}

fn is_among(value: &Expr, part: &KeyPart) -> bool {
    let column = value.uncast().as_column();
    column.is_some_and(|id| part.contains(&id))
}

impl Partitioning {
    pub(super) fn new(scheme: Arc<Scheme>, key: impl Iterator<Item = Option<ColumnId>>) -> Self {
        Self {
            scheme,
            key: key.map(KeyPart::from_iter).collect(),
        }
    }

    /// The same in terms of newly defined columns alone.
    pub(super) fn through<'a>(
        &self,
        definitions: impl Iterator<Item = (ColumnId, &'a Expr)>,
    ) -> Self {
        let mut key = vec![KeyPart::new(); self.key.len()];
        for (id, value) in definitions {
            for (old, new) in self.key.iter().zip(&mut key) {
                if is_among(value, old) {
                    new.insert(id);
                }
            }
        }
        Self {
            scheme: self.scheme.clone(),
            key,
        }
    }

    /// For rows to which both apply. `None` if the schemes differ.
    pub(super) fn union(&self, other: &Self) -> Option<Self> {
        self.combine(other, |a, b| a.union(b).copied().collect())
    }

    /// For rows to which either applies. `None` if the schemes differ.
    pub(super) fn intersection(&self, other: &Self) -> Option<Self> {
        self.combine(other, |a, b| a.intersection(b).copied().collect())
    }

    fn combine(&self, other: &Self, combine: fn(&KeyPart, &KeyPart) -> KeyPart) -> Option<Self> {
        // Comparing the addresses first saves comparing all bounds for each partition.
        if !Arc::ptr_eq(&self.scheme, &other.scheme) && self.scheme != other.scheme {
            return None;
        }
        let parts = self.key.iter().zip(&other.key);
        Some(Self {
            scheme: self.scheme.clone(),
            key: parts.map(|(a, b)| combine(a, b)).collect(),
        })
    }

    /// Whether the values include the whole key.
    pub(super) fn is_determined_by(&self, values: &[&Expr]) -> bool {
        let is_listed = |part| values.iter().any(|value| is_among(value, part));
        self.key.iter().all(is_listed)
    }

    /// That of the matching pairs of a join, if its left and right `keys` put both rows of a pair
    /// on the same worker.
    pub(super) fn join(&self, right: &Self, keys: &[Vec<Expr>]) -> Option<Self> {
        let is_equated = |(left_part, right_part)| {
            let mut equalities = keys[0].iter().zip(&keys[1]);
            equalities.any(|(left, right)| is_among(left, left_part) && is_among(right, right_part))
        };
        if !self.key.iter().zip(&right.key).all(is_equated) {
            return None;
        }
        self.union(right)
    }
}
