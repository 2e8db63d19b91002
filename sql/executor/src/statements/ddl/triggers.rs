//! Creating and enabling triggers.

use std::collections::BTreeSet;

use sql_planner::binder::{Place, define_scalar};
use sql_planner::metadata::{Privilege, Table};
use sql_planner::objects::{Callee, Deferral, Definition, Event, Object, Timing, Trigger};
use sql_syntax::ast;
use sql_types::{Result, Type};

use super::{Editor, column_positions};
use crate::catalog::rules::CONDITION;
use crate::syntax::{Name, ObjectKind};

/// The bits of `pg_trigger.tgtype`.
const BEFORE: i32 = 1 << 1;
const FIRST_EVENT: i32 = 1 << 2;
const INSTEAD: i32 = 1 << 6;

impl Editor {
    pub(super) async fn create_trigger(&mut self, create: &ast::CreateTrigStmt) -> Result<()> {
        let table = self
            .context
            .require_relation(&Name::from(&create.relation))?;
        self.context
            .require_privilege(&table, &[Privilege::Trigger])?;
        self.require_no_pending_checks(&table)?;
        let events = [Event::Insert, Event::Delete, Event::Update, Event::Truncate]
            .into_iter()
            .filter(|event| create.events & FIRST_EVENT << *event as u8 != 0);
        let transition = |is_new| {
            create
                .transition_rels
                .iter()
                .find(|own| own.is_new == is_new)
                .map(|own| own.name.clone())
        };
        let mut trigger = Trigger {
            timing: match create.timing {
                BEFORE => Timing::Before,
                INSTEAD => Timing::InsteadOf,
                _ => Timing::After,
            },
            events: events.collect::<BTreeSet<_>>(),
            is_per_row: create.row,
            columns: column_positions(&table, &create.columns)?,
            condition: None,
            function: self.trigger_function(&create.funcname)?,
            arguments: create.args.to_vec(),
            transition_tables: [transition(false), transition(true)],
            constraint: create.isconstraint.then_some(Deferral {
                deferrable: create.deferrable,
                initially_deferred: create.initdeferred,
            }),
            enabled: 'O',
        };
        if let Some(condition) = create.when_clause.given() {
            let (text, bound) =
                define_scalar(condition, &table, CONDITION, Place::Trigger, &*self.context)?;
            for position in bound.columns() {
                let (row, lacking) = if position <= table.key_position() {
                    ("OLD", Event::Insert)
                } else {
                    ("NEW", Event::Delete)
                };
                ensure!(
                    create.row && !trigger.events.contains(&lacking),
                    INVALID_OBJECT_DEFINITION,
                    "the WHEN condition of this trigger cannot reference {row} values"
                );
            }
            trigger.condition = Some(text);
        }
        check(
            &table,
            &trigger,
            create.transition_rels.iter().all(|own| own.is_table),
        )?;
        let definition = Definition::Trigger(trigger);
        let name = &create.trigname;
        let known = self
            .catalog()
            .objects()
            .of_relation(table.oid)
            .find(|object| create.replace && object.trigger().is_some() && object.name == *name)
            .cloned();
        match known {
            Some(known) => {
                self.save_object(Object {
                    definition,
                    ..Object::clone(&known)
                })
                .await
            }
            None => {
                self.save_under_new_name(
                    self.new_object("", name, Some(table.oid), definition)
                        .await?,
                )
                .await
            }
        }
    }

    fn trigger_function(&self, names: &ast::Names) -> Result<Callee> {
        let name = names.name();
        match self
            .routines_named(names)?
            .into_iter()
            .find(|(_, routine)| routine.signature().is_empty())
        {
            Some((object, routine)) => {
                ensure!(
                    routine.result == Type::Trigger,
                    INVALID_OBJECT_DEFINITION,
                    "function {name} must return type trigger"
                );
                let may_call = self.context.holds(
                    self.context.user(),
                    object.oid,
                    &object.owner,
                    &object.grants,
                    Privilege::Execute,
                );
                ensure!(
                    may_call,
                    INSUFFICIENT_PRIVILEGE,
                    "permission denied for function {name}"
                );
                Ok(Callee::Routine(object.oid))
            }
            None if matches!(
                name,
                "suppress_redundant_updates_trigger"
                    | "tsvector_update_trigger"
                    | "tsvector_update_trigger_column"
            ) =>
            {
                Ok(Callee::Builtin(name.to_owned()))
            }
            None => bail!(
                UNDEFINED_FUNCTION,
                "function {}() does not exist",
                names.join(".")
            ),
        }
    }

    /// Sets the state of one trigger, or of all. `with_keys` includes the checks of foreign keys.
    pub(super) async fn enable_triggers(
        &mut self,
        table: &Table,
        name: Option<&str>,
        with_keys: bool,
        state: char,
    ) -> Result<()> {
        let catalog = self.catalog();
        let selected: Vec<_> = catalog
            .objects()
            .of_relation(table.oid)
            .filter(|object| {
                object.trigger().is_some() && name.is_none_or(|name| name == object.name)
            })
            .collect();
        if let (Some(name), []) = (name, &selected[..]) {
            bail!(
                UNDEFINED_OBJECT,
                "trigger \"{name}\" for table \"{}\" does not exist",
                table.name
            );
        }
        for mut object in selected.into_iter().map(|object| Object::clone(object)) {
            if let Definition::Trigger(trigger) = &mut object.definition {
                trigger.enabled = state;
            }
            self.save_object(object).await?;
        }
        if with_keys
            && (state != 'D'
                || table.foreign_keys().next().is_some()
                || !catalog.references_into(table.oid).is_empty())
        {
            ensure!(
                state != 'D' || self.context.is_superuser(),
                INSUFFICIENT_PRIVILEGE,
                "permission denied: only a superuser can disable the checks of foreign keys"
            );
            for member in catalog.family(table.oid) {
                self.update_options(member, |options| options.skips_foreign_keys = state == 'D')
                    .await?;
            }
        }
        Ok(())
    }
}

fn check(table: &Table, trigger: &Trigger, names_tables: bool) -> Result<()> {
    let kind = ObjectKind::of(table);
    let is_instead = trigger.timing == Timing::InsteadOf;
    let has = |event| trigger.events.contains(&event);
    let fits = match kind {
        ObjectKind::Table => !is_instead,
        ObjectKind::View => {
            (is_instead || !trigger.is_per_row)
                && !has(Event::Truncate)
                && trigger.transition_tables == [None, None]
        }
        _ => false,
    };
    ensure!(
        fits,
        WRONG_OBJECT_TYPE,
        "{kind} \"{}\" cannot have this kind of trigger",
        table.name
    );
    ensure!(
        !(trigger.is_per_row && has(Event::Truncate)),
        FEATURE_NOT_SUPPORTED,
        "TRUNCATE FOR EACH ROW triggers are not supported"
    );
    let is_plain = trigger.is_per_row && trigger.condition.is_none() && trigger.columns.is_empty();
    ensure!(
        !is_instead || is_plain,
        FEATURE_NOT_SUPPORTED,
        "INSTEAD OF triggers must be FOR EACH ROW, without a WHEN condition or a column list"
    );
    if let [old, new] = &trigger.transition_tables
        && (old.is_some() || new.is_some())
    {
        let is_single = names_tables
            && trigger.events.len() == 1
            && trigger.columns.is_empty()
            && !has(Event::Truncate);
        ensure!(
            is_single,
            FEATURE_NOT_SUPPORTED,
            "transition tables need a trigger for one event that changes rows, without a column \
             list"
        );
        let exist = trigger.timing == Timing::After
            && old != new
            && !(old.is_some() && has(Event::Insert))
            && !(new.is_some() && has(Event::Delete));
        ensure!(
            exist,
            INVALID_OBJECT_DEFINITION,
            "these transition tables do not exist for this timing and event"
        );
    }
    Ok(())
}
