//! Text search queries: their syntax, and whether a document matches.

use std::collections::BTreeSet;
use std::fmt;

use super::vector::WEIGHT_LETTERS;
use super::{Configuration, Vector, parse_weight, quote_word, split_word};
use crate::error::{ensure, error};
use crate::hash::legacy_crc32;
use crate::{Datum, Error, Result};

/// Operators and operands together. It also bounds the depth of the tree.
pub(super) const NODES_MAX: usize = 4096;
const DISTANCE_MAX: u32 = 16_384;

#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Term {
    pub(crate) word: String,
    pub(crate) is_prefix: bool,
    /// One bit for each weight that matches. None means all.
    weights: u8,
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Operator {
    Or,
    And,
    /// The right operand follows at this distance.
    Phrase(u32),
}

#[derive(Clone)]
pub(crate) enum Query {
    /// Matches nothing. As an operand, it is a stop word.
    Empty,
    Term(Term),
    Not(Box<Query>),
    Binary(Operator, Box<[Query; 2]>),
}

/// Where the matches of part of a phrase end.
struct Matches {
    positions: BTreeSet<u32>,
    /// It matches everywhere else.
    is_negated: bool,
    width: u32,
}

impl Term {
    pub(super) fn accepts(&self, weight: u8) -> bool {
        self.weights == 0 || self.weights & 1 << weight != 0
    }
}

impl Operator {
    fn precedence(self) -> u8 {
        match self {
            Self::Or => 1,
            Self::And => 2,
            Self::Phrase(_) => 3,
        }
    }
}

impl Query {
    /// With a configuration, each operand is normalized by it.
    pub(crate) fn parse(text: &str, configuration: Option<Configuration>) -> Result<Self> {
        let mut parser = Parser {
            text,
            rest: text.trim_ascii(),
            configuration,
            nodes: 0,
        };
        let query = if parser.rest.is_empty() {
            Self::Empty
        } else {
            parser.binary(1)?
        };
        if parser.rest.is_empty() {
            query.cleaned()
        } else {
            Err(parser.invalid())
        }
    }

    /// The words of a text, all required, and optionally in their order. Stop words are still in
    /// it.
    fn of_words(
        text: &str,
        configuration: Configuration,
        is_phrase: bool,
        template: &Term,
    ) -> Result<Self> {
        let terms: Vec<_> = configuration.lexemes(text).take(NODES_MAX).collect();
        check_nodes(2 * terms.len())?;
        let terms = terms.into_iter().map(|lexeme| {
            lexeme.map_or(Self::Empty, |word| {
                Self::Term(Term {
                    word,
                    ..template.clone()
                })
            })
        });
        let operator = if is_phrase {
            Operator::Phrase(1)
        } else {
            Operator::And
        };
        Ok(terms
            .reduce(|left, right| Self::Binary(operator, Box::new([left, right])))
            .unwrap_or(Self::Empty))
    }

    pub(crate) fn of_text(
        text: &str,
        configuration: Configuration,
        is_phrase: bool,
    ) -> Result<Self> {
        Self::of_words(text, configuration, is_phrase, &Term::default())?.cleaned()
    }

    /// The syntax of search engines: quoted phrases, `or` and `-`. No text is invalid.
    pub(crate) fn of_web_search(text: &str, configuration: Configuration) -> Result<Self> {
        let mut any = Self::Empty;
        let mut all = Self::Empty;
        let mut rest = text;
        loop {
            rest =
                rest.trim_start_matches(|c: char| c.is_ascii_whitespace() || "!&|()<".contains(c));
            let operand = rest.trim_start_matches(['-', ' ']);
            let negations = rest[..rest.len() - operand.len()].matches('-').count();
            let (words, tail) = match operand.strip_prefix('"') {
                Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
                None if operand.is_empty() => return any.join("||", all),
                None => operand.split_at(
                    operand
                        .find(|c: char| c.is_ascii_whitespace() || "\"!&|()<".contains(c))
                        .unwrap_or(operand.len()),
                ),
            };
            if rest.len() - tail.len() == 2
                && words.eq_ignore_ascii_case("or")
                && !matches!(all, Self::Empty)
                && !tail.trim().is_empty()
            {
                any = any.join("||", std::mem::replace(&mut all, Self::Empty))?;
            } else {
                check_nodes(negations)?;
                let phrase = (0..negations)
                    .fold(Self::of_text(words, configuration, true)?, |query, _| {
                        Self::Not(Box::new(query))
                    });
                all = all.join("&&", phrase)?;
            }
            rest = tail;
        }
    }

    /// Applies the SQL operator `&&` or `||`.
    pub(crate) fn join(self, symbol: &str, right: Self) -> Result<Self> {
        Self::Binary(
            if symbol == "&&" {
                Operator::And
            } else {
                Operator::Or
            },
            Box::new([self, right]),
        )
        .cleaned()
    }

    pub(crate) fn followed_by(self, distance: i64, right: Self) -> Result<Self> {
        Self::Binary(
            Operator::Phrase(check_distance(distance)?),
            Box::new([self, right]),
        )
        .cleaned()
    }

    pub(crate) fn cleaned(self) -> Result<Self> {
        let (query, _) = self.without_stop_words();
        check_nodes(query.nodes()).map(|()| query)
    }

    /// Also returns how many words were removed from the start and from the end of a phrase.
    fn without_stop_words(self) -> (Self, [u32; 2]) {
        match self {
            Self::Not(operand) => match operand.without_stop_words() {
                (Self::Empty, gaps) => (Self::Empty, gaps),
                (operand, gaps) => (Self::Not(Box::new(operand)), gaps),
            },
            Self::Binary(operator, operands) => {
                let [(left, [before, after_left]), (right, [before_right, after])] =
                    operands.map(Self::without_stop_words);
                let distance = if let Operator::Phrase(distance) = operator {
                    Some(distance)
                } else {
                    None
                };
                match (left, right, distance) {
                    (Self::Empty, Self::Empty, _) => (
                        Self::Empty,
                        [distance.map_or(before, |distance| before + distance + before_right); 2],
                    ),
                    (Self::Empty, right, _) => (
                        right,
                        [
                            distance.map_or(0, |distance| before + distance) + before_right,
                            after,
                        ],
                    ),
                    (left, Self::Empty, _) => (
                        left,
                        [
                            before,
                            after_left + distance.map_or(0, |distance| distance + after),
                        ],
                    ),
                    (left, right, Some(distance)) => {
                        let operator = Operator::Phrase(
                            (distance + after_left + before_right).min(DISTANCE_MAX),
                        );
                        (
                            Self::Binary(operator, Box::new([left, right])),
                            [before, after],
                        )
                    }
                    (left, right, None) => {
                        (Self::Binary(operator, Box::new([left, right])), [0; 2])
                    }
                }
            }
            leaf => (leaf, [0; 2]),
        }
    }

    pub(crate) fn nodes(&self) -> usize {
        match self {
            Self::Empty => 0,
            Self::Term(_) => 1,
            Self::Not(operand) => 1 + operand.nodes(),
            Self::Binary(_, operands) => 1 + operands[0].nodes() + operands[1].nodes(),
        }
    }

    pub(crate) fn terms(&self) -> Vec<&Term> {
        match self {
            Self::Empty => Vec::new(),
            Self::Term(term) => vec![term],
            Self::Not(operand) => operand.terms(),
            Self::Binary(_, operands) => operands.iter().flat_map(Self::terms).collect(),
        }
    }

    /// The same operators over plain terms. The word of each is its position among [`Self::terms`].
    pub(super) fn numbered(&self, next: &mut usize) -> Self {
        match self {
            Self::Empty => Self::Empty,
            Self::Term(_) => {
                let word = next.to_string();
                *next += 1;
                Self::Term(Term {
                    word,
                    ..Term::default()
                })
            }
            Self::Not(operand) => Self::Not(Box::new(operand.numbered(next))),
            Self::Binary(operator, operands) => {
                let operands = operands.each_ref().map(|operand| operand.numbered(next));
                Self::Binary(*operator, Box::new(operands))
            }
        }
    }

    /// Whether a document matches, counting only the positions that pass `within`.
    pub(crate) fn matches(&self, document: &Vector, within: &dyn Fn(u32) -> bool) -> bool {
        match self {
            Self::Empty => false,
            Self::Term(term) => document.find(term).any(|found| {
                found.is_empty()
                    || found
                        .iter()
                        .any(|(at, weight)| term.accepts(*weight) && within(*at))
            }),
            Self::Not(operand) => !operand.matches(document, within),
            Self::Binary(Operator::And, operands) => operands
                .iter()
                .all(|operand| operand.matches(document, within)),
            Self::Binary(Operator::Or, operands) => operands
                .iter()
                .any(|operand| operand.matches(document, within)),
            Self::Binary(..) => Some(self.locate(document, within))
                .is_some_and(|found| found.is_negated || !found.positions.is_empty()),
        }
    }

    fn locate(&self, document: &Vector, within: &dyn Fn(u32) -> bool) -> Matches {
        match self {
            Self::Empty => Matches {
                positions: BTreeSet::new(),
                is_negated: false,
                width: 0,
            },
            Self::Term(term) => {
                let found = document
                    .find(term)
                    .flatten()
                    .filter(|(at, weight)| term.accepts(**weight) && within(**at));
                Matches {
                    positions: found.map(|(at, _)| *at).collect(),
                    is_negated: false,
                    width: 0,
                }
            }
            Self::Not(operand) => {
                let inner = operand.locate(document, within);
                Matches {
                    is_negated: !inner.is_negated,
                    ..inner
                }
            }
            Self::Binary(operator, operands) => {
                let [left, right] = operands
                    .each_ref()
                    .map(|operand| operand.locate(document, within));
                let (width, right_shift) = match operator {
                    Operator::Phrase(distance) => (left.width + distance + right.width, 0),
                    _ => (
                        left.width.max(right.width),
                        left.width.saturating_sub(right.width),
                    ),
                };
                let shifted = |side: &Matches, shift| {
                    side.positions
                        .iter()
                        .map(|at| at + shift)
                        .collect::<BTreeSet<_>>()
                };
                let lefts = shifted(&left, width - left.width);
                let rights = shifted(&right, right_shift);
                let combine = |a: bool, b: bool| {
                    if *operator == Operator::Or {
                        a || b
                    } else {
                        a && b
                    }
                };
                let is_negated = combine(left.is_negated, right.is_negated);
                let holds = |at: &u32| {
                    combine(
                        lefts.contains(at) != left.is_negated,
                        rights.contains(at) != right.is_negated,
                    )
                };
                Matches {
                    positions: lefts
                        .union(&rights)
                        .copied()
                        .filter(|at| holds(at) != is_negated)
                        .collect(),
                    is_negated,
                    width,
                }
            }
        }
    }

    /// The number of nodes, and then each operator before its right and left operands.
    pub(crate) fn write_binary(&self, out: &mut Vec<u8>) {
        out.extend((self.nodes() as u32).to_be_bytes());
        let mut pending = vec![self];
        while let Some(node) = pending.pop() {
            match node {
                Self::Empty => {}
                Self::Term(term) => out.extend(
                    [1, term.weights, term.is_prefix.into()]
                        .into_iter()
                        .chain(term.word.bytes())
                        .chain([0]),
                ),
                Self::Not(operand) => {
                    out.extend([2, 1]);
                    pending.push(operand);
                }
                Self::Binary(operator, operands) => {
                    match operator {
                        Operator::And => out.extend([2, 2]),
                        Operator::Or => out.extend([2, 3]),
                        Operator::Phrase(distance) => {
                            out.extend([2, 4].into_iter().chain((*distance as u16).to_be_bytes()))
                        }
                    }
                    pending.extend(operands.iter());
                }
            }
        }
    }

    /// Bytes that compare as PostgreSQL's queries do: by size first, and without weights or `:*`.
    pub(crate) fn sort_key(&self) -> Vec<u8> {
        let word_bytes: usize = self.terms().iter().map(|term| term.word.len() + 1).sum();
        let sizes = [self.nodes(), word_bytes].map(|size| (size as u32).to_be_bytes());
        let mut key = sizes.concat();
        self.write_sort_key(&mut key);
        key
    }

    fn write_sort_key(&self, key: &mut Vec<u8>) {
        match self {
            Self::Empty => {}
            Self::Binary(operator, operands) => {
                let (rank, distance) = match *operator {
                    Operator::Phrase(distance) => (0, distance),
                    Operator::Or => (1, 0),
                    Operator::And => (2, 0),
                };
                key.push(rank);
                operands[1].write_sort_key(key);
                operands[0].write_sort_key(key);
                key.extend((!distance).to_be_bytes());
            }
            Self::Not(operand) => {
                key.push(3);
                operand.write_sort_key(key);
            }
            Self::Term(term) => {
                // Descending, as a signed number.
                let checksum = legacy_crc32(term.word.as_bytes()) ^ (u32::MAX >> 1);
                key.push(4);
                key.extend(checksum.to_be_bytes());
                key.extend(term.word.bytes().chain([0]));
            }
        }
    }

    /// The stored form. Unlike the output, it has the parentheses of `a & (b & c)`, which affect
    /// equality and `ts_rewrite`.
    pub(crate) fn into_datum(self) -> Datum {
        format!("{self:#}").into()
    }

    fn write(&self, f: &mut fmt::Formatter<'_>, required_precedence: u8) -> fmt::Result {
        match self {
            Self::Empty => Ok(()),
            Self::Term(Term {
                word,
                is_prefix,
                weights,
            }) => {
                let letters = (0..4)
                    .rev()
                    .filter(|weight| weights & 1 << weight != 0)
                    .map(|weight| WEIGHT_LETTERS[weight]);
                let options: String = is_prefix
                    .then_some('*')
                    .into_iter()
                    .chain(letters)
                    .collect();
                write!(
                    f,
                    "{}{}{options}",
                    quote_word(word),
                    if options.is_empty() { "" } else { ":" }
                )
            }
            Self::Not(operand) => f.write_str("!").and_then(|()| operand.write(f, 4)),
            Self::Binary(operator, _) if operator.precedence() < required_precedence => {
                f.write_str("( ")?;
                self.write(f, 0)?;
                f.write_str(" )")
            }
            Self::Binary(operator, operands) => {
                operands[0].write(f, operator.precedence())?;
                match operator {
                    Operator::Or => f.write_str(" | "),
                    Operator::And => f.write_str(" & "),
                    Operator::Phrase(1) => f.write_str(" <-> "),
                    Operator::Phrase(distance) => write!(f, " <{distance}> "),
                }?;
                let shows_grouping = f.alternate() || matches!(operator, Operator::Phrase(_));
                operands[1].write(f, operator.precedence() + u8::from(shows_grouping))
            }
        }
    }
}

impl fmt::Display for Query {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.write(f, 0)
    }
}

pub(super) fn check_nodes(count: usize) -> Result<()> {
    ensure!(
        count <= NODES_MAX,
        PROGRAM_LIMIT_EXCEEDED,
        "a tsquery can have at most {NODES_MAX} operators and operands"
    );
    Ok(())
}

fn check_distance(distance: i64) -> Result<u32> {
    let checked = u32::try_from(distance)
        .ok()
        .filter(|distance| *distance <= DISTANCE_MAX);
    checked.ok_or_else(|| {
        error!(
            INVALID_PARAMETER_VALUE,
            "distance in phrase operator must be between 0 and {DISTANCE_MAX}"
        )
    })
}

struct Parser<'a> {
    text: &'a str,
    rest: &'a str,
    configuration: Option<Configuration<'a>>,
    nodes: usize,
}

impl Parser<'_> {
    fn invalid(&self) -> Error {
        error!(SYNTAX_ERROR, "syntax error in tsquery: \"{}\"", self.text)
    }

    fn eat(&mut self, symbol: &str) -> bool {
        self.rest
            .strip_prefix(symbol)
            .map(|rest| self.rest = rest.trim_ascii_start())
            .is_some()
    }

    fn binary(&mut self, precedence: u8) -> Result<Query> {
        let operand = |parser: &mut Self| {
            if precedence == 3 {
                parser.operand()
            } else {
                parser.binary(precedence + 1)
            }
        };
        let mut left = operand(self)?;
        loop {
            let operator = match precedence {
                1 if self.eat("|") => Operator::Or,
                2 if self.eat("&") => Operator::And,
                3 if self.eat("<->") => Operator::Phrase(1),
                3 if self.eat("<") => {
                    let (digits, rest) = self.rest.split_once('>').ok_or_else(|| self.invalid())?;
                    self.rest = rest.trim_ascii_start();
                    Operator::Phrase(check_distance(digits.parse().map_err(|_| self.invalid())?)?)
                }
                _ => return Ok(left),
            };
            left = Query::Binary(operator, Box::new([left, operand(self)?]));
        }
    }

    fn operand(&mut self) -> Result<Query> {
        self.nodes += 1;
        check_nodes(self.nodes)?;
        if self.eat("!") {
            return Ok(Query::Not(Box::new(self.operand()?)));
        } else if self.eat("(") {
            return self.binary(1).and_then(|inner| {
                if self.eat(")") {
                    Ok(inner)
                } else {
                    Err(self.invalid())
                }
            });
        }
        let (word, rest) = split_word(self.rest, ":&|!()<").ok_or_else(|| self.invalid())?;
        let options = rest.strip_prefix(':').map_or("", |options| {
            &options[..options
                .find(|c| c != '*' && parse_weight(c).is_none())
                .unwrap_or(options.len())]
        });
        self.rest = rest[options.len() + usize::from(rest.starts_with(':'))..].trim_ascii_start();
        let weights = options
            .chars()
            .filter_map(parse_weight)
            .fold(0, |all, weight| all | 1 << weight);
        let term = Term {
            word,
            is_prefix: options.contains('*'),
            weights,
        };
        let Some(configuration) = self.configuration else {
            return Ok(Query::Term(term));
        };
        Query::of_words(&term.word, configuration, true, &term)
            .inspect(|phrase| self.nodes += phrase.nodes())
    }
}
