//! `FT.HYBRID`: a text query and a vector query, whose best results are fused into one ranking.
//!
//! The plan is that of the text query, and holds the other. Both read the same columns, so a row of
//! either can enter the remaining steps.

use super::filter::{Filter, VectorQuery};
use super::options::{Clause, HYBRID, Options};
use super::parser::Query;
use super::plan::{Collector, Form, Input};
use super::row::{Cell, Row};
use super::score::Scorer;
use crate::args::{counted, integer, name, number, ticked, unknown, unsupported, worded};
use crate::limits::ROWS_MAX;
use crate::schema::Kind;
use crate::vector::Metric;
use crate::{Lexicon, Partial, Plan, Schema, Verb};
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Args, Error, Result};

/// The first columns.
const DISTANCE: usize = 0;
const TEXT_SCORE: usize = 1;
/// Breaks ties, so that numbered keys are in numerical order.
const KEY_LENGTH: usize = 2;

#[derive(Debug)]
pub(super) struct Hybrid {
    pub(super) vector: Arc<Plan>,
    metric: Metric,
    fusion: Fusion,
}

#[derive(Clone, Copy, Debug)]
enum Fusion {
    /// Reciprocal rank fusion, with its constant.
    Ranks(f64),
    /// The weights of the text score and of the similarity.
    Linear(f64, f64),
}

/// The `VSIM` section.
#[derive(Default)]
struct VectorSection<'a> {
    field: &'a [u8],
    vector: &'a [u8],
    count: Option<usize>,
    radius: Option<f64>,
    filter: Option<&'a [u8]>,
    /// Names and values for [`VectorQuery::parse_option`].
    options: Vec<&'a [u8]>,
    alias: Option<String>,
}

/// The `COMBINE` section.
struct Combination {
    fusion: Fusion,
    /// How many results of each query are fused.
    window: usize,
    alias: Option<String>,
}

impl Plan {
    /// Parses the arguments of `FT.HYBRID` after the index name.
    pub fn parse_hybrid(
        schema: Arc<Schema>,
        synonyms: Option<Arc<Lexicon>>,
        arguments: &[&[u8]],
    ) -> Result<Plan> {
        let args = &mut Args::new(arguments);
        // The number of queries is optional.
        args.keyword("2");
        if !args.keyword("SEARCH") {
            return Err(Error::syntax("SEARCH keyword is required"));
        }
        let text = args.bytes("the query")?;
        let mut scorer = None;
        let mut text_alias = None;
        while !args.keyword("VSIM") {
            match args.one_of(&["SCORER", "YIELD_SCORE_AS"]) {
                Some("SCORER") => scorer = Some(args.bytes("the scorer")?),
                Some(_) => text_alias = Some(name(args, "an alias")?),
                None if args.is_empty() => return Err(Error::syntax("VSIM keyword is required")),
                None => return unknown(args),
            }
        }
        let section = VectorSection::parse(args)?;
        let Combination {
            fusion,
            window,
            alias,
        } = Combination::parse(args)?;
        let mut options = Options::parse_allowed(&schema, Verb::Aggregate, &[HYBRID], args)?;
        options.scorer = scorer;
        options.syntax.synonyms = synonyms;
        options.syntax.groups_single_quotes = false;
        let mut plan = Plan::without_columns(schema, Verb::Aggregate, text, &mut options)?;
        let (query, center, metric) = section.to_query(&plan.schema, &mut options, window)?;
        if !plan.query.vectors.is_empty() {
            return Err(unsupported("a vector clause in SEARCH"));
        }
        plan.form = Form::Hybrid;
        let mut scoring = options.scoring()?;
        // Without words, these scorers give zero, and need no statistics for that.
        scoring.scorer = if plan.query.words.is_empty() && scoring.scorer.needs_corpus() {
            Scorer::DisMax
        } else {
            scoring.scorer
        };
        let loads = plan.loads_all
            || options
                .clauses
                .iter()
                .any(|clause| matches!(clause, Clause::Load(_)));
        let defaults = [
            (Input::Key, (!loads).then(|| "__key".into())),
            (Input::Fused, alias.or((!loads).then(|| "__score".into()))),
        ];
        let first = [
            (Input::Unset, None),
            (Input::Score, text_alias),
            (Input::KeyLength, None),
            (Input::Similarity, section.alias),
        ];
        for (input, name) in first.into_iter().chain(defaults) {
            if let Some(name) = name.as_ref().filter(|_| plan.names.contains(&name)) {
                return Err(Error::syntax(format!(
                    "Property {} specified more than once",
                    ticked(name)
                )));
            }
            plan.add_column(input, name)?;
        }
        if options
            .clauses
            .iter()
            .any(|clause| matches!(clause, Clause::Limit(1.., 0)))
        {
            return Err(Error::syntax(
                "The `offset` of the LIMIT must be 0 when `num` is 0",
            ));
        } else if !options
            .clauses
            .iter()
            .any(|clause| matches!(clause, Clause::Limit(..)))
        {
            options.clauses.push(Clause::Limit(0, 10));
        }
        plan.add_steps(options.clauses, options.params)?;
        let count = query.knn.as_ref().map_or(window, |(count, _)| *count);
        let mut vector = Plan {
            query,
            collector: Collector::Top(vec![(DISTANCE, false), (KEY_LENGTH, false)], count),
            ..plan.clone()
        };
        vector.inputs[DISTANCE] = Input::Distance(center);
        vector.inputs[TEXT_SCORE] = Input::Unset;
        plan.scoring = Some(scoring);
        plan.hybrid = Some(Arc::new(Hybrid {
            vector: Arc::new(vector),
            metric,
            fusion,
        }));
        if !options.counts_terms {
            plan.collector = Collector::Top(vec![(TEXT_SCORE, true), (KEY_LENGTH, false)], window);
        }
        Ok(plan)
    }
}

impl<'a> VectorSection<'a> {
    fn parse(args: &mut Args<'a>) -> Result<VectorSection<'a>> {
        let field = args
            .bytes("the vector field")?
            .strip_prefix(b"@")
            .ok_or(Error::syntax("Missing @ prefix for vector field name"))?;
        let mut section = VectorSection {
            field,
            vector: args.bytes("the vector")?,
            ..VectorSection::default()
        };
        if let Some(method) = args.one_of(&["KNN", "RANGE"]) {
            let pairs = counted(args, method, 16)?;
            let is_knn = method == "KNN";
            for pair in pairs.chunks(2) {
                let inner = &mut Args::new(pair);
                let own = if is_knn {
                    &["K", "EF_RUNTIME", "SHARD_K_RATIO"][..]
                } else {
                    &["RADIUS", "EPSILON"]
                };
                match inner
                    .one_of(own)
                    .or_else(|| inner.one_of(&["YIELD_SCORE_AS"]))
                {
                    Some("K") => {
                        section.count = Some(worded(
                            integer(inner, "K", 1..=ROWS_MAX),
                            "Invalid K value",
                        )?)
                    }
                    Some("RADIUS") => {
                        section.radius =
                            Some(worded(number(inner, "RADIUS"), "Invalid RADIUS value")?)
                    }
                    Some("YIELD_SCORE_AS") => section.alias = Some(name(inner, "an alias")?),
                    Some(_) => section.options.extend(pair),
                    None => return unknown(inner),
                }
            }
            if section.count.is_none() && section.radius.is_none() {
                return Err(Error::syntax(format!(
                    "Missing required argument {}",
                    if is_knn { "K" } else { "RADIUS" }
                )));
            }
        }
        // A second FILTER is a step.
        loop {
            if section.filter.is_none() && args.keyword("FILTER") {
                let has_count = { *args }.unsigned("the count").is_ok();
                let mut parts = if has_count {
                    counted(args, "FILTER", 5)?
                } else {
                    vec![args.bytes("the filter")?]
                }
                .into_iter();
                section.filter = Some(
                    parts
                        .next()
                        .ok_or(Error::syntax("Missing filter-expression for FILTER"))?,
                );
                section.options.extend(parts);
            } else if let Some(option) = args.one_of(&["POLICY", "BATCH_SIZE"]) {
                section
                    .options
                    .extend([option.as_bytes(), args.bytes(option)?]);
            } else if args.keyword("YIELD_SCORE_AS") {
                section.alias = Some(name(args, "an alias")?);
            } else {
                return Ok(section);
            }
        }
    }

    /// Also returns the query's center and metric.
    fn to_query(
        &self,
        schema: &Schema,
        options: &mut Options<'a>,
        window: usize,
    ) -> Result<(Query, Arc<VectorQuery>, Metric)> {
        let field = schema.require(self.field, Some("VECTOR"))?;
        let Kind::Vector(field_options) = schema.fields[field].kind else {
            unreachable!("the type was required")
        };
        let vector = match self
            .vector
            .strip_prefix(b"$")
            .map(|name| (name, options.params.values.get(name)))
        {
            Some((_, Some(value))) => value,
            Some((name, None)) if self.vector.len() != field_options.bytes() => {
                return Err(Error::syntax(format!("No such parameter {}", ticked(name))));
            }
            _ => self.vector,
        };
        let mut center = VectorQuery::new(field, field_options, vector, None)?;
        let args = &mut Args::new(&self.options);
        while !args.is_empty() {
            center.parse_option(args)?;
        }
        let center = Arc::new(center);
        let mut query = Query::parse(
            schema,
            &options.syntax,
            self.filter.unwrap_or(b"*"),
            &mut options.params,
        )?;
        if !query.vectors.is_empty() {
            return Err(unsupported("a vector clause in the FILTER of VSIM"));
        }
        query.vectors.push(center.clone());
        match self.radius {
            Some(radius) => {
                query.filter = Filter::And(vec![
                    query.filter,
                    Filter::Within(center.clone(), radius as f32),
                ])
            }
            None => query.knn = Some((self.count.unwrap_or(10).min(window), center.clone())),
        }
        Ok((query, center, field_options.metric))
    }
}

impl Combination {
    fn parse(args: &mut Args<'_>) -> Result<Combination> {
        let mut combination = Combination {
            fusion: Fusion::Ranks(60.0),
            window: 20,
            alias: None,
        };
        if !args.keyword("COMBINE") {
            return Ok(combination);
        }
        let Some(method) = args.one_of(&["RRF", "LINEAR"]) else {
            return unknown(args);
        };
        let has_count = { *args }.unsigned("the count").is_ok();
        let pairs = if has_count {
            counted(args, method, 8)?
        } else {
            Vec::new()
        };
        let mut alpha = None;
        let mut beta = None;
        let inner = &mut Args::new(&pairs);
        let own = if method == "RRF" {
            &["CONSTANT"][..]
        } else {
            &["ALPHA", "BETA"]
        };
        let weight = |args: &mut Args<'_>, what| {
            Some(number(args, what)?)
                .filter(|number| number.is_finite())
                .ok_or(Error::syntax(format!("{what} is infinite")))
        };
        while !inner.is_empty() {
            match inner
                .one_of(&["WINDOW", "YIELD_SCORE_AS"])
                .or_else(|| inner.one_of(own))
            {
                Some("WINDOW") => combination.window = integer(inner, "WINDOW", 1..=ROWS_MAX / 2)?,
                Some("CONSTANT") => match weight(inner, "CONSTANT")? {
                    ..0.0 => return Err(Error::syntax("CONSTANT must not be negative")),
                    constant => combination.fusion = Fusion::Ranks(constant),
                },
                Some("ALPHA") => alpha = Some(weight(inner, "ALPHA")?),
                Some("BETA") => beta = Some(weight(inner, "BETA")?),
                Some(_) => combination.alias = Some(name(inner, "an alias")?),
                None => return unknown(inner),
            }
        }
        match (alpha, beta) {
            (None, None) if method == "RRF" => {}
            (None, None) => combination.fusion = Fusion::Linear(0.3, 0.7),
            (Some(alpha), Some(beta)) => combination.fusion = Fusion::Linear(alpha, beta),
            (alpha, _) => {
                return Err(Error::syntax(format!(
                    "Missing value for {}",
                    alpha.map_or("ALPHA", |_| "BETA")
                )));
            }
        }
        if args.keyword("YIELD_SCORE_AS") {
            combination.alias = Some(name(args, "an alias")?);
        }
        Ok(combination)
    }
}

impl Hybrid {
    /// The documents of both merged results, best first.
    pub(super) fn fuse(&self, plan: &Plan, merged: Partial) -> Vec<Row> {
        let mut fused: BTreeMap<Vec<u8>, (Row, f64, Option<f64>)> = BTreeMap::new();
        let nearest = merged.second.map(|second| second.rows).unwrap_or_default();
        for (rank, row) in (1..)
            .zip(merged.rows.into_values())
            .chain((1..).zip(nearest.into_values()))
        {
            let similarity = row.cells[DISTANCE]
                .number()
                .map(|distance| match self.metric {
                    Metric::L1 | Metric::L2 => 1.0 / (1.0 + distance),
                    Metric::Cosine | Metric::InnerProduct => 1.0 - distance / 2.0,
                });
            let score = match (self.fusion, similarity) {
                (Fusion::Ranks(constant), _) => 1.0 / (constant + f64::from(rank)),
                (Fusion::Linear(_, beta), Some(similarity)) => beta * similarity,
                (Fusion::Linear(alpha, _), None) => {
                    alpha * row.cells[TEXT_SCORE].number().unwrap_or(0.0)
                }
            };
            let (_, fused_score, fused_similarity) =
                fused.entry(row.key.clone()).or_insert((row, 0.0, None));
            *fused_score += score;
            *fused_similarity = similarity;
        }
        let mut fused = Vec::from_iter(fused.into_values());
        fused.sort_by(|a, b| b.1.total_cmp(&a.1).then(a.0.key.len().cmp(&b.0.key.len())));
        let fill = |(mut row, score, similarity): (Row, f64, Option<f64>)| {
            for (input, cell) in plan.inputs.iter().zip(&mut row.cells) {
                match input {
                    Input::Score => *cell = Cell::computed(cell.number()),
                    Input::Fused => *cell = Cell::computed(Some(score)),
                    Input::Similarity => *cell = Cell::computed(similarity),
                    _ => {}
                }
            }
            row
        };
        fused.into_iter().map(fill).collect()
    }
}
