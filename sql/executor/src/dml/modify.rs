//! `UPDATE` and `DELETE`: find rows in the snapshot, lock them, and change their newest versions.

use std::collections::HashSet;
use std::sync::Arc;

use sql_planner::{Assignment, Expr, Target};
use sql_storage::{LockMode, LockWait, View};
use sql_types::Result;

use super::{Returning, Writer, assign};
use crate::access::AccessPath;
use crate::plan::QueryPlan;
use crate::row_locks::lock_and_recheck;
use crate::rules::Rules;
use crate::scan::Cursor;
use crate::short::are_short;
use crate::{Catalog, Context, Row};

pub(crate) struct Modify {
    rules: Arc<Rules>,
    source: Source,
    filter: Option<Expr>,
    /// `None` for `DELETE`.
    assignments: Option<Vec<Assignment>>,
    returning: Vec<Expr>,
}

enum Source {
    Table(Arc<AccessPath>),
    Join(QueryPlan),
}

impl Modify {
    pub(crate) fn new(catalog: &Catalog, target: Target, assignments: Option<Vec<Assignment>>, returning: Vec<Expr>) -> Result<Self> {
        let Target { table, filter, join } = target;

        let rules = catalog.rules(table.oid)?;
        let source = match join {
            Some(query) => Source::Join(QueryPlan::new(catalog, &query)?),
            None => Source::Table(Arc::new(AccessPath::new(rules.clone(), filter.clone(), [table.key_position()]))),
        };
        Ok(Self { rules, source, filter, assignments, returning })
    }

    pub(crate) fn command(&self) -> &'static str {
        if self.assignments.is_some() { "UPDATE" } else { "DELETE" }
    }

    pub(crate) fn is_short(&self) -> bool {
        let values = self.assignments.iter().flatten().flat_map(|assignment| &assignment.value);
        matches!(self.source, Source::Table(_))
            && are_short(values.chain(&self.filter).chain(&self.returning).chain(self.rules.expressions()))
    }

    /// The operators for `EXPLAIN`, and the query below them.
    pub(crate) fn describe(&self) -> (Vec<String>, Option<&QueryPlan>) {
        let title = format!("{} on {}", if self.assignments.is_some() { "Update" } else { "Delete" }, self.rules.table.name);
        match &self.source {
            Source::Table(path) => (vec![title, path.describe()], None),
            Source::Join(query) => (vec![title], Some(query)),
        }
    }

    /// Returns the number of affected rows and the result of `RETURNING`.
    pub(crate) async fn run(&self, context: &Context) -> Result<(u64, Vec<Row>)> {
        let (mut writer, mut returning) = (Writer::new(context, self.rules.clone()), Returning::new(context, &self.returning));
        if let Source::Table(path) = &self.source
            && let Some(rows) = path.lock_directly(context, (self.lock_mode(), LockWait::Block)).await?
        {
            self.change(context, rows, &mut writer, &mut returning).await?;
        } else {
            Box::pin(self.search_and_change(context, &mut writer, &mut returning)).await?;
        }
        writer.finish().await?;
        Ok((returning.count, returning.rows))
    }

    async fn search_and_change(&self, context: &Context, writer: &mut Writer, returning: &mut Returning<'_>) -> Result<()> {
        let table = &self.rules.table;
        let lock = |rows| lock_and_recheck(context, table, self.filter.as_ref(), rows, (self.lock_mode(), LockWait::Block));
        match &self.source {
            Source::Table(path) => {
                let mut cursor = Cursor::new(path.clone(), View::Statement, None);
                while let Some(rows) = cursor.next(context).await? {
                    self.change(context, lock(rows).await?, writer, returning).await?;
                }
            }
            Source::Join(query) => {
                let (mut joined, mut seen) = (query.run(context).await?, HashSet::new());
                while let Some(mut rows) = joined.next_batch().await? {
                    rows.retain(|row| seen.insert(row[table.key_position()].clone()));
                    self.change(context, lock(rows).await?, writer, returning).await?;
                }
            }
        }
        Ok(())
    }

    fn lock_mode(&self) -> LockMode {
        if self.assignments.is_some() { LockMode::NoKeyUpdate } else { LockMode::Update }
    }

    async fn change(&self, context: &Context, rows: Vec<Row>, writer: &mut Writer, returning: &mut Returning<'_>) -> Result<()> {
        let (mut changes, mut budget) = (Vec::with_capacity(rows.len()), context.budget());
        for old in rows {
            let new = match &self.assignments {
                Some(assignments) => Some(assign(context, &self.rules, assignments, &old).await?),
                None => None,
            };
            let change = writer.replacement(old, new)?;
            if let Some(version) = change.new.as_ref().or(change.old.as_ref()) {
                budget.charge(&version.row)?;
                returning.add(context, &version.row).await?;
            }
            changes.push(change);
        }
        writer.write_batch(&changes).await
    }
}
