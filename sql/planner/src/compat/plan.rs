//! The released plans.

use std::collections::BTreeMap;
use std::sync::Arc;

use sql_types::compat::{Released, all_to_internal};
use sql_types::{Datum, Function, Type};

use super::expr::replacing;
use crate::locking::{LockStrength, TableLock};
use crate::plan::expressions;
use crate::schema::Table;
use crate::{ColumnId, Expr, FrameUnits, JoinKind, LockWait, OutputColumn, SetKind, internal};

/// A plan and the columns that it returns, in order.
#[derive(Clone, Debug)]
pub struct Query {
    /// The operator tree.
    pub plan: Plan,
    /// The result columns.
    pub columns: Vec<OutputColumn>,
}

/// An operator and its inputs.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The operator.
    pub node: Node,
    /// None for a leaf; two for a join, set operation or recursion; otherwise one.
    pub inputs: Vec<Plan>,
}

/// A relational operator. Unless stated otherwise, it passes on the columns of its inputs.
#[derive(Clone, Debug)]
pub enum Node {
    /// Reads a relation.
    Scan(TableScan),
    /// The columns and rows of a `VALUES` list. A query without `FROM` reads one empty row.
    Values(Vec<ColumnId>, Vec<Vec<Expr>>),
    /// Keeps the rows for which the condition is true.
    Filter(Expr),
    /// Adds computed columns.
    Map(Vec<(ColumnId, Expr)>),
    /// Repeats each row for the results of set-returning functions, which advance together. The
    /// optional column numbers the results.
    Expand(Vec<(Vec<ColumnId>, Expr)>, Option<ColumnId>),
    /// Joins on a condition. In a lateral join the right input reads columns of the left.
    Join(JoinKind, Expr),
    /// Groups by the keys. Returns only the keys and the aggregates.
    Aggregate(Vec<(ColumnId, Expr)>, Vec<(ColumnId, AggregateCall)>),
    /// Adds the result of a window function.
    Window(ColumnId, Box<WindowCall>),
    /// Keeps the first row, in the given order, of each group of rows with equal keys. The result
    /// is unordered.
    Distinct(Vec<Expr>, Vec<SortKey>),
    /// Orders the rows.
    Sort(Vec<SortKey>),
    /// Locks the table rows from which each row derives. A table is listed twice for `FOR NO KEY
    /// UPDATE` and `FOR KEY SHARE`, the weaker form of each mode.
    Lock(Vec<(TableScan, RowLock)>),
    /// `LIMIT` and `OFFSET`.
    Limit(Option<Expr>, Option<Expr>),
    /// Combines two inputs. Returns only its own columns.
    SetOperation(SetOperation),
    /// The rows of the previous iteration of the recursion with the given identifier.
    WorkTable(usize, Vec<(ColumnId, Type)>),
    /// The rows of a materialized `WITH` query, given as a subquery expression that all its
    /// references share.
    Shared(Vec<(ColumnId, Type)>, Expr),
}

/// One use of a relation.
#[derive(Clone, Debug)]
pub struct TableScan {
    /// The relation.
    pub table: Arc<Table>,
    /// The identifier of its first column. The other columns and the storage key follow.
    pub first: ColumnId,
}

/// A call of an aggregate or window function.
#[derive(Clone, Debug, PartialEq)]
pub struct AggregateCall {
    /// The function.
    pub function: Function,
    /// Its arguments.
    pub args: Vec<Expr>,
    /// Whether duplicate arguments are skipped.
    pub distinct: bool,
    /// The order in which rows are aggregated.
    pub order: Vec<SortKey>,
    /// The `FILTER` condition.
    pub filter: Option<Expr>,
}

/// A function call with `OVER`.
#[derive(Clone, Debug, PartialEq)]
pub struct WindowCall {
    /// The function and its arguments.
    pub call: AggregateCall,
    /// `PARTITION BY`.
    pub partition: Vec<Expr>,
    /// `ORDER BY`.
    pub order: Vec<SortKey>,
    /// What the frame offsets count.
    pub units: FrameUnits,
    /// The start and end of the frame.
    pub bounds: [FrameBound; 2],
}

/// One end of a window frame. A missing offset means `UNBOUNDED`.
#[derive(Clone, Debug, PartialEq)]
pub enum FrameBound {
    /// Before the current row.
    Preceding(Option<Expr>),
    /// The current row or its peers.
    CurrentRow,
    /// After the current row.
    Following(Option<Expr>),
}

/// One item of `ORDER BY`.
#[derive(Clone, Debug, PartialEq)]
pub struct SortKey {
    /// The value to sort by.
    pub expr: Expr,
    /// Whether greater values come first.
    pub descending: bool,
    /// Whether NULL comes first.
    pub nulls_first: bool,
}

/// A locking clause.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowLock {
    /// `FOR UPDATE` rather than `FOR SHARE`.
    pub exclusive: bool,
    /// What to do about a row that another transaction has locked.
    pub wait: LockWait,
}

/// `UNION`, `INTERSECT` or `EXCEPT`.
#[derive(Clone, Debug)]
pub struct SetOperation {
    /// The operator.
    pub kind: SetKind,
    /// Whether duplicates are kept.
    pub all: bool,
    /// The result columns.
    pub columns: Vec<ColumnId>,
    /// The values that each input contributes.
    pub sides: [Vec<Expr>; 2],
}

/// A query over at most one stored table. Its expressions read the table's row.
#[derive(Clone, Debug, Default)]
pub struct SimpleSelect {
    /// `None` stands for one empty row.
    pub table: Option<Arc<Table>>,
    /// The `WHERE` clause.
    pub filter: Option<Expr>,
    /// Aggregates over all rows, without `DISTINCT` or `ORDER BY`. If there are any, `output` reads
    /// the row of their results.
    pub aggregates: Vec<AggregateCall>,
    /// The `ORDER BY` clause.
    pub order: Vec<SortKey>,
    /// Whether duplicate output rows are removed before the limit applies.
    pub distinct: bool,
    /// The locking clause.
    pub lock: Option<RowLock>,
    /// A constant for [`crate::row_count`].
    pub limit: Option<Expr>,
    /// A constant for [`crate::row_count`].
    pub offset: Option<Expr>,
    /// The select list.
    pub output: Vec<Expr>,
}

same_fields! {
    Query { plan, columns }
    Plan { node, inputs }
    TableScan { table, first }
    AggregateCall { function, args, distinct, order, filter }
    SortKey { expr, descending, nulls_first }
    SetOperation { kind, all, columns, sides }
}

same_variants! { FrameBound { Preceding(offset), CurrentRow, Following(offset) } }

same_variants! {
    Node {
        Scan(scan),
        Values(columns, rows),
        Filter(condition),
        Map(columns),
        Expand(calls, ordinality),
        Join(kind, condition),
        Aggregate(keys, calls),
        Window(column, window),
        Distinct(keys, order),
        Sort(order),
        Limit(limit, offset),
        SetOperation(operation),
        WorkTable(id, columns),
        Shared(columns, rows)
    }
    to_internal { Node::Lock(entries) => internal::Node::Lock(locks_to_internal(entries)) }
    from_internal { internal::Node::Lock(locks) => Node::Lock(locks_from_internal(locks)) }
}

fn locks_to_internal(entries: &[(TableScan, RowLock)]) -> Vec<TableLock> {
    let tables = entries.chunk_by(|(left, _), (right, _)| left.first == right.first);
    let locks = tables.map(|listed| {
        let (scan, lock) = &listed[0];
        let is_weak = listed.len() > 1;
        TableLock {
            scan: scan.to_internal(),
            strength: match (lock.exclusive, is_weak) {
                (true, false) => LockStrength::Update,
                (true, true) => LockStrength::NoKeyUpdate,
                (false, false) => LockStrength::Share,
                (false, true) => LockStrength::KeyShare,
            },
            wait: lock.wait,
        }
    });
    locks.collect()
}

fn locks_from_internal(locks: &[TableLock]) -> Vec<(TableScan, RowLock)> {
    let mut entries = Vec::new();
    for lock in locks {
        let entry = (TableScan::from_internal(&lock.scan), RowLock::of(lock));
        if matches!(
            lock.strength,
            LockStrength::KeyShare | LockStrength::NoKeyUpdate
        ) {
            entries.push(entry.clone());
        }
        entries.push(entry);
    }
    entries
}

impl RowLock {
    fn of(lock: &TableLock) -> Self {
        Self {
            exclusive: lock.strength >= LockStrength::NoKeyUpdate,
            wait: lock.wait,
        }
    }
}

impl Released for WindowCall {
    type Internal = internal::WindowCall;

    fn to_internal(&self) -> internal::WindowCall {
        internal::WindowCall {
            call: self.call.to_internal(),
            partition: self.partition.to_internal(),
            order: self.order.to_internal(),
            units: self.units,
            bounds: self.bounds.to_internal(),
            exclusion: self.call.function.exclusion,
        }
    }

    fn from_internal(window: &internal::WindowCall) -> Self {
        let mut call = AggregateCall::from_internal(&window.call);
        call.function.exclusion = window.exclusion;
        Self {
            call,
            partition: Released::from_internal(&window.partition),
            order: Released::from_internal(&window.order),
            units: window.units,
            bounds: Released::from_internal(&window.bounds),
        }
    }
}

impl OutputColumn {
    /// A reference to the column.
    pub fn expr(&self) -> Expr {
        Expr::column(self.id, self.ty)
    }
}

impl WindowCall {
    /// Whether both windows have the same `PARTITION BY` and `ORDER BY`.
    pub fn sorts_like(&self, other: &Self) -> bool {
        self.partition == other.partition && self.order == other.order
    }
}

impl TableScan {
    /// Every column, followed by the storage key.
    pub fn columns(&self) -> Vec<(ColumnId, Type)> {
        self.to_internal().columns()
    }
}

impl Node {
    /// The expressions that the operator evaluates.
    pub fn expressions(&self) -> Vec<&Expr> {
        expressions!(self, iter)
    }

    /// The expressions that the operator evaluates, for rewriting.
    pub fn expressions_mut(&mut self) -> Vec<&mut Expr> {
        expressions!(self, iter_mut, mut)
    }

    /// The columns that the operator creates.
    pub fn defined_columns(&self) -> Vec<(ColumnId, Type)> {
        self.to_internal().defined_columns()
    }
}

impl Default for Plan {
    /// One row without columns.
    fn default() -> Self {
        Self::leaf(Node::Values(Vec::new(), vec![Vec::new()]))
    }
}

impl Plan {
    /// An operator without inputs.
    pub fn leaf(node: Node) -> Self {
        Self {
            node,
            inputs: Vec::new(),
        }
    }

    /// Applies an operator to this plan.
    pub fn then(self, node: Node) -> Self {
        Self {
            node,
            inputs: vec![self],
        }
    }

    /// Keeps the rows that meet all the conditions.
    pub fn filter(self, conditions: impl IntoIterator<Item = Expr>) -> Self {
        let conditions: Vec<_> = conditions.into_iter().collect();
        if conditions.is_empty() {
            self
        } else {
            self.then(Node::Filter(Expr::and(conditions)))
        }
    }

    /// Adds computed columns.
    pub fn map(self, columns: Vec<(ColumnId, Expr)>) -> Self {
        if columns.is_empty() {
            self
        } else {
            self.then(Node::Map(columns))
        }
    }

    /// Joins this plan with another.
    pub fn join(self, kind: JoinKind, right: Self, conditions: Vec<Expr>) -> Self {
        Self {
            node: Node::Join(kind, Expr::and(conditions)),
            inputs: vec![self, right],
        }
    }

    /// Whether this is one row without columns.
    pub fn is_unit(&self) -> bool {
        matches!(&self.node, Node::Values(ids, rows) if ids.is_empty() && rows.len() == 1)
    }

    /// The plan's operators, without those of subquery expressions.
    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            pending
                .pop()
                .inspect(|plan| pending.extend(&plan.inputs))
                .map(|plan| &plan.node)
        })
    }

    /// The columns that the plan returns.
    pub fn columns(&self) -> BTreeMap<ColumnId, Type> {
        self.to_internal().columns()
    }

    /// The columns that the plan reads from enclosing queries.
    pub fn outer_columns(&self) -> BTreeMap<ColumnId, Type> {
        self.to_internal().outer_columns()
    }

    /// Whether running the plan has side effects or unrepeatable results.
    pub fn is_volatile(&self) -> bool {
        self.to_internal().is_volatile()
    }

    /// Replaces the references to the columns for which `replacement` returns an expression.
    pub fn substitute(&mut self, replacement: &dyn Fn(ColumnId, Type) -> Option<Expr>) {
        let mut plan = self.to_internal();
        plan.substitute(&replacing(replacement));
        *self = Self::from_internal(&plan);
    }
}

impl Query {
    /// A copy with constants in place of the outer columns.
    pub fn instantiate(&self, outer: &[ColumnId], values: &[Datum]) -> Self {
        Self::from_internal(
            &self
                .to_internal()
                .instantiate(outer, &all_to_internal(values)),
        )
    }

    /// The query as a [`SimpleSelect`], if it has that form.
    pub fn as_simple(&self) -> Option<SimpleSelect> {
        let select = self.to_internal().as_simple()?;
        Some(SimpleSelect {
            table: Released::from_internal(&select.table),
            filter: Released::from_internal(&select.filter),
            aggregates: Released::from_internal(&select.aggregates),
            order: Released::from_internal(&select.order),
            distinct: select.distinct,
            lock: select.lock.as_ref().map(RowLock::of),
            limit: Released::from_internal(&select.limit),
            offset: Released::from_internal(&select.offset),
            output: Released::from_internal(&select.output),
        })
    }
}
