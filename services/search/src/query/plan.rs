//! One form for `FT.SEARCH` and `FT.AGGREGATE`: a filter, the columns to read, and a pipeline of
//! steps.
//!
//! Shards run the leading steps, so that each returns only its best rows or its partial groups.

use super::expression::Expression;
use super::filter::{Filter, VectorQuery};
use super::group::{Grouping, ReduceClause};
use super::hybrid::Hybrid;
use super::lexer::Params;
use super::markup::Markup;
use super::options::{CORPUS, COUNT_TERMS, Clause, Options, WINDOW};
use super::parser::Query;
use super::partial::check_size;
use super::row::{Budget, Cell, Row};
use super::score::{Corpus, Scorer, Scoring};
use super::spelling::Spellcheck;
use crate::args::{at_most, name, ticked, unsupported, worded};
use crate::limits::{FIELDS_MAX, ROWS_MAX, TIMEOUT_MS_DEFAULT, TIMEOUT_MS_MAX};
use crate::schema::Kind;
use crate::source::JsonFormat;
use crate::{Lexicon, Partial, Partitions, Schema};
use std::sync::Arc;
use store::{Args, Error, FeatureLevel, Result};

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
#[derive(Clone, Debug)]
pub struct Plan {
    /// The definition that field positions refer to.
    pub schema: Arc<Schema>,
    /// The command. `FT.HYBRID` and `FT.TAGVALS` are aggregations with a reply of their own form.
    pub verb: Verb,
    /// How long a shard may take.
    pub timeout_ms: u64,
    /// Set if another group asks for the [`crate::Partial`] of these partitions.
    pub partial: Option<Partitions>,
    /// Whether the reply has only keys.
    pub omits_content: bool,
    /// Whether `DD` was given.
    pub deletes_documents: bool,
    /// Set by `WITHCURSOR`.
    pub paging: Option<Paging>,
    /// How the result is shown.
    pub form: Form,
    /// Whether this is `FT.PROFILE`.
    pub is_profiled: bool,
    pub(super) hybrid: Option<Arc<Hybrid>>,
    pub(super) spelling: Option<Arc<Spellcheck>>,
    pub(super) payload_column: Option<usize>,
    pub(super) returns_sort_keys: bool,
    /// The `SORTBY` of `FT.SEARCH`.
    pub(super) sort_column: Option<usize>,
    pub(super) query: Query,
    pub(super) inputs: Vec<Input>,
    pub(super) loads_all: bool,
    pub(super) json_format: JsonFormat,
    pub(super) scoring: Option<Scoring>,
    /// The column that `WITHSCORES` returns.
    pub(super) score_column: Option<usize>,
    pub(super) markup: Markup,
    /// What a shard does with a row before it collects it.
    pub(super) row_steps: Vec<RowStep>,
    pub(super) collector: Collector,
    /// Set in a pass of a [`crate::Stream`]: the sort key or group key at which its window starts.
    pub(super) window: Option<Vec<u8>>,
    /// What remains to do after merging.
    pub(super) steps: Vec<Step>,
    /// The name of each final column, or `None` if it is not returned.
    pub(super) names: Vec<Option<String>>,
}

/// The command whose reply a result becomes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    /// That of the [`Verb`].
    Rows,
    /// `FT.TAGVALS`, whose result has one group per tag and perhaps one without a value.
    Tags,
    /// `FT.HYBRID`
    Hybrid,
    /// `FT.SPELLCHECK`, whose result goes to [`Partial::into_corrections`].
    Corrections,
}

/// How a cursor returns its result.
#[derive(Clone, Copy, Debug)]
pub struct Paging {
    /// Rows per reply.
    pub count: usize,
    /// How long the cursor remains after a read.
    pub idle_ms: u64,
}

/// Where a document's column comes from. A `usize` is a field's position in the schema.
#[derive(Clone, Debug)]
pub(super) enum Input {
    Key,
    /// The whole value of a TAG field in a hash.
    Tag(usize),
    /// The tags of a field as they are indexed.
    TagList(usize),
    Number(usize),
    /// A schema field, read from the document itself.
    Field(usize),
    /// The same in lower case, for sorting.
    Folded(usize),
    /// Any other hash field or JSONPath.
    Stored(String),
    Distance(Arc<VectorQuery>),
    Score,
    /// All matches of a JSONPath, which an aggregation returns but does not compute with.
    AllMatches(String),
    Payload,
    KeyLength,
    /// The distinct terms that the words of `FT.SPELLCHECK` match.
    SimilarTerms,
    /// Filled in when a hybrid query fuses its results: the combined score, and the vector's
    /// similarity.
    Fused,
    Similarity,
    /// Missing until an `APPLY` step fills it.
    Unset,
}

/// Columns, each with whether it sorts in descending order.
pub(super) type Order = Vec<(usize, bool)>;

#[derive(Clone, Debug)]
pub(super) enum Step {
    Row(RowStep),
    Sort(Order),
    Limit { offset: usize, count: usize },
    Group(Grouping),
}

#[derive(Clone, Debug)]
pub(super) enum RowStep {
    Apply(Expression, usize),
    Filter(Expression),
}

/// What a shard keeps of its matches.
#[derive(Clone, Debug)]
pub(super) enum Collector {
    /// The first rows in an order, with ties broken by key.
    Top(Order, usize),
    Groups(Grouping),
    /// Nothing: it returns the counts of a [`Corpus`] as the accumulators of one group.
    Corpus,
}

impl RowStep {
    /// Returns whether the row remains. Adds the size of a new value to `bytes`, which is limited
    /// like a result.
    pub(super) fn run(
        &self,
        row: &mut Row,
        bytes: &mut usize,
        budget: &mut Budget,
    ) -> Result<bool> {
        match self {
            RowStep::Filter(condition) => Ok(condition.evaluate(&row.cells, budget)?.is_true()),
            RowStep::Apply(expression, column) => {
                let cell = match expression.evaluate(&row.cells, budget)? {
                    number @ (Cell::Number(_) | Cell::Distance(_)) => {
                        Cell::computed(number.number())
                    }
                    other => other.map(Vec::from),
                };
                *bytes += cell.bytes();
                row.cells
                    .resize(row.cells.len().max(column + 1), Cell::Missing);
                row.cells[*column] = cell;
                check_size(*bytes).map(|()| true)
            }
        }
    }
}

impl Plan {
    /// The option with which a group asks another for a partial result. Its value is the bytes of a
    /// [`Partitions`].
    pub const PARTIAL: &str = "_PARTIAL";

    /// Parses the arguments after the index name.
    pub fn parse(schema: Arc<Schema>, verb: Verb, arguments: &[&[u8]]) -> Result<Plan> {
        Plan::parse_with(schema, None, verb, arguments)
    }

    /// Like [`Plan::parse`], for an index that may have synonyms.
    pub fn parse_with(
        schema: Arc<Schema>,
        synonyms: Option<Arc<Lexicon>>,
        verb: Verb,
        arguments: &[&[u8]],
    ) -> Result<Plan> {
        let args = &mut Args::new(arguments);
        let text = if matches!(verb, Verb::Search | Verb::Aggregate) {
            args.bytes("the query")?
        } else {
            b"*"
        };
        let mut options = Options::parse(&schema, verb, args)?;
        options.syntax.synonyms = synonyms;
        let mut plan = Plan::without_columns(schema, verb, text, &mut options)?;
        if plan.schema.is_json && plan.loads_all && !plan.markup.is_empty() {
            return Err(unsupported(
                "HIGHLIGHT or SUMMARIZE of a whole JSON document, without RETURN,",
            ));
        }
        let counts_terms = options.counts_terms;
        let window = options.window;
        plan.resolve(options)?;
        if !counts_terms {
            plan.push_down();
        }
        if let Some(start) = window {
            plan.enter_window(start.to_vec())?;
        }
        Ok(plan)
    }

    /// Parses the query string. The result has no columns or steps yet.
    pub(super) fn without_columns<'a>(
        schema: Arc<Schema>,
        verb: Verb,
        text: &'a [u8],
        options: &mut Options<'a>,
    ) -> Result<Plan> {
        let mut query = Query::parse(&schema, &options.syntax, text, &mut options.params)?;
        if !options.filters.is_empty() {
            query.filter = Filter::And(options.filters.drain(..).chain([query.filter]).collect());
        }
        Ok(Plan {
            schema,
            verb,
            timeout_ms: options.timeout_ms.unwrap_or(if verb == Verb::Drop {
                TIMEOUT_MS_MAX
            } else {
                TIMEOUT_MS_DEFAULT
            }) as u64,
            partial: options.partial,
            omits_content: options.omits_content,
            deletes_documents: options.deletes_documents,
            paging: options.paging,
            form: Form::Rows,
            is_profiled: false,
            hybrid: None,
            spelling: None,
            payload_column: None,
            returns_sort_keys: options.returns_sort_keys,
            sort_column: None,
            query,
            inputs: Vec::new(),
            loads_all: (verb == Verb::Search) != options.reverses_content && !options.omits_content,
            json_format: match verb {
                _ if options.returns_all_matches => JsonFormat::All,
                Verb::Aggregate => JsonFormat::FirstTyped,
                _ => JsonFormat::First,
            },
            scoring: None,
            score_column: None,
            markup: std::mem::take(&mut options.markup),
            row_steps: Vec::new(),
            collector: Collector::Corpus,
            window: None,
            steps: Vec::new(),
            names: Vec::new(),
        })
    }

    /// Parses the arguments of `FT.TAGVALS` after the index name.
    pub fn parse_tag_values(schema: Arc<Schema>, arguments: &[&[u8]]) -> Result<Plan> {
        let name = Args::new(arguments).bytes("the field")?;
        let field = worded(schema.require(name, None), "No such field")
            .and(worded(schema.require(name, Some("TAG")), "Not a tag field"))?;
        // Like FT.INFO, it has no options but `_PARTIAL`.
        let mut plan = Plan::parse(schema, Verb::Info, &arguments[1..])?;
        plan.verb = Verb::Aggregate;
        plan.form = Form::Tags;
        plan.add_column(Input::TagList(field), Some(String::new()))?;
        plan.collector = Collector::Groups(Grouping::new(vec![0]));
        Ok(plan)
    }

    /// The plan that must run first, if the scores depend on statistics. Its merged result goes to
    /// [`Plan::with_corpus`].
    pub fn corpus_plan(&self) -> Option<Plan> {
        let scoring = self.needed_scoring()?;
        (scoring.scorer.needs_corpus() && scoring.corpus.is_none()).then(|| Plan {
            collector: Collector::Corpus,
            ..self.clone()
        })
    }

    /// This plan, with the result of its [`Plan::corpus_plan`].
    pub fn with_corpus(&self, merged: &Partial) -> Plan {
        let corpus = Corpus::from_counts(
            merged
                .rows
                .values()
                .flat_map(|row| &row.accumulators)
                .map(|accumulator| accumulator.count),
        );
        Plan {
            scoring: self.scoring.as_ref().map(|scoring| Scoring {
                corpus: Some(corpus),
                ..scoring.clone()
            }),
            ..self.clone()
        }
    }

    /// What to append to the client's request, so that another group parses it into this plan.
    pub fn internal_arguments(&self) -> Vec<Vec<u8>> {
        let mut arguments = match self
            .scoring
            .as_ref()
            .and_then(|scoring| scoring.corpus.as_ref())
        {
            _ if matches!(self.collector, Collector::Corpus) => vec![COUNT_TERMS.into()],
            Some(corpus) => vec![
                CORPUS.into(),
                corpus.counts().flat_map(u64::to_le_bytes).collect(),
            ],
            None => Vec::new(),
        };
        if let Some(start) = &self.window {
            arguments.extend([WINDOW.into(), start.clone()]);
        }
        arguments
    }

    /// `None` if no score is read, as when only the matches are counted.
    pub(super) fn needed_scoring(&self) -> Option<&Scoring> {
        self.scoring.as_ref().filter(|_| match self.collector {
            Collector::Corpus => false,
            Collector::Top(_, 0) => !self.row_steps.is_empty(),
            _ => true,
        })
    }

    /// Turns clauses into inputs and steps. A KNN query's distance becomes column 0.
    fn resolve(&mut self, mut options: Options<'_>) -> Result<()> {
        for vector in self
            .query
            .vectors
            .clone()
            .into_iter()
            .rev()
            .filter(|vector| vector.alias.is_some())
        {
            let name = vector
                .alias
                .clone()
                .filter(|_| self.loads_all || self.verb == Verb::Aggregate);
            self.add_column(Input::Distance(vector), name)?;
        }
        self.resolve_scores(&mut options)?;
        self.payload_column = options
            .returns_payloads
            .then(|| self.add_column(Input::Payload, None))
            .transpose()?;
        let Options {
            mut clauses,
            params,
            ..
        } = options;
        if self.verb == Verb::Search {
            // Its options are not a pipeline: the limit applies last.
            let limit = clauses
                .extract_if(.., |clause| matches!(clause, Clause::Limit(..)))
                .last();
            clauses.push(limit.unwrap_or(Clause::Limit(0, 10)));
        }
        self.add_steps(clauses, params)
    }

    pub(super) fn add_steps<'a>(
        &mut self,
        clauses: Vec<Clause<'a>>,
        mut params: Params<'a>,
    ) -> Result<()> {
        for clause in clauses {
            let step = match clause {
                Clause::Load(fields) => {
                    self.load(&mut Args::new(&fields))?;
                    continue;
                }
                Clause::Sort(keys) => Step::Sort(self.order(&mut Args::new(&keys))?),
                Clause::Limit(offset, count) => Step::Limit { offset, count },
                Clause::Group(keys, reducers) => Step::Group(self.grouping(&keys, reducers)?),
                Clause::Filter(text) => {
                    Step::Row(RowStep::Filter(self.expression(text, &mut params)?))
                }
                Clause::Apply(text, name) => {
                    let expression = self.expression(text, &mut params)?;
                    let name = Some(name);
                    let known = self.names.iter().position(|known| *known == name);
                    if let Some(input @ Input::AllMatches(_)) = known
                        .filter(|_| !self.is_grouped())
                        .map(|column| &mut self.inputs[column])
                    {
                        *input = Input::Unset;
                    }
                    Step::Row(RowStep::Apply(
                        expression,
                        known.map_or_else(|| self.add_column(Input::Unset, name), Ok)?,
                    ))
                }
            };
            self.steps.push(step);
        }
        Ok(())
    }

    /// Adds the score column if it is returned or orders the result. An index with the rules of
    /// level 3 ranks only on request.
    fn resolve_scores(&mut self, options: &mut Options<'_>) -> Result<()> {
        let is_search = self.verb == Verb::Search;
        let has_words = !self.query.words.is_empty();
        let is_ordered = self.query.knn.is_some()
            || options
                .clauses
                .iter()
                .any(|clause| matches!(clause, Clause::Sort(_)));
        let may_rank = self.schema.rules > FeatureLevel::V3
            || options.returns_scores
            || options.scorer.is_some();
        let has_own_scores = self.schema.score_field.is_some() || !options.payload.is_empty();
        let is_ranked = is_search && (has_words || has_own_scores) && may_rank && !is_ordered;
        if is_ranked || options.returns_scores {
            let scoring = options.scoring()?;
            self.scoring = Some(if has_words || scoring.scorer == Scorer::Hamming {
                scoring
            } else {
                Scoring {
                    scorer: Scorer::DocScore,
                    ..scoring
                }
            });
            let column = self.add_column(Input::Score, (!is_search).then(|| "__score".into()))?;
            self.score_column = (is_search && options.returns_scores).then_some(column);
            self.steps
                .extend(is_ranked.then(|| Step::Sort(vec![(column, true)])));
        }
        Ok(())
    }

    fn load(&mut self, args: &mut Args<'_>) -> Result<()> {
        if self.is_grouped() {
            return Err(Error::syntax(
                "LOAD cannot be applied after projectors or reducers",
            ));
        }
        while !args.is_empty() && !self.omits_content {
            let field = name(args, "a field name")?;
            let field = field.trim_prefix('@');
            let alias = Some(if args.keyword("AS") {
                name(args, "an alias")?
            } else {
                field.to_owned()
            });
            let input = match self.input(field) {
                // FT.SEARCH returns numbers as they were written.
                Some(Input::Number(at)) if self.verb == Verb::Search => Input::Field(at),
                input => input.unwrap_or_else(|| self.stored(field)),
            };
            let input = match input {
                _ if !(self.schema.is_json
                    && self.verb == Verb::Aggregate
                    && self.json_format == JsonFormat::All) =>
                {
                    input
                }
                Input::Field(at) | Input::Number(at) => {
                    Input::AllMatches(self.schema.fields[at].identifier.clone())
                }
                Input::Stored(path) => Input::AllMatches(path),
                _ => input,
            };
            if !self.names.contains(&alias) {
                self.add_column(input, alias)?;
            }
        }
        Ok(())
    }

    fn order(&mut self, args: &mut Args<'_>) -> Result<Order> {
        let mut order = Vec::new();
        while !args.is_empty() {
            let column = self.column(args.bytes("the sort field")?)?;
            if self.verb == Verb::Search {
                self.return_sort_field(column)?;
                if self.schema.rules > FeatureLevel::V3 {
                    self.inputs[column] = self.folded_if_sortable(self.inputs[column].clone());
                }
            }
            self.sort_column = Some(column);
            order.push((column, args.one_of(&["ASC", "DESC"]) == Some("DESC")));
        }
        Ok(order)
    }

    /// A whole document comes with its sort field, if it does not show that under the same name.
    fn return_sort_field(&mut self, column: usize) -> Result<()> {
        if let Input::Tag(at) | Input::Field(at) | Input::Number(at) = self.inputs[column]
            && let field = &self.schema.fields[at]
            && (self.loads_all && self.schema.rules >= FeatureLevel::V6)
            && field.name != field.identifier
        {
            self.add_column(Input::Field(at), Some(field.name.clone()))?;
        }
        Ok(())
    }

    /// Redis keeps the `SORTABLE` fields of a hash in lower case.
    fn folded_if_sortable(&self, input: Input) -> Input {
        match input {
            Input::Tag(at) | Input::Field(at)
                if !self.schema.is_json && self.schema.fields[at].is_sorted_in_lower_case() =>
            {
                Input::Folded(at)
            }
            other => other,
        }
    }

    fn grouping(&mut self, keys: &[&[u8]], reducers: Vec<ReduceClause<'_>>) -> Result<Grouping> {
        let columns = keys
            .iter()
            .map(|key| self.column(key))
            .collect::<Result<Vec<_>>>()?;
        let mut names = Vec::from_iter(
            keys.iter()
                .map(|key| Some(String::from_utf8_lossy(key.trim_prefix(b"@")).into_owned())),
        );
        let mut grouping = Grouping::new(columns);
        for ReduceClause {
            reducer,
            inputs,
            name,
        } in reducers
        {
            if names.iter().flatten().any(|other| *other == name) {
                return Err(Error::syntax(format!(
                    "Property {} specified more than once",
                    ticked(&name)
                )));
            }
            grouping.add_reducer(
                reducer,
                inputs
                    .into_iter()
                    .map(|name| self.column(name))
                    .collect::<Result<_>>()?,
            );
            names.push(Some(name));
        }
        self.names = names;
        self.loads_all = false;
        Ok(grouping)
    }

    fn expression<'a>(&mut self, text: &'a [u8], params: &mut Params<'a>) -> Result<Expression> {
        Expression::parse(text, params, &mut |name| self.column(name))
    }

    /// Finds a column, or adds one for a schema field.
    fn column(&mut self, name: &[u8]) -> Result<usize> {
        let name = String::from_utf8_lossy(name.trim_prefix(b"@"));
        let is_named = self.verb == Verb::Aggregate;
        if let Some(column) = self
            .names
            .iter()
            .position(|known| is_named && known.as_deref() == Some(&name))
        {
            return match self.inputs.get(column).filter(|_| !self.is_grouped()) {
                Some(Input::AllMatches(path)) => {
                    let first = Input::Stored(path.clone());
                    let known = self
                        .inputs
                        .iter()
                        .position(|input| matches!(input, Input::Stored(other) if other == path));
                    known
                        .filter(|known| self.names[*known].is_none())
                        .map_or_else(|| self.add_column(first, None), Ok)
                }
                _ => Ok(column),
            };
        }
        if self.is_grouped() {
            return Err(Error::syntax(format!(
                "Property {} not loaded nor in pipeline",
                ticked(&*name)
            )));
        }
        let input = self
            .input(&name)
            .or_else(|| (is_named && self.loads_all).then(|| self.stored(&name)));
        let input = input.ok_or_else(|| {
            Error::syntax(format!(
                "Property {} not loaded nor in schema",
                ticked(&*name)
            ))
        })?;
        let input = match is_named && self.schema.rules >= FeatureLevel::V6 {
            true => self.folded_if_sortable(input),
            false => input,
        };
        self.add_column(input, is_named.then(|| name.into_owned()))
    }

    pub(super) fn add_column(&mut self, input: Input, name: Option<String>) -> Result<usize> {
        if !self.is_grouped() {
            self.inputs.push(input);
        }
        self.names.push(name);
        at_most(self.names.len(), 2 * FIELDS_MAX, "columns in a query")
            .map(|()| self.names.len() - 1)
    }

    fn input(&self, name: &str) -> Option<Input> {
        if let Some(vector) = self
            .query
            .vectors
            .iter()
            .rfind(|vector| vector.alias.as_deref() == Some(name))
        {
            return Some(Input::Distance(vector.clone()));
        }
        if self.form == Form::Hybrid && ["__score", "__combined_score"].contains(&name) {
            return Some(Input::Fused);
        }
        let Some(position) = self.schema.position(name.as_bytes()) else {
            return (name == "__key").then_some(Input::Key);
        };
        Some(match self.schema.fields[position].kind {
            Kind::Tag(_) if !self.schema.is_json => Input::Tag(position),
            Kind::Numeric => Input::Number(position),
            _ => Input::Field(position),
        })
    }

    /// A name outside the schema. In a JSON document, it must be a path.
    fn stored(&self, name: &str) -> Input {
        if self.schema.is_json && !name.starts_with('$') {
            Input::Unset
        } else {
            Input::Stored(name.to_owned())
        }
    }

    pub(super) fn is_grouped(&self) -> bool {
        self.steps.iter().any(|step| matches!(step, Step::Group(_)))
    }

    /// Moves the leading steps to the shards.
    fn push_down(&mut self) {
        if let Some((count, _)) = self.query.knn {
            self.collector = Collector::Top(vec![(0, false)], count);
            return;
        }
        while let Some(Step::Row(step)) = self.steps.first() {
            self.row_steps.push(step.clone());
            self.steps.remove(0);
        }
        let first = self
            .steps
            .first()
            .is_some_and(|step| !matches!(step, Step::Limit { .. }))
            .then(|| self.steps.remove(0));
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
