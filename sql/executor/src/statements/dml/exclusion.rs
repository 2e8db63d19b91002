//! Exclusion constraints.
//!
//! A check searches the newest committed data and the transaction's own writes. Other transactions'
//! writes are invisible, so it first takes locks that conflict with those of every conflicting row:
//! one on the values that are compared with `=`, and below it the [cells](lock_cells) of the first
//! range or network that is compared with `&&`. They are taken in key order and held until commit.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::{Comparison, Expr, ExprKind};
use sql_storage::{LockMode, LockWait, View};
use sql_types::index::{OperatorClass, lock_cells};
use sql_types::{Datum, Error, Result, Type};

use crate::catalog::rules::{BoundIndex, Rules};
use crate::evaluation::Context;
use crate::evaluation::large_values::RowSource;
use crate::evaluation::query::access::AccessPath;
use crate::evaluation::query::scan::Cursor;
use crate::foundation::{Row, layout};

/// A check of more rows locks no cells, but all rows with the same values of the equal parts.
const CELL_LOCKED_ROWS_MAX: usize = 64;
const PARALLEL_SEARCHES: usize = 16;

/// A row that is to be checked.
pub(super) struct Probe {
    /// `None` if it has not been written.
    key: Option<Bytes>,
    values: Vec<Datum>,
}

pub(super) struct Conflict {
    pub(super) error: Error,
    /// Whether the other row is newer than the snapshot.
    pub(super) changed: bool,
}

/// One exclusion constraint.
#[derive(Clone, Copy)]
pub(super) struct Exclusion<'a> {
    pub(super) context: &'a Context,
    pub(super) rules: &'a Arc<Rules>,
    /// That of its index.
    pub(super) position: usize,
}

impl<'a> Exclusion<'a> {
    fn index(self) -> &'a BoundIndex {
        &self.rules.indexes[self.position]
    }

    /// `None` if the row conflicts with nothing.
    pub(super) fn probe(self, row: &[Datum], key: Option<Bytes>) -> Result<Option<Probe>> {
        let values = self.index().values_if_included(self.context, row)?;
        Ok(values
            .filter(|values| !values.iter().any(Datum::is_null))
            .map(|values| Probe { key, values }))
    }

    /// Keeps its locks only if there is no conflict.
    pub(super) async fn find_conflict(self, probes: &[Probe]) -> Result<Option<Conflict>> {
        let transaction = self.context.transaction();
        let table = &self.rules.table;
        // The table's lock must not be among those that are released.
        transaction.finish_statement().await?;
        loop {
            let mark = transaction.lock_mark();
            transaction.lock_each(self.locks(probes)?).await?;
            let Some((probe, key)) = self.search_all(probes).await? else {
                return Ok(None);
            };
            // The other row may be about to change, and its writer may need the same locks.
            transaction.release_locks(mark).await?;
            let locked = transaction
                .lock_keys(std::slice::from_ref(&key), LockMode::Share, LockWait::Block)
                .await?
                .remove(0);
            transaction.release_locks(mark).await?;
            let Some(value) = locked.value else { continue };
            let wanted = self.rules.indexes[self.position].wanted_columns(table);
            let is_wanted = |position: usize| wanted[position] || position == table.key_position();
            let other = self
                .context
                .read_row(table, (&key, &value), RowSource::LATEST, &is_wanted);
            let Some(other) = other.await? else {
                continue;
            };
            if self
                .condition(probe)?
                .is_true(&other, &self.context.eval())?
            {
                return Ok(Some(Conflict {
                    error: self.error(probe, &other)?,
                    changed: locked.changed,
                }));
            }
        }
    }

    fn locks(self, probes: &[Probe]) -> Result<BTreeMap<Bytes, LockMode>> {
        let index = self.index();
        let mut locks = BTreeMap::new();
        let mut budget = self.context.budget();
        let parts = |operator: &'static str| {
            (0..index.keys.len()).filter(move |part| index.options.exclusion[*part] == operator)
        };
        let divided = parts("&&").find(|part| {
            index.classes[*part] == OperatorClass::Interval && probes.len() <= CELL_LOCKED_ROWS_MAX
        });
        for Probe { values, .. } in probes {
            let prefix = index.lock_prefix(parts("=").map(|part| &values[part]));
            // A long transaction could not afford exact cells for each of its rows.
            let cells = divided.map(|part| {
                lock_cells(
                    &values[part],
                    index.keys[part].ty.base(),
                    !self.context.transaction().is_large(),
                )
            });
            for (cell, is_exclusive) in cells
                .transpose()?
                .into_iter()
                .flatten()
                .chain([(Vec::new(), divided.is_none())])
            {
                let held = locks
                    .entry([&prefix[..], &cell].concat().into())
                    .or_insert(LockMode::KeyShare);
                *held = if is_exclusive {
                    LockMode::Update
                } else {
                    *held
                };
            }
            budget.charge_bytes(locks.len() * 4 * size_of::<Bytes>() - budget.bytes())?;
        }
        Ok(locks)
    }

    /// The first row that conflicts with another, and the key of that one.
    async fn search_all(self, probes: &[Probe]) -> Result<Option<(&Probe, Bytes)>> {
        for batch in probes.chunks(PARALLEL_SEARCHES) {
            let found = futures::future::try_join_all(
                batch
                    .iter()
                    .map(|probe| self.search(probe))
                    .collect::<Vec<_>>(),
            )
            .await?;
            if let Some(conflict) = batch
                .iter()
                .zip(found)
                .find_map(|(probe, key)| Some((probe, key?)))
            {
                return Ok(Some(conflict));
            }
        }
        Ok(None)
    }

    /// In any other index, a row could move past the search without needing its locks.
    async fn search(self, probe: &Probe) -> Result<Option<Bytes>> {
        let path = AccessPath::through(self.rules.clone(), self.position, self.condition(probe)?);
        let mut cursor = Cursor::new(Arc::new(path), View::Latest, Some(PARALLEL_SEARCHES));
        while let Some(rows) = cursor.next(self.context).await? {
            for row in rows {
                let key = Some(layout::row_key(&self.rules.table, &row)?);
                if key != probe.key {
                    return Ok(key);
                }
            }
        }
        Ok(None)
    }

    /// What the conflicting rows meet.
    fn condition(self, probe: &Probe) -> Result<Expr> {
        let index = self.index();
        let tests = index
            .keys
            .iter()
            .zip(&index.options.exclusion)
            .zip(&probe.values)
            .map(|((key, operator), value)| {
                let kind = match operator.as_str() {
                    "=" => ExprKind::Compare(Comparison::Eq),
                    "<>" => ExprKind::Compare(Comparison::NotEq),
                    symbol => ExprKind::Call(sql_types::resolve_operator(symbol, &[key.ty; 2])?),
                };
                Ok(Expr::new(
                    kind,
                    vec![key.clone(), Expr::literal(value.clone(), key.ty)],
                    Type::Bool,
                ))
            });
        index
            .predicate
            .clone()
            .map(Ok)
            .into_iter()
            .chain(tests)
            .collect::<Result<_>>()
            .map(Expr::and)
    }

    fn error(self, probe: &Probe, other: &Row) -> Result<Error> {
        let context = self.context;
        let table = &self.rules.table;
        let index = self.index();
        let [own, other] = [&probe.values, &index.values(context, other)?]
            .map(|values| index.describe_key(context, table, values));
        let name = &index.definition.name;
        let error = error!(
            EXCLUSION_VIOLATION,
            "conflicting key value violates exclusion constraint \"{name}\""
        )
        .with_constraint(name);
        Ok(context.violation(
            error,
            table,
            format!("Key {own} conflicts with existing key {other}."),
        ))
    }
}
