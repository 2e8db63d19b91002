//! Catalogs of user-defined types, row types and the types of extensions.

use sql_executor::{Context, Row};
use sql_planner::binder::type_by_oid;
use sql_planner::metadata::{Oid, Table};
use sql_planner::objects::{Definition, Object, row_type};
use sql_types::{Collation, Datum, NO_TYPMOD, Type, UserKind};

use super::builtin::{self, PG_TYPE};
use super::names::{BOOTSTRAP_USER, schema_oid, user_oid};
use super::{Declaration, Selection, Source, builtin_privileges, definitions, object};

pub(super) const TABLES: &[Declaration] = &[Declaration {
    oid: 3501,
    name: "pg_enum",
    columns: "oid oid, enumtypid oid, enumsortorder float4, enumlabel name",
    source: Source::Selected(labels),
}];

/// Every selected type that is not built in, with its schema and owner.
pub(super) fn defined<'a>(
    selection: &Selection<'a>,
) -> impl Iterator<Item = (Type, &'a str, &'a str)> + use<'a> {
    let context = selection.context;
    let declared = selection.objects().flat_map(|object| {
        let types = match object.definition {
            Definition::Extension => Type::all()
                .filter(|ty| ty.extension() == Some(&object.name) && ty.element().is_none())
                .collect(),
            _ if object.is_type() => Vec::from_iter(type_by_oid(context, object.oid)),
            _ => Vec::new(),
        };
        types.into_iter().map(move |ty| (ty, object))
    });
    let tables = selection
        .relations()
        .filter(|table| table.sequence().is_none());
    let declared = declared.map(|(ty, object)| (ty, &*object.schema, &*object.owner));
    declared.chain(tables.map(move |table| {
        (
            row_type(table, context.types()),
            &*table.schema,
            &*table.owner,
        )
    }))
}

/// A column of `pg_type` that follows from how values are stored.
pub(super) fn property(ty: Type, column: &str) -> Datum {
    match template(ty) {
        Type::Array(_) if column == "typcollation" => {
            property(ty.base().element().unwrap_or(Type::Int4), column)
        }
        template => builtin::field(PG_TYPE, template.oid(), column),
    }
}

/// The built-in type that is most like this one.
fn template(ty: Type) -> Type {
    match ty.base() {
        Type::Citext => Type::Text,
        Type::Array(element) if element.is_user_defined() || element.is_extension() => {
            Type::Array(&Type::Text)
        }
        ty if ty.is_extension() => Type::Jsonb,
        ty if ty.is_enum() => Type::Int4,
        ty if ty.is_user_defined() && ty.subtype().is_some() => Type::NumRange,
        ty if ty.is_row() => Type::Record,
        ty => ty,
    }
}

pub(super) fn rows(selection: &Selection) -> Vec<Row> {
    let context = selection.context;
    let mut rows = Vec::new();
    for (element, schema, owner) in defined(selection) {
        let array = element.array().ok();
        for ty in [element].into_iter().chain(array) {
            let is_array = ty != element;
            let (owner, access_list) = if element.is_extension() {
                let subject = builtin_privileges::scalar_type(ty.oid());
                let list = subject.and_then(|own| builtin_privileges::of(context, &own));
                (BOOTSTRAP_USER, list)
            } else {
                let list = object(context, ty.oid()).and_then(super::privileges::of_object);
                (owner, list)
            };
            let common = fields![
                oid: ty.oid(),
                typname: ty.catalog_name(),
                typnamespace: schema_oid(context, schema),
                typowner: user_oid(owner),
                typispreferred: false,
                typacl: access_list,
                typcollation: property(ty, "typcollation"),
                typelem: if is_array { element.oid() } else { 0 },
                typarray: array.filter(|_| !is_array).map_or(0, Type::oid),
            ];
            let template = if is_array {
                Type::Array(&Type::Text)
            } else {
                template(ty)
            };
            rows.push(builtin::derive(
                PG_TYPE,
                template.oid(),
                common.into_iter().chain(particulars(context, ty)),
            ));
        }
    }
    rows
}

fn particulars(context: &Context, ty: Type) -> Vec<(&'static str, Datum)> {
    let Type::User(user) = ty else {
        return Vec::new();
    };
    let function = |name| builtin::function(name, None);
    let mut own = match (
        user.kind(),
        object(context, user.oid()).and_then(|object| object.domain()),
    ) {
        (UserKind::Domain(inner, typmod), Some(table)) => {
            let column = &table.columns[0];
            let collation = column.collation.map(|own| own.oid());
            Vec::from(fields![
                typtype: "d", typinput: function("domain_in"), typreceive: function("domain_recv"),
                typcollation: collation.map_or(property(ty, "typcollation"), Datum::from),
                typbasetype: inner.oid(), typtypmod: typmod, typnotnull: column.not_null,
                typndims: i64::from(matches!(inner, Type::Array(_))),
                typdefaultbin: column.default.as_deref(),
                typdefault: column
                    .default
                    .as_ref()
                    .map(|text| definitions::sql(context, table, text, false)),
            ])
        }
        (UserKind::Enum(_), _) => {
            fields![typtype: "e", typinput: function("enum_in"), typreceive: function("enum_recv")]
                .into()
        }
        (UserKind::Range(_), _) => Vec::new(),
        _ => fields![typtype: "c", typcategory: "C", typrelid: user.oid()].into(),
    };
    if ty.base().is_enum() {
        own.extend(fields![
            typcategory: "E",
            typoutput: function("enum_out"),
            typsend: function("enum_send")
        ]);
    }
    own
}

/// The users' rows of `pg_range`. Their types have no multirange, collation or support function.
pub(super) fn ranges(selection: &Selection) -> Vec<Row> {
    let describe = |range: &Object| {
        let subtype = *range.subtype()?;
        let class = builtin::operator_class(builtin::BTREE, None, subtype);
        // A dump must name the collation, unless the database's has the same order.
        let has_language = !selection.context.catalog().locale().collation.is_bytewise();
        let collation = if subtype.is_collatable() && has_language {
            Collation::BYTES.oid()
        } else {
            0
        };
        Some(row![
            range.oid,
            subtype.oid(),
            Datum::Null,
            collation,
            class,
            0,
            0
        ])
    };
    selection.objects().filter_map(describe).collect()
}

/// The catalogs list a composite type as a relation too.
pub(super) fn composite_relations<'a>(
    selection: &Selection<'a>,
) -> impl Iterator<Item = Table> + use<'a> {
    selection.objects().filter_map(|object| {
        let oid = object.oid;
        let schema = object.schema.clone();
        let name = object.name.clone();
        let owner = object.owner.clone();
        Some(Table {
            oid,
            schema,
            name,
            owner,
            ..object.composite()?.clone()
        })
    })
}

/// A label has no stored OID, so they are numbered.
fn labels(selection: &Selection) -> Vec<Row> {
    let context = selection.context;
    let enums = selection
        .objects()
        .filter_map(|object| Some((object.oid, type_by_oid(context, object.oid)?.labels()?)));
    let mut rows = Vec::new();
    for (oid, labels) in enums {
        for ((label, _), order) in labels.iter().zip(1_u32..) {
            let number = context.catalog().number(oid, order as usize);
            rows.push(row![number, oid, f64::from(order), &**label]);
        }
    }
    rows
}

/// The SQL spelling of a type, which is qualified only if necessary.
pub(super) fn format(context: &Context, ty: Type) -> String {
    match ty {
        Type::Array(element) => format(context, *element) + "[]",
        _ if (ty.is_user_defined() || ty.is_extension())
            && let Some(name) = super::names::format_object(context, ty.oid()) =>
        {
            name
        }
        Type::Bpchar => ty.to_string(),
        _ => ty.format(NO_TYPMOD),
    }
}

pub(super) fn format_oid(context: &Context, oid: Oid) -> Option<String> {
    type_by_oid(context, oid).map(|ty| format(context, ty))
}
