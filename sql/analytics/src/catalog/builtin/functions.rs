//! The rows that describe built-in functions and operators.

use std::collections::BTreeSet;

use sql_executor::Row;
use sql_planner::metadata::Oid;
use sql_types::{FunctionKind, Signature, Type, Volatility, signatures};

use super::super::array;
use super::{CSTRING, INTERNAL, numbered, types};

fn is_operator(signature: &Signature) -> bool {
    !signature.name.starts_with(char::is_alphabetic)
}

pub(super) fn key(signature: &Signature) -> String {
    format!("{} {:?}", signature.name, signature.parameters)
}

pub(super) fn rows() -> Vec<Row> {
    let callable = signatures().filter(|signature| !is_operator(signature));
    numbered(
        callable
            .chain(conversions())
            .map(|signature| (key(&signature), describe(&signature))),
    )
}

pub(super) fn describe(function: &Signature) -> Row {
    let returns_set = function.kind == FunctionKind::Set;
    row![
        function.name,
        match function.kind {
            FunctionKind::Aggregate => "a",
            FunctionKind::Window => "w",
            FunctionKind::Scalar | FunctionKind::Set => "f",
        },
        function.is_strict && function.kind != FunctionKind::Aggregate,
        returns_set,
        match function.volatility {
            Volatility::Immutable => "i",
            Volatility::Stable => "s",
            Volatility::Volatile => "v",
        },
        function.parameters.len() as i64,
        function.result,
        array(function.parameters.iter().copied()),
        if returns_set { 1000.0 } else { 0.0 },
        function
            .parameters
            .last()
            .copied()
            .filter(|_| function.is_variadic)
            .unwrap_or(0),
        function.name,
    ]
}

/// The input and output functions that `pg_type` refers to. They cannot be called.
fn conversions() -> Vec<Signature> {
    let generic = [
        ("array_", Type::AnyArray),
        ("range_", Type::AnyRange),
        ("enum_", Type::AnyEnum),
        ("domain_", Type::AnyElement),
    ];
    let own = types::scalars().map(|ty| (types::conversion_prefix(ty), ty));
    let mut seen = BTreeSet::new();
    let mut functions = Vec::new();
    for (prefix, ty) in generic
        .map(|(prefix, ty)| (prefix.to_owned(), ty))
        .into_iter()
        .chain(own)
    {
        if !seen.insert(prefix.clone()) {
            continue;
        }
        let has_parts = ty == Type::Record
            || (ty.is_polymorphic() && !prefix.starts_with("any") && ty != Type::AnyEnum);
        let has_typmod = has_parts || ty.decode_typmod(4).is_some();
        let extra: &[Oid] = match ty {
            _ if has_typmod => &[Type::Oid.oid(), Type::Int4.oid()],
            Type::AnyEnum if prefix == "enum_" => &[Type::Oid.oid()],
            _ => &[],
        };
        let has_binary = ty != Type::Trigger
            && (!prefix.starts_with("any")
                || matches!(ty, Type::AnyArray | Type::AnyCompatibleArray));
        let text = [
            ("in", [&[CSTRING], extra].concat(), ty.oid()),
            ("out", vec![ty.oid()], CSTRING),
        ];
        let binary = [
            ("recv", [&[INTERNAL], extra].concat(), ty.oid()),
            ("send", vec![ty.oid()], Type::Bytea.oid()),
        ];
        functions.extend(
            text.into_iter()
                .chain(binary.into_iter().filter(|_| has_binary))
                .map(|(suffix, parameters, result)| Signature {
                    // The rows are built once in a process.
                    name: format!("{prefix}{suffix}").leak(),
                    parameters,
                    is_variadic: false,
                    result,
                    kind: FunctionKind::Scalar,
                    is_strict: true,
                    volatility: Volatility::Stable,
                }),
        );
    }
    functions
}

pub(super) fn operators() -> Vec<Row> {
    numbered(signatures().filter(is_operator).filter_map(|operator| {
        let (kind, left, right) = match operator.parameters[..] {
            [left, right] => ("b", left, right),
            [right] => ("l", 0, right),
            _ => return None,
        };
        Some((
            key(&operator),
            row![operator.name, kind, left, right, operator.result],
        ))
    }))
}
