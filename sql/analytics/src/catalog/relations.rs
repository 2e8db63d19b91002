//! Catalogs of relations and their columns, indexes and constraints.

use std::collections::{HashMap, HashSet};

use sql_executor::{Context, Row};
use sql_planner::schema::{Column, Constraint, ConstraintKind, Identity, Index, IndexKey, IndexValue, Oid, Table, TableKind};
use sql_types::{Datum, Type};

use super::names::{schema_oid, user_oid};
use super::server::{PG_NAMESPACE, SEQUENCE_PRIVILEGES, TABLE_PRIVILEGES, access_list};
use super::{Declaration, Source, all_relations, array, builtin, definitions, ordinal};

const PG_CLASS: Oid = 1259;
/// `reltuples` of a relation that has not been analyzed.
const UNKNOWN_ROW_COUNT: f64 = -1.0;

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: PG_CLASS,
        name: "pg_class",
        columns: "oid oid, relname name, relnamespace oid, reltype oid=0, reloftype oid=0, relowner oid, relam oid, relfilenode oid,
            reltablespace oid=0, reltuples float4, reltoastrelid oid=0, relhasindex bool, relisshared bool=f,
            relpersistence char=p, relkind char, relnatts int2, relchecks int2, relhasrules bool=f, relhastriggers bool,
            relhassubclass bool=f, relrowsecurity bool=f, relforcerowsecurity bool=f, relispopulated bool, relreplident char,
            relispartition bool=f, relacl _text, reloptions _text=null, relpartbound text=null",
        source: Source::Catalog(classes),
    },
    Declaration {
        oid: 1249,
        name: "pg_attribute",
        columns: "attrelid oid, attname name, atttypid oid, attstattarget int4=-1, attlen int2, attnum int2, attndims int4,
            atttypmod int4, attstorage char, attcompression char=, attnotnull bool, atthasdef bool, atthasmissing bool=f,
            attidentity char, attgenerated char, attisdropped bool, attislocal bool=t, attinhcount int4=0, attcollation oid,
            attacl _text=null, attoptions _text=null, attfdwoptions _text=null",
        source: Source::Catalog(attributes),
    },
    Declaration { oid: 2604, name: "pg_attrdef", columns: "adrelid oid, adnum int2, adbin text", source: Source::PerRelation(defaults) },
    Declaration {
        oid: 2610,
        name: "pg_index",
        columns: "indexrelid oid, indrelid oid, indnatts int2, indnkeyatts int2, indisunique bool, indnullsnotdistinct bool=f,
            indisprimary bool, indisexclusion bool=f, indimmediate bool=t, indisclustered bool=f, indisvalid bool=t,
            indcheckxmin bool=f, indisready bool=t, indislive bool=t, indisreplident bool=f, indkey int2vector,
            indcollation oidvector, indclass oidvector, indoption int2vector, indexprs text, indpred text",
        source: Source::PerRelation(|_, table| table.indexes.iter().map(|index| index_row(table, index)).collect()),
    },
    Declaration {
        oid: 2606,
        name: "pg_constraint",
        columns: "oid oid, conname name, connamespace oid, contype char, condeferrable bool, condeferred bool, convalidated bool,
            conrelid oid, contypid oid=0, conindid oid, conparentid oid=0, confrelid oid, confupdtype char, confdeltype char,
            confmatchtype char, conislocal bool=t, coninhcount int4=0, connoinherit bool, conkey _int2, confkey _int2,
            confdelsetcols _int2=null, conexclop _oid=null, conbin text",
        source: Source::PerRelation(|context, table| {
            table.constraints.iter().map(|constraint| constraint_row(context, table, constraint)).collect()
        }),
    },
    Declaration {
        oid: 2224,
        name: "pg_sequence",
        columns: "seqrelid oid, seqtypid oid, seqstart int8, seqincrement int8, seqmax int8, seqmin int8, seqcache int8, seqcycle bool",
        source: Source::PerRelation(sequences),
    },
    Declaration {
        oid: 2608,
        name: "pg_depend",
        columns: "classid oid, objid oid, objsubid int4=0, refclassid oid, refobjid oid, refobjsubid int4, deptype char",
        source: Source::PerRelation(|context, table| Vec::from_iter(sequence_owner(context, table))),
    },
    Declaration {
        oid: 2609,
        name: "pg_description",
        columns: "objoid oid, classoid oid, objsubid int4, description text",
        source: Source::Catalog(descriptions),
    },
];

/// The tables on either side of a foreign key. PostgreSQL gives them triggers, and `psql` looks for keys only if it sees that.
pub(super) fn tables_with_triggers(context: &Context) -> HashSet<Oid> {
    context.catalog().tables().flat_map(|table| table.foreign_keys().flat_map(|(_, key)| [table.oid, key.table])).collect()
}

fn classes(context: &Context) -> Vec<Row> {
    let with_triggers = tables_with_triggers(context);
    let mut rows = Vec::new();
    for table in all_relations(context) {
        let (kind, method) = match table.kind {
            TableKind::Table | TableKind::System => ("r", builtin::HEAP),
            TableKind::MaterializedView(_) => ("m", builtin::HEAP),
            TableKind::View(_) => ("v", 0),
            TableKind::Sequence(_) => ("S", 0),
        };
        rows.push(class_row(context, table, kind, method, with_triggers.contains(&table.oid)));
        rows.extend(table.indexes.iter().map(|index| class_row(context, &index_relation(table, index), "i", builtin::BTREE, false)));
    }
    rows
}

fn class_row(context: &Context, table: &Table, kind: &str, method: Oid, has_triggers: bool) -> Row {
    row![
        table.oid,
        &*table.name,
        schema_oid(context, &table.schema),
        user_oid(&table.owner),
        method,
        table.storage,
        table.statistics.as_ref().map_or(UNKNOWN_ROW_COUNT, |statistics| f64::from(statistics.rows as f32)),
        !table.indexes.is_empty(),
        kind,
        table.columns.len() as i64,
        table.constraints.iter().filter(|constraint| matches!(constraint.kind, ConstraintKind::Check(_))).count() as i64,
        has_triggers,
        !matches!(&table.kind, TableKind::MaterializedView(view) if !view.populated),
        if method == builtin::HEAP { "d" } else { "n" },
        access_list(&table.owner, &table.grants, if table.sequence().is_some() { SEQUENCE_PRIVILEGES } else { TABLE_PRIVILEGES }),
    ]
}

/// The catalogs list an index as a relation whose columns are its keys.
fn index_relation(table: &Table, index: &Index) -> Table {
    Table {
        oid: index.oid,
        schema: table.schema.clone(),
        name: index.name.clone(),
        owner: table.owner.clone(),
        columns: index.keys.iter().map(|key| key_column(table, key)).collect(),
        storage: index.storage,
        ..Table::default()
    }
}

fn key_column(table: &Table, key: &IndexKey) -> Column {
    match &key.value {
        IndexValue::Column(position) => {
            let column = &table.columns[*position];
            Column { typmod: column.typmod, ..Column::new(&column.name, column.ty) }
        }
        IndexValue::Expression(text) => {
            let bound = sql_planner::binder::bind_stored(text, table, None).ok();
            Column::new(
                bound.as_ref().and_then(definitions::called_function).unwrap_or("expr"),
                bound.map_or(Type::Unknown, |expr| expr.ty),
            )
        }
    }
}

fn attributes(context: &Context) -> Vec<Row> {
    let indexes: Vec<_> = all_relations(context).flat_map(|table| table.indexes.iter().map(|index| index_relation(table, index))).collect();
    let (mut rows, mut type_fields) = (Vec::new(), HashMap::new());
    for table in all_relations(context).chain(&indexes) {
        for (position, column) in table.columns.iter().enumerate() {
            let (number, ty) = (ordinal(position), column.ty);
            let [storage, collation] =
                type_fields.entry(ty).or_insert_with(|| ["typstorage", "typcollation"].map(|name| type_field(ty, name))).clone();
            let (name, type_oid) =
                if column.dropped { (format!("........pg.dropped.{number}........"), 0) } else { (column.name.clone(), ty.oid()) };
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
                column.identity.map_or("", |identity| if identity == Identity::Always { "a" } else { "d" }),
                if column.generated.is_some() { "s" } else { "" },
                column.dropped,
                collation,
            ]);
        }
    }
    rows
}

fn type_field(ty: Type, name: &str) -> Datum {
    builtin::field(builtin::PG_TYPE, ty.oid(), name)
}

/// What `pg_attrdef` holds for a column.
fn expression(column: &Column) -> Option<&str> {
    column.generated.as_deref().or(definitions::default(column))
}

fn defaults(_: &Context, table: &Table) -> Vec<Row> {
    table.visible_columns().filter_map(|(position, column)| Some(row![table.oid, ordinal(position), expression(column)?])).collect()
}

fn index_row(table: &Table, index: &Index) -> Row {
    let keys = || index.keys.iter();
    let expressions: Vec<_> =
        keys().filter_map(|key| if let IndexValue::Expression(text) = &key.value { Some(&**text) } else { None }).collect();
    row![
        index.oid,
        table.oid,
        keys().len() as i64,
        keys().len() as i64,
        index.unique,
        index.primary,
        array(keys().map(|key| key.column().map_or(0, ordinal))),
        array(keys().map(|key| type_field(key_column(table, key).ty, "typcollation"))),
        array(keys().map(|key| builtin::operator_class(key.operator_class.as_deref(), key_column(table, key).ty))),
        array(keys().map(|key| i64::from(key.descending) | (i64::from(key.nulls_first) << 1))),
        (!expressions.is_empty()).then(|| sql_planner::definition::join(&expressions)),
        index.predicate.as_deref(),
    ]
}

fn constraint_row(context: &Context, table: &Table, constraint: &Constraint) -> Row {
    let (kind, _, key) = definitions::constraint_kind(constraint);
    let check = if let ConstraintKind::Check(text) = &constraint.kind { Some(&**text) } else { None };
    let numbers = |columns: &[usize]| (!columns.is_empty()).then(|| array(columns.iter().copied().map(ordinal)));
    row![
        constraint.oid,
        &*constraint.name,
        schema_oid(context, &table.schema),
        kind,
        key.is_some_and(|key| key.deferrable),
        key.is_some_and(|key| key.initially_deferred),
        constraint.validated,
        table.oid,
        constraint.index().or(key.map(|key| key.index)).unwrap_or(0),
        key.map_or(0, |key| key.table),
        key.map_or(" ", |key| definitions::action(key.on_update).0),
        key.map_or(" ", |key| definitions::action(key.on_delete).0),
        key.map_or(" ", |key| if key.match_full { "f" } else { "s" }),
        check.is_none(),
        numbers(&constraint.columns),
        key.map(|key| numbers(&key.columns)),
        check,
    ]
}

fn sequences(_: &Context, table: &Table) -> Vec<Row> {
    let Some(sequence) = table.sequence() else { return Vec::new() };
    vec![row![table.oid, sequence.ty.oid(), sequence.start, sequence.increment, sequence.max, sequence.min, sequence.cache, sequence.cycle]]
}

pub(super) fn is_identity_sequence(context: &Context, table: &Table) -> bool {
    let owner = table.sequence().and_then(|sequence| sequence.owned_by);
    owner.and_then(|(owner, position)| context.catalog().table(owner)?.columns[position].identity).is_some()
}

fn sequence_owner(context: &Context, table: &Table) -> Option<Row> {
    let (owner, position) = table.sequence()?.owned_by?;
    Some(row![PG_CLASS, table.oid, PG_CLASS, owner, ordinal(position), if is_identity_sequence(context, table) { "i" } else { "a" }])
}

fn descriptions(context: &Context) -> Vec<Row> {
    let mut objects: Vec<_> = context.catalog().schemas().map(|schema| (schema.oid, PG_NAMESPACE, 0, &schema.comment)).collect();
    for table in context.catalog().tables() {
        objects.push((table.oid, PG_CLASS, 0, &table.comment));
        objects.extend(table.visible_columns().map(|(position, column)| (table.oid, PG_CLASS, ordinal(position), &column.comment)));
        objects.extend(table.indexes.iter().map(|index| (index.oid, PG_CLASS, 0, &index.comment)));
    }
    objects.into_iter().filter_map(|(oid, class, part, comment)| Some(row![oid, class, part, comment.as_deref()?])).collect()
}
