//! The rows that describe built-in types, their ranges and their casts. Storage properties are
//! those that PostgreSQL's types have.

use sql_executor::Row;
use sql_planner::metadata::Oid;
use sql_types::{CastContext, Type, can_cast, cast_is_noop, type_category};

use super::{BTREE, C_COLLATION, DEFAULT_COLLATION, function, numbered, operator_class};

pub(super) fn all() -> impl Iterator<Item = Type> {
    Type::all().filter(|ty| !ty.is_extension())
}

pub(super) fn scalars() -> impl Iterator<Item = Type> {
    all().filter(|ty| !matches!(ty, Type::Array(_)))
}

pub(super) fn rows() -> Vec<Row> {
    all().map(describe).collect()
}

fn describe(ty: Type) -> Row {
    let (category, is_preferred) = type_category(ty);
    let [input, output, receive, send] = ["in", "out", "recv", "send"]
        .map(|suffix| function(&(conversion_prefix(ty) + suffix), None).unwrap_or(0));
    row![
        ty.oid(),
        ty.catalog_name(),
        ty.size(),
        matches!(ty.size(), 1 | 2 | 4 | 8) && ty != Type::MacAddr8,
        if ty.is_pseudo() {
            "p"
        } else if ty.member_range().is_some() {
            "m"
        } else {
            ty.subtype().map_or("b", |_| "r")
        },
        category,
        is_preferred,
        ty.delimiter().to_string(),
        match ty {
            Type::Name => Type::Char.oid(),
            Type::Point => Type::Float8.oid(),
            Type::Box => Type::Point.oid(),
            _ => ty.element().map_or(0, Type::oid),
        },
        ty.array().map_or(0, Type::oid),
        input,
        output,
        receive,
        send,
        alignment(ty),
        storage(ty),
        collation(ty),
    ]
}

/// What the names of a type's input and output functions start with. Some drivers choose their
/// codecs by those names.
pub(super) fn conversion_prefix(ty: Type) -> String {
    use Type::{
        Bool, Bytea, Char, Float4, Float8, Int2Vector, OidVector, TsQuery, TsVector, Unknown,
    };
    match ty {
        Type::Array(_) => "array_".into(),
        Type::RefCursor => "text".into(),
        Bool | Bytea | Char | Float4 | Float8 | Int2Vector | OidVector | TsQuery | TsVector
        | Unknown => ty.catalog_name().into(),
        _ if ty.is_integer() || ty.is_string() || ty.is_oid() => ty.catalog_name().into(),
        _ if ty.subtype().is_some() => "range_".into(),
        _ if ty.member_range().is_some() => "multirange_".into(),
        Type::Money => "cash_".into(),
        _ => format!("{}_", ty.catalog_name()),
    }
}

fn alignment(ty: Type) -> &'static str {
    let part = if let Type::Array(element) = ty {
        Some(*element)
    } else {
        ty.member_range().unwrap_or(ty).subtype()
    };
    match (ty, ty.size()) {
        (Type::Name | Type::Uuid | Type::Unknown, _) | (_, 1) => "c",
        (_, 2) => "s",
        (Type::MacAddr8, _) => "i",
        (
            Type::Record
            | Type::AnyArray
            | Type::AnyRange
            | Type::AnyMultirange
            | Type::AnyCompatibleArray,
            _,
        )
        | (_, 8..) => "d",
        _ if part.is_some_and(|part| alignment(part) == "d") => "d",
        _ => "i",
    }
}

fn storage(ty: Type) -> &'static str {
    match ty {
        Type::Numeric | Type::Inet | Type::Cidr => "m",
        Type::Int2Vector | Type::OidVector | Type::TsQuery => "p",
        _ if ty.size() == -1 => "x",
        _ => "p",
    }
}

fn collation(ty: Type) -> Oid {
    match ty.element().unwrap_or(ty) {
        Type::Name => C_COLLATION,
        element if element.is_string() => DEFAULT_COLLATION,
        _ => 0,
    }
}

pub(super) fn ranges() -> Vec<Row> {
    all()
        .filter_map(|ty| {
            let bound = ty.subtype()?;
            let class = operator_class(BTREE, None, bound);
            Some(row![ty.oid(), bound.oid(), ty.multirange()?.oid(), class])
        })
        .collect()
}

/// As in PostgreSQL, the casts that every type has through its text format are not listed.
pub(super) fn casts() -> Vec<Row> {
    let contexts = [
        (CastContext::Implicit, "i"),
        (CastContext::Assignment, "a"),
        (CastContext::Explicit, "e"),
    ];
    let stored = || scalars().filter(|ty| !ty.is_pseudo());
    let pairs = stored().flat_map(|from| {
        stored()
            .filter(move |to| *to != from)
            .map(move |to| (from, to))
    });
    numbered(pairs.filter_map(|(from, to)| {
        let (_, context) = contexts
            .into_iter()
            .find(|(context, _)| can_cast(from, to, *context))?;
        let uses_text = (to.is_string() && context != "i") || (from.is_string() && context == "e");
        let method = if cast_is_noop(from, to) && from.size() == to.size() {
            "b"
        } else {
            "f"
        };
        (!uses_text).then(|| {
            (
                format!("{} {}", from.oid(), to.oid()),
                row![from.oid(), to.oid(), context, method],
            )
        })
    }))
}
