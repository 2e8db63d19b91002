//! Recognizes what a filter implies about a partition key. Each execution evaluates the operands,
//! and gets the partitions that may have matching rows.

use std::collections::BTreeSet;

use futures::future::BoxFuture;
use sql_planner::metadata::Oid;
use sql_planner::{Comparison, Expr, ExprKind};
use sql_types::{Datum, Result};

use super::condition::{Condition, Form};
use crate::catalog::partitions::{Partitions, Restriction};
use crate::evaluation::Context;

/// How many levels of `OR` within `AND` are searched.
const DEPTH_MAX: usize = 8;

/// The useful parts of a conjunction.
#[derive(Default)]
pub(super) struct Pruning {
    tests: Vec<Test>,
    /// The conjuncts that read no row, such as `$1 IS NULL`.
    constants: Vec<Expr>,
    /// The alternatives of each `OR`.
    disjunctions: Vec<Vec<Pruning>>,
}

/// A condition on one key part.
struct Test {
    part: usize,
    condition: Condition,
    /// The part differs from the operand, or from each of its elements.
    is_negated: bool,
}

impl Pruning {
    pub(super) fn new(partitions: &Partitions, filter: Option<&Expr>) -> Self {
        let mut pruning = Self::default();
        filter
            .into_iter()
            .for_each(|filter| pruning.add(partitions, filter, 0));
        pruning
    }

    fn add(&mut self, partitions: &Partitions, expr: &Expr, depth: usize) {
        if expr.kind == ExprKind::And {
            let conjuncts = expr.args.iter();
            return conjuncts.for_each(|conjunct| self.add(partitions, conjunct, depth));
        } else if expr.is_constant() {
            return self.constants.push(expr.clone());
        } else if let Some(positive) = without_negation(expr) {
            return self.add(partitions, &positive, depth);
        }
        let mut tests = Test::all(partitions, expr);
        // The filter may never run a subquery in one of its alternatives.
        tests.retain(|test| depth == 0 || !test.condition.operand.needs_io());
        if tests.is_empty() && expr.kind == ExprKind::Or && depth < DEPTH_MAX {
            let alternatives = expr.args.iter().map(|alternative| {
                let mut pruning = Self::default();
                pruning.add(partitions, alternative, depth + 1);
                Some(pruning).filter(|pruning| !pruning.is_empty())
            });
            self.disjunctions
                .extend(alternatives.collect::<Option<Vec<_>>>());
        }
        self.tests.extend(tests);
    }

    fn is_empty(&self) -> bool {
        self.tests.is_empty() && self.constants.is_empty() && self.disjunctions.is_empty()
    }

    /// The partitions that may have matching rows. Planning must not run subqueries.
    pub(super) async fn choose(
        &self,
        partitions: &Partitions,
        context: &Context,
        runs_subqueries: bool,
    ) -> Result<BTreeSet<Oid>> {
        let restrictions = vec![Restriction::default(); partitions.key.len()];
        self.choose_within(restrictions, partitions, context, runs_subqueries)
            .await
    }

    fn choose_within<'a>(
        &'a self,
        mut restrictions: Vec<Restriction>,
        partitions: &'a Partitions,
        context: &'a Context,
        runs_subqueries: bool,
    ) -> BoxFuture<'a, Result<BTreeSet<Oid>>> {
        Box::pin(async move {
            let is_false = |test: &Expr| matches!(test.is_true(&[], &context.eval()), Ok(false));
            if self.constants.iter().any(is_false) {
                return Ok(BTreeSet::new());
            }
            for test in &self.tests {
                let is_subquery = test.condition.operand.needs_io();
                if is_subquery && !runs_subqueries {
                    continue;
                }
                match test.condition.value(context).await {
                    Ok(value) => test.restrict(&mut restrictions, partitions, value),
                    Err(error) if is_subquery => return Err(error),
                    // The filter reports the error, if it ever evaluates that operand.
                    Err(_) => {}
                }
            }
            let mut chosen = partitions.matching(&restrictions);
            for alternatives in &self.disjunctions {
                let mut any = BTreeSet::new();
                for alternative in alternatives {
                    context.check_interrupt()?;
                    let outer = restrictions.clone();
                    let own = alternative.choose_within(outer, partitions, context, false);
                    any.extend(own.await?);
                }
                chosen.retain(|oid| any.contains(oid));
            }
            Ok(chosen)
        })
    }
}

impl Test {
    fn all(partitions: &Partitions, expr: &Expr) -> Vec<Self> {
        let equality = negated_equality(expr);
        let is_negated = equality.is_some();
        let conjuncts = [equality.as_ref().unwrap_or(expr)];
        let mut tests = Vec::new();
        for (part, key) in partitions.key.iter().enumerate() {
            let mut conditions: Vec<_> = Condition::all(key, &conjuncts).collect();
            conditions.retain(|own| own.form != Form::Pattern && (own.is_exact() || !is_negated));
            // The bounds are not in the order of their bytes.
            if let Some(sort_key) = &partitions.sort_keys[part] {
                let is_inequality =
                    |own: &Condition| own.form == Form::Value && own.comparison != Comparison::Eq;
                conditions.retain(|own| !is_inequality(own));
                conditions.extend(Condition::all(sort_key, &conjuncts).filter(is_inequality));
            }
            tests.extend(conditions.into_iter().map(|condition| Self {
                part,
                condition,
                is_negated,
            }));
        }
        tests
    }

    fn restrict(&self, restrictions: &mut [Restriction], partitions: &Partitions, value: Datum) {
        let restriction = &mut restrictions[self.part];
        let values = match self.condition.form {
            Form::List => value.as_array().unwrap_or_default(),
            _ => std::slice::from_ref(&value),
        };
        let values = values.iter().cloned();
        match (self.condition.form, self.condition.comparison) {
            (Form::Null, Comparison::Eq) => restriction.allow_only([Datum::Null]),
            (Form::Null, _) => restriction.exclude(Datum::Null),
            _ if value.is_null() => restriction.allow_only([]),
            _ if self.is_negated => values.for_each(|value| restriction.exclude(value)),
            (_, Comparison::Eq) => restriction.allow_only(values.filter(|own| !own.is_null())),
            (_, comparison) => partitions.narrow(restrictions, self.part, comparison, &value),
        }
    }
}

/// The equality, or the `IN` list, of which this is the negation.
fn negated_equality(expr: &Expr) -> Option<Expr> {
    match (&expr.kind, &expr.args[..]) {
        (ExprKind::Compare(Comparison::NotEq), [left, right]) => {
            Some(left.clone().compare(Comparison::Eq, right.clone()))
        }
        (ExprKind::Not, [list]) if list.kind == ExprKind::CompareAny(Comparison::Eq) => {
            Some(list.clone())
        }
        _ => None,
    }
}

/// Moves a `NOT` into its operand.
fn without_negation(expr: &Expr) -> Option<Expr> {
    let (ExprKind::Not, [inner]) = (&expr.kind, &expr.args[..]) else {
        return None;
    };
    let negated = || inner.args.iter().map(|arg| !arg.clone()).collect();
    Some(match (&inner.kind, &inner.args[..]) {
        (ExprKind::Not, [positive]) => positive.clone(),
        (ExprKind::And, _) => Expr::or(negated()),
        (ExprKind::Or, _) => Expr::and(negated()),
        (ExprKind::Compare(comparison), [left, right]) => {
            let opposite = match comparison {
                Comparison::Eq => Comparison::NotEq,
                Comparison::NotEq => Comparison::Eq,
                Comparison::Lt => Comparison::GtEq,
                Comparison::LtEq => Comparison::Gt,
                Comparison::Gt => Comparison::LtEq,
                Comparison::GtEq => Comparison::Lt,
            };
            left.clone().compare(opposite, right.clone())
        }
        _ => return None,
    })
}
