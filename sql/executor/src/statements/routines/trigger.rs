//! Calls the function of a trigger.

use std::sync::Arc;

use sql_planner::objects::{Callee, Timing, Trigger, row_type};
use sql_types::{Datum, Error, Result, Type, resolve_function};

use super::frame::Frame;
use super::run;
use crate::evaluation::Context;
use crate::evaluation::statement_state::TriggerCall;
use crate::foundation::settings::Origin;
use crate::foundation::{Row, layout, lock};

/// Returns the row to go on with, or NULL.
pub(crate) fn fire(context: &Context, call: &TriggerCall) -> Result<Datum> {
    let trigger = call
        .trigger
        .trigger()
        .ok_or_else(|| Error::internal("the object is not a trigger"))?;
    let table = &call.table;
    let ty = row_type(&call.table, context.types());
    let record = |row: Option<&Row>| {
        row.map(|row| {
            ty.compose(
                table
                    .visible_columns()
                    .map(|(position, _)| row[position].clone()),
            )
        })
        .into()
    };
    let oid = match &trigger.function {
        Callee::Routine(oid) => *oid,
        Callee::Builtin(name) if name == "suppress_redundant_updates_trigger" => {
            return Ok(record(changed_row(call, trigger)?));
        }
        Callee::Builtin(name) => {
            let is_per_row = name == "tsvector_update_trigger_column";
            let row = update_search_column(context, call, trigger, is_per_row)?;
            return Ok(record(Some(&row)));
        }
    };
    if context.settings.identity.origin == Origin::Server {
        return Ok(Datum::Null);
    }
    let (object, routine) = context.catalog().require_routine(oid)?;
    let timing = match trigger.timing {
        Timing::Before => "BEFORE",
        Timing::After => "AFTER",
        Timing::InsteadOf => "INSTEAD OF",
    };
    let mut frame = Frame::new(context, &object.name, routine.language);
    let arguments = Datum::Array(
        trigger
            .arguments
            .iter()
            .map(|argument| argument.as_str().into())
            .collect(),
    );
    // A vector starts at 0, as `TG_ARGV` does.
    let arguments = sql_types::cast(
        arguments,
        Type::OidVector,
        Type::Array(&Type::Text),
        context,
    )?;
    for (name, ty, value) in [
        ("new", ty, record(call.new.as_ref())),
        ("old", ty, record(call.old.as_ref())),
        ("tg_name", Type::Name, call.trigger.name.as_str().into()),
        ("tg_when", Type::Text, timing.into()),
        (
            "tg_level",
            Type::Text,
            if trigger.is_per_row {
                "ROW"
            } else {
                "STATEMENT"
            }
            .into(),
        ),
        (
            "tg_op",
            Type::Text,
            format!("{:?}", call.event).to_uppercase().into(),
        ),
        ("tg_relid", Type::Oid, table.oid.into()),
        ("tg_relname", Type::Name, table.name.as_str().into()),
        ("tg_table_name", Type::Name, table.name.as_str().into()),
        ("tg_table_schema", Type::Name, table.schema.as_str().into()),
        (
            "tg_nargs",
            Type::Int4,
            (trigger.arguments.len() as i64).into(),
        ),
        (
            "tg_argv",
            Type::Array(&Type::Text),
            if trigger.arguments.is_empty() {
                Datum::Null
            } else {
                arguments
            },
        ),
    ] {
        frame.declare(name, ty, value);
    }
    for (position, name) in trigger.transition_tables.iter().enumerate() {
        if let Some((name, rows)) = name.as_ref().zip(call.transitions.as_ref()) {
            if let Some(array) = lock(rows)[position].as_array(ty) {
                frame.declare_table(name, ty.array()?, array);
            } else {
                // The binder and the cache of plans recognize this case by the type.
                frame.declare_table(name, ty, Datum::Null);
                frame.trigger_call = Some(Arc::new(call.clone()));
            }
        }
    }
    run(context, object, routine, frame, ty, None)
}

/// The new row of an update, unless it would be stored exactly as the old one is.
fn changed_row<'a>(call: &'a TriggerCall, trigger: &Trigger) -> Result<Option<&'a Row>> {
    let (Some(old), Some(new), Timing::Before) = (&call.old, &call.new, trigger.timing) else {
        bail!(
            TRIGGER_PROTOCOL_VIOLATED,
            "suppress_redundant_updates_trigger must be fired before the update of a row"
        );
    };
    let stored = |row: &Row| layout::encode_row(&call.table, row, &mut Vec::new());
    Ok((stored(old) != stored(new)).then_some(new))
}

/// The built-in `tsvector_update_trigger(target, configuration, source...)`. With `is_per_row`, the
/// second argument names a column that has the configuration.
fn update_search_column(
    context: &Context,
    call: &TriggerCall,
    trigger: &Trigger,
    is_per_row: bool,
) -> Result<Row> {
    let ([target, configuration, sources @ ..], Some(mut row), Timing::Before) =
        (&trigger.arguments[..], call.new.clone(), trigger.timing)
    else {
        bail!(
            TRIGGER_PROTOCOL_VIOLATED,
            "tsvector_update_trigger must be fired before an insert or update of a row, with at \
             least three arguments"
        );
    };
    let position = |name: &String, fits: fn(Type) -> bool| {
        let found = call
            .table
            .column(name)
            .filter(|position| fits(call.table.columns[*position].ty.base()));
        found.ok_or_else(|| {
            error!(
                UNDEFINED_COLUMN,
                "there is no column \"{name}\" of the type that tsvector_update_trigger needs"
            )
        })
    };
    let texts = sources.iter().map(|name| {
        position(name, Type::is_string).map(|position| row[position].as_str().unwrap_or_default())
    });
    let configuration = if is_per_row {
        row[position(configuration, |ty| ty == Type::RegConfig)?].clone()
    } else {
        Datum::from_text(configuration, Type::RegConfig, context)?
    };
    ensure!(
        !configuration.is_null(),
        NULL_VALUE_NOT_ALLOWED,
        "the configuration column must not be null"
    );
    let args = [
        configuration,
        texts.collect::<Result<Vec<_>>>()?.join(" ").into(),
    ];
    row[position(target, |ty| ty == Type::TsVector)?] =
        resolve_function("to_tsvector", &[Type::RegConfig, Type::Text])?.call(&args, context)?;
    Ok(row)
}
