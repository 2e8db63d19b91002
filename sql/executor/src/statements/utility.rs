//! The utility statements that routines may use too.

use std::collections::BTreeSet;
use std::sync::Arc;

use sql_planner::metadata::{ConstraintKind, Oid};
use sql_types::{Result, Type};

use super::dml::verify_deferred;
use super::outcome::{Outcome, Tag};
use crate::catalog::Property;
use crate::catalog::inheritance::inherited_constraint;
use crate::evaluation::notifications::Signal;
use crate::evaluation::session_state::cursors::Fetched;
use crate::evaluation::{Context, Rows, Scope};
use crate::foundation::Field;
use crate::foundation::settings::{canonical_name, is_privileged};
use crate::syntax::{Name, Utility};

pub(crate) async fn run_utility(scope: &mut Scope, utility: &Utility) -> Result<Outcome> {
    let session = scope.session.clone();
    let (result, tag) = match utility {
        Utility::Set { assignments, local } => {
            let names_role = assignments.iter().any(|(name, value)| {
                matches!(name.as_str(), "role" | "session_authorization") && value.is_some()
            });
            let current = if names_role {
                session
                    .instance
                    .storage
                    .users()
                    .await
                    .and(scope.with_latest_catalog().await)?
            } else {
                let names = assignments.iter().map(|(name, _)| name);
                scope_for_setting(scope, Vec::from_iter(names)).await?
            };
            (
                assignments
                    .iter()
                    .try_for_each(|(name, value)| current.set(name, value.as_deref(), *local)),
                "SET",
            )
        }
        Utility::Reset(Some(name)) => {
            let current = scope_for_setting(scope, vec![name]).await?;
            (current.set(name, None, false), "RESET")
        }
        Utility::Reset(None) => (session.variables().settings.reset_all(), "RESET"),
        Utility::SetConstraints { names, deferred } => (
            set_constraints(scope, names.as_deref(), *deferred).await,
            "SET CONSTRAINTS",
        ),
        Utility::Close(Some(name)) => (session.variables().cursors.close(name), "CLOSE CURSOR"),
        Utility::Close(None) => {
            session.variables().cursors.close_since(0);
            (Ok(()), "CLOSE CURSOR ALL")
        }
        Utility::Lock { tables, mode, wait } => {
            (scope.lock_tables(tables, *mode, *wait).await, "LOCK TABLE")
        }
        Utility::Notify { channel, payload } => (
            scope.context().send_notification(channel, payload),
            "NOTIFY",
        ),
        Utility::Listen(channel) => (
            scope
                .context()
                .signal_at_commit(Signal::Listen(channel.clone())),
            "LISTEN",
        ),
        Utility::Unlisten(channel) => (
            scope
                .context()
                .signal_at_commit(Signal::Unlisten(channel.clone())),
            "UNLISTEN",
        ),
        Utility::DiscardSequences => {
            session.variables().sequence_values = Arc::default();
            (Ok(()), "DISCARD SEQUENCES")
        }
        // A plan is dropped whenever it is out of date.
        Utility::DiscardPlans => (Ok(()), "DISCARD PLANS"),
        Utility::Show(name) => return show(scope, name.as_deref()),
        Utility::Fetch {
            cursor,
            direction,
            returns_rows,
        } => {
            let Fetched {
                columns,
                count,
                rows,
            } = scope.fetch(cursor, *direction, *returns_rows).await?;
            let moved = Tag {
                command: "MOVE",
                rows: Some(count),
            };
            return Ok(if *returns_rows {
                Outcome::Rows {
                    columns,
                    rows: Rows::Ready(rows),
                    command: "FETCH",
                }
            } else {
                Outcome::Done(moved)
            });
        }
        _ => bail!(
            FEATURE_NOT_SUPPORTED,
            "this statement is not supported in a routine"
        ),
    };
    result.map(|()| Outcome::done(tag))
}

fn show(scope: &Scope, name: Option<&str>) -> Result<Outcome> {
    let settings = scope.session.settings();
    let rows = match name {
        Some(name) => vec![vec![settings.get(name)?.into()]],
        None => settings
            .all()
            .map(|(name, value)| vec![name.into(), value.into(), "".into()])
            .collect(),
    };
    Ok(Outcome::Rows {
        columns: show_columns(name),
        rows: Rows::Ready(rows),
        command: "SHOW",
    })
}

async fn set_constraints(scope: &mut Scope, names: Option<&[Name]>, deferred: bool) -> Result<()> {
    let mut constraints: Option<Vec<Oid>> = None;
    for name in names.unwrap_or_default() {
        scope.refresh_catalog().await?;
        constraints.get_or_insert_default().extend(find_constraints(
            &scope.context(),
            name,
            deferred,
        )?);
    }
    scope
        .session
        .variables()
        .deferred
        .set_timing(constraints, deferred);
    if deferred {
        Ok(())
    } else {
        verify_deferred(&scope.context()).await
    }
}

/// The constraints with this name in the first schema that has any.
fn find_constraints(context: &Context, name: &Name, must_be_deferrable: bool) -> Result<Vec<Oid>> {
    for schema in context.searched_schemas(name.schema.as_deref()) {
        let mut found = Vec::new();
        let objects = context.catalog().objects();
        let same_name = context.catalog().find(&Property::Name(name.name.clone()));
        let holders: BTreeSet<_> = same_name
            .map(|oid| {
                objects
                    .get(oid)
                    .and_then(|trigger| trigger.relation)
                    .unwrap_or(oid)
            })
            .collect();
        for table in holders
            .into_iter()
            .filter_map(|oid| context.catalog().table(oid))
            .filter(|table| table.schema == schema)
        {
            let keys = table
                .constraints
                .iter()
                .filter(|constraint| constraint.name == name.name)
                .map(|constraint| match &constraint.kind {
                    ConstraintKind::ForeignKey(key) => (constraint.oid, key.deferrable),
                    _ => (
                        constraint.oid,
                        constraint.index().is_some_and(|index| {
                            objects.index_options(table.oid, index).deferral.is_some()
                        }),
                    ),
                });
            for constraint in table
                .constraints
                .iter()
                .filter(|constraint| constraint.name == name.name)
            {
                let partitions = context
                    .catalog()
                    .family(table.oid)
                    .into_iter()
                    .skip(1)
                    .filter_map(|oid| context.catalog().table(oid));
                found.extend(partitions.filter_map(|own| {
                    Some(inherited_constraint(context.catalog(), table, constraint, own)?.oid)
                }));
            }
            let triggers = objects
                .of_relation(table.oid)
                .filter(|object| object.name == name.name);
            for (oid, is_deferrable) in
                keys.chain(triggers.filter_map(|object| {
                    Some((object.oid, object.trigger()?.constraint?.deferrable))
                }))
            {
                ensure!(
                    is_deferrable || !must_be_deferrable,
                    WRONG_OBJECT_TYPE,
                    "constraint \"{name}\" is not deferrable"
                );
                found.push(oid);
            }
        }
        if !found.is_empty() {
            return Ok(found);
        }
    }
    bail!(UNDEFINED_OBJECT, "constraint \"{name}\" does not exist")
}

pub(crate) fn show_columns(name: Option<&str>) -> Arc<[Field]> {
    match name {
        Some(name) => Arc::new([Field::new(0, canonical_name(name), Type::Text)]),
        None => ["name", "setting", "description"]
            .into_iter()
            .enumerate()
            .map(|(id, name)| Field::new(id, name, Type::Text))
            .collect(),
    }
}

/// `SET` takes no snapshot, so the session's catalog may be too old to check a privilege with.
async fn scope_for_setting(scope: &Scope, names: Vec<&String>) -> Result<Scope> {
    let needs_privilege = names
        .iter()
        .any(|name| is_privileged(&canonical_name(name)));
    if needs_privilege && !scope.session.settings().identity.is_superuser {
        scope.with_latest_catalog().await
    } else {
        Ok(scope.clone())
    }
}
