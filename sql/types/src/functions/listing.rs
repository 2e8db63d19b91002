//! Describes the built-in functions, operators and types for the system catalogs.

use std::ops::RangeInclusive;

use super::registry::{Body, Overload, Parameter, REGISTRY};
use super::{Function, FunctionKind, Volatility};
use crate::Type;
use crate::types::Category;

/// The OID of the pseudo-type `"any"`.
pub const ANY_OID: u32 = 2276;

/// One way to call a built-in function or operator. Types are given by OID.
pub struct Signature {
    /// The name or operator symbol.
    pub name: &'static str,
    /// The types of the arguments.
    pub parameters: Vec<u32>,
    /// Whether the last parameter can be repeated.
    pub is_variadic: bool,
    /// The result type.
    pub result: u32,
    /// How it is evaluated.
    pub kind: FunctionKind,
    /// Whether a NULL argument makes the result NULL.
    pub is_strict: bool,
    /// Whether results can be reused.
    pub volatility: Volatility,
}

/// The functions and operators that need no extension, in no particular order. Each optional
/// parameter adds a signature.
pub fn signatures() -> impl Iterator<Item = Signature> {
    let listed = REGISTRY.all().filter(|overload| {
        overload.extension.is_none() && !matches!(overload.body, Body::Unsupported)
    });
    listed.flat_map(|overload| overload.counts().map(|count| signature(overload, count)))
}

/// The functions of an extension, without its operators, in no particular order.
pub fn extension_signatures(extension: &str) -> impl Iterator<Item = Signature> {
    let listed = REGISTRY.all().filter(move |overload| {
        overload.extension == Some(extension)
            && overload.name.starts_with(char::is_alphabetic)
            && !matches!(overload.body, Body::Unsupported)
    });
    listed.flat_map(|overload| declared_counts(overload).map(|count| signature(overload, count)))
}

/// The numbers of parameters with which PostgreSQL declares a function. Optional ones stand for
/// overloads, except in the one function of an extension that has defaults.
fn declared_counts(overload: &Overload) -> RangeInclusive<usize> {
    let counts = overload.counts();
    if overload.name == "pg_stat_statements_reset" {
        *counts.end()..=*counts.end()
    } else {
        counts
    }
}

/// The ways to call the functions of one name, each with the extension that provides it.
pub fn signatures_named(name: &str) -> Vec<(Signature, Option<&'static str>)> {
    let mut found = Vec::new();
    for overload in REGISTRY.overloads(name) {
        let signatures = declared_counts(overload).map(|count| signature(overload, count));
        found.extend(signatures.map(|signature| (signature, overload.extension)));
    }
    found
}

impl Function {
    /// The declaration of a built-in function that this call uses.
    pub fn signature(&self) -> Signature {
        let counts = declared_counts(self.overload);
        let count = self.args.len().clamp(*counts.start(), *counts.end());
        signature(self.overload, count)
    }
}

fn signature(overload: &Overload, count: usize) -> Signature {
    Signature {
        name: overload.name,
        parameters: (0..count)
            .map(|index| oid(overload.parameter(index)))
            .collect(),
        is_variadic: overload.accepts_count(usize::MAX),
        result: oid(overload.result),
        kind: overload.kind(),
        is_strict: overload.strict,
        volatility: overload.volatility,
    }
}

fn oid(parameter: Parameter) -> u32 {
    match parameter {
        Parameter::Exact(ty) => ty.oid(),
        _ => Type::all()
            .find(|ty| Parameter::from(*ty) == parameter)
            .map_or(ANY_OID, Type::oid),
    }
}

/// `typcategory` and `typispreferred` in `pg_type`.
pub fn type_category(ty: Type) -> (&'static str, bool) {
    let code = match ty.category() {
        Category::Array if ty.is_pseudo() => "P",
        Category::Array => "A",
        Category::Bits => "V",
        Category::Boolean => "B",
        Category::Composite => "C",
        Category::DateTime => "D",
        Category::Enum => "E",
        Category::Geometric => "G",
        Category::Internal => "Z",
        Category::Network => "I",
        Category::Number => "N",
        Category::Range => "R",
        Category::Pseudo => "P",
        Category::String => "S",
        Category::Timespan => "T",
        Category::Unknown => "X",
        _ => "U",
    };
    (code, ty.is_preferred())
}
