//! Catalogs of partitioned tables, and the SQL text of their keys and bounds.

use sql_executor::{Context, Row, inherited_constraint, inherited_index};
use sql_planner::definition::{Purpose, of_partition_bounds};
use sql_planner::metadata::{Constraint, Index, Oid, Table};
use sql_planner::objects::{Constant, PartitionBound, RangeLimit, Strategy};
use sql_types::{Datum, Result, Type};

use super::builtin::{self, BTREE};
use super::relations::{key_column, key_expressions};
use super::{Declaration, Source, array, definitions, ordinal, types};

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: 2611,
        name: "pg_inherits",
        columns: "inhrelid oid, inhparent oid, inhseqno int4, inhdetachpending bool=f",
        source: Source::PerRelation(|context, table| {
            let indexes = table
                .indexes
                .iter()
                .filter_map(|index| Some(row![index.oid, parent_index(context, table, index)?, 1]));
            let inherited = &context
                .catalog()
                .objects()
                .options(table.oid)
                .inheritance
                .parents;
            let parents = parent(context, table)
                .map(|parent| parent.oid)
                .into_iter()
                .chain(inherited.iter().copied());
            parents
                .enumerate()
                .map(|(position, parent)| row![table.oid, parent, ordinal(position)])
                .chain(indexes)
                .collect()
        }),
    },
    Declaration {
        oid: 3350,
        name: "pg_partitioned_table",
        columns: "partrelid oid, partstrat char, partnatts int2, partdefid oid, partattrs \
            int2vector, partclass oidvector,
                  partcollation oidvector, partexprs text",
        source: Source::PerRelation(|context, table| Vec::from_iter(describe(context, table))),
    },
];

pub(super) fn parent<'a>(context: &'a Context, table: &Table) -> Option<&'a Table> {
    context
        .catalog()
        .table(
            context
                .catalog()
                .objects()
                .options(table.oid)
                .partition_of
                .as_ref()?
                .0,
        )
        .map(|parent| &**parent)
}

/// The rows of `pg_partition_tree`, each as an array.
pub(super) fn tree(context: &Context, root: Oid) -> Datum {
    let objects = context.catalog().objects();
    let parent_of = |oid| {
        objects
            .options(oid)
            .partition_of
            .as_ref()
            .map(|(parent, _)| *parent)
    };
    let mut members = Vec::from_iter(
        (objects.is_partitioned(root) || parent_of(root).is_some()).then_some((root, 0)),
    );
    let mut next = 0;
    while let Some(&(oid, level)) = members.get(next) {
        next += 1;
        members.extend(
            objects
                .partitions(oid)
                .map(|partition| (partition, level + 1)),
        );
    }
    array(members.into_iter().map(|(oid, level)| {
        array(row![
            oid,
            parent_of(oid),
            !objects.is_partitioned(oid),
            level
        ])
    }))
}

pub(super) fn parent_index(context: &Context, table: &Table, index: &Index) -> Option<Oid> {
    let parent = parent(context, table)?;
    let is_source = |own: &&Index| {
        inherited_index(context.catalog(), parent, own, table)
            .is_some_and(|copy| copy.oid == index.oid)
    };
    parent.indexes.iter().find(is_source).map(|own| own.oid)
}

pub(super) fn parent_constraint(
    context: &Context,
    table: &Table,
    constraint: &Constraint,
) -> Option<Oid> {
    let parent = parent(context, table)?;
    let is_source = |own: &&Constraint| {
        inherited_constraint(context.catalog(), parent, own, table)
            .is_some_and(|copy| copy.oid == constraint.oid)
    };
    parent.constraints.iter().find(is_source).map(|own| own.oid)
}

fn strategy_name(strategy: Strategy) -> String {
    format!("{strategy:?}").to_uppercase()
}

fn describe(context: &Context, table: &Table) -> Option<Row> {
    let objects = context.catalog().objects();
    let (strategy, keys) = objects.options(table.oid).partitioning.as_ref()?;
    let default = objects.partitions(table.oid).find(|oid| {
        matches!(
            objects.options(*oid).partition_of,
            Some((_, PartitionBound::Default))
        )
    });
    let method = if *strategy == Strategy::Hash {
        builtin::access_method("hash")
    } else {
        BTREE
    };
    let key_types = || keys.iter().map(|key| key_column(context, table, key).ty);
    let collations = keys.iter().enumerate().map(|(part, key)| {
        let column = key_column(context, table, key);
        let declared = objects.options(table.oid).partition_collations.get(&part);
        match declared.copied().or(column.collation) {
            Some(collation) => collation.oid().into(),
            None => types::property(column.ty, "typcollation"),
        }
    });
    Some(row![
        table.oid,
        strategy_name(*strategy)[..1].to_lowercase(),
        keys.len() as i64,
        default.unwrap_or(0),
        array(keys.iter().map(|key| key.column().map_or(0, ordinal))),
        array(key_types().map(|ty| builtin::operator_class(method, None, ty))),
        array(collations),
        key_expressions(keys),
    ])
}

pub(super) fn key_definition(context: &Context, table: &Table) -> Option<String> {
    let options = context.catalog().objects().options(table.oid);
    let (strategy, keys) = options.partitioning.as_ref()?;
    let keys: Vec<_> = keys
        .iter()
        .enumerate()
        .map(|(part, key)| {
            let declared = options.partition_collations.get(&part);
            definitions::key_value(context, table, key, false)
                + &definitions::collate_clause(context, declared)
        })
        .collect();
    Some(format!(
        "{} ({})",
        strategy_name(*strategy),
        keys.join(", ")
    ))
}

/// The condition that the rows of a partition meet.
pub(super) fn constraint(context: &Context, table: &Table) -> Result<Option<String>> {
    let stored = of_partition_bounds(table, context, Purpose::Display)?;
    Ok(stored.map(|stored| definitions::sql(context, table, &stored, false)))
}

/// The `FOR VALUES` clause of a partition.
pub(super) fn bound(context: &Context, table: &Table) -> Option<String> {
    let objects = context.catalog().objects();
    let parent = parent(context, table)?;
    let (_, keys) = objects.options(parent.oid).partitioning.as_ref()?;
    let value = |Constant(value): &Constant, part: usize| {
        literal(
            context,
            value,
            key_column(context, parent, &keys[part]).ty.base(),
        )
    };
    let limit = |(part, limit): (usize, &RangeLimit)| match limit {
        RangeLimit::Min => "MINVALUE".to_owned(),
        RangeLimit::Value(constant) => value(constant, part),
        RangeLimit::Max => "MAXVALUE".to_owned(),
    };
    Some(match &objects.options(table.oid).partition_of.as_ref()?.1 {
        PartitionBound::Default => "DEFAULT".to_owned(),
        PartitionBound::List(values) => {
            format!(
                "FOR VALUES IN ({})",
                values
                    .iter()
                    .map(|own| value(own, 0))
                    .collect::<Vec<_>>()
                    .join(", ")
            )
        }
        PartitionBound::Range(ends) => {
            let [lower, upper] = ends.each_ref().map(|end| {
                end.iter()
                    .enumerate()
                    .map(limit)
                    .collect::<Vec<_>>()
                    .join(", ")
            });
            format!("FOR VALUES FROM ({lower}) TO ({upper})")
        }
        PartitionBound::Hash { modulus, remainder } => {
            format!("FOR VALUES WITH (modulus {modulus}, remainder {remainder})")
        }
    })
}

fn literal(context: &Context, value: &Datum, ty: Type) -> String {
    match (value, ty) {
        (Datum::Null, _) => "NULL".to_owned(),
        (Datum::Bool(flag), _) => flag.to_string(),
        (Datum::Int(number @ 0..), Type::Int4) => number.to_string(),
        _ => {
            // A bound lacks the user-defined types of its fields, which restoring supplies.
            let value = ty.restore(&ty.to_stored(value));
            definitions::string(&value.to_text(ty, context))
        }
    }
}
