//! Catalogs of relations and their columns and indexes.

use std::borrow::Cow;
use std::collections::HashMap;

use sql_executor::{Context, Property, Row};
use sql_planner::metadata::{
    Column, ConstraintKind, Identity, Index, IndexKey, IndexValue, Oid, Table, TableKind,
};
use sql_types::Type;

use super::builtin::{self, HEAP};
use super::names::{schema_oid, user_oid};
use super::privileges;
use super::{
    Declaration, Selection, Source, array, definitions, optional_array, ordinal, partitions, types,
};

pub(super) const PG_CLASS: Oid = 1259;
pub(super) const PG_ATTRDEF: Oid = 2604;

/// `reltuples` of a relation that has not been analyzed.
const UNKNOWN_ROW_COUNT: f64 = -1.0;
const PAGE_BYTES: u64 = 8192;

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: PG_CLASS,
        name: "pg_class",
        columns: "oid oid, relname name, relnamespace oid, reltype oid, reloftype oid=0, relowner \
            oid, relam oid, relfilenode oid,
                  reltablespace oid=0, reltuples float4, reltoastrelid oid=0, relhasindex bool, \
            relisshared bool=f, relpersistence char,
                  relkind char, relnatts int2, relchecks int2, relhasrules bool, relhastriggers \
            bool, relhassubclass bool,
                  relrowsecurity bool, relforcerowsecurity bool, relispopulated bool, relreplident \
            char, relispartition bool, relacl _text,
                  reloptions _text, relpartbound text, relpages int4, relallvisible int4=0, \
            relrewrite oid=0, relfrozenxid int8=0,
                  relminmxid int8=0",
        source: Source::Selected(|selection| {
            classes(selection)
                .iter()
                .map(|class| class_row(selection.context, class))
                .collect()
        }),
    },
    Declaration {
        oid: 1249,
        name: "pg_attribute",
        columns: "attrelid oid, attname name, atttypid oid, attstattarget int4=-1, attlen int2, \
            attnum int2, attndims int4, atttypmod int4,
                  attstorage char, attcompression char=, attnotnull bool, atthasdef bool, \
            atthasmissing bool, attidentity char,
                  attgenerated char, attisdropped bool, attislocal bool, attinhcount int4, \
            attcollation oid, attacl _text,
                  attoptions _text=null, attfdwoptions _text=null, attalign char, attbyval bool, \
            attmissingval _text, attcacheoff int4=-1",
        source: Source::PerColumn(attributes),
    },
    Declaration {
        oid: PG_ATTRDEF,
        name: "pg_attrdef",
        columns: "adrelid oid, adnum int2, adbin text, oid oid",
        source: Source::Selected(|selection| {
            defaults(selection)
                .map(|(oid, table, position, stored)| {
                    row![table.oid, ordinal(position), stored, oid]
                })
                .collect()
        }),
    },
    Declaration {
        oid: 2610,
        name: "pg_index",
        columns:
            "indexrelid oid, indrelid oid, indnatts int2, indnkeyatts int2, indisunique bool, \
             indnullsnotdistinct bool,
                  indisprimary bool, indisexclusion bool, indimmediate bool, indisclustered \
             bool=f, indisvalid bool,
                  indcheckxmin bool=f, indisready bool=t, indislive bool=t, indisreplident bool=f, \
             indkey int2vector,
                  indcollation oidvector, indclass oidvector, indoption int2vector, indexprs text, \
             indpred text",
        source: Source::PerRelation(|context, table| {
            table
                .indexes
                .iter()
                .map(|index| index_row(context, table, index))
                .collect()
        }),
    },
    Declaration {
        oid: 2224,
        name: "pg_sequence",
        columns: "seqrelid oid, seqtypid oid, seqstart int8, seqincrement int8, seqmax int8, \
            seqmin int8, seqcache int8, seqcycle bool",
        source: Source::PerRelation(sequences),
    },
];

/// Includes the tables on either side of a foreign key. PostgreSQL gives them triggers, and `psql`
/// looks for keys only if it sees that.
pub(super) fn has_triggers(context: &Context, table: &Table) -> bool {
    let catalog = context.catalog();
    table.foreign_keys().next().is_some()
        || catalog
            .objects()
            .of_relation(table.oid)
            .any(|object| object.trigger().is_some())
        || catalog
            .tables_with(&Property::Uses(table.oid))
            .any(|user| user.foreign_keys().any(|(_, key)| key.table == table.oid))
}

/// A row of `pg_class`.
struct Class<'a> {
    table: Cow<'a, Table>,
    kind: &'static str,
    method: Oid,
    is_partition: bool,
}

fn classes<'a>(selection: &Selection<'a>) -> Vec<Class<'a>> {
    let context = selection.context;
    let composite = |table| Class {
        table: Cow::Owned(table),
        kind: "c",
        method: 0,
        is_partition: false,
    };
    let mut classes = Vec::new();
    for table in selection.relations() {
        let is_partitioned = context.catalog().objects().is_partitioned(table.oid);
        let (kind, method) = match table.kind {
            TableKind::Table if is_partitioned => ("p", 0),
            TableKind::Table | TableKind::System => ("r", HEAP),
            TableKind::MaterializedView(_) => ("m", HEAP),
            TableKind::View(_) => ("v", 0),
            TableKind::Sequence(_) => ("S", 0),
        };
        classes.push(Class {
            table: Cow::Borrowed(table),
            kind,
            method,
            is_partition: partitions::parent(context, table).is_some(),
        });
        classes.extend(table.indexes.iter().map(|index| Class {
            table: Cow::Owned(index_relation(context, table, index)),
            kind: if is_partitioned { "I" } else { "i" },
            method: index_method(context, table, index),
            is_partition: partitions::parent_index(context, table, index).is_some(),
        }));
    }
    classes.extend(types::composite_relations(selection).map(composite));
    classes
}

fn class_row(
    context: &Context,
    &Class {
        ref table,
        kind,
        method,
        is_partition,
    }: &Class,
) -> Row {
    let options = context.catalog().objects().options(table.oid);
    let parameters = context.catalog().index(table.oid).map(|(owner, _)| {
        context
            .catalog()
            .objects()
            .index_options(owner.oid, table.oid)
            .parameters
    });
    let parameters = parameters.unwrap_or_default();
    row![
        table.oid,
        &*table.name,
        schema_oid(context, &table.schema),
        if matches!(kind, "i" | "I" | "S") {
            0
        } else {
            table.oid
        },
        user_oid(&table.owner),
        method,
        table.storage,
        table
            .statistics
            .as_ref()
            .map_or(UNKNOWN_ROW_COUNT, |statistics| f64::from(
                statistics.rows as f32
            )),
        !table.indexes.is_empty(),
        persistence(context, table),
        kind,
        table.columns.len() as i64,
        table
            .constraints
            .iter()
            .filter(|constraint| matches!(constraint.kind, ConstraintKind::Check(_)))
            .count() as i64,
        table.view().is_some(),
        has_triggers(context, table),
        context
            .catalog()
            .objects()
            .partitions(table.oid)
            .chain(context.catalog().objects().heirs(table.oid))
            .next()
            .is_some(),
        options.has_row_security,
        options.forces_row_security,
        !matches!(&table.kind, TableKind::MaterializedView(view) if !view.populated),
        if matches!(kind, "r" | "p" | "m") {
            "d"
        } else {
            "n"
        },
        is_partition,
        privileges::of(context, table.oid),
        optional_array(
            options
                .view
                .clone()
                .into_iter()
                .chain(parameters)
                .map(|(name, value)| format!("{name}={value}"))
        ),
        partitions::bound(context, table),
        table
            .statistics
            .as_ref()
            .map_or(0, |statistics| statistics.bytes.div_ceil(PAGE_BYTES) as i64),
    ]
}

/// An index has that of its table.
fn persistence(context: &Context, table: &Table) -> &'static str {
    let owner = context
        .catalog()
        .index(table.oid)
        .map_or(table.oid, |(owner, _)| owner.oid);
    match context.catalog().objects().options(owner).is_unlogged {
        _ if is_temporary(table) => "t",
        true => "u",
        false => "p",
    }
}

pub(super) fn is_temporary(table: &Table) -> bool {
    table.schema.starts_with("pg_temp")
}

fn index_method(context: &Context, table: &Table, index: &Index) -> Oid {
    builtin::access_method(
        context
            .catalog()
            .objects()
            .index_options(table.oid, index.oid)
            .method
            .as_deref()
            .unwrap_or("btree"),
    )
}

pub(super) fn keys_and_included(context: &Context, table: &Table, index: &Index) -> Vec<IndexKey> {
    let key = |position| IndexKey {
        value: IndexValue::Column(position),
        descending: false,
        nulls_first: false,
        operator_class: None,
    };
    index
        .keys
        .iter()
        .cloned()
        .chain(
            context
                .catalog()
                .objects()
                .index_options(table.oid, index.oid)
                .included
                .into_iter()
                .map(key),
        )
        .collect()
}

/// The catalogs list an index as a relation whose columns are its keys.
fn index_relation(context: &Context, table: &Table, index: &Index) -> Table {
    Table {
        oid: index.oid,
        schema: table.schema.clone(),
        name: index.name.clone(),
        owner: table.owner.clone(),
        columns: keys_and_included(context, table, index)
            .iter()
            .map(|key| key_column(context, table, key))
            .collect(),
        storage: index.storage,
        ..Table::default()
    }
}

pub(super) fn key_column(context: &Context, table: &Table, key: &IndexKey) -> Column {
    match &key.value {
        IndexValue::Column(position) => {
            let column = &table.columns[*position];
            Column {
                typmod: column.typmod,
                ..Column::new(&column.name, column.ty)
            }
        }
        IndexValue::Expression(text) => {
            let bound = sql_planner::binder::bind_stored(text, table, None, context).ok();
            let name = bound
                .as_ref()
                .and_then(|expr| definitions::called_function(context, expr));
            Column::new(
                name.unwrap_or("expr"),
                bound.map_or(Type::Unknown, |expr| expr.ty),
            )
        }
    }
}

pub(super) fn key_expressions(keys: &[IndexKey]) -> Option<String> {
    let stored: Vec<_> = keys
        .iter()
        .filter_map(|key| {
            if let IndexValue::Expression(text) = &key.value {
                Some(&**text)
            } else {
                None
            }
        })
        .collect();
    (!stored.is_empty()).then(|| sql_planner::definition::join(&stored))
}

fn attributes(selection: &Selection) -> Vec<Row> {
    let mut rows = Vec::new();
    let mut properties = HashMap::new();
    for Class {
        table,
        is_partition,
        ..
    } in classes(selection)
    {
        let catalog = selection.context.catalog();
        let inheritance = &catalog.objects().options(table.oid).inheritance;
        let parents: Vec<_> = inheritance
            .parents
            .iter()
            .filter_map(|oid| catalog.table(*oid))
            .collect();
        for (position, column) in table.columns.iter().enumerate() {
            let number = ordinal(position);
            let ty = column.ty;
            let missing = column.missing_value();
            let look_up = || {
                ["typstorage", "typcollation", "typalign", "typbyval"]
                    .map(|name| types::property(ty, name))
            };
            let [storage, collation, alignment, is_by_value] =
                properties.entry(ty).or_insert_with(look_up).clone();
            let (name, type_oid) = if column.dropped {
                (format!("........pg.dropped.{number}........"), 0)
            } else {
                (column.name.clone(), ty.oid())
            };
            rows.push(row![
                table.oid,
                name,
                type_oid,
                ty.size(),
                number,
                i64::from(ty.element().is_some()),
                column.typmod,
                storage,
                column.not_null,
                expression(column).is_some(),
                missing.is_some(),
                column
                    .identity
                    .map_or("", |identity| if identity == Identity::Always {
                        "a"
                    } else {
                        "d"
                    }),
                if column.generated.is_some() { "s" } else { "" },
                column.dropped,
                !is_partition && !inheritance.columns.contains(&position),
                i64::from(is_partition)
                    + parents
                        .iter()
                        .filter(|parent| parent.column(&column.name).is_some())
                        .count() as i64,
                column.collation.map_or(collation, |own| own.oid().into()),
                privileges::of_column(selection.context, table.oid, position),
                alignment,
                is_by_value,
                optional_array(missing.map(|value| value.to_text(ty, selection.context))),
            ]);
        }
    }
    rows
}

/// What `pg_attrdef` holds for a column.
fn expression(column: &Column) -> Option<&str> {
    column.generated.as_deref().or(definitions::default(column))
}

/// The OID, table, column and expression of each default. They have no stored OIDs, so they are
/// numbered.
pub(super) fn defaults<'a>(
    selection: &Selection<'a>,
) -> impl Iterator<Item = (Oid, &'a Table, usize, &'a str)> + use<'a> {
    let catalog = selection.context.catalog();
    let columns = selection.tables().flat_map(|table| {
        table
            .visible_columns()
            .map(move |(position, column)| (table, position, column))
    });
    columns.filter_map(|(table, position, column)| {
        expression(column).map(|text| (catalog.number(table.oid, position), table, position, text))
    })
}

fn index_row(context: &Context, table: &Table, index: &Index) -> Row {
    let options = context
        .catalog()
        .objects()
        .index_options(table.oid, index.oid);
    let method = index_method(context, table, index);
    let all = keys_and_included(context, table, index);
    let keys = || {
        index
            .keys
            .iter()
            .map(|key| (key, key_column(context, table, key).ty))
    };
    row![
        index.oid,
        table.oid,
        all.len() as i64,
        index.keys.len() as i64,
        definitions::is_unique(index, &options),
        options.nulls_not_distinct,
        table.constraints.iter().any(|constraint| matches!(
            constraint.kind,
            ConstraintKind::PrimaryKey(oid) if oid == index.oid
        )),
        !options.exclusion.is_empty(),
        options.deferral.is_none(),
        sql_executor::is_valid_index(context.catalog(), table, index),
        array(all.iter().map(|key| key.column().map_or(0, ordinal))),
        array(keys().enumerate().map(|(part, (key, ty))| {
            let of_column = key
                .column()
                .and_then(|position| table.columns[position].collation);
            let own = options
                .declared_collations
                .get(&part)
                .copied()
                .or(of_column);
            own.map_or_else(
                || types::property(ty, "typcollation"),
                |own| own.oid().into(),
            )
        })),
        array(keys().map(|(key, ty)| {
            builtin::operator_class(method, key.operator_class.as_deref(), ty)
        }),),
        array(
            index
                .keys
                .iter()
                .map(|key| i64::from(key.descending) | (i64::from(key.nulls_first) << 1)),
        ),
        key_expressions(&index.keys),
        index.predicate.as_deref(),
    ]
}

fn sequences(_: &Context, table: &Table) -> Vec<Row> {
    let Some(sequence) = table.sequence() else {
        return Vec::new();
    };
    vec![row![
        table.oid,
        sequence.ty.oid(),
        sequence.start,
        sequence.increment,
        sequence.max,
        sequence.min,
        sequence.cache,
        sequence.cycle
    ]]
}

pub(super) fn is_identity_sequence(context: &Context, table: &Table) -> bool {
    let owner = table.sequence().and_then(|sequence| sequence.owned_by);
    owner
        .and_then(|(owner, position)| context.catalog().table(owner)?.columns[position].identity)
        .is_some()
}
