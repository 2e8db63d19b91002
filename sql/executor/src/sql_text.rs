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
        // sqlparser does not double a quote that looks escaped already, and prints adjacent operators as one: `- -1`, `@ -1`.
        ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::SingleQuotedString(text), .. }) => *expr = verbatim(quote_string(text)),
        ast::Expr::TypedString(ast::TypedString { value: literal, .. }) => {
            if let Some(text) = literal.clone().into_string().filter(|text| text.contains('\'')) {
                literal.value = ast::Value::EscapedStringLiteral(text);
            }
        }
        ast::Expr::UnaryOp { expr: operand, .. } if operand.to_string().starts_with(['+', '-', '~', '@', '|']) => {
            **operand = ast::Expr::Nested(operand.clone());
        }
        _ => {}
    });
    tree.to_string()
}

/// Prints an expression of a table definition so that it depends on neither the table's name nor the session that evaluates it.
pub(crate) fn render_definition(context: &Context, expr: &ast::Expr, bound: &Expr) -> Result<String> {
    let mut expr = expr.clone();
    fix_literals(context, &mut expr, bound.descendants().filter(|node| time_literal(node).is_some()))?;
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

/// Replaces the literals under `casts` that depend on the clock, the time zone or the search path with their present values.
pub(crate) fn fix_literals<'a>(context: &Context, tree: &mut impl VisitMut, casts: impl Iterator<Item = &'a Expr>) -> Result<()> {
    let mut spellings = HashMap::new();
    for cast in casts {
        let Some(text) = cast.args[0].as_literal().and_then(Datum::as_str) else { continue };
        let varies = match cast.ty.element().unwrap_or(cast.ty) {
            Type::TimestampTz | Type::RegClass => true,
            Type::Date | Type::Time | Type::Timestamp => text.contains(char::is_alphabetic),
            _ => false,
        };
        let value = Datum::from_text(text, cast.ty, context)?;
        // Without a session, a time prints in UTC and a relation as its OID.
        let fixed = if varies { value.to_text(cast.ty, &DefaultEnv) } else { text.to_owned() };
        if spellings.insert(cast.args[0].location, fixed.clone()).is_some_and(|other| other != fixed) {
            return Err(Error::unsupported(format!("comparing the literal '{text}' with two types in a definition")));
        }
    }
    rewrite(tree, |expr| {
        if let ast::Expr::Value(literal) | ast::Expr::TypedString(ast::TypedString { value: literal, .. }) = expr
            && let Some(fixed) = spellings.get(&literal.span.start)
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
