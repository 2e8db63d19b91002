//! Finds the calls and row locks for which it matters how often, and in which order, they are
//! evaluated.
//!
//! This is narrower than volatility. No client can observe that `random()` ran for a whole batch,
//! so it has no side effect.

use std::ops::BitOr;

use sql_types::{Function, Volatility};

use crate::effects::{Merge, RowCheck};
use crate::{Assignment, BoundStatement, Expr, ExprKind, InsertSource, Node, Plan, Target};

/// The volatile built-in functions whose calls affect neither each other nor anything else.
const INDEPENDENT_FUNCTIONS: [&str; 9] = [
    "clock_timestamp",
    "gen_random_bytes",
    "gen_random_uuid",
    "gen_salt",
    "random",
    "txid_current",
    "uuid_generate_v1",
    "uuid_generate_v1mc",
    "uuid_generate_v4",
];

/// What evaluating an expression or a plan may do, including its subqueries.
#[derive(Clone, Copy, Debug, Default)]
pub struct SideEffects {
    /// It calls a function that changes something, or that observes such changes.
    pub calls: bool,
    /// One of those is a user's routine, which sees the rows that the statement has written.
    pub routines: bool,
    /// It locks rows.
    pub locks: bool,
    /// It locks rows in a subquery that it may not read to the end.
    pub optional_locks: bool,
}

impl SideEffects {
    /// Whether there is any effect.
    pub fn any(self) -> bool {
        self.calls || self.locks
    }

    /// Whether a batch could show, even to a consumer that reads every row. Locks that are all
    /// taken anyway can be requested together.
    pub fn forbid_batches(self) -> bool {
        self.calls || self.optional_locks
    }

    /// Those of all these expressions together.
    pub fn of_all<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Self {
        exprs.into_iter().map(Expr::side_effects).collect()
    }

    /// Those of the checks' conditions.
    pub fn of_checks(checks: &[RowCheck]) -> Self {
        Self::of_all(checks.iter().map(|check| &check.condition))
    }

    fn of_assignments(assignments: &[Assignment]) -> Self {
        Self::of_all(assignments.iter().flat_map(|assignment| &assignment.value))
    }

    fn of_function(function: &Function) -> Self {
        let calls = function.volatility == Volatility::Volatile
            && !INDEPENDENT_FUNCTIONS.contains(&function.name);
        Self {
            calls,
            routines: calls && function.routine().is_some(),
            ..Self::default()
        }
    }
}

impl BitOr for SideEffects {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self {
            calls: self.calls || other.calls,
            routines: self.routines || other.routines,
            locks: self.locks || other.locks,
            optional_locks: self.optional_locks || other.optional_locks,
        }
    }
}

impl FromIterator<Self> for SideEffects {
    fn from_iter<I: IntoIterator<Item = Self>>(parts: I) -> Self {
        parts.into_iter().fold(Self::default(), Self::bitor)
    }
}

impl Expr {
    /// What evaluating it does besides computing a value.
    pub fn side_effects(&self) -> SideEffects {
        let own = match &self.kind {
            ExprKind::Call(function) => SideEffects::of_function(function),
            ExprKind::Subquery(subquery) => {
                let inner = subquery.side_effects();
                SideEffects {
                    optional_locks: inner.optional_locks
                        || (inner.locks && subquery.stops_at_first_match()),
                    ..inner
                }
            }
            ExprKind::Let(body) | ExprKind::Any(body) => body.side_effects(),
            _ => SideEffects::default(),
        };
        own | SideEffects::of_all(&self.args)
    }

    /// Whether it must not be evaluated for a row before the consumer asks for that row.
    pub fn is_row_wise(&self) -> bool {
        let effects = self.side_effects();
        // An uncorrelated subquery takes its locks once, however many rows read it.
        let locks_for_each_row = |expr: &Self| match &expr.kind {
            ExprKind::Subquery(subquery) => {
                subquery.side_effects().locks && !subquery.outer.is_empty()
            }
            _ => false,
        };
        effects.forbid_batches() || (effects.locks && self.descendants().any(locks_for_each_row))
    }
}

impl Plan {
    /// What running it does besides returning rows.
    pub fn side_effects(&self) -> SideEffects {
        let inputs: SideEffects = self.inputs.iter().map(Self::side_effects).collect();
        let own = match &self.node {
            Node::Lock(_) => SideEffects {
                locks: true,
                ..SideEffects::default()
            },
            Node::Limit(Some(_), _) if inputs.locks => {
                // A locking clause obeys the limit of its own query.
                let input = &self.inputs[0];
                let source = if matches!(input.node, Node::Lock(_)) {
                    &input.inputs[0]
                } else {
                    input
                };
                SideEffects {
                    optional_locks: source.is_volatile(),
                    ..SideEffects::default()
                }
            }
            _ => SideEffects::default(),
        };
        own | inputs | SideEffects::of_all(self.node.expressions())
    }
}

impl BoundStatement {
    /// Leaves out what the definition of the target adds, such as defaults and triggers.
    pub fn side_effects(&self) -> SideEffects {
        match self {
            Self::Query(query) => query.plan.side_effects(),
            Self::Insert(insert) => {
                let source = match &insert.source {
                    InsertSource::Values(rows) => {
                        SideEffects::of_all(rows.iter().flatten().flatten())
                    }
                    InsertSource::Query(query) => query.plan.side_effects(),
                };
                let updates = insert.on_conflict.iter().flat_map(|clause| &clause.update);
                let update: SideEffects = updates
                    .map(|update| {
                        SideEffects::of_assignments(&update.assignments)
                            | SideEffects::of_all(&update.filter)
                    })
                    .collect();
                source | update | SideEffects::of_all(&insert.returning)
            }
            Self::Update(update) => {
                of_target(&update.target)
                    | SideEffects::of_assignments(&update.assignments)
                    | SideEffects::of_all(&update.returning)
            }
            Self::Delete(delete) => {
                of_target(&delete.target) | SideEffects::of_all(&delete.returning)
            }
        }
    }
}

fn of_target(target: &Target) -> SideEffects {
    match &target.join {
        // The join includes the filter.
        Some(query) => query.plan.side_effects(),
        None => SideEffects::of_all(&target.filter),
    }
}

impl Merge {
    /// Those of the `WHEN` clauses.
    pub fn side_effects(&self) -> SideEffects {
        let conditions = self.actions.iter().flat_map(|action| &action.condition);
        let changes = self.actions.iter().flat_map(|action| &action.change);
        SideEffects::of_all(conditions)
            | changes
                .map(|(_, assignments)| SideEffects::of_assignments(assignments))
                .collect()
    }
}
