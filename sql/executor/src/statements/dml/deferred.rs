//! Runs the checks and triggers that a transaction has postponed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::metadata::Oid;
use sql_storage::{KeyRange, LockMode, LockWait, ScanOptions, View};
use sql_types::Result;

use super::exclusion::Exclusion;
use crate::catalog::rules::{BoundIndex, Rules};
use crate::evaluation::Context;
use crate::evaluation::large_values::RowSource;
use crate::evaluation::session_state::deferred::{Due, KeyEvent, Work};
use crate::foundation::spillable::Spillable;
use crate::foundation::{Row, layout};
use crate::statements::routines;

/// A referencing table, its foreign key, and why some of that key's values need checking.
type KeyCheck = (Oid, Oid, KeyEvent);

/// Does the pending work that is no longer deferred, and then what its triggers cause.
pub(crate) async fn verify_deferred(context: &Context) -> Result<()> {
    loop {
        let due = context.session().variables().deferred.take_due(context)?;
        let Some(due) = due else {
            return Ok(());
        };
        for ((child, constraint, event), values) in run_all_but_foreign_keys(context, due).await? {
            if let Some(rules) = current_rules(context, child)?
                && let Some(link) = rules.outgoing.iter().find(|link| link.oid == constraint)
            {
                context.check_interrupt()?;
                link.verify(context, event, values.into_loaded()?).await?;
            }
        }
    }
}

/// Returns the values of foreign keys, which are checked last.
async fn run_all_but_foreign_keys(
    context: &Context,
    mut due: Due,
) -> Result<Vec<(KeyCheck, Spillable<BTreeSet<Row>>)>> {
    let is_large = due.has_spilled();
    let mut key_checks = Vec::new();
    while let Some(batch) = due.next_batch()? {
        // The values of small statements are checked together.
        let mut merged = BTreeMap::<KeyCheck, BTreeSet<Row>>::new();
        for pending in &batch {
            let constraint = pending.constraint;
            match &pending.work {
                Work::ForeignKey(child, event, Spillable::Resident(values)) => merged
                    .entry((*child, constraint, *event))
                    .or_default()
                    .extend(values.iter().cloned()),
                Work::ForeignKey(child, event, values) => {
                    key_checks.push(((*child, constraint, *event), values.clone()));
                }
                Work::Index(index, keys) => {
                    if let Some(rules) = current_rules(context, pending.source)? {
                        verify_written(context, &rules, *index, &keys.load()?).await?;
                    }
                }
                Work::Trigger(call) => {
                    if context.catalog().objects().get(constraint).is_some() {
                        routines::fire(context, call)?;
                    }
                }
            }
        }
        for (check, values) in merged {
            let values = if is_large {
                context.spill(&values)?
            } else {
                Spillable::Resident(values)
            };
            key_checks.push((check, values));
        }
    }
    Ok(key_checks)
}

/// `None` if the table has been dropped since the work was postponed.
fn current_rules(context: &Context, oid: Oid) -> Result<Option<Arc<Rules>>> {
    let catalog = context.catalog();
    catalog.table(oid).map(|_| catalog.rules(oid)).transpose()
}

/// Checks the rows that the transaction has written under these keys, as they are now.
pub(super) async fn verify_written(
    context: &Context,
    rules: &Arc<Rules>,
    index: Oid,
    keys: &[Bytes],
) -> Result<()> {
    let mut rows = Vec::new();
    let mut budget = context.budget();
    let Some(bound) = rules.indexes.iter().find(|own| own.definition.oid == index) else {
        return Ok(());
    };
    let wanted = bound.wanted_columns(&rules.table);
    for key in keys {
        if let Some(value) = context.transaction().own_write(key).flatten() {
            let table = &rules.table;
            let is_wanted = |position: usize| wanted[position] || position == table.key_position();
            let row = context.read_row(table, (key, &value), RowSource::LATEST, &is_wanted);
            let Some(row) = row.await? else { continue };
            budget.charge_row(&row)?;
            rows.push(row);
        }
    }
    verify_rows(context, rules, index, &rows).await
}

/// Checks stored rows, with their keys, against a deferrable key or an exclusion constraint.
pub(crate) async fn verify_rows(
    context: &Context,
    rules: &Arc<Rules>,
    index: Oid,
    rows: &[Row],
) -> Result<()> {
    let Some(position) = rules
        .indexes
        .iter()
        .position(|own| own.definition.oid == index)
    else {
        return Ok(());
    };
    if !rules.indexes[position].is_exclusion() {
        return verify_unique(context, rules, &rules.indexes[position], rows).await;
    }
    let exclusion = Exclusion {
        context,
        rules,
        position,
    };
    let mut probes = Vec::new();
    for row in rows {
        probes.extend(exclusion.probe(row, Some(layout::row_key(&rules.table, row)?))?);
    }
    Box::pin(exclusion.find_conflict(&probes))
        .await?
        .map_or(Ok(()), |conflict| Err(conflict.error))
}

/// The index of a deferrable key has an entry for each row. Locking their common prefix makes
/// concurrent checks of a value run one after another.
async fn verify_unique(
    context: &Context,
    rules: &Rules,
    index: &BoundIndex,
    rows: &[Row],
) -> Result<()> {
    let mut prefixes = BTreeMap::new();
    for row in rows {
        let values = index.values(context, row)?;
        prefixes.extend(
            index
                .can_conflict(&values)
                .then(|| (Bytes::from(index.prefix(&values)), row)),
        );
    }
    context
        .transaction()
        .lock_keys(
            &Vec::from_iter(prefixes.keys().cloned()),
            LockMode::Update,
            LockWait::Block,
        )
        .await?;
    for (prefix, row) in prefixes {
        let mut scan = context.transaction().scan(
            KeyRange::prefix(&prefix),
            ScanOptions {
                view: View::Latest,
                reverse: false,
                first_page: 2,
            },
        );
        let mut count = 0;
        while count < 2
            && let Some(page) = scan.next_page().await?
        {
            count += page.len();
        }
        if count > 1 {
            return Err(index.duplicate_error(context, &rules.table, row));
        }
    }
    Ok(())
}
