//! Names the object that a row of `pg_depend` refers to, for `pg_describe_object` and
//! `pg_identify_object`.

use sql_executor::Context;
use sql_planner::metadata::{Oid, TableKind};
use sql_planner::objects::RoutineKind;
use sql_types::{Datum, quote_ident};

use super::builtin::{PG_PROC, PG_TYPE};
use super::constraints::{self, PG_CONSTRAINT};
use super::dependencies::{PG_AUTHID, PG_REWRITE};
use super::relations::{self, PG_ATTRDEF, PG_CLASS};
use super::server::{PG_DATABASE, PG_EXTENSION, PG_NAMESPACE, PLPGSQL_EXTENSION};
use super::triggers::{PG_POLICY, PG_TRIGGER};
use super::{Selection, array, names, object, ordinal, relation, routines, types};

pub(super) struct Identity {
    kind: String,
    schema: Option<String>,
    /// Set if the name and the schema suffice to identify the object.
    name: Option<String>,
    /// With every name qualified.
    identity: String,
    /// For people, with the names qualified only where necessary.
    pub(super) description: String,
}

pub(super) fn to_row(found: Option<Identity>) -> Datum {
    array(found.map_or_else(
        || vec![Datum::Null; 4],
        |own| row![own.kind, own.schema, own.name, own.identity],
    ))
}

impl Identity {
    /// An object outside any schema.
    fn global(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            schema: None,
            name: Some(quote_ident(name)),
            identity: quote_ident(name),
            description: format!("{kind} {name}"),
        }
    }

    fn in_schema(kind: &str, (schema, name): (&str, &str), shown: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            schema: Some(quote_ident(schema)),
            name: Some(quote_ident(name)),
            identity: names::qualified(schema, name),
            description: format!("{kind} {shown}"),
        }
    }

    /// A trigger, policy, rule or constraint of this object.
    fn member(self, kind: &str, name: &str) -> Self {
        let is_constraint = kind == "constraint";
        Self {
            kind: if is_constraint {
                format!("{} constraint", self.kind)
            } else {
                kind.to_owned()
            },
            schema: self.schema.filter(|_| is_constraint),
            name: None,
            identity: format!("{} on {}", quote_ident(name), self.identity),
            description: format!("{kind} {name} on {}", self.description),
        }
    }
}

/// `None` for an unknown object. `part` is a column number, or zero.
pub(super) fn identify(context: &Context, class: Oid, oid: Oid, part: i64) -> Option<Identity> {
    let location = || names::location(context, oid).unwrap_or((super::PG_CATALOG, ""));
    Some(match class {
        PG_CLASS => return identify_relation(context, oid, part),
        PG_NAMESPACE => Identity::global("schema", names::schema_name(context, oid)?),
        PG_AUTHID => Identity::global("role", &names::user_name(oid)?),
        PG_DATABASE if oid == context.catalog().database().oid => {
            Identity::global("database", &context.catalog().database().name)
        }
        PG_EXTENSION if oid == PLPGSQL_EXTENSION => Identity::global("extension", "plpgsql"),
        PG_EXTENSION => Identity::global("extension", &object(context, oid)?.name),
        routines::PG_LANGUAGE if oid == routines::PLPGSQL => {
            Identity::global("language", "plpgsql")
        }
        PG_TYPE => {
            let shown = types::format_oid(context, oid)?;
            let own = Identity::in_schema("type", location(), &shown);
            if location().1.is_empty() {
                Identity {
                    name: Some(shown.clone()),
                    identity: shown,
                    ..own
                }
            } else {
                own
            }
        }
        PG_PROC => {
            let shown = routines::signature(context, oid)?;
            let kind = match object(context, oid)
                .and_then(|own| own.routine())
                .map(|own| &own.kind)
            {
                Some(RoutineKind::Procedure) => "procedure",
                Some(RoutineKind::Aggregate(_)) => "aggregate",
                _ => "function",
            };
            let own = Identity::in_schema("function", location(), &shown);
            let prefix = format!("{}.", quote_ident(location().0));
            Identity {
                kind: kind.to_owned(),
                name: None,
                identity: format!("{prefix}{}", shown.trim_start_matches(&prefix)),
                ..own
            }
        }
        PG_TRIGGER | PG_POLICY => {
            let own = object(context, oid)?;
            identify_relation(context, own.relation?, 0)?.member(
                if class == PG_TRIGGER {
                    "trigger"
                } else {
                    "policy"
                },
                &own.name,
            )
        }
        PG_REWRITE => identify_relation(context, oid, 0)?.member("rule", "_RETURN"),
        PG_CONSTRAINT => {
            let (domain, table, own) =
                constraints::all(&Selection::of(context, oid)).find(|(.., own)| own.oid == oid)?;
            match domain {
                Some(domain) => {
                    let member =
                        identify(context, PG_TYPE, domain.oid, 0)?.member("constraint", &own.name);
                    Identity {
                        kind: "domain constraint".to_owned(),
                        description: format!("constraint {}", own.name),
                        ..member
                    }
                }
                None => identify_relation(context, table.oid, 0)?.member("constraint", &own.name),
            }
        }
        PG_ATTRDEF => {
            let (_, table, position, _) =
                relations::defaults(&Selection::of(context, oid)).find(|(own, ..)| *own == oid)?;
            let column = identify_relation(context, table.oid, ordinal(position))?;
            Identity {
                kind: "default value".to_owned(),
                schema: None,
                name: None,
                identity: format!("for {}", column.identity),
                description: format!("default value for {}", column.description),
            }
        }
        _ => return None,
    })
}

fn identify_relation(context: &Context, oid: Oid, part: i64) -> Option<Identity> {
    let table = relation(context, oid).map(|table| &**table);
    let composite = object(context, oid).and_then(|own| own.composite());
    let kind = match table.map(|table| &table.kind) {
        Some(TableKind::Table | TableKind::System) => "table",
        Some(TableKind::View(_)) => "view",
        Some(TableKind::MaterializedView(_)) => "materialized view",
        Some(TableKind::Sequence(_)) => "sequence",
        None if composite.is_some() => "composite type",
        None => "index",
    };
    let whole = Identity::in_schema(
        kind,
        names::location(context, oid)?,
        &names::format_object(context, oid)?,
    );
    if part == 0 {
        return Some(whole);
    }
    let (_, column) = table
        .or(composite)?
        .visible_columns()
        .find(|(position, _)| ordinal(*position) == part)?;
    Some(Identity {
        kind: format!("{kind} column"),
        identity: format!("{}.{}", whole.identity, quote_ident(&column.name)),
        description: format!("column {} of {}", column.name, whole.description),
        ..whole
    })
}
