//! Built-in functions and operators.
//!
//! Each submodule registers the overloads of one area in the [`registry`]. [`resolve`] picks an
//! overload for the argument types when a statement is bound, so a call only follows a function
//! pointer.

mod administration;
mod aggregate;
mod array;
mod array_edit;
mod backtrack;
mod binary_string;
mod bits;
mod cbrt;
mod citext;
mod compare;
mod crypto;
mod ctid;
mod datetime;
mod extract;
mod format;
mod fuzzy;
mod hstore;
mod json_build;
mod json_query;
mod json_record;
mod jsonpath;
mod listing;
mod lookaround;
mod ltree;
mod mac;
mod math;
mod money;
mod multirange;
mod network;
mod operator_names;
mod pattern;
mod posix_syntax;
mod preference;
mod range;
mod regex;
mod registry;
mod resolve;
mod row;
mod search;
mod size;
mod string;
mod submatch;
mod system;
mod template;
mod trigram;
mod unicode;
mod vector;
mod zoned_time;

pub use aggregate::{Accumulator, FrameExclusion, Partial};
pub use listing::{
    ANY_OID, Signature, extension_signatures, signatures, signatures_named, type_category,
};
pub(crate) use regex::Regex;
use registry::{Body, Overload};
pub use resolve::{
    Resolution, SPREAD_CALL, choose_user_operator, function_kind, resolve_call, resolve_function,
    resolve_operator, resolve_procedure, resolve_spread, resolve_symbol,
};
pub(crate) use unicode::without_accents;

use crate::limits::check_result_size;
use crate::{
    Collation, Datum, Env, Error, Interval, Json, Letters, Numeric, Result, Type, TypeArena,
};

/// A call on larger values takes longer than checking for an interrupt.
const LARGE_VALUE_BYTES: usize = 256;

/// The extensions that can be created, with their versions. Their functions are built in.
pub const EXTENSIONS: [(&str, &str); 13] = [
    ("btree_gin", "1.3"),
    ("btree_gist", "1.7"),
    ("citext", "1.6"),
    ("fuzzystrmatch", "1.1"),
    ("hstore", "1.8"),
    ("ltree", "1.2"),
    ("pg_stat_statements", "1.10"),
    ("pg_trgm", "1.6"),
    ("pgcrypto", "1.3"),
    ("tsm_system_rows", "1.0"),
    ("unaccent", "1.1"),
    ("uuid-ossp", "1.1"),
    ("vector", "0.8.0"),
];

/// The rows of a set-returning function, produced on demand.
pub type Rows = Box<dyn Iterator<Item = Result<Vec<Datum>>> + Send>;

/// How a function is evaluated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FunctionKind {
    /// With [`Function::call`].
    Scalar,
    /// With [`Function::accumulator`].
    Aggregate,
    /// By the query engine. This crate only provides the types.
    Window,
    /// With [`Function::rows`].
    Set,
}

/// For how long equal arguments give equal results.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Volatility {
    /// Always.
    Immutable,
    /// Within one statement.
    Stable,
    /// Every call may differ.
    Volatile,
}

/// Where case mapping and the classes of characters get their letters, and how far collations
/// reach.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Casing {
    /// From the collation of the operands.
    #[default]
    OfCollation,
    /// From [`Env::letters`], and no variable, field or routine's result has a collation. Stored
    /// keys that were computed so must stay reproducible.
    OfDatabase,
}

/// A function or operator, resolved for particular argument types.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Function {
    /// The name or operator symbol.
    pub name: &'static str,
    /// The types to which the caller must cast the arguments.
    pub args: Vec<Type>,
    /// The result type.
    pub ret: Type,
    /// How it is evaluated.
    pub kind: FunctionKind,
    /// Whether a NULL argument makes the result NULL.
    pub strict: bool,
    /// Whether results can be reused.
    pub volatility: Volatility,
    /// For a routine, how the statements of its body are bound. For a function of text search or
    /// trigrams, whether it uses [`Env::search_letters`].
    pub casing: Casing,
    collation: PackedCollation,
    result_collation: PackedCollation,
    overload: &'static Overload,
    /// The OID of a user-defined function.
    routine: Option<u32>,
    is_lazy: bool,
}

/// The code of a collation plus one, or zero for none. It keeps expressions small.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct PackedCollation(u32);

impl PackedCollation {
    fn new(collation: Option<Collation>) -> Self {
        Self(collation.map_or(0, |own| own.code() + 1))
    }

    fn get(self) -> Option<Collation> {
        Collation::from_code(self.0.checked_sub(1)?.into())
    }
}

impl Function {
    /// A call of a user-defined function, which [`Env::call_routine`] evaluates.
    pub fn of_routine(
        oid: u32,
        args: Vec<Type>,
        ret: Type,
        kind: FunctionKind,
        strict: bool,
        volatility: Volatility,
    ) -> Self {
        let overload = registry::ROUTINES
            .iter()
            .find(|overload| overload.kind() == kind)
            .unwrap_or(&registry::ROUTINES[0]);
        Self {
            name: overload.name,
            args,
            ret,
            kind,
            strict,
            volatility,
            casing: Casing::default(),
            collation: PackedCollation::default(),
            result_collation: PackedCollation::default(),
            overload,
            routine: Some(oid),
            is_lazy: false,
        }
    }

    /// The collation of a routine's arguments, unless it is that of the database. A built-in
    /// function has one if it needs other letters than [`Env::letters`].
    pub fn collation(&self) -> Option<Collation> {
        self.collation.get()
    }

    /// See [`Function::collation`].
    pub fn with_collation(self, collation: Option<Collation>) -> Self {
        let collation = PackedCollation::new(collation);
        Self { collation, ..self }
    }

    /// That of the domain that a routine returns. Only the binder needs it.
    pub fn result_collation(&self) -> Option<Collation> {
        self.result_collation.get()
    }

    /// See [`Function::result_collation`].
    pub fn with_result_collation(self, collation: Option<Collation>) -> Self {
        let result_collation = PackedCollation::new(collation);
        Self {
            result_collation,
            ..self
        }
    }

    /// The OID of a user-defined function.
    pub fn routine(&self) -> Option<u32> {
        self.routine
    }

    /// The position of a built-in function among those of its name.
    pub fn overload_number(&self) -> Option<usize> {
        registry::REGISTRY
            .overloads(self.name)
            .iter()
            .position(|overload| overload == self.overload)
    }

    /// The built-in function with an [overload number](Self::overload_number). The caller must set
    /// its types.
    pub fn numbered(name: &str, number: usize) -> Option<Self> {
        let overload @ &Overload {
            name,
            strict,
            volatility,
            ..
        } = registry::REGISTRY.overloads(name).get(number)?;
        let unknown = Self::of_routine(
            0,
            Vec::new(),
            Type::Unknown,
            overload.kind(),
            strict,
            volatility,
        );
        Some(Self {
            name,
            overload,
            routine: None,
            ..unknown
        })
    }

    /// The extension to which a built-in function belongs.
    pub fn extension(&self) -> Option<&'static str> {
        self.overload.extension
    }

    /// Whether this call of a set-returning routine computes each row only when it is read.
    pub fn is_lazy(&self) -> bool {
        self.is_lazy
    }

    /// See [`Function::is_lazy`].
    pub fn make_lazy(&mut self) {
        self.is_lazy = true;
    }

    /// Makes a function with several columns return each row as one value.
    pub fn packed(self, types: &TypeArena) -> Self {
        let columns = self.overload.columns.iter().map(|(name, ty)| {
            (
                (*name).into(),
                if *ty == Type::AnyElement {
                    self.args[0].element().unwrap_or(*ty)
                } else {
                    *ty
                },
            )
        });
        if self.overload.columns.len() > 1 {
            Self {
                ret: types.record_of(columns),
                ..self
            }
        } else {
            self
        }
    }

    fn is_packed(&self) -> bool {
        self.overload.columns.len() > 1 && self.ret != Type::Record
    }

    fn skips(&self, args: &[Datum]) -> bool {
        self.strict && args.iter().any(Datum::is_null)
    }

    fn misused(&self) -> Error {
        Error::internal(format_args!(
            "{} was not called as it is declared",
            self.name
        ))
    }

    /// Evaluates a scalar function.
    pub fn call(&self, args: &[Datum], env: &dyn Env) -> Result<Datum> {
        match (self.overload.body, args) {
            _ if self.skips(args) => Ok(Datum::Null),
            (Body::Comparison(test), [left, right]) => Ok(test(left.cmp(right)).into()),
            (Body::Scalar(body), _) => {
                let result = body(&Call {
                    function: self,
                    args,
                    env,
                })?;
                let bytes = result.memory_size();
                if bytes > LARGE_VALUE_BYTES || args.iter().any(is_large) {
                    env.check_interrupt()?;
                }
                check_result_size(&result, bytes).map(|()| result)
            }
            _ => Err(self.misused()),
        }
    }

    /// Whether this is a comparison operator that agrees with the order of [`Datum`], and so with
    /// indexes.
    pub fn is_plain_comparison(&self) -> bool {
        matches!(self.overload.body, Body::Comparison(_))
    }

    /// Evaluates a set-returning function.
    pub fn rows(&self, args: &[Datum], env: &dyn Env) -> Result<Rows> {
        match self.overload.body {
            _ if self.skips(args) => Ok(single_column([])),
            Body::Set(body) if self.is_packed() => {
                let ty = self.ret;
                Ok(single_column(
                    body(&Call {
                        function: self,
                        args,
                        env,
                    })?
                    .map(move |row| Ok(ty.compose(row?))),
                ))
            }
            Body::Set(body) => body(&Call {
                function: self,
                args,
                env,
            }),
            _ => Err(self.misused()),
        }
    }

    /// The names and types of the columns of [`Function::rows`].
    pub fn columns(&self) -> Vec<(&'static str, Type)> {
        if self.overload.columns.is_empty() || self.is_packed() {
            vec![(self.name, self.ret)]
        } else {
            self.overload.columns.clone()
        }
    }
}

/// Measuring a container would take as long as the call, so each counts as large.
fn is_large(value: &Datum) -> bool {
    matches!(
        value,
        Datum::Jsonb(_) | Datum::Array(_) | Datum::ShapedArray(_) | Datum::Record(_)
    ) || value.memory_size() > LARGE_VALUE_BYTES
}

fn single_column(
    values: impl IntoIterator<Item = Result<Datum>, IntoIter: Send + 'static>,
) -> Rows {
    Box::new(values.into_iter().map(|value| Ok(vec![value?])))
}

/// The arguments and context of one call.
struct Call<'a> {
    function: &'a Function,
    args: &'a [Datum],
    env: &'a dyn Env,
}

macro_rules! accessors {
    ($($name:ident -> $result:ty: $pattern:pat => $value:expr;)*) => {$(
        fn $name(&self, index: usize) -> Result<$result> {
            match self.args.get(index) {
                Some($pattern) => Ok($value),
                _ => Err(self.function.misused()),
            }
        }
    )*};
}

impl<'a> Call<'a> {
    accessors! {
        bool -> bool: Datum::Bool(flag) => *flag;
        int -> i64: Datum::Int(number) => *number;
        float -> f64: Datum::Float(number) => *number;
        numeric -> &'a Numeric: Datum::Numeric(number) => number;
        text -> &'a str: Datum::Text(text) | Datum::Bpchar(text) => text;
        bytes -> &'a [u8]: Datum::Bytea(bytes) => bytes;
        date -> i32: Datum::Date(days) => *days;
        micros -> i64: Datum::Time(micros) | Datum::Timestamp(micros) => *micros;
        interval -> Interval: Datum::Interval(interval) => *interval;
        jsonb -> &'a Json: Datum::Jsonb(json) => json;

    }

    fn array(&self, index: usize) -> Result<&'a [Datum]> {
        self.args
            .get(index)
            .and_then(Datum::as_array)
            .ok_or_else(|| self.function.misused())
    }

    /// An argument that may be omitted or NULL.
    fn optional_text(&self, index: usize) -> Option<&'a str> {
        self.args.get(index)?.as_str()
    }

    fn optional_int(&self, index: usize) -> Option<i64> {
        self.args.get(index)?.as_int()
    }

    fn optional_bool(&self, index: usize) -> Option<bool> {
        self.args.get(index)?.as_bool()
    }

    fn ty(&self, index: usize) -> Type {
        self.function.args[index]
    }

    fn letters(&self) -> Letters {
        let collation = self.function.collation();
        collation.map_or_else(|| self.env.letters(), Collation::letters)
    }

    fn search_letters(&self) -> Letters {
        match self.function.casing {
            Casing::OfCollation => self.env.search_letters(),
            Casing::OfDatabase => self.env.letters(),
        }
    }

    fn ret(&self) -> Type {
        self.function.ret
    }

    /// The text format of an argument, unless it is NULL.
    fn output(&self, index: usize) -> Option<String> {
        (!self.args[index].is_null()).then(|| self.args[index].to_text(self.ty(index), self.env))
    }

    fn cast(&self, index: usize, to: Type) -> Result<Datum> {
        crate::cast(self.args[index].clone(), self.ty(index), to, self.env)
    }
}
