//! `INSERT`.

use std::sync::Arc;

use sql_planner::effects::RowCheck;
use sql_planner::objects::Event;
use sql_planner::{Expr, ExprKind, InsertSource, OnConflict};
use sql_storage::Place;
use sql_types::{Datum, Result, Volatility};

use super::upsert::{Upsert, arbiters};
use super::{Handoff, Returning, Target, assigned_columns, default_values};
use crate::catalog::Catalog;
use crate::catalog::rules::{ColumnDefault, Rules, uses_sequence};
use crate::evaluation::explain::Stage;
use crate::evaluation::query::QueryPlan;
use crate::evaluation::query::scan::BATCH_ROWS;
use crate::evaluation::{Context, Rows};
use crate::foundation::Row;
use crate::foundation::short::are_short;
use crate::statements::plan::Input;

/// The volatile functions whose results do not depend on the time of the call.
const UNTIMED_FUNCTIONS: [&str; 3] = ["gen_random_uuid", "nextval", "random"];

pub(crate) struct Insert {
    rules: Arc<Rules>,
    columns: Vec<usize>,
    source: Source,
    /// With the positions of the indexes whose conflicts it handles.
    upsert: Option<(OnConflict, Vec<usize>)>,
    checks: Arc<[RowCheck]>,
    returning: Vec<Expr>,
    /// One if an expression could observe the order in which rows are computed and written.
    batch_rows: usize,
}

/// An insert that a routine's loop may run later.
#[derive(Clone, Copy)]
pub(crate) struct Queueable {
    pub(crate) rows: usize,
    /// The most keys and sequence values that it makes assumptions about.
    pub(crate) assumptions: usize,
}

enum Source {
    Values(Vec<Vec<Option<Expr>>>),
    Query(QueryPlan),
}

impl Insert {
    pub(crate) fn new(
        catalog: &Catalog,
        insert: sql_planner::Insert,
        checks: Vec<RowCheck>,
        is_row_wise: bool,
    ) -> Result<Self> {
        let sql_planner::Insert {
            table,
            mut columns,
            source,
            on_conflict,
            returning,
        } = insert;
        let rules = catalog.rules(table.oid)?;
        let listed = if let InsertSource::Values(rows) = &source {
            &rows[..]
        } else {
            &[]
        };
        let observes_sequences = listed
            .iter()
            .flatten()
            .flatten()
            .chain(&returning)
            .any(uses_sequence);
        // A list can ask for the default of any column.
        let always_given = if listed.is_empty() { &columns[..] } else { &[] };
        let observes_rows = is_row_wise || rules.inserts_row_by_row(always_given);
        let source = match source {
            // PostgreSQL evaluates the values and defaults of a single row together, in column
            // order.
            InsertSource::Values(rows) if observes_sequences && rows.len() == 1 => {
                let given = std::mem::replace(&mut columns, (0..table.columns.len()).collect());
                let value =
                    |column| rows[0][given.iter().position(|position| position == column)?].clone();
                Source::Values(vec![columns.iter().map(value).collect()])
            }
            InsertSource::Values(rows) => Source::Values(rows),
            InsertSource::Query(query) => Source::Query(QueryPlan::new(catalog, &query)?),
        };
        let upsert = on_conflict
            .map(|clause| arbiters(&rules, &clause.target).map(|arbiters| (clause, arbiters)));
        Ok(Self {
            upsert: upsert.transpose()?,
            rules,
            columns,
            source,
            returning,
            checks: checks.into(),
            batch_rows: if observes_rows { 1 } else { BATCH_ROWS },
        })
    }

    pub(crate) fn is_short(&self) -> bool {
        let Source::Values(rows) = &self.source else {
            return false;
        };
        let update = self.upsert.iter().flat_map(|(clause, _)| &clause.update);
        let update = update.flat_map(|update| {
            update
                .assignments
                .iter()
                .flat_map(|assignment| &assignment.value)
                .chain(&update.filter)
        });
        rows.len() <= 16
            && self.rules.has_simple_writes()
            && self.checks.is_empty()
            && are_short(
                rows.iter()
                    .flatten()
                    .flatten()
                    .chain(update)
                    .chain(&self.returning)
                    .chain(self.rules.expressions()),
            )
    }

    /// Whether its keys are usually free, and are known to be in the home store.
    pub(crate) fn can_assume(&self) -> bool {
        self.upsert.is_none()
            && self.rules.partitions.is_none()
            && Place::of_storage(self.rules.table.storage) == Place::HOME
    }

    /// For a short insert that returns nothing, and has the same effect if it runs later.
    pub(crate) fn queueable(&self) -> Option<Queueable> {
        let Source::Values(rows) = &self.source else {
            return None;
        };
        let is_timed = |node: &Expr| {
            matches!(
                &node.kind,
                ExprKind::Call(function) if function.volatility == Volatility::Volatile
                    && !UNTIMED_FUNCTIONS.contains(&function.name)
            )
        };
        let values = rows.iter().flatten().flatten();
        let exprs = Vec::from_iter(values.chain(self.rules.expressions()));
        let mut nodes = exprs.iter().copied().flat_map(Expr::descendants);
        if !self.returning.is_empty() || nodes.any(is_timed) {
            return None;
        }
        let rules = &self.rules;
        let unique_indexes = rules.indexes.iter().filter(|own| own.definition.unique);
        let defaults = rules.defaults.iter().flatten();
        let sequences = defaults.filter(|own| matches!(own, ColumnDefault::Sequence(_)));
        let sequence_calls = exprs.iter().filter(|expr| uses_sequence(expr));
        let per_row = unique_indexes.count()
            + rules.outgoing.len()
            + sequences.count()
            + sequence_calls.count();
        Some(Queueable {
            rows: rows.len(),
            assumptions: rows.len() * per_row,
        })
    }

    /// For `EXPLAIN`: the table, and the query that supplies the rows.
    pub(crate) fn describe(&self) -> (&str, Input<'_>) {
        let input = match &self.source {
            Source::Values(rows) => Input::Values(rows),
            Source::Query(query) => Input::Query(query),
        };
        (&self.rules.table.name, input)
    }

    /// Returns the number of affected rows and the result of `RETURNING`, unless `handoff` has
    /// taken that.
    pub(crate) async fn run(
        &self,
        context: &Context,
        handoff: Option<Handoff>,
    ) -> Result<(u64, Rows)> {
        let update = self
            .upsert
            .as_ref()
            .and_then(|(clause, _)| clause.update.as_ref());
        let (events, assigned) = update.map_or((&[Event::Insert][..], Vec::new()), |update| {
            (
                &[Event::Insert, Event::Update],
                assigned_columns(&update.assignments),
            )
        });
        let mut target = Target::new(
            context,
            self.rules.clone(),
            self.checks.clone(),
            events,
            assigned,
        )?;
        let mut returning = Returning {
            handoff,
            width: update.map_or(0, |_| 2 * (self.rules.table.key_position() + 1)),
            ..Returning::new(context, &self.returning)
        };
        let upsert = self
            .upsert
            .as_ref()
            .map(|(clause, arbiters)| Upsert::new(context, clause, arbiters));
        match &self.source {
            Source::Values(list) => {
                for batch in list.chunks(self.batch_rows) {
                    let rows = complete_rows(
                        context,
                        &self.rules,
                        &self.columns,
                        self.evaluate(context, batch).await?,
                    )
                    .await?;
                    context.count_rows(list, Stage::Output, rows.len());
                    target.insert(rows, upsert.as_ref(), &mut returning).await?;
                }
            }
            Source::Query(query) => {
                let mut source = Box::pin(query.run(context)).await?;
                while let Some(mut rows) = source.next_batch().await? {
                    for batch in rows.chunks_mut(self.batch_rows) {
                        let rows = complete_rows(
                            context,
                            &self.rules,
                            &self.columns,
                            batch.iter_mut().map(std::mem::take).collect(),
                        )
                        .await?;
                        target.insert(rows, upsert.as_ref(), &mut returning).await?;
                    }
                }
            }
        }
        target.finish().await?;
        Ok((returning.count, returning.rows.into_rows(context)))
    }

    async fn evaluate(&self, context: &Context, list: &[Vec<Option<Expr>>]) -> Result<Vec<Row>> {
        let mut rows = Vec::with_capacity(list.len());
        let mut budget = context.budget();
        for exprs in list {
            let mut row = Vec::with_capacity(exprs.len());
            for (expr, position) in exprs.iter().zip(&self.columns) {
                match expr {
                    Some(expr) => row.push(context.value(expr, &[]).await?),
                    None => row.extend(default_values(context, &self.rules, *position, 1).await?),
                }
            }
            budget.charge_row(&row)?;
            rows.push(row);
        }
        Ok(rows)
    }
}

/// Places the values of `columns` in table rows, and gives the other columns their defaults.
pub(super) async fn complete_rows(
    context: &Context,
    rules: &Rules,
    columns: &[usize],
    mut rows: Vec<Row>,
) -> Result<Vec<Row>> {
    let width = rules.table.columns.len();
    for row in &mut rows {
        for (value, position) in std::mem::replace(row, vec![Datum::Null; width + 1])
            .into_iter()
            .zip(columns)
        {
            row[*position] = value;
        }
    }
    for rows in rows.chunks_mut(if rules.defaults_interact {
        1
    } else {
        usize::MAX
    }) {
        for position in 0..width {
            if rules.defaults[position].is_some() && !columns.contains(&position) {
                let values = default_values(context, rules, position, rows.len()).await?;
                rows.iter_mut()
                    .zip(values)
                    .for_each(|(row, value)| row[position] = value);
            }
        }
    }
    Ok(rows)
}
