//! `ltxtquery`: a condition on the labels of a path, wherever they stand.

use std::fmt;

use super::{Word, syntax_error};
use crate::error::ensure;
use crate::{Result, Type};

/// Of operators and parentheses. It also bounds the depth of the tree.
const SYMBOLS_MAX: usize = 500;

pub(crate) struct Search(Node);

enum Node {
    Word(Word),
    Not(Box<Node>),
    /// `&` or `|`
    Binary(char, Box<[Node; 2]>),
}

fn eat(rest: &mut &str, symbol: char) -> bool {
    *rest = rest.trim_ascii_start();
    rest.strip_prefix(symbol).map(|tail| *rest = tail).is_some()
}

impl Search {
    pub(crate) fn parse(mut rest: &str) -> Result<Self> {
        ensure!(
            rest.matches(['&', '|', '!', '(']).count() <= SYMBOLS_MAX,
            PROGRAM_LIMIT_EXCEEDED,
            "ltxtquery has more than {SYMBOLS_MAX} operators"
        );
        let node = Node::binary(&mut rest, '|')?;
        if !rest.is_empty() {
            return Err(syntax_error(Type::LtxtQuery, rest));
        }
        Ok(Self(node))
    }

    pub(crate) fn matches(&self, labels: &[&str]) -> bool {
        self.0.matches(labels)
    }
}

impl Node {
    fn binary(rest: &mut &str, symbol: char) -> Result<Self> {
        let operand = |rest: &mut &str| match symbol {
            '|' => Self::binary(rest, '&'),
            _ => Self::unary(rest),
        };
        let mut node = operand(rest)?;
        while eat(rest, symbol) {
            node = Self::Binary(symbol, [node, operand(rest)?].into());
        }
        Ok(node)
    }

    fn unary(rest: &mut &str) -> Result<Self> {
        if eat(rest, '!') {
            return Ok(Self::Not(Self::unary(rest)?.into()));
        } else if !eat(rest, '(') {
            return Word::take(rest, Type::LtxtQuery).map(Self::Word);
        }
        let inner = Self::binary(rest, '|')?;
        eat(rest, ')')
            .then_some(inner)
            .ok_or_else(|| syntax_error(Type::LtxtQuery, rest))
    }

    fn matches(&self, labels: &[&str]) -> bool {
        match self {
            Self::Word(word) => labels.iter().any(|label| word.matches(label)),
            Self::Not(inner) => !inner.matches(labels),
            Self::Binary('&', operands) => operands.iter().all(|each| each.matches(labels)),
            Self::Binary(_, operands) => operands.iter().any(|each| each.matches(labels)),
        }
    }

    fn text(&self, is_operand: bool) -> String {
        match self {
            Self::Word(word) => word.to_string(),
            Self::Not(inner) if matches!(**inner, Self::Word(_)) => {
                format!("!{}", inner.text(false))
            }
            Self::Not(inner) => format!("!( {} )", inner.text(false)),
            Self::Binary('|', _) if is_operand => format!("( {} )", self.text(false)),
            Self::Binary(symbol, operands) => {
                format!(
                    "{} {symbol} {}",
                    operands[0].text(true),
                    operands[1].text(true)
                )
            }
        }
    }
}

impl fmt::Display for Search {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(&self.0.text(false))
    }
}
