//! Decides from definitions alone that the stored rows are valid after a column change, or meet a
//! condition, so that they need not be read.

use sql_planner::binder::bind_stored;
use sql_planner::metadata::{ConstraintKind, IndexValue, Table};
use sql_planner::{Comparison, Expr, ExprKind, definition};
use sql_types::{Datum, Env, NO_TYPMOD, Result, TimeZone, Type, cast_is_noop};

use super::immutability::require_immutable;
use crate::catalog::rules::CONDITION;
use crate::evaluation::Context;

/// A type and its modifier.
type Declared = (Type, i32);

/// The most digits that the fraction of a second has.
const FRACTION_DIGITS: i32 = 6;

/// Whether giving a column of `table` the type `ty` by this conversion changes no stored value,
/// index entry or result of a check.
pub(super) fn keeps_rows(
    context: &Context,
    table: &Table,
    position: usize,
    conversion: &Expr,
    ty: Type,
) -> bool {
    let old = &table.columns[position];
    let is_utc = ["UTC", "Etc/UTC", "GMT", "0"]
        .into_iter()
        .any(|name| TimeZone::parse(name).is_ok_and(|zone| zone == context.time_zone()));
    // An expression may have another value for the new type, as a cast to text does. Keys of
    // `citext` are in lower case.
    (ty == old.ty || !is_in_expression(table, position))
        && (old.ty == Type::Citext) == (ty == Type::Citext)
        && !ty.has_domain()
        && relabels(conversion, position, old.ty.base_with(old.typmod), is_utc).is_some()
}

pub(super) fn is_in_expression(table: &Table, position: usize) -> bool {
    let keys = table.indexes.iter().flat_map(|index| &index.keys);
    let keys = keys.filter_map(|key| {
        if let IndexValue::Expression(text) = &key.value {
            Some(text)
        } else {
            None
        }
    });
    let mut in_indexes = keys.chain(table.indexes.iter().flat_map(|index| &index.predicate));
    in_indexes.any(|text| {
        !definition::is_bound(text) || definition::own_columns(text).contains(&position)
    }) || table.constraints.iter().any(|each| {
        matches!(each.kind, ConstraintKind::Check(_)) && each.columns.contains(&position)
    })
}

/// The type of an expression that is the column under casts that keep its values.
fn relabels(expr: &Expr, position: usize, column: Declared, is_utc: bool) -> Option<Declared> {
    match (&expr.kind, &expr.args[..]) {
        (ExprKind::Column(own), _) if *own == position => Some(column),
        (ExprKind::Cast { typmod, .. }, [inner]) => {
            let from = relabels(inner, position, column, is_utc)?;
            let to = (expr.ty, *typmod);
            let is_same_instant = is_utc && is_timestamp(from.0) && is_timestamp(to.0);
            ((cast_is_noop(from.0, to.0) || is_same_instant) && fits(from, to)).then_some(to)
        }
        _ => None,
    }
}

pub(super) fn is_timestamp(ty: Type) -> bool {
    matches!(ty, Type::Timestamp | Type::TimestampTz)
}

/// Whether the second modifier accepts every value of the first as it is.
fn fits(from: Declared, to: Declared) -> bool {
    match (from.0.decode_typmod(from.1), to.0, to.0.decode_typmod(to.1)) {
        _ if to.1 == NO_TYPMOD || from == to => true,
        (old, Type::Time | Type::Timestamp | Type::TimestampTz, Some((digits, _))) => {
            old.map_or(FRACTION_DIGITS, |old| old.0) <= digits
        }
        (Some(old), Type::Varchar | Type::VarBit | Type::Numeric, Some(new)) => {
            old.0 <= new.0 && old.1 == new.1
        }
        _ => false,
    }
}

/// Whether the column is `NOT NULL`, or a validated check constraint proves it.
pub(super) fn has_no_nulls(context: &Context, table: &Table, position: usize) -> Result<bool> {
    let is_null_test =
        |expr: &Expr| expr.kind == ExprKind::IsNull && expr.args[0].as_column() == Some(position);
    for constraint in table
        .constraints
        .iter()
        .filter(|constraint| constraint.validated && constraint.columns.contains(&position))
    {
        let ConstraintKind::Check(text) = &constraint.kind else {
            continue;
        };
        // A check also passes if it is NULL, so a comparison with the column proves nothing.
        if bind_stored(text, table, CONDITION, context)?
            .conjuncts()
            .iter()
            .any(|part| part.kind == ExprKind::Not && is_null_test(&part.args[0]))
        {
            return Ok(true);
        }
    }
    Ok(table.columns[position].not_null)
}

/// Whether a table's validated checks and `NOT NULL` columns prove that no row makes a condition
/// false.
pub(super) fn is_implied(context: &Context, table: &Table, condition: &Expr) -> Result<bool> {
    let mut facts = Vec::new();
    for (position, column) in table
        .visible_columns()
        .filter(|(_, column)| column.not_null)
    {
        facts.push(Expr::new(
            ExprKind::Not,
            vec![Expr::column(position, column.ty.base()).null_test()],
            Type::Bool,
        ));
    }
    for constraint in table
        .constraints
        .iter()
        .filter(|constraint| constraint.validated)
    {
        if let ConstraintKind::Check(text) = &constraint.kind {
            facts.push(bind_stored(text, table, CONDITION, context)?);
        }
    }
    Ok(implies(
        context,
        &Expr::new(ExprKind::And, facts, Type::Bool),
        condition,
    ))
}

/// Whether `goal` cannot be false unless `fact` is.
fn implies(context: &Context, fact: &Expr, goal: &Expr) -> bool {
    match (&fact.kind, &goal.kind) {
        (_, ExprKind::And) => goal.args.iter().all(|part| implies(context, fact, part)),
        (ExprKind::Or, _) => fact.args.iter().all(|part| implies(context, part, goal)),
        (ExprKind::And, _) if fact.args.iter().any(|part| implies(context, part, goal)) => true,
        (_, ExprKind::Or) => goal.args.iter().any(|part| implies(context, fact, part)),
        _ => {
            fact == goal
                || Restriction::of(context, fact)
                    .zip(Restriction::of(context, goal))
                    .is_some_and(|(fact, goal)| fact.implies(&goal))
        }
    }
}

/// A comparison of an expression with any of some constants, none of which is NULL.
struct Restriction<'a> {
    subject: &'a Expr,
    comparison: Comparison,
    values: Vec<Datum>,
}

impl<'a> Restriction<'a> {
    fn of(context: &Context, expr: &'a Expr) -> Option<Self> {
        let [left, right] = &expr.args[..] else {
            return None;
        };
        let (subject, comparison, operand) = match expr.kind {
            ExprKind::Compare(comparison) if left.is_constant() => (right, comparison.flip(), left),
            ExprKind::Compare(comparison) | ExprKind::CompareAny(comparison) => {
                (left, comparison, right)
            }
            _ => return None,
        };
        // The operators of these types ignore case or padding.
        let has_own_order = matches!(subject.ty, Type::Citext | Type::Bpchar);
        if has_own_order
            || !operand.is_constant()
            || require_immutable(context, operand, "a proof").is_err()
        {
            return None;
        }
        let value = operand.eval(&[], &context.eval()).ok()?;
        let values = if matches!(expr.kind, ExprKind::CompareAny(_)) {
            value.as_array()?.to_vec()
        } else {
            vec![value]
        };
        (!values.iter().any(Datum::is_null)).then(|| Self {
            subject: subject.uncast(),
            comparison,
            values,
        })
    }

    fn implies(&self, goal: &Self) -> bool {
        use Comparison::{Eq, Gt, GtEq, Lt, LtEq};
        let is_within = |known: &Datum, limit: &Datum| match (self.comparison, goal.comparison) {
            (Eq, wanted) | (GtEq, wanted @ (Gt | GtEq)) | (LtEq, wanted @ (Lt | LtEq)) => {
                wanted.holds(known.cmp(limit))
            }
            (Gt, Gt | GtEq) => known >= limit,
            (Lt, Lt | LtEq) => known <= limit,
            _ => false,
        };
        self.subject == goal.subject
            && self
                .values
                .iter()
                .all(|known| goal.values.iter().any(|limit| is_within(known, limit)))
    }
}
