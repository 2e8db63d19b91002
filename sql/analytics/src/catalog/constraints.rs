//! The catalog of the constraints of tables and domains.

use sql_executor::{Context, Row};
use sql_planner::metadata::{Constraint, ConstraintKind, Oid, Table};
use sql_planner::objects::Object;

use super::names::schema_oid;
use super::{Declaration, Selection, Source, definitions, optional_array, ordinal, partitions};

pub(super) const PG_CONSTRAINT: Oid = 2606;

pub(super) const TABLES: &[Declaration] = &[Declaration {
    oid: PG_CONSTRAINT,
    name: "pg_constraint",
    columns: "oid oid, conname name, connamespace oid, contype char, condeferrable bool, \
        condeferred bool, convalidated bool, conrelid oid,
              contypid oid, conindid oid, conparentid oid, confrelid oid, confupdtype char, \
        confdeltype char, confmatchtype char,
              conislocal bool, coninhcount int4, connoinherit bool, conkey _int2, confkey _int2, \
        confdelsetcols _int2,
              conexclop _oid=null, conbin text, conpfeqop _oid=null, conppeqop _oid=null, \
              conffeqop _oid=null",
    source: Source::Selected(|selection| {
        all(selection)
            .map(|(domain, table, constraint)| {
                describe(selection.context, domain, table, constraint)
            })
            .collect()
    }),
}];

/// Every selected constraint with its domain, if any, and its table.
pub(super) fn all<'a>(
    selection: &Selection<'a>,
) -> impl Iterator<Item = (Option<&'a Object>, &'a Table, &'a Constraint)> + use<'a> {
    let domains = selection
        .objects()
        .filter_map(|object| Some((Some(object), object.domain()?)));
    let tables = selection.tables().map(|table| (None, table)).chain(domains);
    tables.flat_map(|(domain, table)| {
        table
            .constraints
            .iter()
            .map(move |constraint| (domain, table, constraint))
    })
}

fn describe(
    context: &Context,
    domain: Option<&Object>,
    table: &Table,
    constraint: &Constraint,
) -> Row {
    let (kind, _, key) = definitions::constraint_kind(constraint);
    let kind = if definitions::is_exclusion(context, table, constraint) {
        "x"
    } else {
        kind
    };
    let check = if let ConstraintKind::Check(text) = &constraint.kind {
        Some(&**text)
    } else {
        None
    };
    let numbers = |columns: &[usize]| {
        optional_array(
            columns
                .iter()
                .copied()
                .map(ordinal)
                .filter(|_| domain.is_none()),
        )
    };
    let deferral = definitions::deferral(context, table, constraint);
    let parent = partitions::parent_constraint(context, table, constraint);
    let catalog = context.catalog();
    let inheritance = &catalog.objects().options(table.oid).inheritance;
    let passes_on = |parent: &&Oid| {
        let private = &catalog
            .objects()
            .options(**parent)
            .inheritance
            .private_checks;
        let mut own = catalog
            .table(**parent)
            .into_iter()
            .flat_map(|parent| &parent.constraints);
        check.is_some() && own.any(|own| own.name == constraint.name && !private.contains(&own.oid))
    };
    row![
        constraint.oid,
        &*constraint.name,
        schema_oid(
            context,
            domain.map_or(&table.schema, |domain| &domain.schema)
        ),
        kind,
        deferral.deferrable,
        deferral.initially_deferred,
        constraint.validated,
        table.oid,
        domain.map_or(0, |domain| domain.oid),
        constraint.index().or(key.map(|key| key.index)).unwrap_or(0),
        parent.filter(|_| check.is_none()).unwrap_or(0),
        key.map_or(0, |key| key.table),
        key.map_or(" ", |key| definitions::action(key.on_update).0),
        key.map_or(" ", |key| definitions::action(key.on_delete).0),
        key.map_or(" ", |key| if key.match_full { "f" } else { "s" }),
        parent.is_none() && !inheritance.checks.contains(&constraint.oid),
        i64::from(parent.is_some()) + inheritance.parents.iter().filter(passes_on).count() as i64,
        (check.is_none() && parent.is_none())
            || inheritance.private_checks.contains(&constraint.oid),
        numbers(&constraint.columns),
        key.map(|key| numbers(&key.columns)),
        context
            .catalog()
            .objects()
            .options(table.oid)
            .delete_set_columns
            .get(&constraint.oid)
            .map(|listed| numbers(listed)),
        check,
    ]
}
