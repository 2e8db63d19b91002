//! Narrows a scan of a system table to the definitions that can yield a matching row, as the
//! indexes of PostgreSQL's catalogs do.

use std::collections::BTreeSet;

use sql_executor::{Context, Property, Row};
use sql_planner::metadata::{Oid, Schema, Table};
use sql_planner::objects::Object;
use sql_planner::{Comparison, Expr, ExprKind};
use sql_types::{ARRAY_OID_OFFSET, Datum, Type};

use super::builtin::members;
use super::{TABLES, names};

/// The name of an array type that is this long may lack the end of its element's name.
const CUT_NAME_BYTES_MIN: usize = 60;

/// The searchable columns of each table. A column is searched by the kind of [`Key`] that its
/// prefix names, or else by its type. `?` marks an OID that is zero in the rows that have none.
const SEARCHABLE: &[(&str, &str)] = &[
    ("pg_class", "oid relname ?reltype in:relnamespace"),
    ("pg_attribute", "attrelid"),
    ("pg_attrdef", "oid adrelid"),
    ("pg_index", "indexrelid indrelid"),
    ("pg_sequence", "seqrelid"),
    (
        "pg_constraint",
        "oid conname ?conrelid ?contypid ?to:confrelid ?to:conindid in:connamespace",
    ),
    ("pg_namespace", "oid nspname"),
    (
        "pg_type",
        "oid typname ?typrelid ?typelem ?typarray in:typnamespace",
    ),
    ("pg_enum", "oid enumtypid"),
    ("pg_proc", "oid proname in:pronamespace"),
    ("pg_aggregate", "aggfnoid"),
    ("pg_operator pg_cast pg_collation pg_opclass pg_am", "oid"),
    ("pg_depend", "objid to:refobjid"),
    ("pg_description", "objoid"),
    ("pg_rewrite", "oid ev_class"),
    ("pg_inherits", "inhrelid to:inhparent"),
    ("pg_partitioned_table", "partrelid"),
    ("pg_trigger", "oid tgrelid tgname"),
    ("pg_policy", "oid polrelid polname"),
    ("pg_policies", "tablename policyname"),
    ("pg_tables pg_stats", "tablename in:schemaname"),
    ("pg_views", "viewname in:schemaname"),
    ("pg_matviews", "matviewname in:schemaname"),
    ("pg_indexes", "tablename indexname in:schemaname"),
    ("pg_sequences", "sequencename in:schemaname"),
    (
        "pg_stat_all_tables pg_stat_user_tables pg_statio_all_tables pg_statio_user_tables",
        "relid relname in:schemaname",
    ),
    (
        "pg_stat_all_indexes pg_stat_user_indexes",
        "relid indexrelid relname indexrelname in:schemaname",
    ),
    ("schemata", "schema_name"),
    (
        "tables views columns table_privileges role_table_grants column_privileges",
        "table_name in:table_schema",
    ),
    ("sequences", "sequence_name in:sequence_schema"),
    (
        "table_constraints key_column_usage",
        "constraint_name table_name in:table_schema in:constraint_schema",
    ),
    (
        "check_constraints referential_constraints constraint_column_usage",
        "constraint_name in:constraint_schema",
    ),
    ("routines", "routine_name in:routine_schema"),
    ("triggers", "trigger_name event_object_table"),
];

/// How the value of a column leads to the definitions whose rows can have it. The most selective
/// comes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    /// The OID of the definition, or of a part of it.
    Oid,
    /// The name of the definition, or of a part of it.
    Name,
    /// `to:`, the OID of something that the definition refers to.
    Reference,
    /// `in:`, the name or OID of the definition's schema.
    Schema,
}

/// By position, the key of each searchable column and whether it can be zero.
pub(super) type Keys = Vec<Option<(Key, bool)>>;

pub(super) fn keys(table: &Table) -> Keys {
    let mut keys = vec![None; table.columns.len()];
    let declared = SEARCHABLE
        .iter()
        .filter(|(names, _)| names.split(' ').any(|name| name == table.name));
    for word in declared.flat_map(|(_, columns)| columns.split(' ')) {
        let column = word.trim_start_matches('?');
        let (prefix, name) = column.split_once(':').unwrap_or(("", column));
        let position = table.column(name).expect("a searchable column is declared");
        let key = match prefix {
            "to" => Key::Reference,
            "in" => Key::Schema,
            _ if table.columns[position].ty.is_oid() => Key::Oid,
            _ => Key::Name,
        };
        keys[position] = Some((key, word != column));
    }
    keys
}

/// A value that a column must have.
pub(super) struct Term {
    key: Key,
    position: usize,
    value: Datum,
}

/// Terms of which every row that passes the filter satisfies at least one.
pub(super) fn terms(filter: &Expr, keys: &Keys, context: &Context) -> Option<Vec<Term>> {
    let constant = |expr: &Expr| {
        (expr.is_constant() && !expr.needs_io())
            .then(|| expr.eval(&[], &context.eval()).ok())
            .flatten()
    };
    let one_of = |column: &Expr, values: &[Datum]| {
        let position = column.uncast().as_column()?;
        let (key, is_optional) = (*keys.get(position)?)?;
        let term = |value: &Datum| match value {
            Datum::Int(0) if is_optional => None,
            Datum::Text(name) if name.starts_with('_') && name.len() >= CUT_NAME_BYTES_MIN => None,
            Datum::Int(_) | Datum::Text(_) => Some(Term {
                key,
                position,
                value: value.clone(),
            }),
            _ => None,
        };
        values
            .iter()
            .filter(|value| !value.is_null())
            .map(term)
            .collect::<Option<Vec<_>>>()
    };
    let equal = |column: &Expr, value: &Expr| {
        column
            .uncast()
            .as_column()
            .and_then(|_| one_of(column, &[constant(value)?]))
    };
    match (&filter.kind, &filter.args[..]) {
        (ExprKind::And, parts) => {
            let alternatives = parts.iter().filter_map(|part| terms(part, keys, context));
            alternatives.min_by_key(|terms| (terms.iter().map(|term| term.key).max(), terms.len()))
        }
        (ExprKind::Or, parts) => parts
            .iter()
            .map(|part| terms(part, keys, context))
            .collect::<Option<Vec<_>>>()
            .map(|all| all.into_iter().flatten().collect()),
        (ExprKind::Compare(Comparison::Eq), [left, right]) => {
            equal(left, right).or_else(|| equal(right, left))
        }
        (ExprKind::CompareAny(Comparison::Eq), [column, list]) => {
            one_of(column, constant(list)?.as_array()?)
        }
        // `psql` spells a name as an anchored regular expression.
        (ExprKind::Call(function), [column, pattern]) if function.name == "~" => {
            let pattern = constant(pattern)?;
            let name = pattern.as_str()?.strip_prefix("^(")?.strip_suffix(")$")?;
            name.chars()
                .all(|letter| letter.is_alphanumeric() || letter == '_')
                .then(|| one_of(column, &[name.into()]))?
        }
        _ => None,
    }
}

/// The definitions from which a scan computes its rows.
pub(super) struct Selection<'a> {
    pub(super) context: &'a Context,
    /// `None` selects everything.
    oids: Option<BTreeSet<Oid>>,
    values: BTreeSet<(usize, Datum)>,
}

impl<'a> Selection<'a> {
    pub(super) fn all(context: &'a Context) -> Self {
        Self {
            context,
            oids: None,
            values: BTreeSet::new(),
        }
    }

    /// What has this OID, or a part with it.
    pub(super) fn of(context: &'a Context, oid: Oid) -> Self {
        Self::new(
            context,
            vec![Term {
                key: Key::Oid,
                position: 0,
                value: oid.into(),
            }],
        )
    }

    /// A relation is selected together with its triggers, policies and options.
    pub(super) fn new(context: &'a Context, terms: Vec<Term>) -> Self {
        let mut oids: BTreeSet<_> = terms
            .iter()
            .flat_map(|term| candidates(context, term))
            .collect();
        let attached = oids
            .iter()
            .flat_map(|oid| context.catalog().objects().of_relation(*oid))
            .map(|object| object.oid);
        oids.extend(attached.collect::<Vec<_>>());
        Self {
            context,
            oids: Some(oids),
            values: terms
                .into_iter()
                .map(|term| (term.position, term.value))
                .collect(),
        }
    }

    fn pick<T: 'a>(
        &self,
        all: impl Iterator<Item = &'a T>,
        find: impl Fn(Oid) -> Option<&'a T>,
    ) -> std::vec::IntoIter<&'a T> {
        self.oids
            .as_ref()
            .map_or_else(
                || all.collect(),
                |oids| oids.iter().filter_map(|oid| find(*oid)).collect::<Vec<_>>(),
            )
            .into_iter()
    }

    pub(super) fn schemas(&self) -> std::vec::IntoIter<&'a Schema> {
        let catalog = self.context.catalog();
        self.pick(catalog.schemas(), |oid| catalog.schema_by_oid(oid))
    }

    /// The users' relations.
    pub(super) fn tables(&self) -> std::vec::IntoIter<&'a Table> {
        let catalog = self.context.catalog();
        self.pick(catalog.tables().map(|table| &**table), |oid| {
            catalog.table(oid).map(|table| &**table)
        })
    }

    /// System tables and the users' relations.
    pub(super) fn relations(&self) -> impl Iterator<Item = &'a Table> + use<'a> {
        let system = self.pick(TABLES.values().map(|system| &*system.table), |oid| {
            TABLES.get(&oid).map(|system| &*system.table)
        });
        let context = self.context;
        system
            .filter(|table| context.is_installed(table))
            .chain(self.tables())
    }

    pub(super) fn objects(&self) -> std::vec::IntoIter<&'a Object> {
        let objects = self.context.catalog().objects();
        self.pick(objects.all().map(|object| &**object), |oid| {
            objects.get(oid).map(|object| &**object)
        })
    }

    /// Copies those of the rows that can match.
    pub(super) fn matching(&self, rows: &[Row]) -> Vec<Row> {
        let positions: BTreeSet<_> = self.values.iter().map(|(position, _)| *position).collect();
        let matches = |row: &Row| {
            positions
                .iter()
                .any(|position| self.values.contains(&(*position, row[*position].clone())))
        };
        rows.iter()
            .filter(|row| self.oids.is_none() || matches(row))
            .cloned()
            .collect()
    }
}

fn candidates(context: &Context, term: &Term) -> Vec<Oid> {
    let catalog = context.catalog();
    let oid = term.value.as_int().unwrap_or(0) as Oid;
    let system = |matches: &dyn Fn(&Table) -> bool| {
        Vec::from_iter(
            TABLES
                .values()
                .filter(|own| matches(&own.table))
                .map(|own| own.table.oid),
        )
    };
    let in_schema = |name: Option<&str>| match name {
        Some(name) => catalog
            .find(&Property::Schema(name.to_owned()))
            .chain(system(&|table| table.schema == name))
            .collect(),
        None => Vec::new(),
    };
    match (term.key, term.value.as_str()) {
        (Key::Oid, _) => owners(context, oid),
        (Key::Name, name) => {
            // An array type has the name of its element after an underscore.
            let names = name
                .into_iter()
                .chain(name.and_then(|name| name.strip_prefix('_')));
            names
                .flat_map(|name| {
                    catalog
                        .find(&Property::Name(name.to_owned()))
                        .chain(system(&|table| table.name == name))
                })
                .collect()
        }
        (Key::Reference, _) => {
            let owners = owners(context, oid);
            let users = owners.iter().flat_map(|oid| {
                catalog
                    .find(&Property::Uses(*oid))
                    .chain(catalog.objects().partitions(*oid))
                    .chain(catalog.objects().heirs(*oid))
            });
            users
                .chain(owners.iter().copied())
                .chain(in_schema(names::schema_name(context, oid)))
                .collect()
        }
        (Key::Schema, name) => in_schema(name.or_else(|| names::schema_name(context, oid))),
    }
}

/// The definitions that an OID may stand for: by itself, or as an index, constraint, default,
/// label, array type or member of an extension.
fn owners(context: &Context, oid: Oid) -> Vec<Oid> {
    let catalog = context.catalog();
    let member = Type::from_oid(oid)
        .and_then(Type::extension)
        .or(members::by_oid(oid).map(|function| function.extension))
        .and_then(|name| catalog.objects().extension(name));
    let derived = [
        Some(oid),
        Some(oid % ARRAY_OID_OFFSET),
        catalog.numbered_owner(oid),
        member.map(|extension| extension.oid),
    ];
    derived
        .into_iter()
        .flatten()
        .chain(catalog.find(&Property::Part(oid)))
        .collect()
}
