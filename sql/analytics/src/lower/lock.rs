//! Row locks. If a locked row has changed, the result row is derived again from its newest version.

use datafusion::common::Result;
use sql_executor::{Context, Fate, Row};
use sql_planner::locking::{Recheck, TableLock, recheck};
use sql_planner::{ColumnId, Expr, Plan, RowLock, TableScan};

use super::rows::Action;
use super::{Execution, Needed, including};
use crate::step::Operator;

pub(super) struct RowLocker {
    locks: Vec<TableLock>,
    steps: Vec<Recheck>,
    /// The columns of a row, in ascending order.
    layout: Vec<ColumnId>,
}

fn key_column(lock: &TableLock) -> ColumnId {
    lock.scan.first + lock.scan.table.key_position()
}

impl RowLocker {
    fn store(&self, row: &mut Row, id: ColumnId, value: sql_types::Datum) {
        if let Ok(position) = self.layout.binary_search(&id) {
            row[position] = value;
        }
    }

    /// Returns whether the row stays in the result.
    pub(super) async fn lock(&self, row: &mut Row, context: &Context) -> sql_types::Result<bool> {
        let mut has_changed = false;
        for lock in &self.locks {
            match context.lock_row(&row[self.layout.partition_point(|id| *id < key_column(lock))], lock).await? {
                Fate::Absent => return Ok(false),
                Fate::Unchanged => {}
                Fate::Changed(values) => {
                    (lock.scan.first..).zip(values).for_each(|(id, value)| self.store(row, id, value));
                    has_changed = true;
                }
            }
        }
        for step in self.steps.iter().filter(|_| has_changed) {
            let (Recheck::Require(expr) | Recheck::Assign(_, expr)) = step;
            let value = expr.eval_io(row, &context.eval(), context).await?;
            match step {
                Recheck::Assign(id, _) => self.store(row, *id, value),
                Recheck::Require(_) if value.as_bool() == Some(true) => {}
                Recheck::Require(_) => return Ok(false),
            }
        }
        Ok(true)
    }
}

impl Execution {
    pub(super) fn lock(&self, input: &Plan, locks: &[(TableScan, RowLock)], needed: &Needed) -> Result<Operator> {
        let locks = TableLock::decode(locks);
        let (mut steps, mut read) = (recheck(input, &locks), needed.clone());
        read.extend(locks.iter().map(key_column));
        let mut exprs: Vec<_> = steps.iter_mut().map(|(Recheck::Require(expr) | Recheck::Assign(_, expr))| expr).collect();
        let read = including(&read, exprs.iter().map(|expr| &**expr));
        let columns: Vec<_> = input.columns().into_iter().filter(|(id, _)| read.contains(id)).collect();
        let layout: Vec<_> = columns.iter().map(|(id, _)| *id).collect();
        exprs.iter_mut().for_each(|expr| expr.reposition(&layout));
        let values = columns.iter().map(|(id, ty)| Expr::column(*id, *ty)).collect();
        let action = Action::Lock(RowLocker { locks, steps, layout });
        Ok(self.labelled("LockRows", self.per_row(self.lower(input, &read, None)?, values, action, columns, Some(&Needed::new()))?))
    }
}
