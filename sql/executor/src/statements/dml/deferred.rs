//! The checks and triggers that a transaction has postponed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use sql_planner::objects::Deferral;
use sql_planner::schema::Oid;
use sql_storage::{KeyRange, LockMode, LockWait, ScanOptions, View};
use sql_types::Result;

use super::exclusion::Exclusion;
use super::foreign_keys::Event;
use super::triggers::TriggerCall;
use crate::catalog::rules::{BoundIndex, Rules};
use crate::evaluation::Context;
use crate::foundation::layout;
use crate::statements::outcome::Row;

pub(super) struct Pending {
    /// The constraint or constraint trigger.
    pub(super) constraint: Oid,
    pub(super) deferral: Deferral,
    /// The table whose change caused it.
    pub(super) source: Oid,
    pub(super) work: Work,
}

pub(super) enum Work {
    /// The referencing table, and key values of its foreign key.
    ForeignKey(Oid, Event, BTreeSet<Row>),
    /// An index, and the keys of rows that may violate its unique or exclusion constraint.
    Index(Oid, Vec<Bytes>),
    Trigger(TriggerCall),
}

/// The effect of `SET CONSTRAINTS`.
#[derive(Clone, Default)]
struct Timing {
    all: Option<bool>,
    named: BTreeMap<Oid, bool>,
}

/// The list only grows, so a savepoint is a position in it.
#[derive(Default)]
pub(crate) struct DeferredChecks {
    checks: Vec<Arc<Pending>>,
    first_pending: usize,
    timing: Timing,
}

/// The state of [`DeferredChecks`] at a savepoint.
#[derive(Clone)]
pub(crate) struct DeferredMark {
    pending: std::ops::Range<usize>,
    timing: Timing,
}

impl DeferredChecks {
    pub(crate) fn mark(&self) -> DeferredMark {
        DeferredMark {
            pending: self.first_pending..self.checks.len(),
            timing: self.timing.clone(),
        }
    }

    pub(crate) fn restore(&mut self, mark: DeferredMark) {
        self.checks.truncate(mark.pending.end);
        (self.first_pending, self.timing) = (mark.pending.start, mark.timing);
    }

    /// Sets the timing of some constraints, or of all.
    pub(crate) fn set_timing(&mut self, constraints: Option<Vec<Oid>>, deferred: bool) {
        match constraints {
            Some(constraints) => self
                .timing
                .named
                .extend(constraints.into_iter().map(|oid| (oid, deferred))),
            None => {
                self.timing = Timing {
                    all: Some(deferred),
                    named: BTreeMap::new(),
                }
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.first_pending == self.checks.len()
    }

    pub(crate) fn is_pending_for(&self, table: Oid) -> bool {
        self.checks[self.first_pending..]
            .iter()
            .any(|check| check.source == table)
    }

    fn defers(
        &self,
        Pending {
            constraint,
            deferral,
            ..
        }: &Pending,
    ) -> bool {
        deferral.deferrable
            && self
                .timing
                .named
                .get(constraint)
                .copied()
                .or(self.timing.all)
                .unwrap_or(deferral.initially_deferred)
    }

    /// Returns the work if it is due now.
    pub(super) fn postpone(&mut self, pending: Pending) -> Option<Work> {
        if !self.defers(&pending) {
            return Some(pending.work);
        }
        self.checks.push(Arc::new(pending));
        None
    }

    fn take_due(&mut self) -> Vec<Arc<Pending>> {
        let (later, due): (Vec<_>, _) = self.checks[self.first_pending..]
            .iter()
            .cloned()
            .partition(|pending| self.defers(pending));
        self.first_pending = self.checks.len();
        self.checks.extend(later);
        due
    }
}

/// Does the pending work that is no longer deferred, and then what its triggers cause.
pub(crate) async fn verify_deferred(context: &Context) -> Result<()> {
    loop {
        let (due, mut keys) = (
            context.session().variables().deferred.take_due(),
            BTreeMap::new(),
        );
        if due.is_empty() {
            return Ok(());
        }
        // A table or constraint may have been dropped since.
        let rules = |oid| {
            context
                .catalog()
                .table(oid)
                .map(|_| context.catalog().rules(oid))
                .transpose()
        };
        for pending in &due {
            match &pending.work {
                Work::ForeignKey(child, event, values) => keys
                    .entry((*child, pending.constraint, *event))
                    .or_insert_with(BTreeSet::new)
                    .extend(values.iter().cloned()),
                Work::Index(index, keys) if let Some(rules) = rules(pending.source)? => {
                    verify_written(context, &rules, *index, keys).await?
                }
                Work::Trigger(call)
                    if context
                        .catalog()
                        .objects()
                        .get(pending.constraint)
                        .is_some() =>
                {
                    _ = crate::statements::routines::fire(context, call)?
                }
                _ => {}
            }
        }
        for ((child, constraint, event), values) in keys {
            if let Some(link) = rules(child)?.and_then(|rules| {
                rules
                    .outgoing
                    .iter()
                    .find(|link| link.oid == constraint)
                    .cloned()
            }) {
                link.verify(context, event, values).await?;
            }
        }
    }
}

/// Checks the rows that the transaction has written under these keys, as they are now.
pub(super) async fn verify_written(
    context: &Context,
    rules: &Arc<Rules>,
    index: Oid,
    keys: &[Bytes],
) -> Result<()> {
    let (mut rows, mut budget) = (Vec::new(), context.budget());
    let Some(bound) = rules.indexes.iter().find(|own| own.definition.oid == index) else {
        return Ok(());
    };
    let wanted = bound.wanted_columns(&rules.table);
    for key in keys {
        if let Some(value) = context.transaction().own_write(key).flatten() {
            let row = layout::decode_row(&rules.table, key, &value, |position| {
                wanted[position] || position == rules.table.key_position()
            })?;
            budget.charge(&row)?;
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
    let (exclusion, mut probes) = (
        Exclusion {
            context,
            rules,
            position,
        },
        Vec::new(),
    );
    for row in rows {
        probes.extend(exclusion.probe(row, Some(layout::row_key(&rules.table, row)?))?);
    }
    Box::pin(exclusion.find_conflict(&probes))
        .await?
        .map_or(Ok(()), |conflict| Err(conflict.error))
}

/// The index of a deferrable key has an entry for each row. Locking their common prefix makes
/// concurrent checks of a value take turns.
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
        let (mut scan, mut count) = (
            context.transaction().scan(
                KeyRange::prefix(&prefix),
                ScanOptions {
                    view: View::Latest,
                    reverse: false,
                    first_page: 2,
                },
            ),
            0,
        );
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
