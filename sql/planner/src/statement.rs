//! Bound queries and data-modifying statements.
//!
//! In these structures `ExprKind::Column(i)` is position `i` of a row that starts with all of
//! `Table::columns` and the storage key.

use std::sync::Arc;

use sql_types::Type;

use crate::expr::{Expr, Subquery};
use crate::metadata::Table;
use crate::plan::{OutputColumn, Query};

/// The result of binding. It stays valid until the catalog or the search path changes.
#[derive(Clone, Debug)]
pub struct Bound {
    /// What to run.
    pub statement: BoundStatement,
    /// The declared or inferred type of each parameter.
    pub parameters: Vec<Type>,
    /// The result columns; empty for DML without `RETURNING`.
    pub columns: Vec<OutputColumn>,
    /// Every table, view and inlined function that the statement uses, for privilege checks and
    /// dependencies.
    pub accesses: Vec<Access>,
    /// The data-modifying queries of the `WITH` clause, in order.
    pub modifying_ctes: Vec<ModifyingCte>,
    /// The casts of the query's own string literals that are left for run time. Only
    /// [`crate::binder::bind_query`] collects them.
    pub literal_casts: Vec<Expr>,
}

/// An `INSERT`, `UPDATE` or `DELETE` in `WITH`.
#[derive(Clone, Debug)]
pub struct ModifyingCte {
    /// What to run.
    pub statement: BoundStatement,
    /// Present if the query is referenced. The executor must supply its rows before they are
    /// read.
    pub result: Option<Arc<Subquery>>,
}

/// A query or data-modifying statement.
#[derive(Clone, Debug)]
pub enum BoundStatement {
    /// `SELECT`, `VALUES` or a set operation.
    Query(Query),
    /// `INSERT`.
    Insert(Insert),
    /// `UPDATE`.
    Update(Update),
    /// `DELETE`.
    Delete(Delete),
}

/// One use of a relation.
#[derive(Clone, Debug, PartialEq)]
pub struct Access {
    /// The OID of the table, view or inlined function.
    pub relation: u32,
    /// The privilege needed.
    pub kind: AccessKind,
    /// The OID of the view whose definition makes this access. Its owner needs the privilege, not
    /// the session's user.
    pub through_view: Option<u32>,
    /// Positions of the columns that are read or assigned.
    pub columns: Vec<usize>,
}

/// How a relation is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccessKind {
    /// Rows are read.
    Select,
    /// Rows are added.
    Insert,
    /// Rows are changed or locked.
    Update,
    /// Rows are removed.
    Delete,
}

/// A bound `INSERT`.
#[derive(Clone, Debug)]
pub struct Insert {
    /// The target.
    pub table: Arc<Table>,
    /// The positions of the columns that `source` supplies. The others take their defaults.
    pub columns: Vec<usize>,
    /// The new values, already cast to the column types.
    pub source: InsertSource,
    /// The `ON CONFLICT` clause.
    pub on_conflict: Option<OnConflict>,
    /// Evaluated on each row written.
    pub returning: Vec<Expr>,
}

/// The rows of an `INSERT`.
#[derive(Clone, Debug)]
#[allow(clippy::large_enum_variant, reason = "a statement has only one")]
pub enum InsertSource {
    /// A `VALUES` list, with `None` for `DEFAULT`.
    Values(Vec<Vec<Option<Expr>>>),
    /// A query.
    Query(Query),
}

/// An `ON CONFLICT` clause.
#[derive(Clone, Debug)]
pub struct OnConflict {
    /// The unique indexes whose conflicts are handled.
    pub target: ConflictTarget,
    /// `None` for `DO NOTHING`.
    pub update: Option<ConflictUpdate>,
}

/// Selects the arbiter indexes of `ON CONFLICT`.
#[derive(Clone, Debug)]
pub enum ConflictTarget {
    /// Every unique index.
    Any,
    /// The unique indexes with exactly these keys, in any order, and no predicate beyond the given
    /// one.
    Keys(Vec<Expr>, Option<Expr>),
    /// The index of the named constraint.
    Constraint(String),
}

/// `DO UPDATE`. Its expressions read the existing row followed by the proposed (`excluded`) row.
#[derive(Clone, Debug)]
pub struct ConflictUpdate {
    /// The `SET` list.
    pub assignments: Vec<Assignment>,
    /// The `WHERE` clause.
    pub filter: Option<Expr>,
}

/// One item of a `SET` list.
#[derive(Clone, Debug)]
pub struct Assignment {
    /// The column's position.
    pub column: usize,
    /// The value, already cast to the column type, or `None` for `DEFAULT`.
    pub value: Option<Expr>,
}

/// The rows that an `UPDATE` or `DELETE` affects.
#[derive(Clone, Debug)]
pub struct Target {
    /// The table to change.
    pub table: Arc<Table>,
    /// The `WHERE` clause. It must be checked again if a row changed while its lock was awaited.
    pub filter: Option<Expr>,
    /// Present with `FROM`, `USING` or an `IN` or `EXISTS` subquery. It returns the rows that pass
    /// `filter`: the table's columns, then the joined columns that the statement's expressions
    /// read. A table row may appear more than once.
    pub join: Option<Query>,
}

/// A bound `UPDATE`.
#[derive(Clone, Debug)]
pub struct Update {
    /// The affected rows.
    pub target: Target,
    /// Evaluated on the old row and the joined columns.
    pub assignments: Vec<Assignment>,
    /// Evaluated on the new row and the joined columns.
    pub returning: Vec<Expr>,
}

/// A bound `DELETE`.
#[derive(Clone, Debug)]
pub struct Delete {
    /// The affected rows.
    pub target: Target,
    /// Evaluated on the old row and the joined columns.
    pub returning: Vec<Expr>,
}
