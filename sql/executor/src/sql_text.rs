//! Produces and rewrites the SQL text that the catalog stores.

use std::collections::HashMap;
use std::fmt::Display;
use std::ops::ControlFlow;

use sql_planner::schema::Table;
use sql_planner::{Expr, ExprKind, identifier, parse_expr};
use sql_types::{Datum, DefaultEnv, Error, Result, Type, quote_ident};
use sqlparser::ast::{self, VisitMut};

use crate::Context;
use crate::settings::split_identifiers;
use crate::syntax::Name;

/// Prints a syntax tree so that it parses to the same tree.
pub(crate) fn render(mut tree: impl VisitMut + Display) -> String {
    rewrite(&mut tree, |expr| match expr {
        // sqlparser does not double a quote that looks escaped already, and prints `- -1` as a comment.
        ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::SingleQuotedString(text), .. }) => *expr = verbatim(quote_string(text)),
        ast::Expr::TypedString(ast::TypedString { value: literal, .. }) => {
            if let Some(text) = literal.clone().into_string().filter(|text| text.contains('\'')) {
                literal.value = ast::Value::EscapedStringLiteral(text);
            }
        }
        ast::Expr::UnaryOp { expr: operand, .. } if matches!(**operand, ast::Expr::UnaryOp { .. }) => {
            **operand = ast::Expr::Nested(operand.clone());
        }
        _ => {}
    });
    tree.to_string()
}

/// Prints an expression of a table definition so that it depends on neither the table's name nor the session that evaluates it.
pub(crate) fn render_definition(context: &Context, expr: &ast::Expr, bound: &Expr) -> Result<String> {
    let mut expr = expr.clone();
    fix_time_literals(context, &mut expr, bound)?;
    replace_nextval(&mut expr, |name| Ok(verbatim(nextval_call(&*context.require_relation(&name)?))))?;
    rewrite(&mut expr, |expr| {
        if let ast::Expr::CompoundIdentifier(parts) = expr
            && let Some(column) = parts.pop()
        {
            *expr = ast::Expr::Identifier(column);
        }
    });
    Ok(render(expr))
}

/// Replaces literals that depend on the clock or the time zone with their present values.
fn fix_time_literals(context: &Context, expr: &mut ast::Expr, bound: &Expr) -> Result<()> {
    let mut spellings = HashMap::new();
    for node in bound.descendants() {
        let (text, fixed) = match (time_literal(node), node.as_literal()) {
            (Some(text), _) => {
                let value = Datum::from_text(text, node.ty, context)?;
                let varies = node.ty.element().unwrap_or(node.ty) == Type::TimestampTz || text.contains(char::is_alphabetic);
                (text, if varies { value.to_text(node.ty, &DefaultEnv) } else { text.to_owned() })
            }
            (None, Some(value)) if node.ty.is_string() => value.as_str().map(|text| (text, text.to_owned())).unwrap_or_default(),
            _ => continue,
        };
        if spellings.insert(text, fixed.clone()).is_some_and(|other| other != fixed) {
            return Err(Error::unsupported(format!("using the literal '{text}' with two types in one definition")));
        }
    }
    rewrite(expr, |expr| {
        if let ast::Expr::Value(literal) | ast::Expr::TypedString(ast::TypedString { value: literal, .. }) = expr
            && let Some(fixed) = literal.clone().into_string().and_then(|text| spellings.get(text.as_str()))
        {
            literal.value = ast::Value::SingleQuotedString(fixed.clone());
        }
    });
    Ok(())
}

/// The text of a date or time literal, which the binder leaves to be converted at run time.
pub(crate) fn time_literal(expr: &Expr) -> Option<&str> {
    let is_time = matches!(expr.ty.element().unwrap_or(expr.ty), Type::Date | Type::Time | Type::Timestamp | Type::TimestampTz);
    match (&expr.kind, &expr.args[..]) {
        (ExprKind::Cast { .. }, [operand]) if is_time && operand.ty == Type::Unknown => operand.as_literal()?.as_str(),
        _ => None,
    }
}

pub(crate) fn rename_column(text: &str, old: &str, new: &str) -> Result<String> {
    let mut expr = parse_expr(text)?;
    rewrite(&mut expr, |expr| {
        if matches!(expr, ast::Expr::Identifier(name) if identifier(name) == old) {
            *expr = verbatim(quote_ident(new));
        }
    });
    Ok(render(expr))
}

/// The spelling of `nextval` in stored defaults. It does not depend on the search path, and is how dependencies on a sequence are found.
pub(crate) fn nextval_call(sequence: &Table) -> String {
    let qualifier = if sequence.schema == "public" { String::new() } else { quote_ident(&sequence.schema) + "." };
    format!("nextval({}::regclass)", quote_string(&(qualifier + &quote_ident(&sequence.name))))
}

/// Replaces each `nextval` call that has a literal argument.
pub(crate) fn replace_nextval(expr: &mut ast::Expr, replacement: impl Fn(Name) -> Result<ast::Expr>) -> Result<()> {
    let mut failure = None;
    rewrite(expr, |expr| match nextval_argument(expr).map(&replacement) {
        Some(Ok(new)) => *expr = new,
        Some(Err(error)) => failure = Some(error),
        None => {}
    });
    failure.map_or(Ok(()), Err)
}

pub(crate) fn nextval_argument(expr: &ast::Expr) -> Option<Name> {
    let ast::Expr::Function(ast::Function { name, args: ast::FunctionArguments::List(list), .. }) = expr else { return None };
    sql_planner::qualified_name(name).ok().filter(|(_, name)| name == "nextval")?;
    let [ast::FunctionArg::Unnamed(ast::FunctionArgExpr::Expr(argument))] = &list.args[..] else { return None };
    let literal = if let ast::Expr::Cast { expr, .. } = argument { expr } else { argument };
    let ast::Expr::Value(literal) = literal else { return None };
    let mut parts = split_identifiers(&literal.clone().into_string()?, '.')?;
    Some(Name { name: parts.pop()?, schema: parts.pop() })
}

fn rewrite(tree: &mut impl VisitMut, mut change: impl FnMut(&mut ast::Expr)) {
    // One instance of the visitor per tree type keeps the compile time down.
    fn visit(tree: &mut impl VisitMut, change: &mut dyn FnMut(&mut ast::Expr) -> ControlFlow<()>) {
        _ = ast::visit_expressions_mut(tree, change);
    }
    visit(tree, &mut |expr| {
        change(expr);
        ControlFlow::Continue(())
    });
}

fn quote_string(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}

/// A node that prints as exactly `text`.
fn verbatim(text: String) -> ast::Expr {
    ast::Expr::Identifier(ast::Ident::new(text))
}
