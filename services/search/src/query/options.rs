//! Parses the options of a request. Those that name columns are resolved later, because the query
//! string may define some.

use super::filter::Filter;
use super::group::ReduceClause;
use super::lexer::Params;
use super::markup::Markup;
use super::parser::{self, Syntax};
use super::plan::Paging;
use super::score::{Corpus, Scorer, Scoring};
use crate::args::{at_most, counted, integer, name, number, unknown, worded};
use crate::geo::Circle;
use crate::limits::{CLAUSES_MAX, FIELDS_MAX, TIMEOUT_MS_MAX};
use crate::text::language::Language;
use crate::{Partitions, Plan, Schema, Verb};
use std::collections::BTreeSet;
use store::{Args, Error, FeatureLevel, Result};

/// Asks another group for the statistics of a ranked query.
pub(super) const COUNT_TERMS: &str = "_COUNT_TERMS";
/// Gives another group the merged statistics, as little-endian `u64`s.
pub(super) const CORPUS: &str = "_CORPUS";

/// Asks another group for one window of a [`crate::Stream`], from this key on.
pub(super) const WINDOW: &str = "_WINDOW";

/// The options of both query commands, of `FT.SEARCH` and of `FT.AGGREGATE`.
const SHARED: &[&str] = &[
    "PARAMS",
    "LIMIT",
    "SORTBY",
    "TIMEOUT",
    "DIALECT",
    "VERBATIM",
    "WITHCOUNT",
    "WITHOUTCOUNT",
    "LANGUAGE",
    "SLOP",
    "INORDER",
    "BM25STD_TANH_FACTOR",
    "PAYLOAD",
    COUNT_TERMS,
    CORPUS,
];
const SEARCH: &[&str] = &[
    "NOCONTENT",
    "RETURN",
    "FILTER",
    "NOSTOPWORDS",
    "WITHSCORES",
    "SCORER",
    "GEOFILTER",
    "INKEYS",
    "INFIELDS",
    "HIGHLIGHT",
    "SUMMARIZE",
    "WITHPAYLOADS",
    "WITHSORTKEYS",
];
const AGGREGATE: &[&str] = &[
    "LOAD",
    "GROUPBY",
    "SCORER",
    "APPLY",
    "FILTER",
    "ADDSCORES",
    "WITHCURSOR",
    WINDOW,
];

/// What may follow the two queries of `FT.HYBRID`.
pub(super) const HYBRID: &[&str] = &[
    "PARAMS",
    "LIMIT",
    "SORTBY",
    "NOSORT",
    "TIMEOUT",
    "DIALECT",
    "LOAD",
    "GROUPBY",
    "APPLY",
    "FILTER",
    "BM25STD_TANH_FACTOR",
    COUNT_TERMS,
    CORPUS,
];

pub(super) enum Clause<'a> {
    Load(Vec<&'a [u8]>),
    Sort(Vec<&'a [u8]>),
    Limit(usize, usize),
    Group(Vec<&'a [u8]>, Vec<ReduceClause<'a>>),
    Apply(&'a [u8], String),
    Filter(&'a [u8]),
}

#[derive(Default)]
pub(super) struct Options<'a> {
    pub(super) params: Params<'a>,
    pub(super) syntax: Syntax,
    /// Conditions besides the query string.
    pub(super) filters: Vec<Filter>,
    pub(super) clauses: Vec<Clause<'a>>,
    pub(super) markup: Markup,
    pub(super) paging: Option<Paging>,
    pub(super) timeout_ms: Option<usize>,
    pub(super) partial: Option<Partitions>,
    pub(super) scorer: Option<&'a [u8]>,
    pub(super) tanh_factor: Option<f64>,
    pub(super) payload: &'a [u8],
    pub(super) returns_payloads: bool,
    pub(super) returns_sort_keys: bool,
    pub(super) corpus: Option<Corpus>,
    pub(super) counts_terms: bool,
    pub(super) window: Option<&'a [u8]>,
    pub(super) returns_scores: bool,
    pub(super) omits_content: bool,
    /// Whether `RETURN` or `LOAD *` was given, which reverse the command's default.
    pub(super) reverses_content: bool,
    /// From dialect 3 on, a JSONPath returns all its matches.
    pub(super) returns_all_matches: bool,
    pub(super) deletes_documents: bool,
}

impl<'a> Options<'a> {
    pub(super) fn parse(schema: &Schema, verb: Verb, args: &mut Args<'a>) -> Result<Options<'a>> {
        let allowed: &[&[&str]] = match verb {
            Verb::Search => &[SHARED, SEARCH],
            Verb::Aggregate => &[SHARED, AGGREGATE],
            Verb::Info => &[],
            Verb::Drop => &[&["DD", ""]],
        };
        Options::parse_allowed(schema, verb, allowed, args)
    }

    pub(super) fn parse_allowed(
        schema: &Schema,
        verb: Verb,
        allowed: &[&[&'static str]],
        args: &mut Args<'a>,
    ) -> Result<Options<'a>> {
        let mut options = Options::default();
        options.syntax.groups_single_quotes = schema.rules > FeatureLevel::V3;
        while !args.is_empty() {
            match allowed
                .iter()
                .find_map(|names| args.one_of(names))
                .or_else(|| args.one_of(&[Plan::PARTIAL]))
            {
                Some(option) => options.parse_one(schema, verb, option, args)?,
                None => return unknown(args),
            }
            at_most(
                options.clauses.len() + options.filters.len(),
                FIELDS_MAX,
                "steps in a query",
            )?;
        }
        match options.partial {
            Some(_) if verb == Verb::Drop && !options.deletes_documents => {
                Err(Error::syntax("_PARTIAL needs DD"))
            }
            None if options.counts_terms => Err(Error::syntax("_COUNT_TERMS needs _PARTIAL")),
            None if options.window.is_some() => Err(Error::syntax("_WINDOW needs _PARTIAL")),
            _ => Ok(options),
        }
    }

    pub(super) fn scoring(&mut self) -> Result<Scoring> {
        let scorer = self.scorer.map_or(Ok(Scorer::Bm25), |name| {
            Scorer::parse(name, self.tanh_factor)
        })?;
        Ok(Scoring {
            scorer,
            corpus: self.corpus.take(),
            payload: self.payload.into(),
        })
    }

    fn parse_one(
        &mut self,
        schema: &Schema,
        verb: Verb,
        option: &str,
        args: &mut Args<'a>,
    ) -> Result<()> {
        let Options {
            params,
            syntax,
            filters,
            clauses,
            ..
        } = self;
        match option {
            "PARAMS" => match counted(args, option, 2 * CLAUSES_MAX)?.as_chunks() {
                (pairs, []) if params.values.is_empty() => params
                    .values
                    .extend(pairs.iter().map(|[name, value]| (*name, *value))),
                (_, []) => {
                    return Err(Error::syntax(
                        "Multiple PARAMS are not allowed. Parameters can be defined only once",
                    ));
                }
                _ => {
                    return Err(Error::syntax(
                        "Parameters must be specified in PARAM VALUE pairs",
                    ));
                }
            },
            "DIALECT" => {
                let Some(dialect) = args.one_of(&["1", "2", "3", "4"]) else {
                    return Err(Error::syntax(
                        "DIALECT requires a non negative integer >=1 and <= 4",
                    ));
                };
                syntax.is_dialect_1 = dialect == "1";
                self.returns_all_matches = dialect >= "3";
                syntax.groups_single_quotes = syntax.is_dialect_1;
            }
            "VERBATIM" => syntax.is_verbatim = true,
            "NOSTOPWORDS" => syntax.keeps_stop_words = true,
            "LANGUAGE" => syntax.language = Some(Language::parse(args)?),
            "SLOP" => syntax.slop = usize::try_from(args.integer(option)?).ok(),
            "INORDER" => syntax.is_in_order = true,
            "INFIELDS" => {
                let fields = counted(args, option, FIELDS_MAX)?
                    .into_iter()
                    .map(|name| schema.require(name, Some("TEXT")));
                syntax.fields =
                    Some(fields.collect::<Result<Vec<_>>>()?).filter(|fields| !fields.is_empty());
            }
            "INKEYS" => filters.push(Filter::Keys(
                counted(args, option, CLAUSES_MAX)?
                    .into_iter()
                    .map(Vec::from)
                    .collect::<BTreeSet<_>>()
                    .into(),
            )),
            "FILTER" if verb == Verb::Aggregate => {
                clauses.push(Clause::Filter(args.bytes("the expression")?))
            }
            "FILTER" | "GEOFILTER" => {
                let is_geo = option == "GEOFILTER";
                let field = schema.require(
                    args.bytes("the filter's field")?,
                    Some(if is_geo { "GEO" } else { "NUMERIC" }),
                )?;
                let filter = if is_geo {
                    Filter::Circle(field, Circle::parse(args)?)
                } else {
                    parser::range(field, bound(args)?, bound(args)?)
                };
                filters.push(if schema.fields[field].has("NOINDEX") {
                    Filter::NONE
                } else {
                    filter
                });
            }
            "LIMIT" => clauses.push(Clause::Limit(limit_argument(args)?, limit_argument(args)?)),
            "SORTBY" if verb == Verb::Search => {
                clauses.push(Clause::Sort(vec![
                    args.bytes("the sort field")?,
                    args.one_of(&["ASC", "DESC"]).unwrap_or("ASC").as_bytes(),
                ]));
            }
            "SORTBY" => {
                clauses.push(Clause::Sort(counted(args, option, FIELDS_MAX)?));
                if args.keyword("MAX") && !args.keyword("0") {
                    clauses.push(Clause::Limit(0, args.unsigned("MAX")? as usize));
                }
            }
            "GROUPBY" => {
                let keys = counted(args, option, FIELDS_MAX)?;
                let mut reducers = Vec::new();
                while args.keyword("REDUCE") {
                    reducers.push(ReduceClause::parse(args)?);
                    at_most(reducers.len(), FIELDS_MAX, "reducers")?;
                }
                clauses.push(Clause::Group(keys, reducers));
            }
            "APPLY" => {
                // Without an alias, the expression is its own name.
                let mut unaliased = *args;
                let expression = args.bytes("the expression")?;
                clauses.push(Clause::Apply(
                    expression,
                    if args.keyword("AS") {
                        name(args, "an alias")
                    } else {
                        name(&mut unaliased, "an alias")
                    }?,
                ));
            }
            "NOCONTENT" => self.omits_content = true,
            "RETURN" if args.keyword("0") => self.omits_content = true,
            "LOAD" if args.keyword("*") => self.reverses_content = true,
            "RETURN" | "LOAD" => {
                self.reverses_content |= option == "RETURN";
                clauses.push(Clause::Load(counted(args, option, 3 * FIELDS_MAX)?));
            }
            "HIGHLIGHT" => self.markup.parse_highlight(schema, args)?,
            "SUMMARIZE" => self.markup.parse_summary(schema, args)?,
            "SCORER" => self.scorer = Some(args.bytes("the scorer")?),
            "BM25STD_TANH_FACTOR" => {
                self.tanh_factor = Some(integer(args, option, 1..=10_000)? as f64)
            }
            "PAYLOAD" => self.payload = args.bytes("the payload")?,
            "WITHPAYLOADS" => self.returns_payloads = true,
            "WITHSORTKEYS" => self.returns_sort_keys = true,
            "WITHSCORES" | "ADDSCORES" => self.returns_scores = true,
            "WITHCURSOR" => self.paging = Some(Paging::DEFAULT.parse(args)?),
            "TIMEOUT" if args.keyword("0") => self.timeout_ms = Some(TIMEOUT_MS_MAX),
            "TIMEOUT" => {
                self.timeout_ms = Some(worded(
                    integer(args, option, 0..=TIMEOUT_MS_MAX),
                    "TIMEOUT requires a non negative integer of at most 600000",
                )?)
            }
            "DD" => self.deletes_documents = true,
            Plan::PARTIAL => {
                let set = args
                    .bytes("the partition set")?
                    .try_into()
                    .map_err(|_| Error::syntax("invalid partition set"))?;
                self.partial = Some(Partitions(set));
            }
            WINDOW => self.window = Some(args.bytes("the window")?),
            COUNT_TERMS => self.counts_terms = true,
            CORPUS => {
                let counts = args
                    .bytes("the statistics")?
                    .as_chunks()
                    .0
                    .iter()
                    .take(2 + CLAUSES_MAX);
                self.corpus = Some(Corpus::from_counts(counts.copied().map(u64::from_le_bytes)));
            }
            _ => {}
        }
        Ok(())
    }
}

fn limit_argument(args: &mut Args<'_>) -> Result<usize> {
    worded(args.unsigned("LIMIT"), "LIMIT needs two numeric arguments")
        .map(|number| number as usize)
}

fn bound(args: &mut Args<'_>) -> Result<(f64, bool)> {
    let text = args.bytes("a FILTER bound")?;
    let exclusive = text.strip_prefix(b"(");
    Ok((
        number(&mut Args::new(&[exclusive.unwrap_or(text)]), "the bound")?,
        exclusive.is_some(),
    ))
}

impl Paging {
    /// Redis's defaults. The idle time is also the maximum.
    const DEFAULT: Paging = Paging {
        count: 1000,
        idle_ms: 300_000,
    };

    /// Applies the `COUNT` and `MAXIDLE` options that are next. Zero keeps a value.
    pub fn parse(mut self, args: &mut Args<'_>) -> Result<Paging> {
        while let Some(option) = args.one_of(&["COUNT", "MAXIDLE"]) {
            // redis-py sends the time with a fraction.
            match (option, number(args, option)?) {
                (_, ..0.0) => return Err(Error::syntax(format!("{option} must not be negative"))),
                (_, ..1.0) => {}
                ("COUNT", count) => self.count = count as usize,
                (_, idle_ms) => self.idle_ms = (idle_ms as u64).min(Paging::DEFAULT.idle_ms),
            }
        }
        Ok(self)
    }
}
