//! Decides which triggers fire, and when.

use std::sync::Arc;

use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::{Event, Timing, Trigger};
use sql_types::{Datum, Result};

use crate::catalog::rules::{BoundTrigger, Rules};
use crate::evaluation::Context;
use crate::evaluation::session_state::deferred::{Pending, Work};
use crate::evaluation::statement_state::{AfterEvents, SpilledCalls, Transitions, TriggerCall};
use crate::foundation::spillable::is_batch_full;
use crate::foundation::{Row, lock};
use crate::statements::routines;

/// What a statement does to one row, or to the table as a whole.
#[derive(Clone, Copy)]
pub(crate) struct TriggerEvent<'a> {
    pub(crate) event: Event,
    /// The names of the columns in its `SET` list.
    pub(crate) assigned: &'a [String],
    pub(crate) old: Option<&'a Row>,
    pub(crate) transitions: Option<&'a Transitions>,
}

impl BoundTrigger {
    fn call(
        &self,
        context: &Context,
        table: &Arc<Table>,
        trigger_event: TriggerEvent,
        new: Option<&Row>,
    ) -> Result<Option<TriggerCall>> {
        let Trigger {
            events,
            columns,
            enabled,
            is_per_row,
            ..
        } = &self.definition;
        let TriggerEvent {
            event,
            assigned,
            old,
            transitions,
        } = trigger_event;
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
    pub(in crate::statements) fn fire_before(
        &self,
        rules: &Rules,
        trigger_event: TriggerEvent,
        mut new: Option<&mut Row>,
    ) -> Result<bool> {
        for trigger in rules
            .triggers
            .iter()
            .filter(|trigger| trigger.definition.timing != Timing::After)
        {
            let Some(call) = trigger.call(self, &rules.table, trigger_event, new.as_deref())?
            else {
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

    pub(in crate::statements) fn queue_after(
        &self,
        rules: &Rules,
        trigger_event: TriggerEvent,
        new: Option<&Row>,
    ) -> Result<()> {
        for trigger in rules
            .triggers
            .iter()
            .filter(|trigger| trigger.definition.timing == Timing::After)
        {
            if let Some(call) = trigger.call(self, &rules.table, trigger_event, new)? {
                let after = &mut *lock(&self.after);
                let budget = after.budget.get_or_insert_with(|| self.budget());
                if is_batch_full(budget.bytes(), self.memory()) {
                    after
                        .spilled
                        .push(self.spill_calls(std::mem::take(&mut after.calls))?);
                    budget.clear();
                }
                for row in call.old.iter().chain(&call.new) {
                    budget.charge_row(row)?;
                }
                after.calls.push(call);
            }
        }
        Ok(())
    }

    fn spill_calls(&self, calls: Vec<TriggerCall>) -> Result<SpilledCalls> {
        let mut templates: Vec<TriggerCall> = Vec::new();
        let mut rows = Vec::with_capacity(calls.len());
        for mut call in calls {
            let own_rows = (call.old.take(), call.new.take());
            let position = templates.iter().rposition(|other| other.is_like(&call));
            let position = position.unwrap_or_else(|| {
                templates.push(call);
                templates.len() - 1
            });
            rows.push((position, own_rows));
        }
        Ok(SpilledCalls {
            templates: templates.into_iter().map(Some).collect(),
            calls: self.spill(&rows)?,
        })
    }

    /// Forgets the `AFTER` statement triggers that an earlier part of the statement has queued, so
    /// that they fire after the last.
    pub(super) fn cancel_statement_triggers(&self, table: Oid, event: Event) {
        let is_cancelled = |call: &TriggerCall| {
            !call.is_per_row() && call.table.oid == table && call.event == event
        };
        let after = &mut *lock(&self.after);
        after.calls.retain(|call| !is_cancelled(call));
        for batch in &mut after.spilled {
            for template in &mut batch.templates {
                template.take_if(|call| is_cancelled(call));
            }
        }
    }

    /// Fires or postpones the statement's `AFTER` triggers.
    pub(in crate::statements) fn fire_after(&self) -> Result<()> {
        let AfterEvents {
            spilled,
            calls,
            budget: _reserved,
        } = std::mem::take(&mut *lock(&self.after));
        for batch in spilled {
            for (position, (old, new)) in batch.calls.into_loaded()? {
                if let Some(template) = batch.templates[position].clone() {
                    self.fire_or_postpone(TriggerCall {
                        old,
                        new,
                        ..template
                    })?;
                }
            }
        }
        calls
            .into_iter()
            .try_for_each(|call| self.fire_or_postpone(call))
    }

    fn fire_or_postpone(&self, mut call: TriggerCall) -> Result<()> {
        let deferral = call
            .trigger
            .trigger()
            .and_then(|trigger| trigger.constraint)
            .unwrap_or_default();
        if deferral.deferrable {
            // Only the table's other triggers can name them, and they end with the statement.
            call.transitions = None;
        }
        let pending = Pending {
            constraint: call.trigger.oid,
            deferral,
            source: call.table.oid,
            work: Work::Trigger(call),
        };
        let due = self
            .session()
            .variables()
            .deferred
            .postpone(pending, self)?;
        if let Some(Work::Trigger(call)) = due {
            routines::fire(self, &call)?;
        }
        Ok(())
    }
}
