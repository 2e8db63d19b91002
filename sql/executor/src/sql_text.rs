//! Produces and rewrites the SQL text that the catalog stores.

use std::fmt::Display;
use std::ops::ControlFlow;

use sql_planner::schema::Table;
use sql_planner::{identifier, parse_expr};
use sql_types::{Result, quote_ident};
use sqlparser::ast::{self, VisitMut};

use crate::Context;
use crate::settings::split_identifiers;
use crate::syntax::Name;

/// Prints a syntax tree so that it parses to the same tree.
pub(crate) fn render(mut tree: impl VisitMut + Display) -> String {
    rewrite(&mut tree, |expr| match expr {
        // sqlparser does not double a quote that looks escaped already, and prints `- -1` as a comment.
        ast::Expr::Value(ast::ValueWithSpan { value: ast::Value::SingleQuotedString(text), .. }) => *expr = verbatim(quote_string(text)),
        ast::Expr::UnaryOp { expr: operand, .. } if matches!(**operand, ast::Expr::UnaryOp { .. }) => {
            **operand = ast::Expr::Nested(operand.clone());
        }
        _ => {}
    });
    tree.to_string()
}

/// Prints an expression over one table without qualifiers, so that renaming the table does not affect it.
pub(crate) fn render_row_expression(expr: &ast::Expr) -> String {
    let mut expr = expr.clone();
    rewrite(&mut expr, |expr| {
        if let ast::Expr::CompoundIdentifier(parts) = expr
            && let Some(column) = parts.pop()
        {
            *expr = ast::Expr::Identifier(column);
        }
    });
    render(expr)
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

/// Prints a column default, resolving the sequences that it names.
pub(crate) fn render_default(context: &Context, expr: &ast::Expr) -> Result<String> {
    let mut expr = expr.clone();
    replace_nextval(&mut expr, |name| Ok(verbatim(nextval_call(&*context.require_relation(&name)?))))?;
    Ok(render(expr))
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
