//! Proposes indexes for the filters that made scans read many rows to return few.
//!
//! A proposal holds column positions and no values. It is put into words, and compared with the
//! table's indexes, when it is shown.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use sql_planner::binder::bind_stored;
use sql_planner::metadata::{Index, IndexValue, Oid, Table};
use sql_planner::{Comparison, Expr, ExprKind};
use sql_types::{Result, Type, quote_ident};

use super::evict;
use crate::evaluation::Context;
use crate::evaluation::query::access::AccessPath;
use crate::foundation::lock;
use crate::foundation::names::is_temporary_schema;

const PROPOSALS_MAX: usize = 1000;
/// A scan counts if it reads at least this many rows, and that many for each one that it returns.
const ROWS_READ_MIN: u64 = 1000;
const ROWS_READ_PER_RESULT_MIN: u64 = 10;
const EQUALITIES_MAX: usize = 3;

/// A row of `pg_index_advice`.
#[allow(missing_docs, reason = "the fields are those of the view")]
pub struct IndexAdvice {
    pub table: Arc<Table>,
    pub definition: String,
    pub scans: u64,
    pub rows_read: u64,
    pub rows_returned: u64,
    pub last_scan: i64,
}

/// The proposals for all databases, by database and table.
#[derive(Default)]
pub(crate) struct Advisor(HashMap<(Oid, Oid, Proposal), Observations>);

#[derive(Clone, Default)]
struct Observations {
    /// The user whose share it counts toward.
    login: String,
    scans: u64,
    rows_read: u64,
    rows_returned: u64,
    last_scan: i64,
}

#[derive(Clone, PartialEq, Eq, Hash)]
enum Proposal {
    /// Keys that are compared for equality, and one that is compared with a bound.
    Btree(BTreeSet<Key>, Option<Key>),
    /// A column whose elements are searched.
    Gin(Key),
}

/// A column's position, and a function that is applied to it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct Key(usize, Option<&'static str>);

impl Key {
    fn of(expr: &Expr) -> Option<Self> {
        match (&expr.uncast().kind, &expr.uncast().args[..]) {
            (ExprKind::Column(position), _) => Some(Self(*position, None)),
            (ExprKind::Call(function), [text]) if matches!(function.name, "lower" | "upper") => {
                Some(Self(text.uncast().as_column()?, Some(function.name)))
            }
            _ => None,
        }
    }

    fn sql(self, table: &Table) -> Option<String> {
        let name = quote_ident(
            &table
                .columns
                .get(self.0)
                .filter(|column| !column.dropped)?
                .name,
        );
        Some(
            self.1
                .map_or(name.clone(), |function| format!("{function}({name})")),
        )
    }
}

impl Proposal {
    /// `place` gives the key in the table that would get the index.
    fn of(filter: &Expr, place: impl Fn(Key) -> Option<Key>) -> Option<Self> {
        let mut equalities = BTreeSet::new();
        let mut bound = None;
        let mut searched = None;
        let key = |expr: &Expr| {
            Key::of(expr)
                .filter(|_| expr.ty.is_ordered())
                .and_then(&place)
        };
        let against_value = |side: &Expr, other: &Expr| {
            key(side).filter(|_| other.columns().is_empty() && !other.is_volatile())
        };
        for condition in filter.conjuncts() {
            match (&condition.kind, &condition.args[..]) {
                (ExprKind::Compare(Comparison::Eq), [a, b]) => {
                    equalities.extend(against_value(a, b).or_else(|| against_value(b, a)))
                }
                (ExprKind::Compare(Comparison::NotEq), _) => {}
                (ExprKind::Compare(_), [a, b]) => {
                    bound = bound
                        .or_else(|| against_value(a, b))
                        .or_else(|| against_value(b, a))
                }
                (ExprKind::CompareAny(Comparison::Eq), [a, b]) => {
                    equalities.extend(against_value(a, b))
                }
                (ExprKind::IsNull, [a]) => equalities.extend(key(a)),
                (ExprKind::Column(_), _) => equalities.extend(key(condition)),
                (ExprKind::Call(function), [a, b])
                    if matches!(
                        (function.name, a.ty),
                        ("@>" | "&&", Type::Array(_))
                            | ("@>" | "?", Type::Jsonb)
                            | ("@@", Type::TsVector)
                    ) =>
                {
                    searched = searched.or_else(|| against_value(a, b))
                }
                _ => {}
            }
        }
        let bound =
            bound.filter(|key| !equalities.contains(key) && equalities.len() <= EQUALITIES_MAX);
        let btree = (!equalities.is_empty() || bound.is_some())
            .then(|| Self::Btree(equalities.into_iter().take(EQUALITIES_MAX).collect(), bound));
        searched.map(Self::Gin).or(btree)
    }

    fn is_served_by(&self, context: &Context, table: &Table, index: &Index) -> bool {
        let keys = index.keys.iter().map(|key| match &key.value {
            IndexValue::Column(position) => Some(Key(*position, None)),
            IndexValue::Expression(text) => Key::of(&bind_stored(text, table, None, context).ok()?),
        });
        let keys: Vec<_> = keys.collect();
        match (
            self,
            context
                .catalog()
                .objects()
                .index_options(table.oid, index.oid)
                .method
                .as_deref(),
        ) {
            (Self::Gin(key), Some("gin" | "gist")) => keys.contains(&Some(*key)),
            (Self::Btree(equalities, bound), None | Some("hash")) => {
                let equal = keys
                    .iter()
                    .take_while(|key| key.is_some_and(|key| equalities.contains(&key)))
                    .count();
                (index.unique && equal == keys.len())
                    || (equal >= equalities.len()
                        && bound.is_none_or(|key| keys.get(equal) == Some(&Some(key))))
            }
            _ => false,
        }
    }

    /// `None` if a column has been dropped.
    fn sql(&self, table: &Table) -> Option<String> {
        let (method, keys) = match self {
            Self::Btree(equalities, bound) => ("", equalities.iter().chain(bound).collect()),
            Self::Gin(key) => (" USING gin", vec![key]),
        };
        let keys = keys
            .into_iter()
            .map(|key| key.sql(table))
            .collect::<Option<Vec<_>>>()?
            .join(", ");
        Some(format!(
            "CREATE INDEX ON {}.{}{method} ({keys})",
            quote_ident(&table.schema),
            quote_ident(&table.name)
        ))
    }
}

impl Context {
    /// Reports a finished scan. `filter` reads the table's row. A join that read a table to match
    /// few of its rows passes a comparison of each join key with a constant, and the number of rows
    /// that matched.
    pub fn record_scan(
        &self,
        table: &Table,
        filter: Option<&Expr>,
        rows_read: u64,
        rows_returned: u64,
    ) {
        if rows_read < ROWS_READ_MIN.max(rows_returned.saturating_mul(ROWS_READ_PER_RESULT_MIN))
            || is_temporary_schema(&table.schema)
        {
            return;
        }
        // An index on a partitioned table covers every partition.
        let catalog = self.catalog();
        let Some(root) = catalog
            .objects()
            .ancestors(table.oid)
            .last()
            .and_then(|oid| catalog.table(oid))
        else {
            return;
        };
        let place = |Key(position, function)| {
            Some(Key(
                root.column(&table.columns.get(position)?.name)?,
                function,
            ))
        };
        let Some(proposal) = filter.and_then(|filter| Proposal::of(filter, place)) else {
            return;
        };
        if root
            .indexes
            .iter()
            .any(|index| proposal.is_served_by(self, root, index))
        {
            return;
        }
        let key = (catalog.database().oid, root.oid, proposal);
        let proposals = &mut lock(&self.session().instance.advisor).0;
        if proposals.len() >= PROPOSALS_MAX && !proposals.contains_key(&key) {
            evict(
                proposals,
                |observations| &observations.login,
                |observations| observations.last_scan,
            );
        }
        let observations = proposals.entry(key).or_insert_with(|| Observations {
            login: self.session().user.name.clone(),
            ..Observations::default()
        });
        observations.scans += 1;
        observations.rows_read += rows_read;
        observations.rows_returned += rows_returned;
        observations.last_scan = self.scope.statement_time;
    }

    /// The proposals for this database that no index serves, with the most rows read first. Row
    /// counts reveal what policies hide, so only a table's owner and those who may monitor the
    /// server see them.
    pub fn index_advice(&self) -> Vec<IndexAdvice> {
        let catalog = self.catalog();
        let proposals = lock(&self.session().instance.advisor).0.clone();
        let advice =
            proposals
                .into_iter()
                .filter_map(|((database, table, proposal), observations)| {
                    let table = catalog
                        .table(table)
                        .filter(|_| database == catalog.database().oid)?
                        .clone();
                    let is_shown = (self.acts_as(&table.owner) || self.is_monitor())
                        && !table
                            .indexes
                            .iter()
                            .any(|index| proposal.is_served_by(self, &table, index));
                    let definition = proposal.sql(&table)?;
                    let Observations {
                        scans,
                        rows_read,
                        rows_returned,
                        last_scan,
                        ..
                    } = observations;
                    is_shown.then_some(IndexAdvice {
                        table,
                        definition,
                        scans,
                        rows_read,
                        rows_returned,
                        last_scan,
                    })
                });
        let mut advice: Vec<_> = advice.collect();
        advice.sort_by(|a, b| (b.rows_read, &a.definition).cmp(&(a.rows_read, &b.definition)));
        advice
    }

    /// Forgets the proposals for this database.
    pub fn reset_index_advice(&self) -> Result<()> {
        ensure!(
            self.is_superuser(),
            INSUFFICIENT_PRIVILEGE,
            "permission denied for function pg_index_advice_reset"
        );
        lock(&self.session().instance.advisor)
            .0
            .retain(|(database, ..), _| *database != self.catalog().database().oid);
        Ok(())
    }
}

/// Counts the rows of a cursor, and reports them when it is dropped, which may be before its end.
#[derive(Default)]
pub(crate) struct ScanReport {
    rows_read: u64,
    rows_returned: u64,
    /// Set once the scan is long enough to count.
    subject: Option<(Arc<Context>, Arc<AccessPath>)>,
}

impl ScanReport {
    pub(crate) fn add(
        &mut self,
        context: &Context,
        path: &Arc<AccessPath>,
        rows_read: usize,
        rows_returned: usize,
    ) {
        self.rows_read += rows_read as u64;
        self.rows_returned += rows_returned as u64;
        if self.rows_read >= ROWS_READ_MIN {
            self.subject
                .get_or_insert_with(|| (context.shared(), path.clone()));
        }
    }
}

impl Drop for ScanReport {
    fn drop(&mut self) {
        if let Some((context, path)) = &self.subject {
            context.record_scan(
                path.table(),
                path.filter.as_ref(),
                self.rows_read,
                self.rows_returned,
            );
        }
    }
}
