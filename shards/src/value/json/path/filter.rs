//! Evaluates the conditions in `[?(...)]`.

use super::{Budget, Segment, select};
use crate::value::json::{Document, Error, Value};
use regex_lite::{Regex, RegexBuilder};
use std::cmp::Ordering;

#[derive(Clone, Debug)]
pub(super) enum Filter {
    Any(Vec<Filter>),
    All(Vec<Filter>),
    Not(Box<Filter>),
    Exists(Query),
    Equals(Operand, Operand),
    /// Two numbers, strings or booleans whose order passes the test.
    Ordered(Operand, Operand, fn(Ordering) -> bool),
    Matches(Operand, Pattern),
    /// The pattern comes from the document. An invalid one matches nothing.
    MatchesQuery(Operand, Operand),
}

#[derive(Clone, Debug)]
pub(super) struct Query {
    /// Whether it starts at `@` and not at `$`.
    pub(super) is_relative: bool,
    pub(super) segments: Vec<Segment>,
}

#[derive(Clone, Debug)]
pub(super) enum Operand {
    Literal(Document),
    Query(Query),
}

impl Filter {
    pub(super) fn accepts(
        &self,
        current: Value<'_>,
        root: Value<'_>,
        budget: &mut Budget,
    ) -> Result<bool, Error> {
        budget.spend(1)?;
        match self {
            Filter::Any(filters) | Filter::All(filters) => {
                let decisive = matches!(self, Filter::Any(_));
                for filter in filters {
                    if filter.accepts(current, root, budget)? == decisive {
                        return Ok(decisive);
                    }
                }
                Ok(!decisive)
            }
            Filter::Not(filter) => Ok(!filter.accepts(current, root, budget)?),
            Filter::Exists(query) => Ok(!query.select(current, root, budget)?.is_empty()),
            Filter::Equals(left, right) => any_pair(
                [left, right],
                current,
                root,
                budget,
                |left, right, budget| left.equals(right, false, budget),
            ),
            Filter::Ordered(left, right, test) => any_pair(
                [left, right],
                current,
                root,
                budget,
                |left, right, budget| Ok(order(left, right, budget)?.is_some_and(test)),
            ),
            Filter::Matches(texts, pattern) => {
                pattern.is_found_in_any(&texts.values(current, root, budget)?, budget)
            }
            Filter::MatchesQuery(texts, patterns) => {
                let patterns = patterns.values(current, root, budget)?;
                for pattern in patterns.into_iter().filter_map(Value::as_string) {
                    budget.spend(COMPILE_STEPS + pattern.len())?;
                    let texts = texts.values(current, root, budget)?;
                    let compiled = Pattern::compile(pattern);
                    let further_kib = compiled
                        .as_ref()
                        .map_or(SIZE_KIB_MAX, |pattern| pattern.size_kib - 1);
                    budget.spend(COMPILE_STEPS * further_kib)?;
                    if let Some(pattern) = compiled
                        && pattern.is_found_in_any(&texts, budget)?
                    {
                        return Ok(true);
                    }
                }
                Ok(false)
            }
        }
    }
}

/// Whether some value of the left operand and some value of the right one pass the test.
fn any_pair(
    [left, right]: [&Operand; 2],
    current: Value<'_>,
    root: Value<'_>,
    budget: &mut Budget,
    test: impl Fn(Value<'_>, Value<'_>, &mut Budget) -> Result<bool, Error>,
) -> Result<bool, Error> {
    let lefts = left.values(current, root, budget)?;
    let rights = right.values(current, root, budget)?;
    budget.spend((lefts.len() * rights.len()).saturating_sub(1))?;
    for left in lefts {
        for right in &rights {
            if test(left, *right, budget)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

fn order(
    left: Value<'_>,
    right: Value<'_>,
    budget: &mut Budget,
) -> Result<Option<Ordering>, Error> {
    if let Some((left, right)) = left.as_number().zip(right.as_number()) {
        budget.spend(1 + left.parse_steps() + right.parse_steps())?;
        return Ok(Some(left.compare(right)));
    }
    budget.spend_on(left.text().len().min(right.text().len()))?;
    Ok((left.kind() == right.kind() && !left.tag().is_container())
        .then(|| left.text().cmp(right.text())))
}

impl Query {
    fn select<'a>(
        &self,
        current: Value<'a>,
        root: Value<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<Value<'a>>, Error> {
        select(
            &self.segments,
            if self.is_relative { current } else { root },
            root,
            budget,
        )
    }
}

impl Operand {
    fn values<'a>(
        &'a self,
        current: Value<'a>,
        root: Value<'a>,
        budget: &mut Budget,
    ) -> Result<Vec<Value<'a>>, Error> {
        let mut values = match self {
            Operand::Literal(document) => vec![document.root()],
            Operand::Query(query) => query.select(current, root, budget)?,
        };
        if values.len() > 1 && !budget.uses_redis_rule() {
            values.clear();
        }
        Ok(values)
    }
}

const COMPILE_STEPS: usize = 200;
const SIZE_KIB_MAX: usize = 32;
/// A search takes memory for every group in every state.
const GROUPS_MAX: usize = 16;

/// A regular expression. A search takes time proportional to the text times the compiled size.
#[derive(Clone, Debug)]
pub(super) struct Pattern {
    regex: Regex,
    /// An upper bound of the compiled size.
    size_kib: usize,
}

impl Pattern {
    /// `None` if it is invalid, or exceeds a limit.
    pub(super) fn compile(text: &[u8]) -> Option<Pattern> {
        let text = str::from_utf8(text)
            .ok()
            .filter(|text| text.len() <= super::parse::PATH_BYTES_MAX)?;
        // The library does not report the size, but it enforces a limit.
        let compile = |size_kib: usize| {
            RegexBuilder::new(text)
                .size_limit(size_kib << 10)
                .build()
                .ok()
        };
        let pattern = [1, 4, SIZE_KIB_MAX].into_iter().find_map(|size_kib| {
            Some(Pattern {
                regex: compile(size_kib)?,
                size_kib,
            })
        });
        pattern.filter(|pattern| pattern.regex.captures_len() <= 1 + GROUPS_MAX)
    }

    fn is_found_in_any(&self, values: &[Value<'_>], budget: &mut Budget) -> Result<bool, Error> {
        for text in values.iter().copied().filter_map(Value::as_string) {
            budget.spend((text.len() + 1) * self.size_kib)?;
            if str::from_utf8(text).is_ok_and(|text| self.regex.is_match(text)) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Replicas and replay must agree on these, so an update of the library must not change them.
    #[test]
    fn the_limits_of_patterns_are_fixed() {
        let size = |text: String| Pattern::compile(text.as_bytes()).map(|pattern| pattern.size_kib);
        assert_eq!(
            [28, 29, 124, 125, 1020, 1021].map(|count| size(format!("a{{{count}}}"))),
            [Some(1), Some(4), Some(4), Some(32), Some(32), None]
        );
        assert_eq!(
            [16, 17].map(|count| size("(a)".repeat(count))),
            [Some(4), None]
        );
    }
}
