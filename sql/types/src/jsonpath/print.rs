//! The canonical text of a path.

use std::fmt::{self, Display, Formatter};

use super::parser::{COMPARISON_LEVEL, LEVELS};
use super::{Chain, LAST_LEVEL, Path, Predicate, Start, Step};
use crate::Json;
use crate::json::quote;

const SIGN_LEVEL: usize = LEVELS.len();
/// Tighter than any operator.
const PRIMARY_LEVEL: usize = SIGN_LEVEL + 1;

fn level_of(symbol: &str) -> usize {
    let has_symbol = |symbols: &&str| symbols.split(' ').any(|own| own == symbol);
    LEVELS
        .iter()
        .position(has_symbol)
        .unwrap_or(COMPARISON_LEVEL)
}

trait Expression: Display {
    fn level(&self) -> usize;

    /// Its text as the operand of an operator of this level.
    fn operand(&self, level: usize) -> String {
        if self.level() <= level {
            format!("({self})")
        } else {
            self.to_string()
        }
    }
}

fn binary(f: &mut Formatter, symbol: &str, operands: &[impl Expression; 2]) -> fmt::Result {
    let [left, right] = operands
        .each_ref()
        .map(|each| each.operand(level_of(symbol)));
    write!(f, "{left} {symbol} {right}")
}

impl Display for Path {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        let mode = if self.is_strict { "strict " } else { "" };
        match &self.body.start {
            Start::Predicate(test)
                if self.body.steps.is_empty() && matches!(**test, Predicate::LikeRegex { .. }) =>
            {
                write!(f, "{mode}({test})")
            }
            _ => write!(f, "{mode}{}", self.body.operand(SIGN_LEVEL)),
        }
    }
}

impl Expression for Chain {
    fn level(&self) -> usize {
        match &self.start {
            _ if !self.steps.is_empty() => PRIMARY_LEVEL,
            Start::Signed(..) => SIGN_LEVEL,
            Start::Arithmetic(symbol, _) => level_of(symbol),
            Start::Predicate(predicate) => predicate.level(),
            _ => PRIMARY_LEVEL,
        }
    }
}

impl Display for Chain {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        let is_compound = matches!(
            self.start,
            Start::Signed(..)
                | Start::Arithmetic(..)
                | Start::Predicate(_)
                | Start::Literal(Json::Number(_))
        );
        if is_compound && !self.steps.is_empty() {
            write!(f, "({})", self.start)?;
        } else {
            self.start.fmt(f)?;
        }
        self.steps.iter().try_for_each(|step| step.fmt(f))
    }
}

impl Display for Start {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        match self {
            Self::Root => f.write_str("$"),
            Self::Current => f.write_str("@"),
            Self::Last => f.write_str("last"),
            Self::Literal(value) => value.fmt(f),
            Self::Variable(name) => write!(f, "${}", quote(name)),
            Self::Signed(is_minus, operand) => {
                let sign = if *is_minus { '-' } else { '+' };
                write!(f, "{sign}{}", operand.operand(SIGN_LEVEL))
            }
            Self::Arithmetic(symbol, operands) => binary(f, symbol, operands),
            Self::Predicate(predicate) => predicate.fmt(f),
        }
    }
}

impl Expression for Predicate {
    fn level(&self) -> usize {
        match self {
            Self::Logical(symbol, _) | Self::Test(symbol, _) => level_of(symbol),
            _ => PRIMARY_LEVEL,
        }
    }
}

impl Display for Predicate {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        match self {
            Self::Logical(symbol, operands) => binary(f, symbol, operands),
            Self::Test(symbol, operands) => binary(f, symbol, operands),
            Self::Not(inner) => write!(f, "!({inner})"),
            Self::IsUnknown(inner) => write!(f, "({inner}) is unknown"),
            Self::Exists(path) => write!(f, "exists ({path})"),
            Self::LikeRegex {
                text,
                pattern,
                flags,
            } => {
                write!(
                    f,
                    "{} like_regex {}",
                    text.operand(SIGN_LEVEL),
                    quote(pattern)
                )?;
                if !flags.is_empty() {
                    write!(f, " flag \"{flags}\"")?;
                }
                Ok(())
            }
        }
    }
}

impl Display for Step {
    fn fmt(&self, f: &mut Formatter) -> fmt::Result {
        let level = |level: u32| match level {
            LAST_LEVEL => "last".to_owned(),
            _ => level.to_string(),
        };
        match self {
            Self::Member(key) => write!(f, ".{}", quote(key)),
            Self::AnyMember => f.write_str(".*"),
            Self::AnyElement => f.write_str("[*]"),
            Self::Elements(subscripts) => {
                let texts = subscripts.iter().map(|(first, last)| match last {
                    Some(last) => format!("{first} to {last}"),
                    None => first.to_string(),
                });
                write!(f, "[{}]", Vec::from_iter(texts).join(","))
            }
            Self::Descendants(0, LAST_LEVEL) => f.write_str(".**"),
            Self::Descendants(first, last) if first == last => {
                write!(f, ".**{{{}}}", level(*first))
            }
            Self::Descendants(first, last) => {
                write!(f, ".**{{{} to {}}}", level(*first), level(*last))
            }
            Self::Filter(condition) => write!(f, "?({condition})"),
            Self::Method(name) => write!(f, ".{name}()"),
            Self::DateTime(template) => {
                let template = template.as_deref().map(quote).unwrap_or_default();
                write!(f, ".datetime({template})")
            }
        }
    }
}
