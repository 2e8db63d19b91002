//! Decides whether an expression may be stored in an index or a generated column.

use sql_planner::binder::bind_scalar;
use sql_planner::metadata::{Column, Table};
use sql_planner::objects::{Language, Routine};
use sql_planner::{Expr, ExprKind};
use sql_syntax::ast::{self, Node, Walk};
use sql_types::{Datum, Result, Type, Volatility, cast_volatility};

use crate::evaluation::Context;

/// How many nested functions are looked into.
const DEPTH_MAX: usize = 8;

pub(super) fn require_immutable(context: &Context, expr: &Expr, place: &str) -> Result<()> {
    ensure!(
        is_immutable(context, expr.clone(), 0),
        INVALID_OBJECT_DEFINITION,
        "functions in {place} must be immutable"
    );
    Ok(())
}

fn is_immutable(context: &Context, mut expr: Expr, depth: usize) -> bool {
    erase_harmless(context, &mut expr, depth);
    expr.volatility() == Volatility::Immutable
}

fn erase_harmless(context: &Context, expr: &mut Expr, depth: usize) {
    let is_time = matches!(
        expr.ty.element().unwrap_or(expr.ty),
        Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz
    );
    match &expr.kind {
        // The stored text has fixed values for these.
        ExprKind::Cast { .. } if is_time && expr.args[0].ty == Type::Unknown => {
            *expr = Expr::literal(Datum::Null, expr.ty);
        }
        // PostgreSQL inlines this into a cast to text, so the operand's type decides.
        ExprKind::Call(function) if function.name == "||" && expr.ty == Type::Text => {
            let is_fixed = |arg: &Expr| {
                arg.ty != Type::Interval
                    && cast_volatility(arg.ty, Type::Text) == Volatility::Immutable
            };
            if expr.args.iter().all(is_fixed) {
                expr.kind = ExprKind::Row(Vec::new());
            }
        }
        // PostgreSQL inlines a simple SQL function first, so its body counts and not its label.
        ExprKind::Call(function) if function.volatility != Volatility::Immutable => {
            let found = function.routine().filter(|_| depth < DEPTH_MAX);
            let found = found.and_then(|oid| context.catalog().require_routine(oid).ok());
            let body =
                found.and_then(|(object, routine)| bind_body(context, &object.name, routine));
            // It does not inline a body that is more volatile than its label.
            let is_volatile = function.volatility == Volatility::Volatile;
            let body = body.filter(|body| is_volatile || !body.is_volatile());
            if body.is_some_and(|body| is_immutable(context, body, depth + 1)) {
                expr.kind = ExprKind::Row(Vec::new());
            }
        }
        _ => {}
    }
    for operand in &mut expr.args {
        erase_harmless(context, operand, depth);
    }
}

/// The body of a function that only selects one expression, over a row of its arguments.
fn bind_body(context: &Context, name: &str, routine: &Routine) -> Option<Expr> {
    let is_simple = routine.language == Language::Sql
        && !routine.returns_set
        && !routine.is_security_definer
        && routine.settings.is_empty();
    if !is_simple {
        return None;
    }
    // A parameter such as `$1` becomes the column `"$1"`.
    let mut parameters = Vec::new();
    only_expression(&routine.body)?.walk(&mut |node| {
        if let Node::ParamRef(parameter) = node {
            parameters.push(usize::try_from(parameter.location.0).unwrap_or(0));
        }
    });
    parameters.sort_unstable();
    let mut text = routine.body.clone();
    for start in parameters.into_iter().rev() {
        let digits = text
            .get(start + 1..)?
            .bytes()
            .take_while(u8::is_ascii_digit);
        text.insert(start + 1 + digits.count(), '"');
        text.insert(start, '"');
    }
    let mut arguments = Table {
        name: name.to_owned(),
        ..Table::default()
    };
    for (number, input) in (1..).zip(routine.inputs()) {
        for name in [format!("${number}"), input.name.clone()] {
            arguments.columns.push(Column::new(name, input.ty));
        }
    }
    bind_scalar(&only_expression(&text)?, Some(&arguments), None, context).ok()
}

fn only_expression(sql: &str) -> Option<Node> {
    let [(_, Node::SelectStmt(mut query))] =
        <[_; 1]>::try_from(sql_syntax::parse(sql).ok()?).ok()?
    else {
        return None;
    };
    let [target] = <[_; 1]>::try_from(std::mem::take(&mut query.target_list)).ok()?;
    (*query == ast::SelectStmt::default()).then_some(target.val)
}
