//! Recognizes an order that a vector index yields.

use sql_planner::{Expr, ExprKind, SortKey};

use super::condition::{is_fixed, same_value};
use crate::catalog::rules::BoundIndex;
use crate::evaluation::query::nearest::NearestSearch;

pub(super) fn nearest_search(
    index: &BoundIndex,
    order: &[SortKey],
    conjuncts: &[&Expr],
) -> Option<NearestSearch> {
    let [sort] = order else { return None };
    let (ExprKind::Call(function), [left, right]) = (&sort.expr.kind, &sort.expr.args[..]) else {
        return None;
    };
    let is_ascending = !sort.descending && !sort.nulls_first;
    // A search may test a row several times.
    let is_repeatable = !conjuncts.iter().any(|conjunct| conjunct.is_volatile());
    if function.name != index.distance()?.operator() || !is_ascending || !is_repeatable {
        return None;
    }
    let key = &index.keys[0];
    let (_, target) = [(left, right), (right, left)]
        .into_iter()
        .find(|(own, target)| same_value(key, own) && is_fixed(target))?;
    Some(NearestSearch {
        distance: sort.expr.clone(),
        target: target.clone(),
    })
}
