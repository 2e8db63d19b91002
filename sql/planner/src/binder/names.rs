//! The names of result columns, functions and operators.

use sql_syntax::ast::{self, AExprKind, MinMaxOp, Node as Ast, SubLinkType};

use crate::{Expr, ExprKind};

/// The name of a result column that has no alias.
pub fn column_name(expr: &Ast, bound: &Expr) -> Option<String> {
    inherited_name(expr, bound).or_else(|| match expr {
        Ast::TypeCast(cast) => Some(cast.type_name.names.name().to_owned()),
        Ast::CaseExpr(_) => Some("case".to_owned()),
        Ast::CollateClause(collate) => column_name(&collate.arg, bound),
        Ast::AIndirection(access) => column_name(&access.arg, bound),
        _ => None,
    })
}

/// A name that comes from a column or function, and so survives casts.
fn inherited_name(expr: &Ast, bound: &Expr) -> Option<String> {
    let last_name = |parts: &[Ast]| {
        parts.iter().rev().find_map(|part| {
            if let Ast::String(name) = part {
                Some(name.clone())
            } else {
                None
            }
        })
    };
    let name = match expr {
        Ast::ColumnRef(reference) => return last_name(&reference.fields),
        Ast::AIndirection(access) => {
            return last_name(&access.indirection).or_else(|| inherited_name(&access.arg, bound));
        }
        Ast::TypeCast(cast) => return inherited_name(&cast.arg, bound),
        Ast::CollateClause(collate) => return inherited_name(&collate.arg, bound),
        Ast::CaseExpr(case) => return inherited_name(&case.defresult, bound),
        Ast::SqlValueFunction(function) => return Some(value_function(function)),
        Ast::FuncCall(call) => call.funcname.name(),
        Ast::AExpr(operation) if operation.kind == AExprKind::NullIf => "nullif",
        Ast::SubLink(link) => match link.sub_link_type {
            SubLinkType::Exists => "exists",
            SubLinkType::Array => "array",
            SubLinkType::Any | SubLinkType::All => return None,
            SubLinkType::Expr => bound.descendants().find_map(|expr| match &expr.kind {
                ExprKind::Subquery(subquery) => subquery
                    .query
                    .columns
                    .first()
                    .map(|column| column.name.as_str()),
                _ => None,
            })?,
        },
        Ast::AArrayExpr(_) => "array",
        Ast::RowExpr(_) => "row",
        Ast::GroupingFunc(_) => "grouping",
        Ast::CoalesceExpr(_) => "coalesce",
        Ast::MinMaxExpr(extreme) if extreme.op == MinMaxOp::Greatest => "greatest",
        Ast::MinMaxExpr(_) => "least",
        _ => return None,
    };
    Some(name.to_owned())
}

/// The name of a function that is called without parentheses, such as `current_date`.
pub(crate) fn value_function(function: &ast::SqlValueFunction) -> String {
    function
        .op
        .trim_start_matches("SVFOP_")
        .trim_end_matches("_N")
        .to_ascii_lowercase()
}
