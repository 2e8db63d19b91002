//! Recognizes the expressions that take a short time on any row, whose statements can therefore
//! stay on an I/O thread.

use sql_planner::{Expr, ExprKind};
use sql_types::{Datum, NO_TYPMOD, Type, cast_is_noop};

/// The most operations in all expressions together.
const OPERATIONS_MAX: usize = 512;
/// The most calls on values of variable size. Each can add the sizes of its operands.
const SIZED_CALLS_MAX: usize = 16;
/// A larger constant or parameter makes a `numeric` multiplication slow.
const NUMERIC_BYTES_MAX: usize = 256;
/// A statement that reads more leaves the I/O thread.
pub(crate) const SHORT_READ_BYTES: usize = 64 << 10;
/// Functions that take linear time on strings.
const LINEAR_FUNCTIONS: [&str; 9] = [
    "||",
    "left",
    "right",
    "substr",
    "length",
    "char_length",
    "octet_length",
    "lower",
    "upper",
];

/// Whether values of the type are read and printed in time proportional to their text.
pub(crate) fn is_plain(ty: Type) -> bool {
    ty.size() > 0 || ty.is_string() || ty == Type::Bytea
}

/// Whether a parameter is read in time proportional to its size. An exponent can make a short
/// `numeric` large.
pub fn is_plain_parameter(ty: Type, value: &[u8], is_binary: bool) -> bool {
    let is_small = || {
        if is_binary {
            matches!(value, [0, ..16, 0, ..16, _, _, 0, ..])
        } else {
            value.iter().all(|byte| *byte <= b'9')
        }
    };
    is_plain(ty) || (ty == Type::Numeric && value.len() <= NUMERIC_BYTES_MAX && is_small())
}

pub(crate) fn are_short<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> bool {
    let operations: Vec<_> = exprs
        .into_iter()
        .flat_map(Expr::descendants)
        .take(OPERATIONS_MAX + 1)
        .collect();
    let is_sized_call = |expr: &&&Expr| {
        matches!(expr.kind, ExprKind::Call(_)) && expr.args.iter().any(|arg| arg.ty.size() <= 0)
    };
    operations.len() <= OPERATIONS_MAX
        && operations.iter().filter(is_sized_call).count() <= SIZED_CALLS_MAX
        && operations.into_iter().all(is_short)
}

/// Other values are no larger than their text, which the size of a message bounds.
pub(crate) fn is_short_value(value: &Datum) -> bool {
    !matches!(value, Datum::Numeric(_)) || value.memory_size() <= NUMERIC_BYTES_MAX
}

fn is_short(expr: &Expr) -> bool {
    let has_small_operands = || expr.args.iter().all(|arg| arg.ty.size() > 0);
    match &expr.kind {
        ExprKind::Call(function)
            if function.routine().is_some() || function.name.starts_with("pg_") =>
        {
            false
        }
        ExprKind::Call(function) if expr.ty == Type::Numeric => match function.name {
            // Two stored values can both be large.
            "*" => expr.args.iter().any(|arg| {
                arg.descendants()
                    .all(|part| part.as_column().is_none() || part.ty.size() > 0)
            }),
            other => matches!(other, "+" | "-"),
        },
        ExprKind::Call(function) if LINEAR_FUNCTIONS.contains(&function.name) => expr
            .args
            .iter()
            .all(|arg| is_plain(arg.ty) || arg.ty == Type::Numeric),
        ExprKind::Literal(value) => is_short_value(value),
        ExprKind::Cast { .. } if expr.ty == Type::Text && expr.args[0].ty == Type::Numeric => true,
        ExprKind::Call(_) => expr.ty.size() > 0 && has_small_operands(),
        // A declared length can pad a string.
        ExprKind::Cast { typmod, .. } if expr.ty == Type::Bpchar => {
            *typmod == NO_TYPMOD || *typmod < 4096
        }
        ExprKind::Cast { .. } => {
            expr.ty.size() > 0 || has_small_operands() || cast_is_noop(expr.args[0].ty, expr.ty)
        }
        ExprKind::Subquery(_)
        | ExprKind::Let(_)
        | ExprKind::Any(_)
        | ExprKind::CompareAny(_)
        | ExprKind::Row(_)
        | ExprKind::Array => false,
        _ => true,
    }
}
