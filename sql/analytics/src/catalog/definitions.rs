//! The SQL text of indexes, constraints and views. Expressions and queries appear as they were written.

use sql_executor::Context;
use sql_planner::schema::{Column, Constraint, ConstraintKind, ForeignKey, Index, IndexKey, IndexValue, ReferentialAction, Table};
use sql_types::{NO_TYPMOD, Type, quote_ident};
use sqlparser::ast;

use super::names;

/// The default that the user declared. An identity column has none.
///
/// A string constant is followed by a cast to the column's type, because schema tools recognize constants by that form.
pub(super) fn default(column: &Column) -> Option<String> {
    let text = column.default.as_deref().filter(|_| column.identity.is_none())?;
    let cast = text.rsplit_once("::").filter(|(_, ty)| Type::parse(ty) == Ok((column.ty, NO_TYPMOD)));
    let value = cast.map_or(text, |(value, _)| value);
    let content = value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).filter(|inner| !inner.replace("''", "").contains('\''));
    Some(match content {
        None => text.into(),
        Some(flag @ ("true" | "false")) if column.ty == Type::Bool => flag.into(),
        Some(digits) if column.ty == Type::Int4 && digits.parse::<u32>().is_ok() => digits.into(),
        Some(_) => format!("{value}::{}", column.ty.format(NO_TYPMOD)),
    })
}

pub(super) fn view(table: &Table) -> Option<String> {
    table.view().map(|view| format!(" {};", view.query))
}

/// Without `pretty`, PostgreSQL puts a condition in parentheses.
pub(super) fn condition(text: &str, pretty: bool) -> String {
    if pretty { text.into() } else { format!("({text})") }
}

/// Removes parentheses that enclose the whole expression.
pub(super) fn unparenthesized(text: &str) -> &str {
    let inner = text.strip_prefix('(').and_then(|rest| rest.strip_suffix(')'));
    inner.filter(|inner| sql_planner::parse_expr(inner).is_ok()).unwrap_or(text)
}

pub(super) fn index(context: &Context, table: &Table, index: &Index, pretty: bool) -> String {
    let target = names::format_class(context, table.oid).filter(|_| pretty).unwrap_or_else(|| names::qualified(&table.schema, &table.name));
    let keys: Vec<_> = index.keys.iter().map(|key| key_value(table, key) + &key_options(key)).collect();
    let unique = if index.unique { "UNIQUE " } else { "" };
    let filter = index.predicate.as_ref().map(|text| format!(" WHERE {}", condition(text, pretty))).unwrap_or_default();
    format!("CREATE {unique}INDEX {} ON {target} USING btree ({}){filter}", quote_ident(&index.name), keys.join(", "))
}

pub(super) fn key_value(table: &Table, key: &IndexKey) -> String {
    match &key.value {
        IndexValue::Column(position) => quote_ident(&table.columns[*position].name),
        IndexValue::Expression(text) if called_function(text).is_some() => text.clone(),
        IndexValue::Expression(text) => format!("({text})"),
    }
}

/// The name of the function, if the whole expression is a call.
pub(super) fn called_function(text: &str) -> Option<String> {
    let Ok(ast::Expr::Function(call)) = sql_planner::parse_expr(text) else { return None };
    sql_planner::qualified_name(&call.name).ok().map(|(_, name)| name)
}

fn key_options(key: &IndexKey) -> String {
    let order = match (key.descending, key.nulls_first) {
        (false, false) => "",
        (false, true) => " NULLS FIRST",
        (true, true) => " DESC",
        (true, false) => " DESC NULLS LAST",
    };
    key.operator_class.as_ref().map(|class| format!(" {class}")).unwrap_or_default() + order
}

pub(super) fn constraint(context: &Context, table: &Table, constraint: &Constraint, pretty: bool) -> Option<String> {
    let columns = column_list(table, &constraint.columns);
    let rule = match &constraint.kind {
        ConstraintKind::PrimaryKey(_) => format!("PRIMARY KEY ({columns})"),
        ConstraintKind::Unique(_) => format!("UNIQUE ({columns})"),
        ConstraintKind::Check(text) => format!("CHECK ({})", condition(text, pretty)),
        ConstraintKind::ForeignKey(key) => format!("FOREIGN KEY ({columns}) REFERENCES {}", reference(context, key)?),
    };
    Some(rule + if constraint.validated { "" } else { " NOT VALID" })
}

fn column_list(table: &Table, positions: &[usize]) -> String {
    positions.iter().map(|&position| quote_ident(&table.columns[position].name)).collect::<Vec<_>>().join(", ")
}

fn reference(context: &Context, key: &ForeignKey) -> Option<String> {
    let mut text =
        format!("{}({})", names::format_class(context, key.table)?, column_list(context.catalog().table(key.table)?, &key.columns));
    text.extend(key.match_full.then_some(" MATCH FULL"));
    for (event, rule) in [(" ON UPDATE ", key.on_update), (" ON DELETE ", key.on_delete)] {
        if rule != ReferentialAction::NoAction {
            text.extend([event, action(rule).1]);
        }
    }
    text.extend(key.deferrable.then_some(" DEFERRABLE"));
    text.extend(key.initially_deferred.then_some(" INITIALLY DEFERRED"));
    Some(text)
}

/// The code in `pg_constraint`, and the SQL spelling.
pub(super) fn action(action: ReferentialAction) -> (&'static str, &'static str) {
    match action {
        ReferentialAction::NoAction => ("a", "NO ACTION"),
        ReferentialAction::Restrict => ("r", "RESTRICT"),
        ReferentialAction::Cascade => ("c", "CASCADE"),
        ReferentialAction::SetNull => ("n", "SET NULL"),
        ReferentialAction::SetDefault => ("d", "SET DEFAULT"),
    }
}

/// The code in `pg_constraint`, the SQL spelling, and the details of a foreign key.
pub(super) fn constraint_kind(constraint: &Constraint) -> (&'static str, &'static str, Option<&ForeignKey>) {
    match &constraint.kind {
        ConstraintKind::PrimaryKey(_) => ("p", "PRIMARY KEY", None),
        ConstraintKind::Unique(_) => ("u", "UNIQUE", None),
        ConstraintKind::Check(_) => ("c", "CHECK", None),
        ConstraintKind::ForeignKey(key) => ("f", "FOREIGN KEY", Some(key)),
    }
}
