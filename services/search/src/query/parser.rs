//! Parses query strings.
//!
//! ```text
//! query  = union ["=>[KNN" k "@"field vector options "]" [attributes]]
//! union  = clause+ ("|" clause+)*
//! clause = ("-" clause | "~" clause | "(" union ")" | "*" | "ismissing(@"field")"
//!           | "@"field condition | words) [attributes]
//! words  = ["*"] word ["*"] | '"'phrase'"' | "%"word"%" | "w'"pattern"'"
//! ```
//!
//! In dialect 1, a run of plain words is one clause, and `|` binds more tightly than a space. A
//! clause of nothing but stop words parses to `None` and is left out.

use super::filter::{Filter, VectorQuery};
use super::lexer::{DELIMITERS, Lexer, Params};
use super::word::{Proximity, Spelling, Word};
use crate::args::{self, at_most, refuse};
use crate::geo::Circle;
use crate::index::ordinal;
use crate::limits::{CLAUSES_MAX, DEPTH_MAX, ROWS_MAX, SCANNING_CLAUSES_MAX};
use crate::schema::Kind;
use crate::shape::{Relation, Shape};
use crate::text::language::{Language, sound};
use crate::text::pattern::Pattern;
use crate::text::{self, EMPTY_TEXT, TagOptions, fold_case};
use crate::{Lexicon, Schema};
use std::sync::Arc;
use store::{Args, Error, FeatureLevel, Result};

#[derive(Clone, Debug)]
pub(super) struct Query {
    pub(super) filter: Filter,
    /// The number of nearest neighbors, and their center.
    pub(super) knn: Option<(usize, Arc<VectorQuery>)>,
    pub(super) vectors: Vec<Arc<VectorQuery>>,
    /// The words that add to a score, by [`Word::slot`].
    pub(super) words: Vec<Arc<Word>>,
}

/// The options that change how a query string is read.
#[derive(Default)]
pub(super) struct Syntax {
    pub(super) is_dialect_1: bool,
    /// Whether `'a b'` is `(a b)`, as in Redis's default dialect, instead of a phrase.
    pub(super) groups_single_quotes: bool,
    pub(super) is_verbatim: bool,
    pub(super) keeps_stop_words: bool,
    pub(super) language: Option<Language>,
    /// `INFIELDS`
    pub(super) fields: Option<Vec<usize>>,
    pub(super) slop: Option<usize>,
    pub(super) is_in_order: bool,
    pub(super) synonyms: Option<Arc<Lexicon>>,
}

struct Parser<'a, 'p> {
    schema: &'p Schema,
    syntax: &'p Syntax,
    lexer: Lexer<'a, 'p>,
    query: Query,
    /// How many negations enclose the current clause.
    negations: usize,
    clauses: usize,
    scanning_clauses: usize,
}

impl Query {
    pub(super) const ALL: Query = Query {
        filter: Filter::All,
        knn: None,
        vectors: Vec::new(),
        words: Vec::new(),
    };

    pub(super) fn parse<'a>(
        schema: &Schema,
        syntax: &Syntax,
        text: &'a [u8],
        params: &mut Params<'a>,
    ) -> Result<Query> {
        let lexer = Lexer::new(text, params)?;
        let mut parser = Parser {
            schema,
            syntax,
            lexer,
            query: Query::ALL,
            negations: 0,
            clauses: 0,
            scanning_clauses: 0,
        };
        let scope = parser.searchable(
            (0..schema.fields.len()).filter(|at| schema.fields[*at].kind == Kind::Text),
        );
        let mut filter = parser.group(&scope, 0)?.unwrap_or(Filter::NONE);
        parser.restrict(&mut filter, syntax.slop, syntax.is_in_order)?;
        let knn = if parser.lexer.eat("=>") {
            Some(parser.knn()?)
        } else {
            None
        };
        if parser.lexer.peek().is_some() {
            return Err(parser.lexer.expected("the end of the query"));
        }
        Ok(Query {
            filter,
            knn,
            ..parser.query
        })
    }
}

/// A numeric range. Each end is a number and whether it is excluded.
pub(super) fn range(field: usize, low: (f64, bool), high: (f64, bool)) -> Filter {
    let range = ordinal(low.0) + u64::from(low.1)..=ordinal(high.0) - u64::from(high.1);
    if range.is_empty() {
        Filter::NONE
    } else {
        Filter::Range(field, range)
    }
}

fn combine(mut parts: Vec<Filter>, operator: fn(Vec<Filter>) -> Filter) -> Option<Filter> {
    if parts.len() <= 1 {
        parts.pop()
    } else {
        Some(operator(parts))
    }
}

type Clause = Result<Option<Filter>>;

impl Parser<'_, '_> {
    /// Parses up to a closing parenthesis or the end. `scope` holds the TEXT fields that bare words
    /// are matched against.
    fn group(&mut self, scope: &[usize], depth: usize) -> Clause {
        if self.syntax.is_dialect_1 {
            self.intersection(|parser| parser.union(|parser| parser.word_run(scope, depth)))
        } else {
            self.union(|parser| parser.intersection(|parser| parser.clause(scope, depth)))
        }
    }

    fn union(&mut self, alternative: impl Fn(&mut Self) -> Clause) -> Clause {
        let mut alternatives = Vec::from_iter(alternative(self)?);
        while self.lexer.eat("|") {
            alternatives.extend(alternative(self)?);
        }
        Ok(combine(alternatives, Filter::Or))
    }

    fn intersection(&mut self, part: impl Fn(&mut Self) -> Clause) -> Clause {
        let mut parts = Vec::from_iter(part(self)?);
        loop {
            while self.lexer.one_of(&[",", "!"]).is_some() {}
            if matches!(self.lexer.peek(), None | Some(b'|' | b')' | b'=')) {
                return Ok(combine(parts, Filter::And));
            }
            parts.extend(part(self)?);
        }
    }

    /// In dialect 1, consecutive plain words. Otherwise one clause.
    fn word_run(&mut self, scope: &[usize], depth: usize) -> Clause {
        let is_plain = |lexer: &mut Lexer<'_, '_>| {
            lexer
                .peek()
                .is_some_and(|next| next != b'-' && !DELIMITERS.contains(&next))
        };
        let is_run = self.syntax.is_dialect_1 && is_plain(&mut self.lexer);
        let mut parts = Vec::from_iter(self.clause(scope, depth)?);
        while is_run && is_plain(&mut self.lexer) {
            parts.extend(self.clause(scope, depth)?);
        }
        Ok(combine(parts, Filter::And))
    }

    fn clause(&mut self, scope: &[usize], depth: usize) -> Clause {
        at_most(depth, DEPTH_MAX, "levels of nesting in a query")?;
        self.count(1, false)?;
        let filter = if self.lexer.eat("-") {
            self.negations += 1;
            let inner = self.word_run(scope, depth + 1)?;
            self.negations -= 1;
            inner.map(|inner| Filter::Not(Box::new(inner)))
        } else if self.lexer.eat("~") {
            self.word_run(scope, depth + 1)?
                .map(|inner| Filter::Optional(Box::new(inner)))
        } else if self.lexer.eat("(") {
            let inner = self.group(scope, depth + 1)?;
            self.lexer.expect(")").map(|()| inner)?
        } else if self.syntax.groups_single_quotes
            && let Some(text) = self.lexer.enter_quotes()
        {
            let inner = self.group(scope, depth + 1)?;
            self.lexer
                .leave_quotes(text)
                .map(|()| inner.or(Some(Filter::NONE)))?
        } else if self.lexer.eat_all(&["ismissing(", "@"]) {
            let field = self.field(None)?;
            self.lexer
                .expect(")")
                .map(|()| Some(Filter::Missing(field)))?
        } else if self.lexer.eat("@") {
            self.condition(depth)?
        } else if !self.has_leading_star() && self.lexer.eat("*") {
            Some(Filter::All)
        } else {
            self.words(scope)?
        };
        if self.lexer.eat_all(&["=>", "{"]) {
            self.attributes(filter)
        } else {
            Ok(filter)
        }
    }

    /// Parses `$name: value; ...}`.
    fn attributes(&mut self, filter: Option<Filter>) -> Clause {
        let mut weight = None;
        let mut slop = None;
        let mut is_in_order = false;
        let mut is_phonetic = None;
        let flag = |args: &mut Args<'_>, what| {
            Ok::<_, Error>(!args.keyword("false") && (args.keyword("true") || refuse(args, what)?))
        };
        while !self.lexer.eat("}") {
            self.lexer.expect("$")?;
            let [name, value] = self.option()?;
            let pair = [&*name, &*value];
            let args = &mut Args::new(&pair);
            match args.one_of(&["WEIGHT", "SLOP", "INORDER", "PHONETIC"]) {
                Some("WEIGHT") => weight = Some(args::number(args, "$weight")?),
                Some("SLOP") => slop = usize::try_from(args.integer("$slop")?).ok(),
                Some("INORDER") => is_in_order = flag(args, "$inorder")?,
                Some(_) => is_phonetic = Some(flag(args, "$phonetic")?),
                None => {
                    return Err(Error::syntax(format!(
                        "Invalid attribute {}",
                        args::quoted(&name)
                    )));
                }
            }
            self.lexer.eat(";");
        }
        let Some(mut filter) = filter else {
            return Ok(None);
        };
        is_phonetic
            .into_iter()
            .for_each(|is_phonetic| self.set_phonetic(&mut filter, is_phonetic));
        self.restrict(&mut filter, slop, is_in_order)?;
        Ok(Some(match weight {
            Some(weight) => Filter::Weighted(weight, Box::new(filter)),
            None => filter,
        }))
    }

    /// Restricts the distance and order of the words in every intersection that has no such
    /// attributes of its own.
    fn restrict(
        &mut self,
        filter: &mut Filter,
        slop: Option<usize>,
        is_in_order: bool,
    ) -> Result<()> {
        match filter {
            _ if slop.is_none() && !is_in_order => Ok(()),
            Filter::And(parts)
                if matches!(parts.last(), Some(Filter::Near(_) | Filter::Phrase(..))) =>
            {
                Ok(())
            }
            Filter::And(parts) => {
                parts
                    .iter_mut()
                    .try_for_each(|part| self.restrict(part, slop, is_in_order))?;
                let positions: Vec<Vec<Arc<Word>>> =
                    parts.iter().filter_map(Filter::alternative_words).collect();
                if positions.len() > 1 {
                    positions
                        .iter()
                        .flat_map(|words| 0..words.len().max(1))
                        .try_for_each(|_| self.count(0, true))?;
                    parts.push(Filter::Near(Arc::new(Proximity {
                        positions,
                        slop: slop.unwrap_or(usize::MAX),
                        is_in_order,
                    })));
                }
                Ok(())
            }
            Filter::Or(parts) => parts
                .iter_mut()
                .try_for_each(|part| self.restrict(part, slop, is_in_order)),
            Filter::Not(inner) | Filter::Optional(inner) | Filter::Weighted(_, inner) => {
                self.restrict(inner, slop, is_in_order)
            }
            _ => Ok(()),
        }
    }

    /// Applies `$phonetic` to the words of a clause.
    fn set_phonetic(&mut self, filter: &mut Filter, is_phonetic: bool) {
        match filter {
            Filter::Word(word) => {
                let Word {
                    spelling: Spelling::Exact { term, stems, .. },
                    ..
                } = Arc::make_mut(word)
                else {
                    return;
                };
                let sound = sound(term);
                stems.retain(|stem| Some(stem) != sound.as_ref());
                stems.extend(sound.filter(|_| is_phonetic));
                word.slot
                    .into_iter()
                    .for_each(|slot| self.query.words[slot] = word.clone());
            }
            Filter::And(parts) | Filter::Or(parts) => parts
                .iter_mut()
                .for_each(|part| self.set_phonetic(part, is_phonetic)),
            Filter::Not(inner) | Filter::Optional(inner) | Filter::Weighted(_, inner) => {
                self.set_phonetic(inner, is_phonetic)
            }
            _ => {}
        }
    }

    fn condition(&mut self, depth: usize) -> Clause {
        let field = self.field(None)?;
        let filter = match self.schema.fields[field].kind {
            Kind::Numeric => self.numeric(field)?,
            Kind::Geo => self.circle(field)?,
            Kind::Shape { is_spherical } => self.shape(field, is_spherical)?,
            Kind::Vector(_) => self.vector_range(field)?,
            Kind::Tag(options) => self.tags(field, options)?,
            Kind::Text => {
                let mut fields = vec![field];
                while self.lexer.eat("|") {
                    let other = self.field(Some("TEXT"))?;
                    fields.retain(|field| *field != other);
                    fields.push(other);
                }
                self.lexer.expect(":")?;
                let scope = self.searchable(fields);
                let operand = |parser: &mut Self| parser.word_run(&scope, depth + 1);
                return if self.syntax.is_dialect_1 {
                    self.union(operand)
                } else {
                    operand(self)
                };
            }
        };
        Ok(Some(if self.schema.fields[field].has("NOINDEX") {
            Filter::NONE
        } else {
            filter
        }))
    }

    fn searchable(&self, fields: impl IntoIterator<Item = usize>) -> Vec<usize> {
        let is_allowed = |field: &usize| {
            self.syntax
                .fields
                .as_ref()
                .is_none_or(|allowed| allowed.contains(field))
        };
        fields
            .into_iter()
            .filter(|field| is_allowed(field) && !self.schema.fields[*field].has("NOINDEX"))
            .collect()
    }

    fn words(&mut self, scope: &[usize]) -> Clause {
        if let Some(pattern) = self
            .fuzzy()?
            .map_or_else(|| self.wildcard(true), |pattern| Ok(Some(pattern)))?
        {
            self.count(scope.len(), true)?;
            return Ok(Some(self.word(scope, Spelling::Pattern(pattern))));
        }
        let is_open_before = self.eat_leading_star();
        let first = self.lexer.peek();
        let is_quoted = matches!(first, Some(b'"' | b'\''));
        let is_parameter = first == Some(b'$');
        let written = self.lexer.rest();
        let value = self.lexer.value("a word", DELIMITERS)?;
        let with_escapes = &written[..written.len() - self.lexer.rest().len()];
        if !self
            .schema
            .fields
            .iter()
            .any(|field| field.kind == Kind::Text)
        {
            return Err(Error::syntax(
                "the index has no TEXT field; write @field:{tag} or @field:[min max]",
            ));
        }
        let is_open_after = self.eat_trailing_star()?;
        let is_open = is_open_before || is_open_after;
        let mut analyzed = Vec::new();
        let analyzer = &self.schema.analyzer;
        let text = match analyzer.reads_escapes && !is_parameter {
            true => with_escapes,
            false => &value,
        };
        analyzer.analyze(text, true, &mut analyzed);
        let all: Vec<&[u8]> = text::terms(&analyzed).take(CLAUSES_MAX + 1).collect();
        self.count(all.len() * scope.len(), is_open || all.len() > 1)?;
        let ends = |at: usize| {
            (
                is_open_before && at == 0,
                is_open_after && at + 1 == all.len(),
            )
        };
        let is_kept = |at: &usize| {
            self.syntax.keeps_stop_words
                || ends(*at) != (false, false)
                || !self.schema.analyzer.is_stop_word(all[*at])
        };
        let kept: Vec<usize> = (0..all.len()).filter(is_kept).collect();
        if value.is_empty() && !is_open {
            return Ok(Some(self.word(
                scope,
                Spelling::Exact {
                    term: EMPTY_TEXT.into(),
                    stems: Vec::new(),
                    synonyms: Vec::new(),
                },
            )));
        } else if kept.is_empty() {
            // Leaving out a parameter would let its value widen the query.
            return Ok(
                (is_quoted || is_parameter || self.schema.rules == FeatureLevel::V3)
                    .then_some(Filter::NONE),
            );
        }
        let is_expanded = kept.len() == 1 && !is_quoted && !self.syntax.is_verbatim;
        let mut parts = Vec::new();
        for &at in &kept {
            let spelling = match (ends(at), all[at].to_vec()) {
                ((false, false), term) if is_expanded => self.expand(scope, term)?,
                ((false, false), term) => Spelling::Exact {
                    term,
                    stems: Vec::new(),
                    synonyms: Vec::new(),
                },
                ((before, after), term) => Spelling::Pattern(Pattern::affix(term, before, after)),
            };
            parts.push(self.word(scope, spelling));
        }
        if parts.len() > 1 {
            let edge = |is_open: bool| if is_open { &b""[..] } else { b" " };
            let terms = Vec::from_iter(kept.iter().map(|at| all[*at])).join(&b' ');
            parts.push(Filter::Phrase(
                scope.into(),
                [edge(is_open_before), &terms, edge(is_open_after)]
                    .concat()
                    .into(),
            ));
        }
        Ok(combine(parts, Filter::And))
    }

    /// Adds the other forms of a word.
    fn expand(&mut self, scope: &[usize], term: Vec<u8>) -> Result<Spelling> {
        let language = self.syntax.language.unwrap_or(self.schema.language);
        let synonyms = self
            .syntax
            .synonyms
            .iter()
            .flat_map(|lexicon| lexicon.synonyms(&term));
        let mut synonyms = Vec::from_iter(synonyms.take(CLAUSES_MAX + 1).map(Vec::from));
        self.count(synonyms.len() * scope.len(), false)?;
        synonyms.retain(|other| *other != term);
        let words = [&term]
            .into_iter()
            .chain(&synonyms)
            .filter(|_| language != Language::NONE);
        let mut stems =
            Vec::from_iter(words.map(|word| language.stem(word).unwrap_or_else(|| word.clone())));
        stems.extend(
            scope
                .iter()
                .find(|field| self.schema.fields[**field].has("PHONETIC"))
                .and_then(|_| sound(&term)),
        );
        Ok(Spelling::Exact {
            term,
            stems,
            synonyms,
        })
    }

    fn word(&mut self, fields: &[usize], spelling: Spelling) -> Filter {
        let slot = (self.negations == 0).then_some(self.query.words.len());
        let word = Arc::new(Word {
            fields: fields.to_vec(),
            spelling,
            is_tag: false,
            slot,
        });
        self.query.words.extend(slot.map(|_| word.clone()));
        Filter::Word(word)
    }

    fn fuzzy(&mut self) -> Result<Option<Pattern>> {
        let Some(marks) = self.lexer.one_of(&["%%%", "%%", "%"]) else {
            return Ok(None);
        };
        let word = self.lexer.value("a word", DELIMITERS)?;
        self.lexer.expect(marks)?;
        Pattern::fuzzy(&fold_case(&word), marks.len()).map(Some)
    }

    fn wildcard(&mut self, folds_case: bool) -> Result<Option<Pattern>> {
        let Some(text) = self.lexer.wildcard()? else {
            return Ok(None);
        };
        Pattern::wildcard(&if folds_case {
            fold_case(&text)
        } else {
            text.as_slice().into()
        })
        .map(Some)
    }

    fn tags(&mut self, field: usize, options: TagOptions) -> Result<Filter> {
        if !self.lexer.eat_all(&[":", "{"]) {
            return Err(self.lexer.expected("':{tag}' after a TAG field"));
        }
        let alternatives = self.union(|parser| parser.tag(field, options).map(Some))?;
        self.lexer
            .expect("}")
            .map(|()| alternatives.unwrap_or(Filter::NONE))
    }

    fn tag(&mut self, field: usize, options: TagOptions) -> Result<Filter> {
        let pattern = match self.wildcard(!options.is_case_sensitive)? {
            Some(pattern) => pattern,
            None => {
                let is_open_before = self.eat_leading_star();
                let tag = if self.lexer.peek() == Some(b'*') {
                    Vec::new()
                } else {
                    self.lexer.value("a tag", b"|{}*")?
                };
                let is_open_after = self.eat_trailing_star()?;
                let tag = if is_open_before {
                    &tag
                } else {
                    tag.trim_ascii_start()
                };
                let tag = options.normalize(if is_open_after {
                    tag
                } else {
                    tag.trim_ascii_end()
                });
                if !is_open_before && !is_open_after {
                    return self
                        .count(1, false)
                        .map(|()| Filter::Tag(field, tag.into()));
                }
                Pattern::affix(tag.into(), is_open_before, is_open_after)
            }
        };
        self.count(1, true)?;
        Ok(Filter::Word(Arc::new(Word {
            fields: vec![field],
            spelling: Spelling::Pattern(pattern),
            is_tag: true,
            slot: None,
        })))
    }

    fn numeric(&mut self, field: usize) -> Result<Filter> {
        if self.lexer.eat_all(&[":", "["]) {
            let low = self.bound()?;
            self.lexer.eat(",");
            let high = if self.lexer.peek() == Some(b']') {
                low
            } else {
                self.bound()?
            };
            return self.lexer.expect("]").map(|()| range(field, low, high));
        }
        let operator = self.lexer.one_of(&["==", "!=", ">=", "<=", ">", "<"]);
        let operator = operator.ok_or_else(|| {
            self.lexer
                .expected("':[min max]' or a comparison after a NUMERIC field")
        })?;
        let bound = (self.number("the operand")?, operator.len() == 1);
        Ok(match operator {
            "==" => range(field, bound, bound),
            "!=" => Filter::Not(Box::new(range(field, bound, bound))),
            ">=" | ">" => range(field, bound, (f64::INFINITY, false)),
            _ => range(field, (f64::NEG_INFINITY, false), bound),
        })
    }

    fn bound(&mut self) -> Result<(f64, bool)> {
        let is_excluded = self.lexer.eat("(");
        Ok((self.number("the bound")?, is_excluded))
    }

    fn circle(&mut self, field: usize) -> Result<Filter> {
        const EXPECTED: &str = "':[longitude latitude radius unit]' after a GEO field";
        if !self.lexer.eat_all(&[":", "["]) {
            return Err(self.lexer.expected(EXPECTED));
        }
        let mut values = Vec::new();
        for _ in 0..4 {
            values.push(self.lexer.value(EXPECTED, DELIMITERS)?);
            self.lexer.eat(",");
        }
        let circle = Circle::parse(&mut Args::new(&Vec::from_iter(
            values.iter().map(Vec::as_slice),
        )))?;
        self.count(1, true)?;
        self.lexer
            .expect("]")
            .map(|()| Filter::Circle(field, circle))
    }

    fn shape(&mut self, field: usize, is_spherical: bool) -> Result<Filter> {
        use Relation::{Contains, Disjoint, Intersects, Within};
        let relations = [
            ("WITHIN", Within),
            ("CONTAINS", Contains),
            ("INTERSECTS", Intersects),
            ("DISJOINT", Disjoint),
        ];
        let Some((_, relation)) = relations
            .into_iter()
            .find(|(name, _)| self.lexer.eat_all(&[":", "[", name, "$"]))
        else {
            return Err(self.lexer.expected(
                "':[WITHIN $shape]', CONTAINS, INTERSECTS or DISJOINT after a GEOSHAPE field",
            ));
        };
        self.count(1, true)?;
        let shape = Shape::parse(&self.lexer.parameter(DELIMITERS)?, is_spherical)?;
        self.lexer
            .expect("]")
            .map(|()| Filter::Shape(field, relation, Arc::new(shape)))
    }

    fn vector_range(&mut self, field: usize) -> Result<Filter> {
        if !self.lexer.eat_all(&[":", "[", "VECTOR_RANGE"]) {
            return Err(self
                .lexer
                .expected("':[VECTOR_RANGE radius $vector]' after a VECTOR field"));
        }
        let radius = self.number("the radius")? as f32;
        Ok(Filter::Within(self.vector(field, None)?, radius))
    }

    fn knn(&mut self) -> Result<(usize, Arc<VectorQuery>)> {
        self.lexer.expect("[")?;
        self.lexer.expect("KNN")?;
        let count = args::integer(
            &mut Args::new(&[&self.lexer.value("a count", DELIMITERS)?]),
            "KNN",
            0..=ROWS_MAX,
        )?;
        self.lexer.expect("@")?;
        let field = self.field(Some("VECTOR"))?;
        Ok((
            count,
            self.vector(
                field,
                Some(format!("__{}_score", self.schema.fields[field].name)),
            )?,
        ))
    }

    /// Parses `$vector [option value ...]]`, and then `=>{$option: value; ...}` if present.
    fn vector(&mut self, field: usize, alias: Option<String>) -> Result<Arc<VectorQuery>> {
        let Kind::Vector(options) = self.schema.fields[field].kind else {
            unreachable!("the caller checked the type")
        };
        self.count(1, true)?;
        self.lexer.expect("$")?;
        let mut query =
            VectorQuery::new(field, options, &self.lexer.parameter(DELIMITERS)?, alias)?;
        while !self.lexer.eat("]") {
            self.vector_option(&mut query)?;
        }
        if self.lexer.eat_all(&["=>", "{"]) {
            while !self.lexer.eat("}") {
                self.lexer.expect("$")?;
                self.vector_option(&mut query)?;
                self.lexer.eat(";");
            }
        }
        let query = Arc::new(query);
        self.query.vectors.push(query.clone());
        Ok(query)
    }

    fn vector_option(&mut self, query: &mut VectorQuery) -> Result<()> {
        let [name, value] = self.option()?;
        query.parse_option(&mut Args::new(&[&name, &value]))
    }

    /// Reads `name value` or `name: value`.
    fn option(&mut self) -> Result<[Vec<u8>; 2]> {
        let name = self
            .lexer
            .value("an option or a closing bracket", DELIMITERS)?;
        self.lexer.eat(":");
        Ok([name, self.lexer.value("the option's value", DELIMITERS)?])
    }

    fn field(&mut self, kind: Option<&str>) -> Result<usize> {
        let offset = self.lexer.offset().saturating_sub(1);
        let name = self.lexer.literal(DELIMITERS);
        if self.schema.position(&name).is_none() {
            return Err(Error::syntax(format!(
                "Unknown field at offset {offset} near {}",
                name[..name.len().min(64)].escape_ascii()
            )));
        }
        self.schema.require(&name, kind)
    }

    fn number(&mut self, what: &str) -> Result<f64> {
        args::number(
            &mut Args::new(&[&self.lexer.value("a number", DELIMITERS)?]),
            what,
        )
    }

    fn has_leading_star(&mut self) -> bool {
        self.lexer.peek();
        matches!(self.lexer.rest(), [b'*', next, ..] if !DELIMITERS.contains(next))
    }

    fn eat_leading_star(&mut self) -> bool {
        self.has_leading_star() && self.lexer.eat("*")
    }

    /// Reads a `*` at the current position, which must end its word.
    fn eat_trailing_star(&mut self) -> Result<bool> {
        match self.lexer.rest() {
            [b'*', next, ..] if !DELIMITERS.contains(next) => {
                Err(self.lexer.expected("w'pattern' for a * inside a word"))
            }
            rest => Ok(rest.starts_with(b"*") && self.lexer.eat("*")),
        }
    }

    fn count(&mut self, clauses: usize, is_scanning: bool) -> Result<()> {
        self.clauses += clauses;
        self.scanning_clauses += usize::from(is_scanning);
        at_most(self.clauses, CLAUSES_MAX, "clauses in a query")?;
        at_most(
            self.scanning_clauses,
            SCANNING_CLAUSES_MAX,
            "pattern, phrase, proximity, geographic and vector clauses in a query",
        )
    }
}
