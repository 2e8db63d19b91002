//! The grammar of paths, by precedence climbing.

use super::lexer::{Token, syntax_error, tokenize};
use super::{Chain, LAST_LEVEL, Path, Predicate, Start, Step, regex_options};
use crate::error::{ensure, error};
use crate::functions::Regex;
use crate::{Error, Json, Letters, Result, Type};

/// Of nested expressions and of the operators and steps in a row, together. Evaluation recurses
/// for each.
const DEPTH_MAX: usize = 200;
const TEXT_BYTES_MAX: usize = 1 << 20;
const METHODS: &str = "type size double ceiling floor abs keyvalue";
/// The binary operators, from the loosest.
pub(super) const LEVELS: [&str; 5] = ["||", "&&", "== != < <= > >=", "+ -", "* / %"];
pub(super) const COMPARISON_LEVEL: usize = 2;

/// A predicate is not an operand of arithmetic, unless a step follows it.
enum Parsed {
    Value(Chain),
    Predicate(Predicate),
}

struct Parser<'a> {
    tokens: std::iter::Peekable<std::vec::IntoIter<(Token, &'a str)>>,
    depth: usize,
    open_filters: usize,
    open_subscripts: usize,
}

pub(super) fn parse(text: &str) -> Result<Path> {
    ensure!(
        text.len() <= TEXT_BYTES_MAX,
        PROGRAM_LIMIT_EXCEEDED,
        "jsonpath is longer than {TEXT_BYTES_MAX} bytes"
    );
    let tokens = tokenize(text)?;
    if tokens.is_empty() {
        return Err(crate::text::invalid_input(Type::JsonPath, text));
    }
    let mut parser = Parser {
        tokens: tokens.into_iter().peekable(),
        depth: 0,
        open_filters: 0,
        open_subscripts: 0,
    };
    let is_strict = !parser.keyword("lax") && parser.keyword("strict");
    let body = parser.binary(0)?.into_chain();
    if parser.tokens.peek().is_some() {
        return Err(parser.unexpected());
    }
    Ok(Path { is_strict, body })
}

impl From<Start> for Chain {
    fn from(start: Start) -> Self {
        let steps = Vec::new();
        Self { start, steps }
    }
}

impl Parsed {
    fn into_chain(self) -> Chain {
        match self {
            Self::Value(chain) => chain,
            Self::Predicate(predicate) => Start::Predicate(predicate.into()).into(),
        }
    }

    fn value(self) -> Result<Chain> {
        match self {
            Self::Value(chain) => Ok(chain),
            Self::Predicate(_) => Err(Error::syntax(
                "jsonpath has a predicate in place of a value",
            )),
        }
    }

    fn predicate(self) -> Result<Predicate> {
        match self {
            Self::Predicate(predicate) => Ok(predicate),
            Self::Value(_) => Err(Error::syntax(
                "jsonpath has a value in place of a predicate",
            )),
        }
    }
}

impl Parser<'_> {
    fn unexpected(&mut self) -> Error {
        syntax_error(self.tokens.peek().map_or("", |(_, text)| text))
    }

    fn take<T>(&mut self, convert: impl Fn(&Token) -> Option<T>) -> Option<T> {
        let value = convert(&self.tokens.peek()?.0)?;
        self.tokens.next();
        Some(value)
    }

    /// Takes one of these symbols, which are separated by spaces.
    fn symbol(&mut self, symbols: &str) -> Option<&'static str> {
        self.take(|token| match token {
            Token::Symbol(symbol) => symbols
                .split(' ')
                .any(|own| own == *symbol)
                .then_some(*symbol),
            _ => None,
        })
    }

    fn keyword(&mut self, keyword: &str) -> bool {
        let is_keyword = |token: &Token| match token {
            Token::Word(word) => word.eq_ignore_ascii_case(keyword),
            _ => false,
        };
        self.tokens
            .next_if(|(token, _)| is_keyword(token))
            .is_some()
    }

    fn expect(&mut self, text: &str) -> Result<()> {
        if self.symbol(text).is_some() || self.keyword(text) {
            return Ok(());
        }
        Err(self.unexpected())
    }

    fn string(&mut self) -> Result<String> {
        let found = self.take(|token| match token {
            Token::String(text) => Some(text.clone()),
            _ => None,
        });
        found.ok_or_else(|| self.unexpected())
    }

    fn deepen(&mut self) -> Result<()> {
        self.depth += 1;
        ensure!(
            self.depth <= DEPTH_MAX,
            STATEMENT_TOO_COMPLEX,
            "jsonpath has more than {DEPTH_MAX} levels of operators and accessors"
        );
        Ok(())
    }

    fn binary(&mut self, level: usize) -> Result<Parsed> {
        let Some(symbols) = LEVELS.get(level) else {
            return self.unary();
        };
        let outer_depth = self.depth;
        let mut left = self.binary(level + 1)?;
        if level == COMPARISON_LEVEL {
            left = self.string_test(left)?;
        }
        while let Some(symbol) = self.symbol(symbols) {
            self.deepen()?;
            let right = self.binary(level + 1)?;
            left = match level {
                ..COMPARISON_LEVEL => {
                    let operands = [left.predicate()?, right.predicate()?];
                    Parsed::Predicate(Predicate::Logical(symbol, operands.into()))
                }
                COMPARISON_LEVEL => {
                    Parsed::Predicate(Predicate::Test(symbol, [left.value()?, right.value()?]))
                }
                _ => {
                    let operands = [left.value()?, right.value()?];
                    Parsed::Value(Start::Arithmetic(symbol, operands.into()).into())
                }
            };
        }
        self.depth = outer_depth;
        Ok(left)
    }

    fn string_test(&mut self, left: Parsed) -> Result<Parsed> {
        if self.keyword("starts") {
            self.expect("with")?;
            let prefix = self.take(|token| match token {
                Token::String(text) => Some(Start::Literal(Json::String(text.clone()))),
                Token::Variable(name) => Some(Start::Variable(name.clone())),
                _ => None,
            });
            let operands = [
                left.value()?,
                prefix.ok_or_else(|| self.unexpected())?.into(),
            ];
            return Ok(Parsed::Predicate(Predicate::Test("starts with", operands)));
        } else if !self.keyword("like_regex") {
            return Ok(left);
        }
        let pattern = self.string()?;
        let written = if self.keyword("flag") {
            self.string()?
        } else {
            String::new()
        };
        if let Some(unknown) = written.chars().find(|flag| !"ismxq".contains(*flag)) {
            return Err(error!(
                SYNTAX_ERROR,
                "unrecognized flag character \"{unknown}\" in LIKE_REGEX predicate"
            ));
        }
        ensure!(
            !written.contains('x') || written.contains('q'),
            FEATURE_NOT_SUPPORTED,
            "XQuery \"x\" flag (expanded regular expressions) is not implemented"
        );
        let flags: String = "ismxq"
            .chars()
            .filter(|flag| written.contains(*flag))
            .collect();
        Regex::cached(&pattern, &regex_options(&flags), "", Letters::Ascii)?;
        let text = left.value()?;
        Ok(Parsed::Predicate(Predicate::LikeRegex {
            text,
            pattern,
            flags,
        }))
    }

    fn unary(&mut self) -> Result<Parsed> {
        let outer_depth = self.depth;
        self.deepen()?;
        let parsed = if let Some(sign) = self.symbol("+ -") {
            let operand = self.unary()?.value()?;
            let start = match (&operand.start, &operand.steps[..], sign) {
                (Start::Literal(Json::Number(_)), [], "+") => operand.start,
                (Start::Literal(Json::Number(number)), [], _) => {
                    Start::Literal(Json::Number(number.neg()?))
                }
                _ => Start::Signed(sign == "-", operand.into()),
            };
            Parsed::Value(start.into())
        } else if self.symbol("!").is_some() {
            Parsed::Predicate(Predicate::Not(self.primary()?.predicate()?.into()))
        } else {
            let primary = self.primary()?;
            self.steps(primary)?
        };
        self.depth = outer_depth;
        Ok(parsed)
    }

    fn parenthesized(&mut self) -> Result<Parsed> {
        self.expect("(")?;
        let inner = self.binary(0)?;
        self.expect(")")?;
        Ok(inner)
    }

    fn primary(&mut self) -> Result<Parsed> {
        if self.keyword("exists") {
            let path = self.parenthesized()?.value()?;
            return Ok(Parsed::Predicate(Predicate::Exists(path)));
        } else if matches!(self.tokens.peek(), Some((Token::Symbol("("), _))) {
            let inner = self.parenthesized()?;
            if !self.keyword("is") {
                return Ok(inner);
            }
            self.expect("unknown")?;
            return Ok(Parsed::Predicate(Predicate::IsUnknown(
                inner.predicate()?.into(),
            )));
        }
        let start = self.take(|token| {
            Some(match token {
                Token::Symbol("$") => Start::Root,
                Token::Symbol("@") => Start::Current,
                Token::Variable(name) => Start::Variable(name.clone()),
                Token::String(text) => Start::Literal(Json::String(text.clone())),
                Token::Number(number) => Start::Literal(Json::Number(number.clone())),
                Token::Word(word) if word == "null" => Start::Literal(Json::Null),
                Token::Word(word) if word.eq_ignore_ascii_case("last") => Start::Last,
                Token::Word(word) => Start::Literal(Json::Bool(word.parse().ok()?)),
                Token::Symbol(_) => return None,
            })
        });
        match start.ok_or_else(|| self.unexpected())? {
            Start::Current if self.open_filters == 0 => {
                Err(Error::syntax("@ is not allowed in root expressions"))
            }
            Start::Last if self.open_subscripts == 0 => {
                Err(Error::syntax("LAST is allowed only in array subscripts"))
            }
            start => Ok(Parsed::Value(start.into())),
        }
    }

    fn steps(&mut self, mut parsed: Parsed) -> Result<Parsed> {
        while let Some(symbol) = self.symbol(". [ ?") {
            self.deepen()?;
            let step = match symbol {
                "." => self.member()?,
                "[" => self.subscripts()?,
                _ => {
                    self.open_filters += 1;
                    let condition = self.parenthesized()?.predicate()?;
                    self.open_filters -= 1;
                    Step::Filter(condition)
                }
            };
            let mut chain = parsed.into_chain();
            chain.steps.push(step);
            parsed = Parsed::Value(chain);
        }
        Ok(parsed)
    }

    fn member(&mut self) -> Result<Step> {
        let name = match self.tokens.next() {
            Some((Token::Symbol("*"), _)) => return Ok(Step::AnyMember),
            Some((Token::Symbol("**"), _)) => return self.descendants(),
            Some((Token::String(key), _)) => return Ok(Step::Member(key)),
            Some((Token::Word(name), _)) => name,
            other => return Err(syntax_error(other.map_or("", |(_, text)| text))),
        };
        if self.symbol("(").is_none() {
            return Ok(Step::Member(name));
        }
        let step = if name.eq_ignore_ascii_case("datetime") {
            Step::DateTime(self.string().ok())
        } else {
            let method = METHODS
                .split(' ')
                .find(|own| own.eq_ignore_ascii_case(&name));
            Step::Method(method.ok_or_else(|| syntax_error("("))?)
        };
        self.expect(")")?;
        Ok(step)
    }

    fn descendants(&mut self) -> Result<Step> {
        if self.symbol("{").is_none() {
            return Ok(Step::Descendants(0, LAST_LEVEL));
        }
        let first = self.level()?;
        let last = if self.keyword("to") {
            self.level()?
        } else {
            first
        };
        self.expect("}")?;
        Ok(Step::Descendants(first, last))
    }

    fn level(&mut self) -> Result<u32> {
        if self.keyword("last") {
            return Ok(LAST_LEVEL);
        }
        let level = self.take(|token| match token {
            Token::Number(number) => number.to_string().parse().ok(),
            _ => None,
        });
        level.ok_or_else(|| self.unexpected())
    }

    fn subscripts(&mut self) -> Result<Step> {
        if self.symbol("*").is_some() {
            return self.expect("]").map(|()| Step::AnyElement);
        }
        self.open_subscripts += 1;
        let mut subscripts = Vec::new();
        while subscripts.is_empty() || self.symbol(",").is_some() {
            let first = self.binary(0)?.value()?;
            let last = self.keyword("to").then(|| self.binary(0)?.value());
            subscripts.push((first, last.transpose()?));
        }
        self.open_subscripts -= 1;
        self.expect("]").map(|()| Step::Elements(subscripts))
    }
}
