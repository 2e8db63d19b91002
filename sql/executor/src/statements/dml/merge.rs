//! `MERGE`: one action for each row of the source joined to the target.

use std::sync::Arc;

use sql_planner::effects::{self, MergeAction, RowCheck, Subject};
use sql_planner::objects::Event;
use sql_planner::{Assignment, Query};
use sql_storage::{KeySet, LockMode, LockWait};
use sql_types::{Datum, Error, Result};

use super::insert::complete_rows;
use super::{Returning, Target, assign, assigned_columns};
use crate::catalog::Catalog;
use crate::catalog::rules::Rules;
use crate::evaluation::Context;
use crate::evaluation::large_values::ColumnUse;
use crate::evaluation::locks::rows::{LockRequest, lock_and_recheck};
use crate::evaluation::query::QueryPlan;
use crate::foundation::{Row, layout};
use crate::statements::plan::Input;

pub(crate) struct Merge {
    rules: Arc<Rules>,
    source: QueryPlan,
    merge: effects::Merge,
    checks: Arc<[RowCheck]>,
}

impl Merge {
    pub(crate) fn new(
        catalog: &Catalog,
        query: &Query,
        merge: effects::Merge,
        checks: Vec<RowCheck>,
    ) -> Result<Self> {
        Ok(Self {
            rules: catalog.rules(merge.table.oid)?,
            source: QueryPlan::new(catalog, query)?,
            merge,
            checks: checks.into(),
        })
    }

    /// For `EXPLAIN`: the table, and the query that supplies the rows.
    pub(crate) fn describe(&self) -> (&str, Input<'_>) {
        (&self.rules.table.name, Input::Query(&self.source))
    }

    /// Returns the number of affected rows.
    pub(crate) async fn run(&self, context: &Context) -> Result<u64> {
        let changes = || self.merge.actions.iter().flat_map(|action| &action.change);
        let events = [Event::Insert, Event::Update, Event::Delete]
            .into_iter()
            .filter(|event| changes().any(|(own, _)| own == event));
        let assigned = changes()
            .filter(|(event, _)| *event == Event::Update)
            .flat_map(|(_, assignments)| assigned_columns(assignments));
        let mut target = Target::new(
            context,
            self.rules.clone(),
            self.checks.clone(),
            &Vec::from_iter(events),
            assigned.collect(),
        )?;
        let mut joined = self.source.run(context).await?;
        let mut returning = Returning::new(context, &[]);
        let mut changed = KeySet::new(context.memory());
        while let Some(rows) = joined.next_batch().await? {
            for mut row in rows {
                if !self
                    .change_match(&mut target, &mut row, &mut changed, &mut returning)
                    .await?
                    && let Some((_, assignments)) = self.choose(context, &row, false).await?
                {
                    let given: Vec<_> = assignments
                        .iter()
                        .filter_map(|assignment| {
                            Some((assignment.column, assignment.value.clone()?))
                        })
                        .collect();
                    let (columns, exprs): (Vec<_>, Vec<_>) = given.into_iter().unzip();
                    let rows = complete_rows(
                        context,
                        &self.rules,
                        &columns,
                        vec![context.values(&exprs, &row).await?],
                    )
                    .await?;
                    target.insert(rows, None, &mut returning).await?;
                }
            }
        }
        target.finish().await.map(|()| returning.count)
    }

    /// Returns false if the source row has no match, or has lost it to another transaction.
    async fn change_match(
        &self,
        target: &mut Target,
        row: &mut Row,
        changed: &mut KeySet,
        returning: &mut Returning<'_>,
    ) -> Result<bool> {
        let context = &*target.context.clone();
        let table = &self.rules.table;
        if row[table.key_position()].is_null() {
            return Ok(false);
        }
        let Some((event, _)) = self.choose(context, row, true).await? else {
            return Ok(true);
        };
        if !changed.insert(layout::row_key(table, row)?)? || target.is_changed_by_other_part(row)? {
            return Err(affected_twice());
        }
        target.require_unwritten(row)?;
        let mode = if *event == Event::Delete {
            LockMode::Update
        } else {
            LockMode::NoKeyUpdate
        };
        let Some(old) = lock_and_recheck(
            context,
            table,
            Some(&self.merge.condition),
            vec![row.clone()],
            LockRequest::blocking(mode),
            ColumnUse::ChangeAll,
        )
        .await?
        .pop() else {
            row[..=table.key_position()].fill(Datum::Null);
            return Ok(false);
        };
        if let Some((event, assignments)) = self.choose(context, &old, true).await? {
            let new = if *event == Event::Update {
                Some(assign(context, &self.rules, assignments, &old).await?)
            } else {
                None
            };
            // The action's expressions may have run a `WITH` query.
            if target.is_changed_by_other_part(&old)? {
                return Err(affected_twice());
            }
            target
                .check(
                    if new.is_some() {
                        Subject::ToUpdate
                    } else {
                        Subject::ToDelete
                    },
                    &old,
                )
                .await?;
            if new.is_none() {
                context
                    .transaction()
                    .lock_keys(
                        &[layout::row_key(table, &old)?],
                        LockMode::Update,
                        LockWait::Block,
                    )
                    .await?;
            }
            target.change(vec![(old, new)], returning).await?;
        }
        Ok(true)
    }

    async fn choose(
        &self,
        context: &Context,
        row: &[Datum],
        is_matched: bool,
    ) -> Result<Option<&(Event, Vec<Assignment>)>> {
        for MergeAction {
            is_matched: own,
            condition,
            change,
        } in &self.merge.actions
        {
            if *own == is_matched && context.passes(condition.as_ref(), row).await? {
                return Ok(change.as_ref());
            }
        }
        Ok(None)
    }
}

fn affected_twice() -> Error {
    error!(
        CARDINALITY_VIOLATION,
        "MERGE command cannot affect row a second time"
    )
}
