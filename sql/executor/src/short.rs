//! Recognizes the expressions that take a short time on any row, whose statements can therefore stay on an I/O thread.

use sql_planner::{Expr, ExprKind};
use sql_types::{NO_TYPMOD, Type, cast_is_noop};

/// The most operations in all expressions together.
const OPERATIONS_MAX: usize = 512;

/// Whether values of the type are read and printed in time proportional to their text.
pub fn is_plain(ty: Type) -> bool {
    ty.size() > 0 || ty.is_string() || ty == Type::Bytea
}

pub(crate) fn are_short<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> bool {
    let mut operations = exprs.into_iter().flat_map(Expr::descendants);
    operations.by_ref().take(OPERATIONS_MAX).all(is_short) && operations.next().is_none()
}

fn is_short(expr: &Expr) -> bool {
    let has_small_operands = || expr.args.iter().all(|arg| arg.ty.size() > 0);
    match &expr.kind {
        ExprKind::Call(function) if function.routine().is_some() || function.name.starts_with("pg_") => false,
        ExprKind::Call(function) if expr.ty == Type::Numeric => matches!(function.name, "+" | "-"),
        ExprKind::Call(_) => expr.ty.size() > 0 && has_small_operands(),
        // A declared length can pad a string.
        ExprKind::Cast { typmod, .. } if expr.ty == Type::Bpchar => *typmod == NO_TYPMOD || *typmod < 4096,
        ExprKind::Cast { .. } => expr.ty.size() > 0 || has_small_operands() || cast_is_noop(expr.args[0].ty, expr.ty),
        ExprKind::Subquery(_) | ExprKind::Let(_) | ExprKind::Any(_) | ExprKind::CompareAny(_) | ExprKind::Row(_) | ExprKind::Array => false,
        _ => true,
    }
}

/// Whether an expression calls a routine that can write, and can see the rows that the statement has changed so far.
pub(crate) fn calls_volatile_routine(expr: &Expr) -> bool {
    expr.descendants().any(|node| matches!(&node.kind, ExprKind::Call(function) if function.routine().is_some() && function.volatility == sql_types::Volatility::Volatile))
}
