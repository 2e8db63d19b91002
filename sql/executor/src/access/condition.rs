//! Recognizes the conditions that a B-tree can evaluate.

use sql_planner::{Comparison, Expr, ExprKind};
use sql_types::{Datum, Type, Volatility};

/// A conjunct that compares a key part with a value that is the same for all rows.
pub(super) struct Condition {
    /// Its position among the conjuncts of the filter.
    pub(super) conjunct: usize,
    pub(super) comparison: Comparison,
    pub(super) operand: Expr,
    pub(super) form: Form,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Form {
    Value,
    /// `IS NULL` with `Eq`, and `IS NOT NULL` with `NotEq`.
    Null,
    /// An array of alternatives.
    List,
    /// A `LIKE` pattern. Its literal prefix bounds the key, and the conjunct stays in the filter.
    Pattern,
}

impl Condition {
    pub(super) fn new(key: &Expr, conjunct: usize, expr: &Expr) -> Option<Self> {
        let constant = |comparison, value, form| Some(Self { conjunct, comparison, operand: Expr::literal(value, key.ty), form });
        if key.ty == Type::Bool
            && let Some(value) = tested_truth(key, expr)
        {
            return constant(Comparison::Eq, Datum::Bool(value), Form::Value);
        }
        let is_null_test = |expr: &Expr| expr.kind == ExprKind::IsNull && same_value(key, &expr.args[0]);
        let (comparison, operand, form) = match (&expr.kind, &expr.args[..]) {
            (ExprKind::Compare(comparison), [left, right]) if same_value(key, left) => (*comparison, right, Form::Value),
            (ExprKind::Compare(comparison), [left, right]) if same_value(key, right) => (comparison.flip(), left, Form::Value),
            (ExprKind::CompareAny(Comparison::Eq), [left, right]) if same_value(key, left) => (Comparison::Eq, right, Form::List),
            (ExprKind::Call(function), [left, pattern])
                if function.name == "~~" && matches!(key.ty, Type::Text | Type::Varchar) && same_value(key, left) =>
            {
                if pattern.as_literal().is_some_and(|pattern| literal_prefix(pattern).is_empty()) {
                    return None;
                }
                (Comparison::GtEq, pattern, Form::Pattern)
            }
            (ExprKind::Or, alternatives) => return Self::any_of(key, conjunct, alternatives),
            (ExprKind::Not, [test]) if is_null_test(test) => return constant(Comparison::NotEq, Datum::Null, Form::Null),
            _ if is_null_test(expr) => return constant(Comparison::Eq, Datum::Null, Form::Null),
            _ => return None,
        };
        (comparison != Comparison::NotEq && is_fixed(operand)).then(|| Self { conjunct, comparison, operand: operand.clone(), form })
    }

    /// The conditions on one key part.
    pub(super) fn all(key: &Expr, conjuncts: &[&Expr]) -> impl Iterator<Item = Self> {
        conjuncts.iter().enumerate().filter_map(move |(position, conjunct)| Self::new(key, position, conjunct))
    }

    /// Treats `key = a OR key = b` as a list.
    fn any_of(key: &Expr, conjunct: usize, alternatives: &[Expr]) -> Option<Self> {
        let is_equality = |condition: &Self| condition.comparison == Comparison::Eq && condition.form == Form::Value;
        let values = alternatives.iter().map(|alternative| Some(Self::new(key, conjunct, alternative).filter(is_equality)?.operand));
        let operand = Expr::new(ExprKind::Array, values.collect::<Option<_>>()?, key.ty.array().ok()?);
        Some(Self { conjunct, comparison: Comparison::Eq, operand, form: Form::List })
    }
}

/// The value that a boolean key must have for `key`, `NOT key`, `key IS TRUE` or `key IS FALSE` to hold.
fn tested_truth(key: &Expr, expr: &Expr) -> Option<bool> {
    let (value, test) = if let (ExprKind::Not, [test]) = (&expr.kind, &expr.args[..]) { (false, test) } else { (true, expr) };
    let tested = match (&test.kind, &test.args[..]) {
        (ExprKind::Coalesce, [tested, otherwise]) if otherwise.as_literal() == Some(&Datum::Bool(!value)) => tested,
        _ => test,
    };
    same_value(key, tested).then_some(value)
}

/// A comparison of two rows by order, such as `(a, b) > (x, y)`.
pub(super) struct RowComparison<'a> {
    /// The comparison of each pair of fields. All have the same operator.
    pub(super) pairs: Vec<&'a Expr>,
    /// Whether equal rows pass.
    pub(super) is_inclusive: bool,
}

impl<'a> RowComparison<'a> {
    /// The binder expands it to a `CASE` in which the first pair that is not equal decides.
    pub(super) fn new(expr: &'a Expr) -> Option<Self> {
        let (otherwise, arms) = expr.args.split_last().filter(|_| expr.kind == ExprKind::Case)?;
        let pairs = arms.as_chunks().0.iter().map(|[when, then]| {
            let (ExprKind::Coalesce, [differs, if_null]) = (&when.kind, &when.args[..]) else { return None };
            let is_ordering = matches!(then.kind, ExprKind::Compare(own) if !matches!(own, Comparison::Eq | Comparison::NotEq));
            let is_decisive = differs.kind == ExprKind::Compare(Comparison::NotEq)
                && differs.args == then.args
                && if_null.as_literal() == Some(&Datum::Bool(true));
            (is_ordering && is_decisive && then.kind == arms[1].kind).then_some(then)
        });
        let pairs = pairs.collect::<Option<Vec<_>>>().filter(|pairs| !pairs.is_empty())?;
        Some(Self { pairs, is_inclusive: otherwise.as_literal()?.as_bool()? })
    }

    /// The comparison as it was written.
    pub(super) fn to_expr(&self) -> Expr {
        let row = |side: usize| {
            Expr::new(ExprKind::Row(Vec::new()), self.pairs.iter().map(|pair| pair.args[side].clone()).collect(), Type::Record)
        };
        Expr::new(self.pairs[0].kind.clone(), vec![row(0), row(1)], Type::Bool)
    }
}

/// Whether `expr` is `key`, apart from casts that keep the value.
pub(super) fn same_value(key: &Expr, expr: &Expr) -> bool {
    key.uncast() == expr.uncast()
}

/// Whether the value is the same for every row. An uncorrelated subquery runs once for each statement, even if it is volatile.
pub(super) fn is_fixed(expr: &Expr) -> bool {
    expr.descendants().all(|node| match &node.kind {
        ExprKind::Column(_) => false,
        ExprKind::Subquery(subquery) => subquery.outer.is_empty() || !subquery.is_volatile(),
        ExprKind::Call(function) => function.volatility != Volatility::Volatile,
        ExprKind::Let(body) | ExprKind::Any(body) => !body.is_volatile(),
        _ => true,
    })
}

pub(super) fn literal_prefix(pattern: &Datum) -> &str {
    pattern.as_str().and_then(|pattern| pattern.split(['%', '_', '\\']).next()).unwrap_or_default()
}
