//! Parses query strings. A parameter is always a value, never syntax.
//!
//! ```text
//! query  = union ["=>[KNN" k "@"field vector options "]" [attributes]]
//! union  = clause+ ("|" clause+)*
//! clause = "-" clause | "(" union ")" | "*" | "ismissing(@"field")" | "@"field condition | word["*"] | '"'phrase'"'
//! ```

use super::filter::{Filter, VectorQuery};
use crate::Schema;
use crate::args::{self, at_most, quoted, refuse, unsupported};
use crate::index::ordinal;
use crate::limits::{CLAUSES_MAX, DEPTH_MAX, QUERY_BYTES_MAX, ROWS_MAX, SCANNING_CLAUSES_MAX};
use crate::schema::Kind;
use crate::text::Tokenizer;
use crate::vector::EF_RUNTIME_MAX;
use std::collections::BTreeMap;
use std::sync::Arc;
use store::{Args, Error, Result};

/// The bytes that end an unquoted word.
const DELIMITERS: &[u8] = b" \t\r\n\x0c()[]{}|@:;,*\"~%=<>!";

pub(super) type Params<'a> = BTreeMap<&'a [u8], &'a [u8]>;

#[derive(Debug)]
pub(super) struct Query {
    pub(super) filter: Filter,
    /// The number of nearest neighbors, and their center.
    pub(super) knn: Option<(usize, Arc<VectorQuery>)>,
    pub(super) vectors: Vec<Arc<VectorQuery>>,
}

struct Parser<'a> {
    schema: &'a Schema,
    params: &'a Params<'a>,
    text: &'a [u8],
    at: usize,
    vectors: Vec<Arc<VectorQuery>>,
    expanded_bytes: usize,
    clauses: usize,
    scanning_clauses: usize,
}

pub(super) fn parse(schema: &Schema, text: &[u8], params: &Params<'_>) -> Result<Query> {
    at_most(text.len(), QUERY_BYTES_MAX, "bytes in a query")?;
    let mut parser =
        Parser { schema, params, text, at: 0, vectors: Vec::new(), expanded_bytes: text.len(), clauses: 0, scanning_clauses: 0 };
    let text_fields: Vec<usize> = (0..schema.fields.len()).filter(|at| schema.fields[*at].kind == Kind::Terms(Tokenizer::Words)).collect();
    let filter = parser.union(&text_fields, 0)?;
    let knn = if parser.eat("=>") { Some(parser.knn()?) } else { None };
    if parser.peek().is_some() {
        return Err(parser.expected("the end of the query"));
    }
    Ok(Query { filter, knn, vectors: parser.vectors })
}

/// The position of a field, which must have the type `kind` if one is given.
pub(super) fn field_position(schema: &Schema, name: &[u8], kind: Option<&str>) -> Result<usize> {
    let position = schema.position(name).ok_or_else(|| Error::syntax(format!("unknown field {}", quoted(name))))?;
    match (schema.fields[position].kind.name(), kind) {
        (actual, Some(kind)) if actual != kind => Err(Error::syntax(format!("field {} is {actual}, not {kind}", quoted(name)))),
        _ => Ok(position),
    }
}

/// A numeric range. Each end is a number and whether it is excluded.
pub(super) fn range(field: usize, low: (f64, bool), high: (f64, bool)) -> Filter {
    let range = ordinal(low.0) + u64::from(low.1)..=ordinal(high.0) - u64::from(high.1);
    if range.is_empty() { Filter::Or(Vec::new()) } else { Filter::Range(field, range) }
}

fn combine(mut parts: Vec<Filter>, operator: fn(Vec<Filter>) -> Filter) -> Filter {
    if parts.len() == 1 { parts.remove(0) } else { operator(parts) }
}

impl Parser<'_> {
    /// `scope` holds the TEXT fields that bare words are matched against.
    fn union(&mut self, scope: &[usize], depth: usize) -> Result<Filter> {
        let mut alternatives = Vec::new();
        while alternatives.is_empty() || self.eat("|") {
            let mut parts = vec![self.clause(scope, depth)?];
            while !matches!(self.peek(), None | Some(b'|' | b')' | b'=')) {
                parts.push(self.clause(scope, depth)?);
            }
            alternatives.push(combine(parts, Filter::And));
        }
        if self.eat_all(&["=>", "{", "$"]) {
            return Err(unsupported(format_args!("query attribute {}", quoted(self.literal(DELIMITERS)))));
        }
        Ok(combine(alternatives, Filter::Or))
    }

    fn clause(&mut self, scope: &[usize], depth: usize) -> Result<Filter> {
        at_most(depth, DEPTH_MAX, "levels of nesting in a query")?;
        self.count(1, false)?;
        if self.eat("-") {
            Ok(Filter::Not(Box::new(self.clause(scope, depth + 1)?)))
        } else if self.eat("(") {
            let inner = self.union(scope, depth + 1)?;
            self.expect(")").map(|()| inner)
        } else if self.eat_all(&["ismissing(", "@"]) {
            let field = self.field(None)?;
            self.expect(")").map(|()| Filter::Missing(field))
        } else if self.eat("@") {
            self.condition(depth)
        } else if self.star()? {
            Ok(Filter::All)
        } else {
            self.words(scope)
        }
    }

    fn condition(&mut self, depth: usize) -> Result<Filter> {
        let field = self.field(None)?;
        match self.schema.fields[field].kind {
            Kind::Numeric => self.numeric(field),
            Kind::Vector(_) => self.vector_range(field),
            Kind::Terms(Tokenizer::Words) => {
                let mut scope = vec![field];
                while self.eat("|") {
                    let other = self.field(Some("TEXT"))?;
                    scope.retain(|field| *field != other);
                    scope.push(other);
                }
                self.expect(":")?;
                self.clause(&scope, depth + 1)
            }
            Kind::Terms(tokenizer) => self.tags(field, tokenizer),
        }
    }

    fn words(&mut self, scope: &[usize]) -> Result<Filter> {
        match self.peek() {
            Some(b'%') => return Err(unsupported("fuzzy matching (%)")),
            Some(b'~') => return Err(unsupported("an optional clause (~)")),
            _ => {}
        }
        let phrase = Tokenizer::Words.joined(&self.value("a word", DELIMITERS)?);
        if scope.is_empty() {
            return Err(Error::syntax("the index has no TEXT field; write @field:{tag} or @field:[min max]"));
        }
        let terms: Vec<Arc<[u8]>> = phrase.split_whitespace().take(CLAUSES_MAX + 1).map(|term| term.as_bytes().into()).collect();
        let is_prefix = self.star()?;
        self.count(terms.len() * scope.len(), is_prefix || terms.len() > 1)?;
        let phrase: Arc<str> = if is_prefix { phrase.trim_end() } else { &phrase }.into();
        let Some((last, leading)) = terms.split_last() else { return Ok(Filter::Or(Vec::new())) };
        let in_field = |&field: &usize| {
            let mut parts: Vec<Filter> = leading.iter().map(|term| Filter::Term(field, term.clone())).collect();
            parts.push(if is_prefix { Filter::Prefix(field, last.clone()) } else { Filter::Term(field, last.clone()) });
            parts.extend((!leading.is_empty()).then(|| Filter::Phrase(field, phrase.clone())));
            combine(parts, Filter::And)
        };
        Ok(combine(scope.iter().map(in_field).collect(), Filter::Or))
    }

    fn tags(&mut self, field: usize, tokenizer: Tokenizer) -> Result<Filter> {
        if !self.eat_all(&[":", "{"]) {
            return Err(self.expected("':{tag}' after a TAG field"));
        }
        let mut alternatives = Vec::new();
        while alternatives.is_empty() || self.eat("|") {
            let tag = if self.peek() == Some(b'*') { Vec::new() } else { self.value("a tag", b"|{}*")? };
            let is_prefix = self.star()?;
            self.count(1, is_prefix)?;
            let tag = tokenizer.normalize(if is_prefix { tag.trim_ascii_start() } else { tag.trim_ascii() }).into();
            alternatives.push(if is_prefix { Filter::Prefix(field, tag) } else { Filter::Term(field, tag) });
        }
        self.expect("}").map(|()| combine(alternatives, Filter::Or))
    }

    fn numeric(&mut self, field: usize) -> Result<Filter> {
        if self.eat_all(&[":", "["]) {
            let low = self.bound()?;
            self.eat(",");
            let high = if self.peek() == Some(b']') { low } else { self.bound()? };
            return self.expect("]").map(|()| range(field, low, high));
        }
        let operator = ["==", "!=", ">=", "<=", ">", "<"].into_iter().find(|operator| self.eat(operator));
        let operator = operator.ok_or_else(|| self.expected("':[min max]' or a comparison after a NUMERIC field"))?;
        let bound = (self.number("the operand")?, operator.len() == 1);
        Ok(match operator {
            "==" => range(field, bound, bound),
            "!=" => Filter::Not(Box::new(range(field, bound, bound))),
            ">=" | ">" => range(field, bound, (f64::INFINITY, false)),
            _ => range(field, (f64::NEG_INFINITY, false), bound),
        })
    }

    fn bound(&mut self) -> Result<(f64, bool)> {
        let is_excluded = self.eat("(");
        Ok((self.number("the bound")?, is_excluded))
    }

    fn vector_range(&mut self, field: usize) -> Result<Filter> {
        if !self.eat_all(&[":", "[", "VECTOR_RANGE"]) {
            return Err(self.expected("':[VECTOR_RANGE radius $vector]' after a VECTOR field"));
        }
        let radius = self.number("the radius")? as f32;
        Ok(Filter::Within(self.vector(field, None)?, radius))
    }

    fn knn(&mut self) -> Result<(usize, Arc<VectorQuery>)> {
        self.expect("[")?;
        self.expect("KNN")?;
        let count = args::integer(&mut Args::new(&[&self.value("a count", DELIMITERS)?]), "KNN", 0..=ROWS_MAX)?;
        self.expect("@")?;
        let field = self.field(Some("VECTOR"))?;
        Ok((count, self.vector(field, Some(format!("__{}_score", self.schema.fields[field].name)))?))
    }

    /// Parses `$vector [option value ...]]`, and then `=>{$option: value; ...}` if present.
    fn vector(&mut self, field: usize, alias: Option<String>) -> Result<Arc<VectorQuery>> {
        let Kind::Vector(options) = self.schema.fields[field].kind else { unreachable!("the caller checked the type") };
        self.count(1, true)?;
        self.expect("$")?;
        let vector = options.decode(&self.parameter()?)?;
        let mut query =
            VectorQuery { field, vector, ef: options.ef_runtime, epsilon: options.epsilon as f32, is_exact: !options.is_hnsw, alias };
        while !self.eat("]") {
            self.vector_option(&mut query)?;
        }
        if self.eat_all(&["=>", "{"]) {
            while !self.eat("}") {
                self.expect("$")?;
                self.vector_option(&mut query)?;
                self.eat(";");
            }
        }
        let query = Arc::new(query);
        self.vectors.push(query.clone());
        Ok(query)
    }

    fn vector_option(&mut self, query: &mut VectorQuery) -> Result<()> {
        let name = self.value("an option or a closing bracket", DELIMITERS)?;
        self.eat(":");
        let value = self.value("the option's value", DELIMITERS)?;
        let pair = [&*name, &*value];
        let args = &mut Args::new(&pair);
        match args.one_of(&["AS", "YIELD_DISTANCE_AS", "EF_RUNTIME", "EPSILON", "HYBRID_POLICY", "BATCH_SIZE"]) {
            Some("AS" | "YIELD_DISTANCE_AS") => query.alias = Some(args::name(args, "an alias")?),
            Some("EF_RUNTIME") => query.ef = args::integer(args, "EF_RUNTIME", 1..=EF_RUNTIME_MAX)?,
            Some("EPSILON") => query.epsilon = args::number(args, "EPSILON")? as f32,
            Some("HYBRID_POLICY") if args.keyword("BATCHES") => {}
            Some("HYBRID_POLICY") => query.is_exact = args.keyword("ADHOC_BF") || refuse(args, "HYBRID_POLICY")?,
            Some(hint) => _ = args.unsigned(hint)?,
            None => return refuse(args, "vector option"),
        }
        Ok(())
    }

    fn field(&mut self, kind: Option<&str>) -> Result<usize> {
        field_position(self.schema, &self.literal(DELIMITERS), kind)
    }

    fn number(&mut self, what: &str) -> Result<f64> {
        args::number(&mut Args::new(&[&self.value("a number", DELIMITERS)?]), what)
    }

    /// Reads a parameter, a quoted string or a literal.
    fn value(&mut self, what: &str, delimiters: &[u8]) -> Result<Vec<u8>> {
        if self.eat("$") {
            self.parameter()
        } else if self.eat("w'") {
            Err(unsupported("wildcard matching (w'...')"))
        } else if let Some(quote) = ["\"", "'"].into_iter().find(|quote| self.eat(quote)) {
            let text = self.literal(quote.as_bytes());
            self.expect(quote).map(|()| text)
        } else {
            Some(self.literal(delimiters)).filter(|text| !text.is_empty()).ok_or_else(|| self.expected(what))
        }
    }

    fn parameter(&mut self) -> Result<Vec<u8>> {
        let name = self.literal(DELIMITERS);
        let value = self.params.get(&*name).ok_or_else(|| Error::syntax(format!("no such parameter {}", quoted(&name))))?;
        self.expanded_bytes += value.len();
        at_most(self.expanded_bytes, QUERY_BYTES_MAX, "bytes in a query and its parameters").map(|()| value.to_vec())
    }

    /// Reads up to a delimiter. A backslash escapes the next byte.
    fn literal(&mut self, delimiters: &[u8]) -> Vec<u8> {
        let mut literal = Vec::new();
        while let Some(byte) = self.text.get(self.at).filter(|byte| !delimiters.contains(byte)) {
            self.at += usize::from(*byte == b'\\' && self.at + 1 < self.text.len());
            literal.push(self.text[self.at]);
            self.at += 1;
        }
        literal
    }

    /// Reads a `*` at the current position, which must end its word.
    fn star(&mut self) -> Result<bool> {
        match &self.text[self.at..] {
            [b'*', next, ..] if !DELIMITERS.contains(next) => Err(unsupported("suffix or infix matching (*word)")),
            rest => Ok(rest.starts_with(b"*") && self.eat("*")),
        }
    }

    fn count(&mut self, clauses: usize, is_scanning: bool) -> Result<()> {
        self.clauses += clauses;
        self.scanning_clauses += usize::from(is_scanning);
        at_most(self.clauses, CLAUSES_MAX, "clauses in a query")?;
        at_most(self.scanning_clauses, SCANNING_CLAUSES_MAX, "prefix, phrase and vector clauses in a query")
    }

    /// Skips whitespace and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.at = self.text.len() - self.text[self.at..].trim_ascii_start().len();
        self.text.get(self.at).copied()
    }

    fn eat(&mut self, token: &str) -> bool {
        self.peek();
        let matches = self.text.get(self.at..self.at + token.len()).is_some_and(|next| next.eq_ignore_ascii_case(token.as_bytes()));
        self.at += if matches { token.len() } else { 0 };
        matches
    }

    /// Reads all of `tokens` or none.
    fn eat_all(&mut self, tokens: &[&str]) -> bool {
        let start = self.at;
        let matches = tokens.iter().all(|token| self.eat(token));
        self.at = if matches { self.at } else { start };
        matches
    }

    fn expect(&mut self, token: &str) -> Result<()> {
        if self.eat(token) { Ok(()) } else { Err(self.expected(&format!("'{token}'"))) }
    }

    fn expected(&self, what: &str) -> Error {
        Error::syntax(format!("Syntax error at offset {} near {}: expected {what}", self.at, quoted(&self.text[self.at..])))
    }
}
