//! Prints bound expressions for people. The text is close to SQL, but is not meant to be parsed.

use sql_planner::{ColumnId, Expr, ExprKind, SortKey, SubqueryKind};
use sql_types::{Datum, Env, Type, quote_ident, quote_literal};

use crate::evaluation::Context;

/// Longer text is cut, which also bounds the cost of printing computed columns by their
/// definitions.
const TEXT_BYTES_MAX: usize = 2000;

type Names<'a> = &'a dyn Fn(ColumnId) -> String;

/// The text of an expression, whose columns have the given names.
pub fn expr_text(expr: &Expr, names: Names, context: &Context) -> String {
    let args: Vec<_> = expr
        .args
        .iter()
        .take(TEXT_BYTES_MAX)
        .map(|arg| expr_text(arg, names, context))
        .collect();
    let operand_names = |position: ColumnId| args.get(position).cloned().unwrap_or_default();
    let mut text = match (&expr.kind, &args[..]) {
        (ExprKind::Literal(value), _) => literal_text(value, expr.ty, context),
        (ExprKind::Column(id), _) => names(*id),
        (ExprKind::Parameter(position), _) => format!("${}", position + 1),
        (ExprKind::Call(function), _) => match (
            function
                .routine()
                .and_then(|oid| context.catalog().objects().get(oid)),
            &args[..],
        ) {
            (Some(routine), _) => format!("{}({})", quote_ident(&routine.name), args.join(", ")),
            _ if function.name.contains(char::is_alphabetic) => {
                format!("{}({})", function.name, args.join(", "))
            }
            (_, [operand]) => format!("({} {operand})", function.name),
            _ => format!("({})", args.join(&format!(" {} ", function.name))),
        },
        (ExprKind::Cast { .. }, _) => format!("({})::{}", args.concat(), expr.ty),
        (ExprKind::Compare(comparison), _) => {
            format!("({})", args.join(&format!(" {} ", comparison.symbol())))
        }
        (ExprKind::CompareAny(comparison), [left, right]) => {
            format!("({left} {} ANY ({right}))", comparison.symbol())
        }
        (ExprKind::Any(test), [left, right]) => expr_text(
            test,
            &|position| {
                if position == 0 {
                    left.clone()
                } else {
                    format!("ANY ({right})")
                }
            },
            context,
        ),
        (ExprKind::And | ExprKind::Or, []) => (expr.kind == ExprKind::And).to_string(),
        (ExprKind::And, _) => format!("({})", args.join(" AND ")),
        (ExprKind::Or, _) => format!("({})", args.join(" OR ")),
        (ExprKind::Not, _) => format!("(NOT {})", args.concat()),
        (ExprKind::IsNull | ExprKind::FieldsAreNull(true), _) => {
            format!("({} IS NULL)", args.concat())
        }
        (ExprKind::FieldsAreNull(false), _) => format!("({} IS NOT NULL)", args.concat()),
        (ExprKind::Case, _) => {
            let arms = args.chunks(2).map(|arm| {
                format!(
                    "{} {} ",
                    if arm.len() == 2 { "WHEN" } else { "ELSE" },
                    arm.join(" THEN ")
                )
            });
            format!("CASE {}END", arms.collect::<String>())
        }
        (ExprKind::Coalesce, _) => format!("COALESCE({})", args.join(", ")),
        (ExprKind::Array, _) => format!("ARRAY[{}]", args.join(", ")),
        (ExprKind::Let(body), _) => expr_text(body, &operand_names, context),
        (ExprKind::Subquery(subquery), _) => {
            let (operands, outer) = args.split_at(args.len().saturating_sub(subquery.outer.len()));
            let plan = if outer.is_empty() {
                "(InitPlan)".to_owned()
            } else {
                format!("(SubPlan of {})", outer.join(", "))
            };
            match subquery.kind {
                SubqueryKind::Exists => format!("EXISTS {plan}"),
                SubqueryKind::In | SubqueryKind::Any(_) => {
                    format!("({} IN {plan})", operands.join(", "))
                }
                _ => plan,
            }
        }
        _ => format!("ROW({})", args.join(", ")),
    };
    if text.len() > TEXT_BYTES_MAX {
        text.replace_range(text.floor_char_boundary(TEXT_BYTES_MAX).., "...");
    }
    text
}

/// The text of an item of `ORDER BY`.
pub fn sort_key_text(key: &SortKey, names: Names, context: &Context) -> String {
    let order = match (key.descending, key.nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, false) => " DESC NULLS LAST",
        (true, true) => " DESC",
    };
    expr_text(&key.expr, names, context) + order
}

fn literal_text(value: &Datum, ty: Type, env: &dyn Env) -> String {
    match value {
        Datum::Null => "NULL".to_owned(),
        Datum::Bool(flag) => flag.to_string(),
        _ if matches!(ty, Type::Int2 | Type::Int4 | Type::Int8 | Type::Numeric) => {
            value.to_text(ty, env)
        }
        _ => format!("{}::{ty}", quote_literal(&value.to_text(ty, env))),
    }
}
