//! Decides which triggers fire, and when.

use std::sync::{Arc, Mutex};

use sql_planner::binder::{Place, bind_stored_in};
use sql_planner::definition::move_columns;
use sql_planner::objects::{Event, Object, Timing, Trigger};
use sql_planner::schema::{Oid, Table};
use sql_planner::{Budget, Expr};
use sql_types::{Datum, Result};

use super::deferred::{Pending, Work};
use crate::catalog::Catalog;
use crate::catalog::partitions::position_in;
use crate::catalog::rules::{CONDITION, Rules};
use crate::evaluation::Context;
use crate::foundation::lock;
use crate::statements::outcome::Row;
use crate::statements::routines;

pub(crate) struct BoundTrigger {
    object: Arc<Object>,
    definition: Trigger,
    /// Reads the old row and its key, followed by the new row.
    condition: Option<Expr>,
}

/// The old and the new rows of all changes of one kind.
pub(super) type Transitions = Arc<Mutex<[Vec<Datum>; 2]>>;

/// One firing of a trigger.
pub(crate) struct TriggerCall {
    pub(crate) trigger: Arc<Object>,
    pub(crate) table: Arc<Table>,
    pub(crate) event: Event,
    pub(crate) old: Option<Row>,
    pub(crate) new: Option<Row>,
    pub(crate) transitions: Option<Transitions>,
}

#[derive(Default)]
pub(crate) struct AfterEvents {
    calls: Vec<TriggerCall>,
    budget: Option<Budget>,
}

/// What a statement does to one row, or to the table as a whole.
#[derive(Clone, Copy)]
pub(crate) struct Occasion<'a> {
    pub(crate) event: Event,
    /// The names of the columns in its `SET` list.
    pub(crate) assigned: &'a [String],
    pub(crate) old: Option<&'a Row>,
    pub(crate) transitions: Option<&'a Transitions>,
}

fn triggers_of(catalog: &Catalog, table: Oid) -> impl Iterator<Item = (&Arc<Object>, &Trigger)> {
    catalog
        .objects()
        .of_relation(table)
        .filter_map(|object| Some((object, object.trigger()?)))
}

impl BoundTrigger {
    pub(crate) fn compile_all(catalog: &Catalog, table: &Table) -> Result<Vec<Self>> {
        let mut all = Vec::new();
        for owner in catalog
            .objects()
            .ancestors(table.oid)
            .filter_map(|oid| catalog.table(oid))
        {
            for (object, trigger) in triggers_of(catalog, owner.oid)
                .filter(|(_, trigger)| trigger.is_per_row || owner.oid == table.oid)
            {
                let moved = |position| position_in(table, owner, position);
                let condition = trigger.condition.as_ref().map(|text| {
                    bind_stored_in(
                        &move_columns(text, moved),
                        table,
                        CONDITION,
                        Place::Trigger,
                        catalog,
                    )
                });
                let definition = Trigger {
                    columns: trigger.columns.iter().copied().map(moved).collect(),
                    ..trigger.clone()
                };
                all.push(Self {
                    object: object.clone(),
                    definition,
                    condition: condition.transpose()?,
                });
            }
        }
        all.sort_by(|a, b| a.object.name.cmp(&b.object.name));
        Ok(all)
    }

    pub(crate) fn any_before_row(catalog: &Catalog, table: Oid) -> bool {
        let mut tables = catalog
            .objects()
            .ancestors(table)
            .chain(catalog.family(table));
        tables.any(|oid| {
            triggers_of(catalog, oid)
                .any(|(_, trigger)| trigger.is_per_row && trigger.timing != Timing::After)
        })
    }

    pub(super) fn needs_transitions(&self) -> bool {
        self.definition
            .transition_tables
            .iter()
            .any(Option::is_some)
    }

    fn call(
        &self,
        context: &Context,
        table: &Arc<Table>,
        occasion: Occasion,
        new: Option<&Row>,
    ) -> Result<Option<TriggerCall>> {
        let (
            Trigger {
                events,
                columns,
                enabled,
                is_per_row,
                ..
            },
            Occasion {
                event,
                assigned,
                old,
                transitions,
            },
        ) = (&self.definition, occasion);
        let is_enabled = *enabled == 'A'
            || *enabled
                == if context.settings.is_replica {
                    'R'
                } else {
                    'O'
                };
        let is_assigned = event != Event::Update
            || columns.is_empty()
            || columns
                .iter()
                .any(|position| assigned.contains(&table.columns[*position].name));
        if !(is_enabled
            && is_assigned
            && events.contains(&event)
            && *is_per_row == old.or(new).is_some())
        {
            return Ok(None);
        }
        if let Some(condition) = &self.condition {
            let padded = |row: Option<&Row>| {
                row.into_iter()
                    .flatten()
                    .cloned()
                    .chain(std::iter::repeat(Datum::Null))
                    .take(table.key_position() + 1)
                    .collect::<Vec<_>>()
            };
            if !condition.is_true(&[padded(old), padded(new)].concat(), &context.eval())? {
                return Ok(None);
            }
        }
        Ok(Some(TriggerCall {
            trigger: self.object.clone(),
            table: table.clone(),
            event,
            old: old.cloned(),
            new: new.cloned(),
            transitions: transitions.cloned(),
        }))
    }
}

impl Context {
    /// Fires the `BEFORE` and `INSTEAD OF` triggers, which may change `new`. Returns false if the
    /// row is to be skipped.
    pub(crate) fn fire_before(
        &self,
        rules: &Rules,
        occasion: Occasion,
        mut new: Option<&mut Row>,
    ) -> Result<bool> {
        for trigger in rules
            .triggers
            .iter()
            .filter(|trigger| trigger.definition.timing != Timing::After)
        {
            let Some(call) = trigger.call(self, &rules.table, occasion, new.as_deref())? else {
                continue;
            };
            match (routines::fire(self, &call)?, &mut new) {
                (Datum::Null, _) if trigger.definition.is_per_row => return Ok(false),
                (result, Some(new)) => rules
                    .table
                    .visible_columns()
                    .zip(result.fields())
                    .for_each(|((position, _), field)| new[position] = field.value.clone()),
                _ => {}
            }
        }
        Ok(true)
    }

    pub(crate) fn queue_after(
        &self,
        rules: &Rules,
        occasion: Occasion,
        new: Option<&Row>,
    ) -> Result<()> {
        for trigger in rules
            .triggers
            .iter()
            .filter(|trigger| trigger.definition.timing == Timing::After)
        {
            if let Some(call) = trigger.call(self, &rules.table, occasion, new)? {
                let after = &mut *lock(&self.after);
                call.old.iter().chain(&call.new).try_for_each(|row| {
                    after
                        .budget
                        .get_or_insert_with(|| self.budget())
                        .charge(row)
                })?;
                after.calls.push(call);
            }
        }
        Ok(())
    }

    /// Forgets the `AFTER` statement triggers that an earlier part of the statement has queued, so
    /// that they fire after the last.
    pub(super) fn cancel_statement_triggers(&self, table: Oid, event: Event) {
        let is_per_row = |call: &TriggerCall| call.old.is_some() || call.new.is_some();
        lock(&self.after)
            .calls
            .retain(|call| is_per_row(call) || call.table.oid != table || call.event != event);
    }

    /// Fires or postpones the statement's `AFTER` triggers.
    pub(crate) fn fire_after(&self) -> Result<()> {
        let AfterEvents {
            calls,
            budget: _reserved,
        } = std::mem::take(&mut *lock(&self.after));
        for call in calls {
            let deferral = call
                .trigger
                .trigger()
                .and_then(|trigger| trigger.constraint)
                .unwrap_or_default();
            let pending = Pending {
                constraint: call.trigger.oid,
                deferral,
                source: call.table.oid,
                work: Work::Trigger(call),
            };
            let due = self.session().variables().deferred.postpone(pending);
            if let Some(Work::Trigger(call)) = due {
                routines::fire(self, &call)?;
            }
        }
        Ok(())
    }
}
