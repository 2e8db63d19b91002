//! Decides from definitions alone that a column change leaves the stored rows valid, so that they need not be read.

use sql_planner::binder::bind_stored;
use sql_planner::schema::{ConstraintKind, IndexValue, Table};
use sql_planner::{Expr, ExprKind, definition};
use sql_types::{Env, NO_TYPMOD, Result, TimeZone, Type, cast_is_noop};

use crate::Context;
use crate::rules::CONDITION;

/// A type and its modifier.
type Declared = (Type, i32);

/// The most digits that the fraction of a second has.
const FRACTION_DIGITS: i32 = 6;

/// Whether giving a column of `table` the type `ty` by this conversion changes no stored value, index entry or result of a check.
pub(super) fn keeps_rows(context: &Context, table: &Table, position: usize, conversion: &Expr, ty: Type) -> bool {
    let old = &table.columns[position];
    let is_utc = ["UTC", "Etc/UTC", "GMT", "0"].into_iter().any(|name| TimeZone::parse(name).is_ok_and(|zone| zone == context.time_zone()));
    // An expression may have another value for the new type, as a cast to text does. Keys of `citext` are in lower case.
    (ty == old.ty || !is_in_expression(table, position))
        && (old.ty == Type::Citext) == (ty == Type::Citext)
        && !ty.has_domain()
        && relabels(conversion, position, old.ty.base_with(old.typmod), is_utc).is_some()
}

fn is_in_expression(table: &Table, position: usize) -> bool {
    let keys = table.indexes.iter().flat_map(|index| &index.keys);
    let keys = keys.filter_map(|key| if let IndexValue::Expression(text) = &key.value { Some(text) } else { None });
    let mut in_indexes = keys.chain(table.indexes.iter().flat_map(|index| &index.predicate));
    in_indexes.any(|text| !definition::is_bound(text) || definition::own_columns(text).contains(&position))
        || table.constraints.iter().any(|each| matches!(each.kind, ConstraintKind::Check(_)) && each.columns.contains(&position))
}

/// The type of an expression that is the column under casts that keep its values.
fn relabels(expr: &Expr, position: usize, column: Declared, is_utc: bool) -> Option<Declared> {
    match (&expr.kind, &expr.args[..]) {
        (ExprKind::Column(own), _) if *own == position => Some(column),
        (ExprKind::Cast { typmod, .. }, [inner]) => {
            let (from, to) = (relabels(inner, position, column, is_utc)?, (expr.ty, *typmod));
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
        (old, Type::Time | Type::Timestamp | Type::TimestampTz, Some((digits, _))) => old.map_or(FRACTION_DIGITS, |old| old.0) <= digits,
        (Some(old), Type::Varchar | Type::VarBit | Type::Numeric, Some(new)) => old.0 <= new.0 && old.1 == new.1,
        _ => false,
    }
}

/// Whether the column is `NOT NULL`, or a validated check constraint proves it.
pub(super) fn has_no_nulls(context: &Context, table: &Table, position: usize) -> Result<bool> {
    let is_null_test = |expr: &Expr| expr.kind == ExprKind::IsNull && expr.args[0].as_column() == Some(position);
    for constraint in table.constraints.iter().filter(|constraint| constraint.validated && constraint.columns.contains(&position)) {
        let ConstraintKind::Check(text) = &constraint.kind else { continue };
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
