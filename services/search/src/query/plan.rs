//! Parses `FT.SEARCH` and `FT.AGGREGATE` into one form: a filter, the columns to read, and a pipeline of steps.
//!
//! Shards run the leading steps, so that each returns only its best rows or its partial groups.

use super::filter::{Filter, VectorQuery};
use super::parser::{self, Params, Query, field_position};
use super::row::Reducer;
use crate::args::{at_most, counted, integer, name, number, quoted, refuse};
use crate::limits::{CLAUSES_MAX, FIELDS_MAX, ROWS_MAX, TIMEOUT_MS_DEFAULT, TIMEOUT_MS_MAX};
use crate::schema::Kind;
use crate::{Partitions, Schema};
use std::sync::Arc;
use store::{Args, Error, Result};

/// The command that a plan serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// `FT.SEARCH`
    Search,
    /// `FT.AGGREGATE`
    Aggregate,
    /// `FT.INFO`, which [`crate::Index::stats`] answers.
    Info,
    /// `FT.DROPINDEX`. With `DD`, its execution yields every key.
    Drop,
}

/// A parsed request.
#[derive(Debug)]
pub struct Plan {
    /// The definition that field positions refer to.
    pub schema: Arc<Schema>,
    /// The command.
    pub verb: Verb,
    /// How long a shard may take.
    pub timeout_ms: u64,
    /// Set if another group asks for the [`crate::Partial`] of these partitions.
    pub partial: Option<Partitions>,
    /// Whether the reply has only keys.
    pub omits_content: bool,
    /// Whether `DD` was given.
    pub deletes_documents: bool,
    pub(super) query: Query,
    pub(super) inputs: Vec<Input>,
    pub(super) loads_all: bool,
    pub(super) collector: Collector,
    /// What remains to do after merging.
    pub(super) steps: Vec<Step>,
    /// The name of each final column, or `None` if it is not returned.
    pub(super) names: Vec<Option<String>>,
}

/// Where a document's column comes from.
#[derive(Debug)]
pub(super) enum Input {
    Key,
    Text(usize),
    Number(usize),
    Distance(Arc<VectorQuery>),
    /// A field read from the hash itself.
    Stored(String),
}

/// Columns, each with whether it sorts in descending order.
pub(super) type Order = Vec<(usize, bool)>;

#[derive(Debug)]
pub(super) enum Step {
    Sort(Order),
    Limit { offset: usize, count: usize },
    Group(Grouping),
}

#[derive(Debug)]
pub(super) struct Grouping {
    pub(super) columns: Vec<usize>,
    pub(super) reducers: Vec<(Reducer, Option<usize>)>,
}

/// What a shard keeps of its matches.
#[derive(Debug)]
pub(super) enum Collector {
    /// The first rows in an order, with ties broken by key.
    Top(Order, usize),
    Groups(Grouping),
}

/// An option that names columns. It is resolved after the query string, which needs `PARAMS` and may define distances.
enum Clause<'a> {
    Load(Vec<&'a [u8]>),
    Sort(Vec<&'a [u8]>),
    Limit(usize, usize),
    Group(Vec<&'a [u8]>, Vec<Reduction<'a>>),
}

struct Reduction<'a> {
    reducer: Reducer,
    column: Option<&'a [u8]>,
    name: String,
}

#[derive(Default)]
struct Options<'a> {
    params: Params<'a>,
    ranges: Vec<Filter>,
    clauses: Vec<Clause<'a>>,
}

impl Plan {
    /// The option with which a group asks another for a partial result. Its value is the bytes of a [`Partitions`].
    pub const PARTIAL: &str = "_PARTIAL";

    /// Parses the arguments after the index name.
    pub fn parse(schema: Arc<Schema>, verb: Verb, arguments: &[&[u8]]) -> Result<Plan> {
        let args = &mut Args::new(arguments);
        let text = if matches!(verb, Verb::Search | Verb::Aggregate) { args.bytes("the query")? } else { b"*" };
        let mut plan = Plan {
            schema,
            verb,
            timeout_ms: if verb == Verb::Drop { TIMEOUT_MS_MAX } else { TIMEOUT_MS_DEFAULT } as u64,
            partial: None,
            omits_content: false,
            deletes_documents: false,
            query: Query { filter: Filter::All, knn: None, vectors: Vec::new() },
            inputs: Vec::new(),
            loads_all: verb == Verb::Search,
            collector: Collector::Top(Vec::new(), usize::MAX),
            steps: Vec::new(),
            names: Vec::new(),
        };
        let mut options = Options::default();
        while !args.is_empty() {
            plan.parse_option(args, &mut options)?;
            at_most(options.clauses.len() + options.ranges.len(), FIELDS_MAX, "steps in a query")?;
        }
        plan.query = parser::parse(&plan.schema, text, &options.params)?;
        if !options.ranges.is_empty() {
            options.ranges.push(plan.query.filter);
            plan.query.filter = Filter::And(options.ranges);
        }
        plan.resolve(options.clauses)?;
        plan.push_down();
        Ok(plan)
    }

    fn parse_option<'a>(&mut self, args: &mut Args<'a>, options: &mut Options<'a>) -> Result<()> {
        const COMMON: &[&str] = &["PARAMS", "LIMIT", "SORTBY", "TIMEOUT", "DIALECT", "VERBATIM", "WITHCOUNT"];
        let allowed: &[&[&str]] = match self.verb {
            Verb::Search => &[COMMON, &["NOCONTENT", "RETURN", "FILTER", "NOSTOPWORDS"]],
            Verb::Aggregate => &[COMMON, &["LOAD", "GROUPBY", "SCORER"]],
            Verb::Info => &[],
            Verb::Drop => &[&["DD", ""]],
        };
        let Options { params, ranges, clauses } = options;
        match allowed.iter().find_map(|names| args.one_of(names)).or_else(|| args.one_of(&[Plan::PARTIAL])) {
            Some(Plan::PARTIAL) if self.verb == Verb::Drop && !self.deletes_documents => return Err(Error::syntax("_PARTIAL needs DD")),
            Some(Plan::PARTIAL) => {
                let set = args.bytes("the partition set")?.try_into().map_err(|_| Error::syntax("invalid partition set"))?;
                self.partial = Some(Partitions(set));
            }
            Some("PARAMS") => match counted(args, "PARAMS", 2 * CLAUSES_MAX)?.as_chunks() {
                (pairs, []) if params.is_empty() => params.extend(pairs.iter().map(|[name, value]| (*name, *value))),
                _ => return Err(Error::syntax("PARAMS must be given once, with pairs of names and values")),
            },
            Some("LIMIT") => clauses.push(Clause::Limit(args.unsigned("the offset")? as usize, args.unsigned("the limit")? as usize)),
            Some("SORTBY") if self.verb == Verb::Search => {
                clauses.push(Clause::Sort(vec![args.bytes("the sort field")?, args.one_of(&["ASC", "DESC"]).unwrap_or("ASC").as_bytes()]));
            }
            Some("SORTBY") => {
                clauses.push(Clause::Sort(counted(args, "SORTBY", FIELDS_MAX)?));
                if args.keyword("MAX") && !args.keyword("0") {
                    clauses.push(Clause::Limit(0, args.unsigned("MAX")? as usize));
                }
            }
            Some("TIMEOUT") if args.keyword("0") => self.timeout_ms = TIMEOUT_MS_MAX as u64,
            Some("TIMEOUT") => self.timeout_ms = integer(args, "TIMEOUT", 0..=TIMEOUT_MS_MAX)? as u64,
            Some("DIALECT") if args.one_of(&["2", "3", "4"]).is_none() => return refuse(args, "DIALECT"),
            Some("NOCONTENT") => self.omits_content = true,
            Some("RETURN") if args.keyword("0") => self.omits_content = true,
            Some("LOAD") if args.keyword("*") => self.loads_all = true,
            Some(option @ ("RETURN" | "LOAD")) => {
                self.loads_all &= option == "LOAD";
                clauses.push(Clause::Load(counted(args, option, 3 * FIELDS_MAX)?));
            }
            Some("FILTER") => {
                let field = field_position(&self.schema, args.bytes("the FILTER field")?, Some("NUMERIC"))?;
                ranges.push(parser::range(field, parse_bound(args)?, parse_bound(args)?));
            }
            Some("GROUPBY") => clauses.push(Clause::Group(counted(args, "GROUPBY", FIELDS_MAX)?, parse_reductions(args)?)),
            // Clients send it by default. It has no effect without ADDSCORES, which is refused.
            Some("SCORER") => _ = args.bytes("the scorer")?,
            Some("DD") => self.deletes_documents = true,
            Some(_) => {}
            None => return refuse(args, "option"),
        }
        Ok(())
    }

    /// Turns clauses into inputs and steps. A KNN query's distance becomes column 0.
    fn resolve(&mut self, mut clauses: Vec<Clause<'_>>) -> Result<()> {
        self.loads_all &= !self.omits_content;
        for vector in self.query.vectors.iter().rev().filter(|vector| vector.alias.is_some()) {
            self.inputs.push(Input::Distance(vector.clone()));
            self.names.push(vector.alias.clone().filter(|_| self.loads_all || self.verb == Verb::Aggregate));
        }
        if self.verb == Verb::Search {
            // Its options are not a pipeline: the limit applies last.
            let limit = clauses.extract_if(.., |clause| matches!(clause, Clause::Limit(..))).last();
            clauses.push(limit.unwrap_or(Clause::Limit(0, 10)));
        }
        for clause in clauses {
            let step = match clause {
                Clause::Load(fields) => {
                    self.load(&mut Args::new(&fields))?;
                    continue;
                }
                Clause::Sort(keys) => Step::Sort(self.order(&mut Args::new(&keys))?),
                Clause::Limit(offset, count) => Step::Limit { offset, count },
                Clause::Group(keys, reductions) => Step::Group(self.grouping(&keys, reductions)?),
            };
            self.steps.push(step);
        }
        at_most(self.inputs.len(), 2 * FIELDS_MAX, "columns in a query")
    }

    fn load(&mut self, args: &mut Args<'_>) -> Result<()> {
        if self.is_grouped() {
            return Err(Error::syntax("LOAD must come before GROUPBY"));
        }
        while !args.is_empty() && !self.omits_content {
            let field = name(args, "a field name")?;
            let field = field.strip_prefix('@').unwrap_or(&field);
            let alias = Some(if args.keyword("AS") { name(args, "an alias")? } else { field.to_owned() });
            let input = match self.input(field) {
                // FT.SEARCH returns numbers as they were written.
                Some(Input::Number(at)) if self.verb == Verb::Search => Input::Stored(self.schema.fields[at].identifier.clone()),
                input => input.unwrap_or_else(|| Input::Stored(field.to_owned())),
            };
            if !self.names.contains(&alias) {
                self.inputs.push(input);
                self.names.push(alias);
            }
            at_most(self.inputs.len(), 2 * FIELDS_MAX, "columns in a query")?;
        }
        Ok(())
    }

    fn order(&mut self, args: &mut Args<'_>) -> Result<Order> {
        let mut order = Vec::new();
        while !args.is_empty() {
            order.push((self.column(args.bytes("the sort field")?)?, args.one_of(&["ASC", "DESC"]) == Some("DESC")));
        }
        Ok(order)
    }

    fn grouping(&mut self, keys: &[&[u8]], reductions: Vec<Reduction<'_>>) -> Result<Grouping> {
        let columns = keys.iter().map(|key| self.column(key)).collect::<Result<Vec<_>>>()?;
        let mut names: Vec<_> = columns.iter().map(|column| self.names[*column].clone()).collect();
        let mut reducers = Vec::new();
        for Reduction { reducer, column, name } in reductions {
            if names.iter().flatten().any(|other| *other == name) {
                return Err(Error::syntax(format!("duplicate column {}", quoted(&name))));
            }
            reducers.push((reducer, column.map(|name| self.column(name)).transpose()?));
            names.push(Some(name));
        }
        (self.names, self.loads_all) = (names, false);
        Ok(Grouping { columns, reducers })
    }

    /// Finds a column, or adds one for a schema field.
    fn column(&mut self, name: &[u8]) -> Result<usize> {
        let name = String::from_utf8_lossy(name.strip_prefix(b"@").unwrap_or(name));
        let is_named = self.verb == Verb::Aggregate;
        if let Some(column) = self.names.iter().position(|known| is_named && known.as_deref() == Some(&name)) {
            return Ok(column);
        }
        if self.is_grouped() {
            return Err(Error::syntax(format!("{} is not a result of the preceding GROUPBY", quoted(&*name))));
        }
        let input = self.input(&name).or_else(|| (is_named && self.loads_all).then(|| Input::Stored(name.to_string())));
        self.inputs.push(input.ok_or_else(|| Error::syntax(format!("field {} is neither in the schema nor loaded", quoted(&*name))))?);
        self.names.push(is_named.then(|| name.into_owned()));
        Ok(self.names.len() - 1)
    }

    fn input(&self, name: &str) -> Option<Input> {
        if let Some(vector) = self.query.vectors.iter().rfind(|vector| vector.alias.as_deref() == Some(name)) {
            return Some(Input::Distance(vector.clone()));
        }
        let Some(position) = self.schema.position(name.as_bytes()) else { return (name == "__key").then_some(Input::Key) };
        let field = &self.schema.fields[position];
        Some(match field.kind {
            Kind::Terms(_) => Input::Text(position),
            Kind::Numeric => Input::Number(position),
            Kind::Vector(_) => Input::Stored(field.identifier.clone()),
        })
    }

    fn is_grouped(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Group(_)))
    }

    /// Moves the leading steps to the shards.
    fn push_down(&mut self) {
        if let Some((count, _)) = self.query.knn {
            self.collector = Collector::Top(vec![(0, false)], count);
            return;
        }
        let first = self.steps.first().is_some_and(|step| !matches!(step, Step::Limit { .. })).then(|| self.steps.remove(0));
        let rows = match self.steps.first() {
            Some(Step::Limit { count: 0, .. }) => 0,
            Some(Step::Limit { offset, count }) => offset.saturating_add(*count),
            _ => ROWS_MAX + 1,
        };
        self.collector = match first {
            Some(Step::Group(grouping)) => Collector::Groups(grouping),
            Some(Step::Sort(order)) => Collector::Top(order, rows),
            _ => Collector::Top(Vec::new(), rows),
        };
    }
}

fn parse_bound(args: &mut Args<'_>) -> Result<(f64, bool)> {
    let text = args.bytes("a FILTER bound")?;
    let exclusive = text.strip_prefix(b"(");
    Ok((number(&mut Args::new(&[exclusive.unwrap_or(text)]), "the bound")?, exclusive.is_some()))
}

fn parse_reductions<'a>(args: &mut Args<'a>) -> Result<Vec<Reduction<'a>>> {
    const REDUCERS: [(&str, Reducer); 5] =
        [("COUNT", Reducer::Count), ("SUM", Reducer::Sum), ("MIN", Reducer::Min), ("MAX", Reducer::Max), ("AVG", Reducer::Average)];
    let mut reductions = Vec::new();
    while args.keyword("REDUCE") {
        let Some((function, reducer)) = REDUCERS.into_iter().find(|(name, _)| args.keyword(name)) else { return refuse(args, "reducer") };
        let column = counted(args, function, usize::from(reducer != Reducer::Count))?.pop();
        if column.is_none() && reducer != Reducer::Count {
            return Err(Error::syntax(format!("{function} needs a field")));
        }
        let field = String::from_utf8_lossy(column.unwrap_or_default());
        let generated = format!("__generated_alias{function}{}", field.trim_start_matches('@')).to_lowercase();
        reductions.push(Reduction { reducer, column, name: if args.keyword("AS") { name(args, "an alias")? } else { generated } });
        at_most(reductions.len(), FIELDS_MAX, "reducers")?;
    }
    Ok(reductions)
}
