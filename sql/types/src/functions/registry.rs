//! The table of overloads, and the notation in which they are declared.
//!
//! A declaration is `names(parameters) result [flags] [for types]`:
//!
//! - `substr substring(text, int4, int4?) text` has two names and an optional parameter.
//! - `abs(T) T for int4 int8` is repeated for each listed type.
//! - `concat(any...) text nullable stable` is variadic, is called with NULL arguments too, and is
//!   not immutable.
//! - `json_each(json) key:text,value:json` names its output columns.
//! - `similarity(text, text) float4 in:pg_trgm` belongs to an extension.
//!
//! Types have their `pg_type` names. Semicolons separate declarations that share a body.

use std::cmp::Ordering;
use std::collections::HashMap;
use std::hash::{Hash, Hasher};
use std::sync::LazyLock;

use super::aggregate::Aggregate;
use super::{Call, FunctionKind, Rows, Volatility};
use crate::{Datum, Result, Type};

/// The name of every overload that stands for a user-defined function.
pub(super) const ROUTINE: &str = "routine";

pub(super) type Scalar = fn(&Call) -> Result<Datum>;

#[derive(Clone, Copy, Debug)]
pub(super) enum Body {
    Scalar(Scalar),
    Comparison(fn(Ordering) -> bool),
    Set(fn(&Call) -> Result<Rows>),
    Aggregate(Aggregate),
    Window,
    /// Takes part in resolution, so that a call is refused instead of reaching another overload.
    Unsupported,
}

/// A declared type. All but `Exact` are PostgreSQL's pseudo-types.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Parameter {
    Exact(Type),
    Any,
    NonArray,
    /// This and the next four must have the same element type.
    Element,
    Array,
    Enum,
    Range,
    Multirange,
    /// `Compatible` and `CompatibleArray` parameters are converted to a common element type.
    Compatible,
    CompatibleArray,
}

impl From<Type> for Parameter {
    fn from(ty: Type) -> Self {
        match ty {
            Type::AnyNonArray => Self::NonArray,
            Type::AnyElement => Self::Element,
            Type::AnyArray => Self::Array,
            Type::AnyEnum => Self::Enum,
            Type::AnyRange => Self::Range,
            Type::AnyMultirange => Self::Multirange,
            Type::AnyCompatible => Self::Compatible,
            Type::AnyCompatibleArray => Self::CompatibleArray,
            _ => Self::Exact(ty.base()),
        }
    }
}

#[derive(Debug)]
pub(super) struct Overload {
    pub(super) name: &'static str,
    parameters: Vec<Parameter>,
    required: usize,
    variadic: bool,
    pub(super) result: Parameter,
    pub(super) columns: Vec<(&'static str, Type)>,
    pub(super) strict: bool,
    /// Whether the arguments must be comparable.
    pub(super) ordered: bool,
    pub(super) volatility: Volatility,
    pub(super) extension: Option<&'static str>,
    pub(super) body: Body,
}

impl Overload {
    /// Stands for a user-defined function during resolution.
    pub(super) fn taking(types: &[Type]) -> Self {
        Self {
            parameters: types.iter().copied().map(Parameter::from).collect(),
            required: types.len(),
            ..parse(ROUTINE, "() void", "", Body::Unsupported)
        }
    }

    pub(super) fn is_variadic(&self) -> bool {
        self.variadic
    }

    pub(super) fn accepts_count(&self, count: usize) -> bool {
        count >= self.required && (self.variadic || count <= self.parameters.len())
    }

    /// The numbers of arguments, without repetitions of a variadic one.
    pub(super) fn counts(&self) -> std::ops::RangeInclusive<usize> {
        self.required..=self.parameters.len()
    }

    pub(super) fn parameter(&self, index: usize) -> Parameter {
        self.parameters[index.min(self.parameters.len() - 1)]
    }

    pub(super) fn kind(&self) -> FunctionKind {
        match self.body {
            Body::Scalar(_) | Body::Comparison(_) | Body::Unsupported => FunctionKind::Scalar,
            Body::Set(_) => FunctionKind::Set,
            Body::Aggregate(_) => FunctionKind::Aggregate,
            Body::Window => FunctionKind::Window,
        }
    }
}

impl PartialEq for Overload {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }
}

impl Eq for Overload {}

impl Hash for Overload {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

/// The bodies of user-defined functions of each kind.
pub(super) static ROUTINES: LazyLock<[Overload; 3]> = LazyLock::new(|| {
    fn call(c: &Call) -> Result<Datum> {
        c.env.call_routine(c.function, c.args)
    }
    let aggregate = Aggregate::Collect {
        map: |c| Ok(c.args.to_vec().into()),
        finish: call,
    };
    [
        Body::Scalar(call),
        Body::Set(|c| call(c).map(super::array::unnest)),
        Body::Aggregate(aggregate),
    ]
    .map(|body| parse(ROUTINE, "() void", "", body))
});

#[derive(Default)]
pub(super) struct Registry {
    by_name: HashMap<&'static str, Vec<Overload>>,
}

pub(super) static REGISTRY: LazyLock<Registry> = LazyLock::new(|| {
    let mut registry = Registry::default();

    super::aggregate::register(&mut registry);
    super::array::register(&mut registry);
    super::compare::register(&mut registry);
    super::array_edit::register(&mut registry);
    super::bits::register(&mut registry);
    super::hstore::register(&mut registry);
    super::crypto::register(&mut registry);
    super::json_record::register(&mut registry);
    super::network::register(&mut registry);
    super::range::register(&mut registry);
    super::row::register(&mut registry);
    super::search::register(&mut registry);
    super::trigram::register(&mut registry);
    super::datetime::register(&mut registry);
    super::extract::register(&mut registry);
    super::json_build::register(&mut registry);
    super::json_query::register(&mut registry);
    super::math::register(&mut registry);
    super::pattern::register(&mut registry);
    super::string::register(&mut registry);
    super::system::register(&mut registry);
    super::template::register(&mut registry);
    super::administration::register(&mut registry);
    super::citext::register(&mut registry);
    super::ctid::register(&mut registry);
    super::binary_string::register(&mut registry);
    super::fuzzy::register(&mut registry);
    super::jsonpath::register(&mut registry);
    super::ltree::register(&mut registry);
    super::mac::register(&mut registry);
    super::money::register(&mut registry);
    super::multirange::register(&mut registry);
    super::operator_names::register(&mut registry);
    super::resolve::register(&mut registry);
    super::unicode::register(&mut registry);
    super::vector::register(&mut registry);
    super::zoned_time::register(&mut registry);
    registry
});

impl Registry {
    pub(super) fn overloads(&self, name: &str) -> &[Overload] {
        self.by_name.get(name).map_or(&[], Vec::as_slice)
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Overload> {
        self.by_name.values().flatten()
    }

    pub(super) fn scalar(&mut self, declarations: &'static str, body: Scalar) {
        self.add(declarations, Body::Scalar(body));
    }

    pub(super) fn set(&mut self, declarations: &'static str, body: fn(&Call) -> Result<Rows>) {
        self.add(declarations, Body::Set(body));
    }

    pub(super) fn add(&mut self, declarations: &'static str, body: Body) {
        for declaration in declarations.split(';') {
            let (names, signature) = declaration.split_at(
                declaration
                    .find('(')
                    .expect("a declaration has a parameter list"),
            );
            names
                .split_whitespace()
                .for_each(|name| self.add_named(name, signature, body));
        }
    }

    pub(super) fn add_named(&mut self, name: &'static str, signature: &'static str, body: Body) {
        let (signature, types) = signature.split_once(" for ").unwrap_or((signature, "T"));
        let overloads = types
            .split_whitespace()
            .map(|variable| parse(name, signature, variable, body));
        self.by_name.entry(name).or_default().extend(overloads);
    }
}

fn parse(name: &'static str, signature: &'static str, variable: &str, body: Body) -> Overload {
    let exact = |word: &str| {
        Type::from_name(if word == "T" { variable } else { word })
            .expect("a declaration names known types")
    };
    let parameter = |word: &str| match word.trim_end_matches(['?', '.']) {
        "any" => Parameter::Any,
        word => exact(word).into(),
    };
    let (list, tail) = signature[1..]
        .split_once(") ")
        .expect("a declaration has a result type");
    let (result, flags) = tail.split_once(' ').unwrap_or((tail, ""));
    let columns: Vec<_> = result
        .split(',')
        .filter_map(|column| column.split_once(':'))
        .map(|(name, ty)| (name, exact(ty)))
        .collect();
    let volatility = [
        ("stable", Volatility::Stable),
        ("volatile", Volatility::Volatile),
    ]
    .into_iter()
    .find(|(flag, _)| flags.contains(flag));
    Overload {
        name,
        parameters: list.split_terminator(", ").map(parameter).collect(),
        required: list
            .split_terminator(", ")
            .filter(|word| !word.contains('?'))
            .count(),
        variadic: list.ends_with("..."),
        result: match columns[..] {
            [] => parameter(result),
            [(_, ty)] => Parameter::Exact(ty),
            _ => Parameter::Exact(Type::Record),
        },
        columns,
        strict: !flags.contains("nullable"),
        ordered: flags.contains("ordered"),
        extension: flags.split(' ').find_map(|flag| flag.strip_prefix("in:")),
        volatility: volatility.map_or(Volatility::Immutable, |(_, volatility)| volatility),
        body,
    }
}
