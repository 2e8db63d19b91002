//! Searches an index whose entries are terms: every method except B-tree. All conditions are
//! checked again on the rows.

use sql_planner::metadata::Table;
use sql_planner::{Comparison, Expr, ExprKind};
use sql_storage::{KeyRange, ScanOptions, View};
use sql_types::index::{Search, Term};
use sql_types::{Collation, Datum, Env, Result};

use super::Keys;
use super::condition::{Condition, Form, is_fixed, same_value};
use super::selectivity::{MATCH_SELECTIVITY, selectivity};
use crate::catalog::rules::BoundIndex;
use crate::evaluation::Context;
use crate::foundation::layout;

/// The most ranges that are counted to find the rarest terms. Later ones are taken to be common.
const COUNTED_RANGES_MAX: usize = 256;
/// Pairs of operators that give the same result with their operands swapped.
const COMMUTATORS: &str =
    "@> <@, << >>, <<= >>=, <<| |>>, <% %>, <<% %>>, && &&, @@ @@, % %, ~= ~=, -|- -|-";

pub(super) struct TermSearch {
    tests: Vec<Test>,
    selectivity: f64,
}

/// The conjunct `key operator operand`.
struct Test {
    conjunct: usize,
    part: usize,
    operator: &'static str,
    operand: Expr,
    /// Whether the operand is an array of alternatives.
    is_list: bool,
    /// The [collation](sql_types::Function::collation) of the operator's call.
    collation: Option<Collation>,
    selectivity: f64,
}

impl TermSearch {
    pub(super) fn new(table: &Table, index: &BoundIndex, conjuncts: &[&Expr]) -> Self {
        let pairs = (0..index.keys.len())
            .flat_map(|part| (0..conjuncts.len()).map(move |position| (part, position)));
        let tests: Vec<_> = pairs
            .filter_map(|(part, position)| {
                Test::new(table, index, part, position, conjuncts[position])
            })
            .collect();
        let of_part = |part| {
            tests
                .iter()
                .filter(|test| test.part == part)
                .map(|test| test.selectivity)
                .take(2)
                .product::<f64>()
        };
        let mut search = Self {
            selectivity: (0..index.keys.len()).map(of_part).fold(1.0, f64::min),
            tests,
        };
        if search.group(index).is_some() {
            search.selectivity *= MATCH_SELECTIVITY;
        }
        search
    }

    pub(super) fn conjuncts(&self) -> impl Iterator<Item = (usize, bool)> {
        self.tests.iter().map(|test| (test.conjunct, false))
    }

    pub(super) fn selectivity(&self) -> f64 {
        self.selectivity
    }

    /// The grouped key part and the operands that name its group, if the conditions have both.
    fn group(&self, index: &BoundIndex) -> Option<(usize, Vec<Expr>)> {
        let grouped = index
            .grouped_part()
            .filter(|part| self.tests.iter().any(|test| test.part == *part))?;
        let equality = |part| {
            self.tests
                .iter()
                .find(|test| test.part == part && test.operator == "=" && !test.is_list)
        };
        Some((
            grouped,
            index
                .scalar_parts()
                .map(|part| Some(equality(part)?.operand.clone()))
                .collect::<Option<_>>()?,
        ))
    }

    pub(super) async fn keys(
        &self,
        context: &Context,
        table: &Table,
        index: &BoundIndex,
        view: View,
    ) -> Result<Keys> {
        let mut searches = Vec::new();
        let mut group = None;
        if let Some((part, operands)) = self.group(index) {
            group = Some((
                part,
                index.group_prefix(&context.values(&operands, &[]).await?),
            ));
        }
        for test in self
            .tests
            .iter()
            .filter(|test| group.as_ref().is_none_or(|(part, _)| test.part == *part))
        {
            let prefix = group.as_ref().map_or_else(
                || index.part_prefix(test.part),
                |(_, prefix)| prefix.clone(),
            );
            let class = index.classes[test.part];
            let key = &index.keys[test.part];
            let value = context.value(&test.operand, &[]).await?;
            let ty = if test.is_list {
                key.ty
            } else {
                test.operand.ty.base()
            };
            let operands: &[Datum] = if test.is_list {
                value.as_array().unwrap_or_default()
            } else {
                std::slice::from_ref(&value)
            };
            let letters = match test.collation {
                Some(collation) => collation.letters(),
                None if test.operator.starts_with('%') => context.search_letters(),
                None => context.letters(),
            };
            let types = [key.ty.base(), ty];
            let mut alternatives = Vec::new();
            let mut budget = context.budget();
            for operand in operands {
                context.check_interrupt()?;
                let operand = index.stored_value(test.part, operand);
                alternatives.push(
                    match class
                        .search(test.operator, &operand, types, letters, context)?
                        .under(&prefix)
                    {
                        Search::Spans(spans) if class.is_sparse() => {
                            Search::Spans(occupied(context, spans, prefix.len(), view).await?)
                        }
                        search => search,
                    },
                );
                budget.charge_bytes(
                    alternatives
                        .last()
                        .map_or(0, |search| spans(search).len() * 4 * size_of::<KeyRange>()),
                )?;
            }
            searches.push(Search::any(alternatives));
        }
        let search = Search::all(searches);
        let counted = spans(&search).into_iter().take(if has_choice(&search) {
            COUNTED_RANGES_MAX
        } else {
            0
        });
        let counts = counted
            .map(range)
            .map(|range| async move { context.session().database.store.count(&range).await });
        let counts = futures::future::try_join_all(counts.collect::<Vec<_>>()).await?;
        let Some((_, mut ranges)) = cheapest(&search, &mut counts.into_iter()) else {
            return Ok(Keys::Ranges {
                ranges: vec![layout::range(table.storage)],
                exact: false,
            });
        };
        ranges.sort();
        ranges.dedup();
        Ok(Keys::Ranges {
            ranges,
            exact: true,
        })
    }
}

impl Test {
    fn new(
        table: &Table,
        index: &BoundIndex,
        part: usize,
        conjunct: usize,
        expr: &Expr,
    ) -> Option<Self> {
        let key = &index.keys[part];
        let (operator, operand, is_list, selectivity) = match (&expr.kind, &expr.args[..]) {
            (ExprKind::Call(function), [left, right])
                if function.routine().is_none() && !same_value(key, expr) =>
            {
                let (operator, operand) = match (same_value(key, left), same_value(key, right)) {
                    (true, _) => (function.name, right),
                    (_, true) => (commutator(function.name)?, left),
                    _ => return None,
                };
                (
                    operator,
                    is_fixed(operand).then(|| operand.clone())?,
                    false,
                    MATCH_SELECTIVITY,
                )
            }
            _ => {
                let equality = Condition::new(key, conjunct, expr)
                    .filter(|found| found.comparison == Comparison::Eq);
                // Sort keys do not serve comparisons by bytes.
                let found = equality
                    .or_else(|| Condition::new(index.ordered_key(part)?, conjunct, expr))
                    .filter(|found| matches!(found.form, Form::Value | Form::List))?;
                let selectivity = selectivity(table, key, &found);
                (
                    found.comparison.symbol(),
                    found.operand,
                    found.form == Form::List,
                    selectivity,
                )
            }
        };
        let collation = match &expr.kind {
            ExprKind::Call(function) => function.collation(),
            _ => None,
        };
        index.classes[part]
            .supports(operator, operand.ty.base())
            .then_some(Self {
                conjunct,
                part,
                operator,
                operand,
                is_list,
                collation,
                selectivity,
            })
    }
}

fn commutator(operator: &str) -> Option<&'static str> {
    let pairs = COMMUTATORS
        .split(", ")
        .filter_map(|pair| pair.split_once(' '));
    pairs
        .flat_map(|(a, b)| [(a, b), (b, a)])
        .find(|(own, _)| *own == operator)
        .map(|(_, other)| other)
}

fn range([first, last]: &[Term; 2]) -> KeyRange {
    KeyRange {
        start: first.clone().into(),
        end: KeyRange::prefix(last).end,
    }
}

/// Drops the spans of the levels that have no entries, with one read for each level that has. The
/// level is the byte at `level_offset`.
async fn occupied(
    context: &Context,
    spans: Vec<[Term; 2]>,
    level_offset: usize,
    view: View,
) -> Result<Vec<[Term; 2]>> {
    let mut kept = Vec::new();
    let mut rest = &spans[..];
    while let [first, .., last] = rest
        && first[0][level_offset] != last[0][level_offset]
    {
        let all = range(&[first[0].clone(), last[1].clone()]);
        let page = context
            .transaction()
            .scan(
                all,
                ScanOptions {
                    view,
                    reverse: false,
                    first_page: 1,
                },
            )
            .next_page()
            .await?;
        let Some((found, _)) = page.as_ref().and_then(|page| page.first()) else {
            return Ok(kept);
        };
        let (reached, later) = rest
            .split_at(rest.partition_point(|span| span[0][level_offset] <= found[level_offset]));
        kept.extend(
            reached
                .iter()
                .filter(|span| range(span).end > *found)
                .cloned(),
        );
        rest = later;
    }
    kept.extend_from_slice(rest);
    Ok(kept)
}

fn spans(search: &Search) -> Vec<&[Term; 2]> {
    match search {
        Search::Everything => Vec::new(),
        Search::Spans(spans) => spans.iter().collect(),
        Search::AtLeast(_, searches) => searches.iter().flat_map(spans).collect(),
    }
}

fn has_choice(search: &Search) -> bool {
    matches!(
        search,
        Search::AtLeast(count, searches) if *count > 1 || searches.iter().any(has_choice)
    )
}

/// The ranges with the fewest entries that hold all matches, and that number, unless there are
/// none. `counts` has that of each span.
fn cheapest(
    search: &Search,
    counts: &mut dyn Iterator<Item = u64>,
) -> Option<(u64, Vec<KeyRange>)> {
    match search {
        Search::Everything => None,
        Search::Spans(spans) => Some((
            spans
                .iter()
                .map(|_| counts.next().unwrap_or(u32::MAX.into()))
                .sum(),
            spans.iter().map(range).collect(),
        )),
        Search::AtLeast(count, searches) => {
            let mut options: Vec<_> = searches
                .iter()
                .filter_map(|search| cheapest(search, counts))
                .collect();
            options.sort_by_key(|(entries, _)| *entries);
            // A match is missed by at most `len - count` of the searches, so one more than that
            // must find it.
            let needed = (searches.len() + 1).saturating_sub(*count);
            let chosen = options.get_mut(..needed)?;
            Some((
                chosen.iter().map(|(entries, _)| entries).sum(),
                chosen
                    .iter_mut()
                    .flat_map(|(_, ranges)| ranges.drain(..))
                    .collect(),
            ))
        }
    }
}
