//! Executable plans. They are plain data, which refers to columns by identifier.

use std::sync::Arc;

use sql_executor::Estimate;
use sql_planner::locking::{Recheck, TableLock};
use sql_planner::{
    AggregateCall, ColumnId, Expr, ExprKind, FrameBound, JoinKind, Plan, SetKind, SortKey,
    TableScan, WindowCall,
};

use crate::batch::Column;
use crate::rewrite::Columns;

pub(crate) type Tree = Arc<Operator>;

#[derive(Clone)]
pub(crate) struct Operator {
    pub(crate) kind: Kind,
    pub(crate) inputs: Vec<Tree>,
    pub(crate) estimate: Estimate,
    /// Identifies the result across statements, so that its observed size can correct later
    /// estimates.
    pub(crate) signature: Option<u64>,
}

/// Unless stated otherwise, an operator passes on the columns and the order of its first input.
#[derive(Clone)]
pub(crate) enum Kind {
    Scan(TableRead),
    Values(Vec<Column>, Vec<Vec<Expr>>),
    /// The rows of a materialized `WITH` query.
    Shared(Vec<Column>, Expr),
    /// The previous iteration of a recursion.
    WorkTable(usize, Vec<Column>),
    Filter(Expr),
    Map(Vec<(ColumnId, Expr)>),
    /// Set-returning functions and the columns of their results. The flag numbers the results in a
    /// last column.
    Expand(Vec<Expr>, Vec<Column>, bool),
    Join(Join),
    /// Plans and runs a query for each row.
    Lateral(JoinKind, Arc<Plan>),
    Aggregate(Aggregate),
    /// Keeps the first of the rows with equal keys.
    Distinct(Vec<Expr>),
    /// Calls that sort alike, over input in that order.
    Window(Vec<(ColumnId, WindowCall)>),
    Sort(Sort),
    /// `LIMIT` and `OFFSET`.
    Limit(Option<Expr>, Option<Expr>),
    Lock(Arc<Locks>),
    /// For each input, the values that it contributes to the columns.
    Append(Vec<Column>, Vec<Vec<Expr>>),
    /// Like `Append`, for inputs that have the given order, which the result keeps.
    Merge(Vec<Column>, Vec<Vec<Expr>>, Vec<SortKey>),
    /// `INTERSECT` or `EXCEPT`, with or without `ALL`, given how often each row appears on either
    /// side.
    Repeat(SetKind, bool, Vec<Expr>),
    /// Like `Append`, where the second input reads this work table until it returns no rows. The
    /// flag keeps duplicates.
    Recursion(usize, bool, Vec<Column>, Vec<Vec<Expr>>),
    /// Runs its input on up to this many more threads. The result is unordered.
    Gather(usize),
    /// Runs its input on the workers with these numbers, and sends their rows. The result is
    /// unordered.
    Exchange(Exchange, Vec<usize>),
    /// Has no rows on any other worker.
    OnWorker(usize),
    /// What an exchange becomes in the stage that reads it: the position among that stage's inputs,
    /// and its first columns.
    Receive(usize, Vec<Column>),
}

/// Where the rows of a stage go.
#[derive(Clone)]
pub(crate) enum Exchange {
    /// To the client's node. The operators below refer to these workers.
    Collect(Arc<[sql_storage::Worker]>),
    /// To every worker of the next stage.
    Broadcast,
    /// To one of those, by the hash of these values.
    Shuffle(Vec<Expr>),
}

#[derive(Clone)]
pub(crate) struct TableRead {
    pub(crate) scan: TableScan,
    /// Reads the table's row, as do `order` and `lookup`.
    pub(crate) filter: Option<Expr>,
    /// Whether all rows are read as columns, rather than some of them through an access path.
    pub(crate) is_columnar: bool,
    pub(crate) order: Vec<SortKey>,
    /// How many keys will probably be read, if not all.
    pub(crate) first_page: Option<usize>,
    /// Values that are compared with the keys at these positions of the enclosing index join.
    pub(crate) lookup: Vec<(usize, Expr)>,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum JoinMethod {
    /// Holds the left input in a hash table. The result is unordered.
    BuildLeft,
    /// Holds the right input. The result is unordered, because it may spill.
    BuildRight,
    /// Holds the right input, and never spills.
    BuildRightInOrder,
    /// Reads the right input for each batch of the left, restricted to that batch's keys. The
    /// result is unordered.
    Lookup,
    /// The same, but holds the right rows instead of the batch, and so keeps the order.
    LookupInOrder,
}

#[derive(Clone)]
pub(crate) struct Join {
    pub(crate) kind: JoinKind,
    pub(crate) method: JoinMethod,
    /// The values of the left and the right input that must be equal. Without any, all pairs are
    /// tried.
    pub(crate) keys: Vec<Vec<Expr>>,
    pub(crate) residual: Vec<Expr>,
    pub(crate) right_columns: Arc<Columns>,
}

/// Returns only the keys and the results.
#[derive(Clone)]
pub(crate) struct Aggregate {
    pub(crate) keys: Vec<(ColumnId, Expr)>,
    pub(crate) calls: Vec<(ColumnId, AggregateCall)>,
    /// By how many leading keys the input is sorted. The result is then sorted likewise.
    pub(crate) presorted: usize,
    /// Whether a group may be returned several times, each for some of its rows.
    pub(crate) is_partial: bool,
}

#[derive(Clone)]
pub(crate) struct Sort {
    pub(crate) order: Vec<SortKey>,
    /// By how many leading keys the input is sorted already.
    pub(crate) presorted: usize,
    /// The most rows that will be read.
    pub(crate) fetch: Option<usize>,
}

pub(crate) struct Locks {
    pub(crate) tables: Vec<TableLock>,
    pub(crate) steps: Vec<Recheck>,
    /// The columns of the input.
    pub(crate) columns: Columns,
}

/// What a call reads from each row: its arguments, its sort keys and its filter.
pub(crate) fn operands(call: &AggregateCall) -> impl Iterator<Item = &Expr> {
    call.args
        .iter()
        .chain(call.order.iter().map(|key| &key.expr))
        .chain(&call.filter)
}

impl Kind {
    /// The expressions that read the columns of the inputs, or none.
    pub(crate) fn expressions(&self) -> Vec<&Expr> {
        match self {
            Self::Scan(_) | Self::WorkTable(..) | Self::Lateral(..) | Self::Gather(_) => Vec::new(),
            Self::Exchange(Exchange::Shuffle(keys), _) => keys.iter().collect(),
            Self::Exchange(..) | Self::OnWorker(_) | Self::Receive(..) => Vec::new(),
            Self::Values(_, lists)
            | Self::Append(_, lists)
            | Self::Merge(_, lists, _)
            | Self::Recursion(.., lists) => lists.iter().flatten().collect(),
            Self::Shared(_, expr) | Self::Filter(expr) => vec![expr],
            Self::Map(columns) => columns.iter().map(|(_, expr)| expr).collect(),
            Self::Expand(exprs, ..) | Self::Distinct(exprs) | Self::Repeat(.., exprs) => {
                exprs.iter().collect()
            }
            Self::Join(join) => join.keys.iter().flatten().chain(&join.residual).collect(),
            Self::Aggregate(Aggregate { keys, calls, .. }) => keys
                .iter()
                .map(|(_, key)| key)
                .chain(calls.iter().flat_map(|(_, call)| operands(call)))
                .collect(),
            Self::Window(windows) => {
                let own = windows.iter().map(
                    |(
                        _,
                        WindowCall {
                            call,
                            partition,
                            order,
                            bounds,
                            ..
                        },
                    )| {
                        let offsets = bounds.iter().filter_map(|bound| match bound {
                            FrameBound::Preceding(offset) | FrameBound::Following(offset) => {
                                offset.as_ref()
                            }
                            FrameBound::CurrentRow => None,
                        });
                        operands(call)
                            .chain(partition)
                            .chain(order.iter().map(|key| &key.expr))
                            .chain(offsets)
                    },
                );
                own.flatten().collect()
            }
            Self::Sort(sort) => sort.order.iter().map(|key| &key.expr).collect(),
            Self::Limit(limit, offset) => limit.iter().chain(offset).collect(),
            Self::Lock(locks) => locks
                .steps
                .iter()
                .map(|(Recheck::Require(expr) | Recheck::Assign(_, expr))| expr)
                .collect(),
        }
    }
}

/// Whether an expression needs neither its session's thread nor any other query.
pub(crate) fn is_self_contained(expr: &Expr) -> bool {
    let is_plain = |expr: &Expr| match &expr.kind {
        ExprKind::Call(function) => {
            function.routine().is_none() && !function.name.starts_with("pg_")
        }
        ExprKind::Let(body) | ExprKind::Any(body) => is_self_contained(body),
        // Checking a domain may call routines.
        ExprKind::Cast { .. } => expr.ty.user_type().is_none(),
        _ => true,
    };
    !expr.needs_io() && !expr.is_volatile() && expr.descendants().all(is_plain)
}

/// Whether an expression reads more of its session than the settings: its client, its sequences or
/// its temporary schema.
fn reads_session(expr: &Expr) -> bool {
    const PREFIXES: [&str; 8] = [
        "current_query",
        "current_schema",
        "currval",
        "has_",
        "inet_client_",
        "lastval",
        "to_reg",
        "txid_",
    ];
    expr.descendants().any(|expr| match &expr.kind {
        ExprKind::Call(function)
            if PREFIXES
                .iter()
                .any(|prefix| function.name.starts_with(prefix)) =>
        {
            true
        }
        ExprKind::Let(body) | ExprKind::Any(body) => reads_session(body),
        _ => expr.ty.is_oid() && expr.ty != sql_types::Type::Oid,
    })
}

impl Operator {
    /// Whether another process may run the operator, apart from its inputs.
    pub(crate) fn is_portable(&self) -> bool {
        let filter = if let Kind::Scan(read) = &self.kind {
            read.filter.as_ref()
        } else {
            None
        };
        self.is_self_contained()
            && !self
                .kind
                .expressions()
                .into_iter()
                .chain(filter)
                .any(reads_session)
    }

    /// The operator and all below it.
    pub(crate) fn descendants(&self) -> impl Iterator<Item = &Self> {
        let mut pending = vec![self];
        std::iter::from_fn(move || {
            pending
                .pop()
                .inspect(|own| pending.extend(own.inputs.iter().map(|input| &**input)))
        })
    }

    /// Whether any thread may run the operator, apart from its inputs.
    pub(crate) fn is_self_contained(&self) -> bool {
        let own = match &self.kind {
            Kind::Scan(TableRead { scan, filter, .. }) => {
                !crate::is_system(&scan.table) && filter.iter().all(is_self_contained)
            }
            Kind::Aggregate(aggregate) => aggregate
                .calls
                .iter()
                .all(|(_, call)| call.function.routine().is_none()),
            Kind::Window(windows) => windows
                .iter()
                .all(|(_, window)| window.call.function.routine().is_none()),
            Kind::Lateral(..) | Kind::Lock(_) | Kind::Exchange(..) => false,
            _ => true,
        };
        own && self.kind.expressions().into_iter().all(is_self_contained)
    }

    pub(crate) fn all(&self, test: &impl Fn(&Self) -> bool) -> bool {
        test(self) && self.inputs.iter().all(|input| input.all(test))
    }
}
