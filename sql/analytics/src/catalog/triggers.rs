//! Catalogs of triggers and row security policies.

use sql_executor::{Context, Row};
use sql_planner::metadata::Table;
use sql_planner::objects::{Callee, Event, Object, Timing};
use sql_types::{Datum, quote_ident};

use super::names::{self, user_oid};
use super::privileges::PUBLIC;
use super::{Declaration, Source, array, definitions, ordinal, routines};

pub(super) const PG_TRIGGER: u32 = 2620;
pub(super) const PG_POLICY: u32 = 3256;

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: PG_TRIGGER,
        name: "pg_trigger",
        columns: "oid oid, tgrelid oid, tgparentid oid=0, tgname name, tgfoid oid, tgtype int2, \
            tgenabled char, tgisinternal bool=f,
                  tgconstrrelid oid=0, tgconstrindid oid=0, tgconstraint oid=0, tgdeferrable bool, \
            tginitdeferred bool, tgnargs int2,
                  tgattr int2vector, tgargs bytea, tgqual text, tgoldtable name, tgnewtable name",
        source: Source::PerObject(trigger_row),
    },
    Declaration {
        oid: PG_POLICY,
        name: "pg_policy",
        columns: "oid oid, polname name, polrelid oid, polcmd char, polpermissive bool, polroles \
            _oid, polqual text, polwithcheck text",
        source: Source::PerObject(|_, object| {
            let policy = object.policy()?;
            let roles = array(
                policy
                    .roles
                    .iter()
                    .map(|role| if role == PUBLIC { 0 } else { user_oid(role) }),
            );
            let [using, with_check] = [&policy.using, &policy.with_check].map(Option::as_deref);
            Some(row![
                object.oid,
                &*object.name,
                object.relation,
                policy.command.to_string(),
                policy.is_permissive,
                roles,
                using,
                with_check
            ])
        }),
    },
    Declaration {
        oid: 12_015,
        name: "pg_policies",
        columns: "schemaname name, tablename name, policyname name, permissive text, roles _name, \
            cmd text, qual text, with_check text",
        source: Source::PerObject(named_policy),
    },
];

pub(super) fn table_of<'a>(context: &'a Context, object: &Object) -> Option<&'a Table> {
    context
        .catalog()
        .table(object.relation?)
        .map(|table| &**table)
}

fn trigger_row(_: &Context, object: &Object) -> Option<Row> {
    let trigger = object.trigger()?;
    let timing = match trigger.timing {
        Timing::After => 0,
        Timing::Before => 2,
        Timing::InsteadOf => 64,
    };
    let kind = i64::from(trigger.is_per_row)
        + timing
        + trigger
            .events
            .iter()
            .map(|event| 4 << *event as u8)
            .sum::<i64>();
    let arguments: Vec<u8> = trigger
        .arguments
        .iter()
        .flat_map(|argument| argument.bytes().chain([0]))
        .collect();
    let deferral = trigger.constraint.unwrap_or_default();
    Some(row![
        object.oid,
        object.relation,
        &*object.name,
        routines::callee_oid(&trigger.function),
        kind,
        trigger.enabled.to_string(),
        deferral.deferrable,
        deferral.initially_deferred,
        trigger.arguments.len() as i64,
        array(trigger.columns.iter().copied().map(ordinal)),
        &arguments[..],
        trigger.condition.as_deref(),
        trigger.transition_tables[0].as_deref(),
        trigger.transition_tables[1].as_deref(),
    ])
}

fn named_policy(context: &Context, object: &Object) -> Option<Row> {
    let policy = object.policy()?;
    let table = table_of(context, object)?;
    let command = match policy.command {
        'r' => "SELECT",
        'a' => "INSERT",
        'w' => "UPDATE",
        'd' => "DELETE",
        _ => "ALL",
    };
    let [using, with_check] = [&policy.using, &policy.with_check].map(|text| {
        Datum::from(
            text.as_ref()
                .map(|text| definitions::sql(context, table, text, false)),
        )
    });
    let kind = if policy.is_permissive {
        "PERMISSIVE"
    } else {
        "RESTRICTIVE"
    };
    let roles = array(policy.roles.iter().map(String::as_str));
    Some(row![
        &*table.schema,
        &*table.name,
        &*object.name,
        kind,
        roles,
        command,
        using,
        with_check
    ])
}

pub(super) fn timing(timing: Timing) -> &'static str {
    match timing {
        Timing::Before => "BEFORE",
        Timing::After => "AFTER",
        Timing::InsteadOf => "INSTEAD OF",
    }
}

pub(super) fn event(event: Event) -> String {
    format!("{event:?}").to_uppercase()
}

/// The `EXECUTE FUNCTION` clause.
pub(super) fn action(context: &Context, object: &Object) -> Option<String> {
    let trigger = object.trigger()?;
    let function = match &trigger.function {
        Callee::Builtin(name) => name.clone(),
        Callee::Routine(oid) => names::format_object(context, *oid)?,
    };
    let arguments: Vec<_> = trigger
        .arguments
        .iter()
        .map(|argument| definitions::string(argument))
        .collect();
    Some(format!(
        "EXECUTE FUNCTION {function}({})",
        arguments.join(", ")
    ))
}

pub(super) fn definition(context: &Context, object: &Object, pretty: bool) -> Option<String> {
    let trigger = object.trigger()?;
    let table = table_of(context, object)?;
    let events = trigger.events.iter().map(|&own| match own {
        Event::Update if !trigger.columns.is_empty() => format!(
            "UPDATE OF {}",
            definitions::column_list(table, &trigger.columns)
        ),
        _ => event(own),
    });
    let mut words = vec![
        if trigger.constraint.is_some() {
            "CREATE CONSTRAINT TRIGGER"
        } else {
            "CREATE TRIGGER"
        }
        .to_owned(),
    ];
    words.extend([
        quote_ident(&object.name),
        timing(trigger.timing).into(),
        events.collect::<Vec<_>>().join(" OR "),
    ]);
    words.push(format!(
        "ON {}",
        definitions::target(context, table, pretty)
    ));
    words.extend(trigger.constraint.map(|deferral| {
        let start = if deferral.initially_deferred {
            "DEFERRED"
        } else {
            "IMMEDIATE"
        };
        format!(
            "{}DEFERRABLE INITIALLY {start}",
            if deferral.deferrable { "" } else { "NOT " }
        )
    }));
    let transitions = ["OLD", "NEW"].into_iter().zip(&trigger.transition_tables);
    let transitions: String = transitions
        .filter_map(|(side, name)| {
            Some(format!(" {side} TABLE AS {}", quote_ident(name.as_ref()?)))
        })
        .collect();
    words.extend((!transitions.is_empty()).then(|| format!("REFERENCING{transitions}")));
    words.push(
        if trigger.is_per_row {
            "FOR EACH ROW"
        } else {
            "FOR EACH STATEMENT"
        }
        .into(),
    );
    words.extend(
        trigger
            .condition
            .as_ref()
            .map(|text| format!("WHEN ({})", definitions::sql(context, table, text, pretty))),
    );
    words.push(action(context, object)?);
    Some(words.join(" "))
}
