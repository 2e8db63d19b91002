//! The operator classes of the index methods other than B-tree.
//!
//! A class turns a value into *terms*, which are short byte strings, and a condition into a
//! [`Search`] for terms. Every value that meets the condition is found, but so may others be. Terms
//! are stored, so their encodings must never change. No term is a prefix of another.

mod cells;
mod documents;
mod paths;
mod text;

use std::collections::BTreeSet;

pub use self::cells::lock_cells;
use crate::codec::encode_key;
use crate::error::{ensure, error};
use crate::hash::hash_bytes;
use crate::{Datum, Env, Letters, Result, Type};

/// What an index entry has in place of the indexed value. It compares bytewise.
pub type Term = Vec<u8>;

/// Ordered values and lexemes are cut to this length.
const TERM_BYTES_MAX: usize = 128;

/// Which values may meet a condition.
pub enum Search {
    /// The index cannot narrow the search.
    Everything,
    /// Those with a term between the two of any pair, or one that starts with the second. The pairs
    /// are sorted and disjoint.
    Spans(Vec<[Term; 2]>),
    /// Those that this many of the searches find.
    AtLeast(usize, Vec<Search>),
}

impl Search {
    const NOTHING: Self = Self::Spans(Vec::new());

    /// The terms that start with `term`.
    fn term(term: Term) -> Self {
        Self::Spans(vec![[term.clone(), term]])
    }

    /// The rows that every search finds.
    pub fn all(searches: impl IntoIterator<Item = Self>) -> Self {
        let searches = Vec::from_iter(searches);
        Self::AtLeast(searches.len(), searches)
    }

    /// The rows that at least one search finds.
    pub fn any(searches: impl IntoIterator<Item = Self>) -> Self {
        Self::AtLeast(1, searches.into_iter().collect())
    }

    /// The same search among terms that have been given a prefix.
    pub fn under(self, prefix: &[u8]) -> Self {
        match self {
            Self::Everything => self,
            Self::Spans(spans) => Self::Spans(
                spans
                    .into_iter()
                    .map(|span| span.map(|term| [prefix, &term].concat()))
                    .collect(),
            ),
            Self::AtLeast(count, searches) => Self::AtLeast(
                count,
                searches
                    .into_iter()
                    .map(|search| search.under(prefix))
                    .collect(),
            ),
        }
    }
}

/// How an index other than a B-tree turns a value into terms.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OperatorClass {
    /// The hash of the value.
    Hash,
    /// The start of its B-tree key.
    Ordered,
    /// The hash of each element.
    Array,
    /// The hash of each scalar with its path, and of each top-level key.
    Json,
    /// The same without the keys.
    JsonPath,
    /// The words of a `tsvector`.
    Lexemes,
    /// The trigrams of a text.
    Trigrams,
    /// The size and start of a range or network.
    Interval,
    /// The size and corner of a box or point.
    Plane,
    /// The path of an `ltree`.
    Path,
    /// Each path in an array of them.
    Paths,
    /// The hash of the vector. No condition uses it; the entries list the nodes of a graph.
    Vector(Distance),
}

/// The length of the term of [`OperatorClass::Vector`].
pub const VECTOR_TERM_BYTES: usize = size_of::<u64>();

/// What a vector index orders by.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Distance {
    /// The L2 distance.
    Euclidean,
    /// The L1 distance.
    Taxicab,
    /// The negated inner product.
    InnerProduct,
    /// One minus the cosine of the angle.
    Cosine,
}

impl Distance {
    /// The SQL operator that computes it.
    pub fn operator(self) -> &'static str {
        match self {
            Self::Euclidean => "<->",
            Self::Taxicab => "<+>",
            Self::InnerProduct => "<#>",
            Self::Cosine => "<=>",
        }
    }
}

impl OperatorClass {
    /// Returns the declared class, or else the type's default one, and the extension that provides
    /// it.
    pub fn resolve(
        method: &str,
        declared: Option<&str>,
        ty: Type,
    ) -> Result<(Self, Option<&'static str>)> {
        let ty = ty.base();
        let is_spatial = matches!(method, "gist" | "spgist");
        let default = match (method, ty) {
            ("hnsw" | "ivfflat", _) if ty != Type::Vector => None,
            ("hash", _) if ty.is_ordered() => Some((Self::Hash, None)),
            ("gin", Type::Array(_)) if ty.is_ordered() => Some((Self::Array, None)),
            ("gin", Type::Jsonb) => Some((Self::Json, None)),
            ("gin" | "gist", Type::Hstore) => Some((Self::Json, Some("hstore"))),
            ("ivfflat", Type::Vector) => Some((Self::Vector(Distance::Euclidean), Some("vector"))),
            ("gist", Type::Ltree) => Some((Self::Path, Some("ltree"))),
            ("gist", Type::Array(Type::Ltree)) => Some((Self::Paths, Some("ltree"))),
            ("gin" | "gist", Type::TsVector) => Some((Self::Lexemes, None)),
            ("gist", Type::Inet | Type::Cidr) if declared != Some("inet_ops") => {
                Some((Self::Interval, Some("btree_gist")))
            }
            (_, Type::Inet | Type::Cidr) if method != "gin" => Some((Self::Interval, None)),
            _ if ty.subtype().is_some() => (method != "gin").then_some((Self::Interval, None)),
            (_, Type::Point) if is_spatial => Some((Self::Plane, None)),
            (_, Type::Box) if is_spatial || method == "brin" => Some((Self::Plane, None)),
            (_, Type::Array(_) | Type::Jsonb | Type::Hstore | Type::TsVector | Type::TsQuery) => {
                None
            }
            _ if !ty.is_ordered() || ty.is_row() => None,
            ("brin", _) | ("spgist", Type::Text | Type::Varchar) => Some((Self::Ordered, None)),
            ("gin", _) => Some((Self::Ordered, Some("btree_gin"))),
            ("gist", _) => Some((Self::Ordered, Some("btree_gist"))),
            _ => None,
        };
        let Some(name) = declared else {
            return default.ok_or_else(|| {
                error!(
                    UNDEFINED_OBJECT,
                    "data type {ty} has no default operator class for access method \"{method}\""
                )
            });
        };
        let (found, fits) = match (method, name) {
            ("gin", "gin_trgm_ops") | ("gist", "gist_trgm_ops") => (
                Some((Self::Trigrams, Some("pg_trgm"))),
                ty.is_string() || ty == Type::Citext,
            ),
            ("gin", "jsonb_path_ops") => (Some((Self::JsonPath, None)), ty == Type::Jsonb),
            ("hnsw" | "ivfflat", _)
                if let Some((family @ ("vector" | "halfvec"), suffix)) = name.split_once('_') =>
            {
                let distance = match suffix {
                    "l1_ops" if method == "hnsw" => Some(Distance::Taxicab),
                    "l2_ops" => Some(Distance::Euclidean),
                    "ip_ops" => Some(Distance::InnerProduct),
                    "cosine_ops" => Some(Distance::Cosine),
                    _ => None,
                };
                let class = distance.map(|distance| (Self::Vector(distance), Some("vector")));
                (class, ty.is_vector() && family == ty.catalog_name())
            }
            _ => (default.filter(|_| names_default_class(name, ty)), true),
        };
        let found = found.ok_or_else(|| {
            error!(
                UNDEFINED_OBJECT,
                "operator class \"{name}\" does not exist for access method \"{method}\" and type \
                 {ty}"
            )
        })?;
        ensure!(
            fits,
            DATATYPE_MISMATCH,
            "operator class \"{name}\" does not accept data type {ty}"
        );
        Ok(found)
    }

    /// Whether each value has one term, which equal values share.
    pub fn is_scalar(self) -> bool {
        matches!(self, Self::Hash | Self::Ordered)
    }

    /// Whether a typical value has several terms.
    pub fn has_many_terms(self) -> bool {
        matches!(
            self,
            Self::Array
                | Self::Json
                | Self::JsonPath
                | Self::Lexemes
                | Self::Trigrams
                | Self::Paths
        )
    }

    /// Whether a search has spans for each size of value, most of which are empty in any one index.
    pub fn is_sparse(self) -> bool {
        matches!(self, Self::Interval | Self::Plane)
    }

    /// Whether it can search for `value operator operand`.
    pub fn supports(self, operator: &str, operand: Type) -> bool {
        let operators = match self {
            Self::Hash => "=",
            Self::Ordered => "= < <= > >=",
            Self::Array if operand.element().is_none() => "",
            Self::Array => "= @> <@ &&",
            Self::Path | Self::Paths => match operand {
                Type::Ltree => "= @> <@",
                Type::Lquery => "~",
                _ => "",
            },
            Self::Json => "@> ? ?| ?&",
            Self::JsonPath => "@>",
            Self::Lexemes if operand == Type::TsQuery => "@@",
            Self::Lexemes | Self::Vector(_) => "",
            Self::Trigrams => "= ~~ ~~* % %> %>>",
            Self::Interval => "= && @> <@ << >> <<= >>= &< &> -|-",
            Self::Plane => "~= && @> <@ << >> <<| |>> &< &> &<| |&>",
        };
        operators.split(' ').any(|known| known == operator)
    }

    /// NULL has no terms.
    pub fn terms(self, value: &Datum, ty: Type, letters: Letters) -> Result<BTreeSet<Term>> {
        Ok(match self {
            _ if value.is_null() => BTreeSet::new(),
            Self::Hash | Self::Vector(_) => [hash_term([value])].into(),
            Self::Ordered => [ordered_term(value)].into(),
            Self::Array => documents::array_terms(value),
            Self::Json | Self::JsonPath => documents::json_terms(value, self == Self::Json),
            Self::Lexemes => text::lexeme_terms(value)?,
            Self::Trigrams => text::trigram_terms(value, letters)?,
            Self::Interval => [cells::interval_term(value, ty)?].into(),
            Self::Plane => [cells::plane_term(value)].into(),
            Self::Path | Self::Paths => paths::terms(value),
        })
    }

    /// `types` are those of the indexed value and of the operand. The operator must be
    /// [supported](Self::supports), and maps case by `letters`.
    pub fn search(
        self,
        operator: &str,
        operand: &Datum,
        types: [Type; 2],
        letters: Letters,
        env: &dyn Env,
    ) -> Result<Search> {
        Ok(match self {
            _ if operand.is_null() => Search::NOTHING,
            Self::Hash => Search::term(hash_term([operand])),
            Self::Ordered => Search::Spans(vec![match (operator, ordered_term(operand)) {
                ("<" | "<=", term) => [Term::new(), term],
                (">" | ">=", term) => [term, Term::new()],
                (_, term) => [term.clone(), term],
            }]),
            Self::Array => documents::array_search(operator, operand),
            Self::Json | Self::JsonPath => {
                documents::json_search(operator, operand, self == Self::Json)
            }
            Self::Lexemes => text::lexeme_search(operand)?,
            Self::Trigrams => text::trigram_search(operator, operand, letters, env)?,
            Self::Interval => cells::interval_search(operator, operand, types)?,
            Self::Plane => cells::plane_search(operator, operand, types[0]),
            Self::Path | Self::Paths => paths::search(operator, operand)?,
            Self::Vector(_) => Search::Everything,
        })
    }
}

/// Whether a name is that of a class for the type, such as `int4_ops` or `gist_text_ops`, which
/// works like its default class.
pub fn names_default_class(name: &str, ty: Type) -> bool {
    let family = name.strip_suffix("_ops").unwrap_or_default();
    let family = ["gist_", "gin_", "quad_", "kd_"]
        .iter()
        .find_map(|prefix| family.strip_prefix(prefix))
        .unwrap_or(family);
    let suffixes = [
        "_pattern",
        "_minmax",
        "_minmax_multi",
        "_bloom",
        "_inclusion",
    ];
    match suffixes
        .iter()
        .find_map(|suffix| family.strip_suffix(suffix))
        .unwrap_or(family)
    {
        "text" | "varchar" => ty.is_string(),
        "array" => ty.element().is_some(),
        "inet" => matches!(ty, Type::Inet | Type::Cidr),
        "range" => ty.subtype().is_some(),
        "enum" => ty.is_enum(),
        family => family == ty.catalog_name(),
    }
}

/// Equal values have equal hashes, on every platform and in every release.
pub fn hash_term<'a>(values: impl IntoIterator<Item = &'a Datum>) -> Term {
    let mut key = Vec::new();
    values
        .into_iter()
        .for_each(|value| encode_key(value, false, false, &mut key));
    hash_bytes(&key, 0).to_be_bytes().to_vec()
}

fn ordered_term(value: &Datum) -> Term {
    let mut key = Vec::new();
    encode_key(value, false, false, &mut key);
    key.truncate(TERM_BYTES_MAX);
    key
}
