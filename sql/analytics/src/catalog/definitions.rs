//! The SQL text of expressions, indexes, constraints and views.

use sql_executor::Context;
use sql_planner::binder::bind_stored;
use sql_planner::definition::{self, Style};
use sql_planner::schema::{Column, Constraint, ConstraintKind, ForeignKey, Index, IndexKey, IndexValue, ReferentialAction, Table};
use sql_planner::{Expr, ExprKind};
use sql_types::quote_ident;

use super::{names, relation};

/// Prints a stored definition. Relations are qualified unless the search path finds them.
pub(super) fn sql(context: &Context, table: &Table, stored: &str, is_pretty: bool) -> String {
    let (relations, class_name) = (&|oid| relation(context, oid).cloned(), &|oid| names::format_class(context, oid));
    definition::to_sql(stored, table, &Style { relations, class_name, is_pretty })
}

/// The default that the user declared. An identity column has none.
pub(super) fn default(column: &Column) -> Option<&str> {
    column.default.as_deref().filter(|_| column.identity.is_none())
}

pub(super) fn view(context: &Context, table: &Table, pretty: bool) -> Option<String> {
    table.view().map(|view| sql(context, table, &view.query, pretty) + ";")
}

pub(super) fn index(context: &Context, table: &Table, index: &Index, pretty: bool) -> String {
    let target = names::format_class(context, table.oid).filter(|_| pretty).unwrap_or_else(|| names::qualified(&table.schema, &table.name));
    let keys: Vec<_> = index.keys.iter().map(|key| key_value(context, table, key, pretty) + &key_options(key)).collect();
    let unique = if index.unique { "UNIQUE " } else { "" };
    let filter = index.predicate.as_ref().map(|text| format!(" WHERE {}", sql(context, table, text, pretty))).unwrap_or_default();
    format!("CREATE {unique}INDEX {} ON {target} USING btree ({}){filter}", quote_ident(&index.name), keys.join(", "))
}

pub(super) fn key_value(context: &Context, table: &Table, key: &IndexKey, pretty: bool) -> String {
    let IndexValue::Expression(stored) = &key.value else { return column_list(table, key.column().as_slice()) };
    let text = sql(context, table, stored, pretty);
    if bind_stored(stored, table, None).is_ok_and(|expr| called_function(&expr).is_some()) { text } else { format!("({text})") }
}

/// The name of the function, if the whole expression is written as a call.
pub(super) fn called_function(expr: &Expr) -> Option<&'static str> {
    match &expr.kind {
        ExprKind::Call(function) => {
            Some(function.name).filter(|name| name.starts_with(char::is_alphabetic) && !name.starts_with("array_s"))
        }
        ExprKind::Coalesce if expr.ty != sql_types::Type::Bool => Some("coalesce"),
        _ => None,
    }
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
        ConstraintKind::Check(text) => format!("CHECK ({})", sql(context, table, text, pretty)),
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
