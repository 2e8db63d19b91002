//! What a statement does besides its [`Bound`] query or change: row checks, `MERGE` and `CALL`.

use std::sync::Arc;

use sql_types::{Error, Function};

use crate::metadata::Table;
use crate::{Assignment, Bound, Expr};

/// A bound statement with its further effects.
pub struct Program {
    /// For `MERGE` and `CALL`, the statement is the query that supplies their input.
    pub bound: Bound,
    /// The checks of each data-modifying `WITH` query, and then of the statement if it modifies
    /// data.
    pub checks: Vec<Vec<RowCheck>>,
    /// Set for `MERGE`.
    pub merge: Option<Merge>,
    /// Set for `CALL`: the procedure, and the positions of its output arguments in the statement.
    pub call: Option<(Function, Vec<usize>)>,
    /// For `UPDATE` and `DELETE`, the same statement on each table that inherits from the target.
    pub heirs: Vec<crate::BoundStatement>,
}

/// A policy or a view's check option.
#[derive(Clone, Debug)]
pub struct RowCheck {
    /// The rows to which it applies.
    pub subject: Subject,
    /// Reads the table's row, and must be true.
    pub condition: Expr,
    /// Reported otherwise.
    pub error: Error,
}

/// A version of a row.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Subject {
    /// A new row.
    Inserted,
    /// The result of an update.
    Updated,
    /// A row that `MERGE` or `ON CONFLICT` is about to update.
    ToUpdate,
    /// A row that `MERGE` is about to delete.
    ToDelete,
}

/// A bound `MERGE`. Its expressions read the table's row, which is NULL without a match, followed
/// by columns of the source.
pub struct Merge {
    /// The target.
    pub table: Arc<Table>,
    /// The `ON` clause.
    pub condition: Expr,
    /// The `WHEN` clauses.
    pub actions: Vec<MergeAction>,
}

/// A `WHEN` clause.
pub struct MergeAction {
    /// Whether it is for source rows with a match.
    pub is_matched: bool,
    /// Its `AND` condition.
    pub condition: Option<Expr>,
    /// `None` for `DO NOTHING`.
    pub change: Option<(crate::objects::Event, Vec<Assignment>)>,
}
