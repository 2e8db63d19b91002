//! Catalogs of built-in objects. Their rows are derived from the types and functions of
//! `sql_types`, once in a process.
//! A column that is declared with a value has it in every built-in row.

mod functions;
pub(super) mod members;
mod methods;
mod types;

use std::collections::{BTreeMap, HashSet};
use std::ops::Range;
use std::sync::LazyLock;

use sql_executor::Row;
use sql_planner::metadata::Oid;
use sql_planner::objects::Object;
use sql_syntax::KeywordKind;
use sql_types::index::hash_term;
use sql_types::{Collation, Datum, Type};

use super::{Declaration, Selection, Source, SystemTable, array, names, routines};

pub(super) const PG_TYPE: Oid = 1247;
pub(super) const PG_PROC: Oid = 1255;
pub(super) const PG_OPERATOR: Oid = 2617;
pub(super) const PG_CAST: Oid = 2605;
pub(super) const PG_COLLATION: Oid = 3456;
pub(super) const PG_OPCLASS: Oid = 2616;
pub(super) const PG_AM: Oid = 2601;
pub(super) const PG_TABLESPACE: Oid = 1213;
pub(super) const HEAP: Oid = 2;
pub(super) const BTREE: Oid = 403;
const DEFAULT_COLLATION: Oid = 100;
const C_COLLATION: Oid = 950;
/// Types that only the signatures of input and output functions have.
pub(super) const CSTRING: Oid = 2275;
pub(super) const INTERNAL: Oid = 2281;

/// For functions, operators, casts and operator classes. Clients take an OID below 16384 as the
/// sign of a built-in object.
const DERIVED_OIDS: Range<Oid> = 6400..12_000;

pub(super) const TABLES: &[Declaration] = &[
    Declaration {
        oid: PG_TYPE,
        name: "pg_type",
        columns: "oid oid, typname name, typnamespace oid=11, typowner oid=10, typlen int2, \
            typbyval bool, typtype char, typcategory char,
            typispreferred bool, typisdefined bool=t, typdelim char, typrelid oid=0, typelem oid, \
            typarray oid, typinput regproc,
            typoutput regproc, typreceive regproc, typsend regproc, typalign char, typstorage \
            char, typnotnull bool=f,
            typbasetype oid=0, typtypmod int4=-1, typndims int4=0, typcollation oid, typdefault \
            text=null, typacl _text=null,
            typdefaultbin text=null, typsubscript regproc=0, typmodin regproc=0, typmodout \
            regproc=0, typanalyze regproc=0",
        source: Source::Builtin(types::rows, Some(super::types::rows)),
    },
    Declaration {
        oid: PG_PROC,
        name: "pg_proc",
        columns: "oid oid, proname name, pronamespace oid=11, proowner oid=10, prokind char, \
            proisstrict bool, proretset bool,
            provolatile char, pronargs int2, prorettype oid, proargtypes oidvector, prolang \
            oid=12, procost float4=1,
            prorows float4, provariadic oid, prosupport regproc=0, prosecdef bool=f, proleakproof \
            bool=f, proparallel char=s,
            pronargdefaults int2=0, proallargtypes _oid=null, proargmodes _char=null, proargnames \
            _text=null,
            proargdefaults text=null, protrftypes _oid=null, prosrc text, probin text=null, \
            prosqlbody text=null,
            proconfig _text=null, proacl _text=null",
        source: Source::Builtin(functions::rows, Some(routines::rows)),
    },
    Declaration {
        oid: PG_OPERATOR,
        name: "pg_operator",
        columns: "oid oid, oprname name, oprnamespace oid=11, oprowner oid=10, oprkind char, \
            oprleft oid, oprright oid, oprresult oid,
            oprcode regproc=0, oprcanmerge bool=null, oprcanhash bool=null, oprcom oid=0, \
            oprnegate oid=0, oprrest regproc=0, oprjoin regproc=0",
        source: Source::Builtin(functions::operators, Some(routines::operators)),
    },
    Declaration {
        oid: PG_CAST,
        name: "pg_cast",
        columns: "oid oid, castsource oid, casttarget oid, castfunc oid=0, castcontext char, \
            castmethod char",
        source: Source::Builtin(types::casts, Some(routines::casts)),
    },
    Declaration {
        oid: PG_COLLATION,
        name: "pg_collation",
        columns: "oid oid, collname name, collnamespace oid=11, collowner oid=10, collprovider \
            char, collisdeterministic bool,
            collencoding int4=-1, collcollate text, collctype text, colliculocale text,
            collversion text",
        source: Source::Builtin(collations, Some(declared_collations)),
    },
    Declaration {
        oid: PG_OPCLASS,
        name: "pg_opclass",
        columns: "oid oid, opcmethod oid, opcname name, opcnamespace oid=11, opcowner oid=10, \
            opcfamily oid, opcintype oid,
            opcdefault bool, opckeytype oid=0",
        source: Source::Builtin(methods::classes, None),
    },
    Declaration {
        oid: 2753,
        name: "pg_opfamily",
        columns: "oid oid, opfmethod oid, opfname name, opfnamespace oid=11, opfowner oid=10",
        source: Source::Builtin(methods::families, None),
    },
    Declaration {
        oid: PG_AM,
        name: "pg_am",
        columns: "oid oid, amname name, amtype char, amhandler regproc=0",
        source: Source::Builtin(methods::rows, None),
    },
    Declaration {
        oid: PG_TABLESPACE,
        name: "pg_tablespace",
        columns: "oid oid, spcname name, spcowner oid=10, spcacl _text=null, spcoptions _text=null",
        source: Source::Builtin(|| vec![row![1663_u32, "pg_default"]], None),
    },
    Declaration {
        oid: 3541,
        name: "pg_range",
        columns: "rngtypid oid, rngsubtype oid, rngmultitypid oid, rngcollation oid=0, rngsubopc \
                  oid, rngcanonical regproc=0, rngsubdiff regproc=0",
        source: Source::Builtin(types::ranges, Some(super::types::ranges)),
    },
];

fn collations() -> Vec<Row> {
    let named = Collation::all().map(|collation| {
        let mut row = row![collation.oid(), collation.name()];
        row.extend(collation_rules(collation).map(|(_, value)| value));
        row
    });
    let default = row![
        DEFAULT_COLLATION,
        "default",
        "d",
        true,
        Datum::Null,
        Datum::Null,
        Datum::Null,
        Datum::Null
    ];
    named.chain([default]).collect()
}

/// The columns of `pg_collation` that depend on the rules, in their order.
fn collation_rules(collation: Collation) -> [(&'static str, Datum); 6] {
    let icu = collation.icu_locale();
    let locale = icu
        .is_none()
        .then(|| collation.name().replace("ucs_basic", "C"));
    fields![
        collprovider: if icu.is_some() { "i" } else { "c" },
        collisdeterministic: !collation.is_nondeterministic(),
        collcollate: locale.clone(),
        collctype: locale,
        colliculocale: icu,
        collversion: collation.version(),
    ]
}

fn declared_collations(selection: &Selection) -> Vec<Row> {
    let describe = |object: &Object| {
        let rules = collation_rules(*object.collation()?);
        let identity = fields![
            oid: object.oid,
            collname: object.name.as_str(),
            collnamespace: names::schema_oid(selection.context, &object.schema),
            collowner: names::user_oid(&object.owner),
        ];
        Some(derive(
            PG_COLLATION,
            C_COLLATION,
            identity.into_iter().chain(rules),
        ))
    };
    selection.objects().filter_map(describe).collect()
}

/// Puts an OID before each row.
fn numbered(rows: impl Iterator<Item = (String, Row)>) -> Vec<Row> {
    numbered_in(DERIVED_OIDS, rows)
        .map(|(oid, row)| [row![oid], row].concat())
        .collect()
}

/// Gives each item an OID. It comes from a fixed hash of the item's key, because `regproc` columns
/// store it.
fn numbered_in<T>(
    oids: Range<Oid>,
    items: impl Iterator<Item = (String, T)>,
) -> impl Iterator<Item = (Oid, T)> {
    let mut taken = HashSet::new();
    let number = move |(key, item): (String, T)| {
        let start = hash_term([&key.into()]).iter().fold(0, |hash, byte| {
            (hash << 8 | usize::from(*byte)) % oids.len()
        });
        let mut candidates = (oids.start + start as Oid..oids.end).chain(oids.clone());
        let oid = candidates
            .find(|oid| taken.insert(*oid))
            .expect("the range has an OID for every built-in object");
        (oid, item)
    };
    BTreeMap::from_iter(items).into_iter().map(number)
}

/// The rows of `pg_get_keywords`, each as an array.
pub(super) static KEYWORDS: LazyLock<Datum> = LazyLock::new(|| {
    array(sql_syntax::keywords().into_iter().map(|(word, kind)| {
        let (code, description) = match kind {
            KeywordKind::ReservedKeyword => ("R", "reserved"),
            KeywordKind::TypeFuncNameKeyword => ("T", "reserved (can be function or type name)"),
            KeywordKind::ColNameKeyword => ("C", "unreserved (cannot be function or type name)"),
            KeywordKind::UnreservedKeyword | KeywordKind::NoKeyword => ("U", "unreserved"),
        };
        array([&*word, code, description])
    }))
});

/// In the order of their OIDs.
pub(super) fn rows(table: Oid) -> &'static [Row] {
    let Some(
        system @ &SystemTable {
            source: Source::Builtin(rows, _),
            ..
        },
    ) = super::TABLES.get(&table)
    else {
        return &[];
    };
    system.builtin.get_or_init(|| {
        let mut rows: Vec<_> = rows()
            .into_iter()
            .map(|row| {
                system
                    .complete(row)
                    .expect("built-in rows have the declared width")
            })
            .collect();
        rows.sort();
        rows
    })
}

fn find(table: Oid, oid: Oid) -> Option<&'static Row> {
    rows(table)
        .binary_search_by(|row| row[0].cmp(&oid.into()))
        .ok()
        .map(|position| &rows(table)[position])
}

/// One column of the row with this OID, or NULL. That includes the functions of extensions.
pub(super) fn field(table: Oid, oid: Oid, column: &str) -> Datum {
    let member = members::by_oid(oid).filter(|_| table == PG_PROC);
    find(table, oid)
        .or(member.map(|member| &member.row))
        .zip(super::TABLES[&table].table.column(column))
        .map(|(row, column)| row[column].clone())
        .into()
}

/// A copy of the built-in row `template` with other values in some columns.
pub(super) fn derive(
    table: Oid,
    template: Oid,
    values: impl IntoIterator<Item = (&'static str, Datum)>,
) -> Row {
    let mut row = find(table, template)
        .expect("the template is built in")
        .clone();
    for (name, value) in values {
        row[super::TABLES[&table]
            .table
            .column(name)
            .expect("the column is declared")] = value;
    }
    row
}

/// The OID of some built-in row, as a template for [`derive`].
pub(super) fn any_operator() -> Oid {
    static FIRST: LazyLock<Oid> =
        LazyLock::new(|| functions::operators()[0][0].as_int().unwrap_or(0) as Oid);
    *FIRST
}

/// Built-in objects are always on the search path.
pub(super) fn is_visible(table: Oid, oid: Oid) -> Option<bool> {
    find(table, oid).map(|_| true)
}

/// The OID of the first function with this name and, if they are given, these argument types.
pub(super) fn function(name: &str, types: Option<&[Oid]>) -> Option<Oid> {
    let types = types.map(|types| array(types.iter().copied()));
    find_oid(PG_PROC, |row| {
        row[1].as_str() == Some(name) && types.as_ref().is_none_or(|types| row[10] == *types)
    })
}

/// The OIDs of the aggregate functions.
pub(super) fn aggregates() -> impl Iterator<Item = Oid> {
    let kind = super::TABLES[&PG_PROC].table.column("prokind");
    let kind = kind.expect("the column is declared");
    let aggregates = rows(PG_PROC)
        .iter()
        .filter(move |row| row[kind].as_str() == Some("a"));
    aggregates.filter_map(|row| Some(row[0].as_int()? as Oid))
}

fn find_oid(table: Oid, matches: impl Fn(&Row) -> bool) -> Option<Oid> {
    Some(rows(table).iter().find(|row| matches(row))?[0].as_int()? as Oid)
}

pub(super) fn access_method(name: &str) -> Oid {
    find_oid(PG_AM, |row| row[1].as_str() == Some(name)).unwrap_or(BTREE)
}

/// The OID of the declared operator class, or else of the type's default one. Zero if there is
/// none.
pub(super) fn operator_class(method: Oid, declared: Option<&str>, ty: Type) -> Oid {
    let method = Datum::from(method);
    let ty = Datum::from(methods::indexed_type(ty).oid());
    let fits = |row: &Row| {
        declared.map_or_else(
            || row[6] == ty && row[7] == true.into(),
            |name| row[2].as_str() == Some(name),
        )
    };
    find_oid(PG_OPCLASS, |row| row[1] == method && fits(row)).unwrap_or(0)
}
