//! Binds `INSERT`, `UPDATE` and `DELETE`.
//!
//! The target's columns are allocated before any others, so that their identifiers are their positions in its row.

use std::collections::BTreeMap;
use std::sync::Arc;

use sql_types::{Error, Result, sqlstate};
use sqlparser::ast;

use super::from::NamedFactor;
use super::query::value_rows;
use super::scalar::{is_keyword, is_row_constructor, unparenthesized};
use super::scope::{Clause, Item, Scope};
use super::select::Tail;
use super::{Binder, reject};
use crate::schema::{Column, Identity, Table, TableKind};
use crate::{
    AccessKind, Assignment, BoundStatement, ConflictTarget, ConflictUpdate, Delete, Expr, Insert, InsertSource, JoinKind, Node, OnConflict,
    OutputColumn, Plan, Query, TableScan, Target, Update, identifier, qualified_name,
};

type Described = (BoundStatement, Vec<OutputColumn>);

fn column_position(table: &Table, name: &ast::Ident) -> Result<usize> {
    let name = identifier(name);
    let missing = || Error::new(sqlstate::UNDEFINED_COLUMN, format!("column \"{name}\" of relation \"{}\" does not exist", table.name));
    table.column(&name).ok_or_else(missing)
}

fn target_column(table: &Table, name: &ast::ObjectName) -> Result<usize> {
    let first = name.0[0].as_ident().ok_or_else(|| Error::syntax(format!("syntax error at or near \"{name}\"")))?;
    let position = column_position(table, first)?;
    reject(&[(name.0.len() > 1, "assignment to a field of a column")])?;
    Ok(position)
}

/// Describes the affected rows, and rewrites `exprs` to read the joined columns after the table's row.
fn affected_rows(table: Arc<Table>, joined: Plan, mut filter: Option<Expr>, exprs: Vec<&mut Expr>) -> Target {
    if joined.is_unit() && !filter.iter().any(Expr::tests_membership) {
        return Target { table, filter, join: None };
    }
    let scan = TableScan { table: table.clone(), first: 0 };
    let mut columns = BTreeMap::from_iter(scan.columns());
    columns.extend(exprs.iter().map(|expr| &**expr).chain(&filter).flat_map(Expr::typed_columns));
    let scan = Plan::leaf(Node::Scan(scan));
    let plan = if joined.is_unit() { scan } else { scan.join(JoinKind::Inner, joined, Vec::new()) }.filter(filter.clone());
    let layout: Vec<_> = columns.keys().copied().collect();
    exprs.into_iter().for_each(|expr| expr.reposition(&layout));
    filter.iter_mut().for_each(|expr| expr.reposition(&layout));
    let columns = columns.into_iter().map(|(id, ty)| OutputColumn::new(id, "", ty)).collect();
    Target { table, filter, join: Some(Query { plan, columns }) }
}

impl Binder<'_> {
    /// `with` is the query node that holds the `WITH` clause of a data-modifying statement.
    pub(super) fn statement(&mut self, statement: &ast::Statement, with: Option<&ast::Query>) -> Result<Described> {
        let described = match statement {
            ast::Statement::Insert(insert) => self.insert(insert, with)?,
            ast::Statement::Update(update) => self.update(update, with)?,
            ast::Statement::Delete(delete) => self.delete(delete, with)?,
            ast::Statement::Query(query) => {
                return match &*query.body {
                    ast::SetExpr::Insert(inner) | ast::SetExpr::Update(inner) | ast::SetExpr::Delete(inner) => {
                        self.statement(inner, Some(query))
                    }
                    _ => self
                        .query(query)
                        .map(|query| (query.columns.clone(), query))
                        .map(|(columns, query)| (BoundStatement::Query(query), columns)),
                };
            }
            other => return Err(Error::unsupported(other.to_string().split(' ').next().unwrap_or_default())),
        };
        // The first access reads the target, which takes the SELECT privilege only if a column is used.
        if self.accesses[0].columns.is_empty() {
            self.accesses.remove(0);
        }
        Ok(described)
    }

    fn target_table(&mut self, name: &ast::ObjectName, alias: Option<&ast::Ident>, kind: AccessKind) -> Result<(Arc<Table>, Scope)> {
        let table = self.lookup(name)?;
        let unchangeable = |kind| Err(Error::new(sqlstate::WRONG_OBJECT_TYPE, format!("cannot change {kind} \"{}\"", table.name)));
        match table.kind {
            TableKind::Table => {}
            TableKind::View(_) => return Err(Error::unsupported("changing rows through a view")),
            TableKind::System => return Err(Error::unsupported("changing a system catalog")),
            TableKind::MaterializedView(_) => return unchangeable("materialized view"),
            TableKind::Sequence(_) => return unchangeable("sequence"),
        }
        let (_, scope) = self.table_scope(&table, alias.map_or_else(|| table.name.clone(), identifier));
        self.access(&table, kind);
        Ok((table, scope))
    }

    /// Binds the target of an `UPDATE` or `DELETE` and the relations joined to it.
    fn target_and_joins(
        &mut self,
        target: &ast::TableWithJoins,
        joined: &[ast::TableWithJoins],
        kind: AccessKind,
        with: Option<&ast::Query>,
    ) -> Result<(Arc<Table>, Plan)> {
        let NamedFactor { name, alias, args, ordinality: _ } = NamedFactor::new(&target.relation)?;
        if args.is_some() || !target.joins.is_empty() || alias.is_some_and(|alias| !alias.columns.is_empty()) {
            return Err(Error::syntax("syntax error: the target must be one table"));
        }
        let (table, scope) = self.target_table(name, alias.map(|alias| &alias.name), kind)?;
        with.map_or(Ok(()), |query| self.define_ctes(query))?;
        self.level.scopes.push(scope);
        Ok((table, self.with_visible(0, |binder| binder.join_list(joined))?))
    }

    fn returning(&mut self, list: Option<&[ast::SelectItem]>) -> Result<(Vec<Expr>, Vec<OutputColumn>)> {
        let items = self.in_clause(Clause::Plain("RETURNING"), |binder| binder.select_list(list.unwrap_or_default()))?;
        let described = items.into_iter().map(|item| {
            let expr = self.resolve_unknown(item.expr)?;
            let column = self.describe(item.name, &expr);
            Ok((expr, column))
        });
        described.collect()
    }

    /// Binds a value for a column. `DEFAULT` gives `None`.
    fn value_or_default(&mut self, value: &ast::Expr, clause: &'static str) -> Result<Option<Expr>> {
        (!is_keyword(unparenthesized(value), "default")).then(|| self.expr_in(Clause::Plain(clause), value)).transpose()
    }

    fn store(&mut self, value: Expr, column: &Column, overriding: bool) -> Result<Expr> {
        if column.generated.is_some() || (column.identity == Some(Identity::Always) && !overriding) {
            let message = format!("cannot assign a non-DEFAULT value to column \"{}\"", column.name);
            return Err(Error::new(sqlstate::GENERATED_ALWAYS, message).with_detail("The column is defined as GENERATED ALWAYS."));
        }
        self.assign(value, column.ty, column.typmod, Some(&column.name))
    }

    fn insert(&mut self, insert: &ast::Insert, with: Option<&ast::Query>) -> Result<Described> {
        #[rustfmt::skip]
        let ast::Insert {
            insert_token: _, optimizer_hints: _, or, ignore, into: _, table, table_alias, columns: names, overwrite: overriding, source,
            assignments, partitioned, after_columns, has_table_keyword, on, returning, output, replace_into, priority, insert_alias,
            settings, format_clause, multi_table_insert_type, multi_table_into_clauses: _, multi_table_when_clauses: _,
            multi_table_else_clause: _,
        } = insert;
        reject(&[
            (or.is_some() || *ignore || *replace_into || priority.is_some() || *has_table_keyword, "this INSERT modifier"),
            (!assignments.is_empty(), "INSERT ... SET"),
            (partitioned.is_some() || !after_columns.is_empty(), "INSERT ... PARTITION"),
            (output.is_some() || settings.is_some() || format_clause.is_some(), "OUTPUT, SETTINGS or FORMAT"),
            (insert_alias.is_some(), "a row alias in INSERT"),
            (multi_table_insert_type.is_some(), "INSERT into several tables"),
        ])?;
        let ast::TableObject::TableName(name) = table else { return Err(Error::unsupported("INSERT into a function or query")) };
        let (table, scope) = self.target_table(name, table_alias.as_ref().map(|alias| &alias.alias), AccessKind::Insert)?;
        // The proposed row of ON CONFLICT follows the existing row.
        self.columns.extend_from_within(..);
        with.map_or(Ok(()), |query| self.define_ctes(query))?;
        let (columns, source) = match source {
            Some(query) => self.insert_source(&table, names, query, *overriding)?,
            None => (Vec::new(), InsertSource::Values(vec![Vec::new()])),
        };
        self.level.scopes.push(scope);
        let on_conflict = on.as_ref().map(|on| self.on_conflict(&table, on)).transpose()?;
        let (returning, described) = self.returning(returning.as_deref())?;
        Ok((BoundStatement::Insert(Insert { table, columns, source, on_conflict, returning }), described))
    }

    fn insert_source(
        &mut self,
        table: &Table,
        names: &[ast::ObjectName],
        query: &ast::Query,
        overriding: bool,
    ) -> Result<(Vec<usize>, InsertSource)> {
        if let ast::SetExpr::Values(values) = &*query.body
            && query.with.is_none()
            && Tail::new(query)?.is_empty()
        {
            let rows = value_rows(values)?;
            let columns = insert_columns(table, names, rows[0].len())?;
            let mut bind = |(value, position): (&ast::Expr, &usize)| {
                self.value_or_default(value, "VALUES")?.map(|value| self.store(value, &table.columns[*position], overriding)).transpose()
            };
            let rows = rows.iter().map(|row| row.iter().zip(&columns).map(&mut bind).collect()).collect::<Result<_>>()?;
            return Ok((columns, InsertSource::Values(rows)));
        }
        let mut selection = self.selection(query)?;
        let columns = insert_columns(table, names, selection.items.len())?;
        for (item, position) in selection.items.iter_mut().zip(&columns) {
            item.expr = self.store(item.expr.clone(), &table.columns[*position], overriding)?;
        }
        Ok((columns, InsertSource::Query(self.project(selection)?)))
    }

    fn on_conflict(&mut self, table: &Table, on: &ast::OnInsert) -> Result<OnConflict> {
        let ast::OnInsert::OnConflict(ast::OnConflict { conflict_target, action }) = on else {
            return Err(Error::unsupported("ON DUPLICATE KEY UPDATE"));
        };
        let target = match conflict_target {
            Some(ast::ConflictTarget::Columns(names)) => {
                ConflictTarget::Keys(names.iter().map(|name| self.column(std::slice::from_ref(name))).collect::<Result<_>>()?, None)
            }
            Some(ast::ConflictTarget::OnConstraint(name)) => match crate::parse::conflict_target::unpack(name)? {
                Some((keys, predicate)) => {
                    let keys = keys.iter().map(|key| self.expr_in(Clause::Plain("ON CONFLICT"), key)).collect::<Result<_>>()?;
                    ConflictTarget::Keys(keys, self.condition(predicate.as_ref(), "WHERE")?)
                }
                None => ConflictTarget::Constraint(qualified_name(name)?.1),
            },
            None => ConflictTarget::Any,
        };
        let ast::OnConflictAction::DoUpdate(ast::DoUpdate { assignments, selection }) = action else {
            return Ok(OnConflict { target, update: None });
        };
        if conflict_target.is_none() {
            return Err(Error::syntax("ON CONFLICT DO UPDATE requires inference specification or constraint name"));
        }
        self.access(table, AccessKind::Update);
        let first = table.key_position() + 1;
        let excluded = table.visible_columns().map(|(position, column)| Item::new(&column.name, Expr::column(first + position, column.ty)));
        self.level.scopes.push(Scope::new("excluded".into(), excluded.collect(), super::scope::RelationKind::Other));
        let update =
            ConflictUpdate { assignments: self.assignments(table, assignments)?, filter: self.condition(selection.as_ref(), "WHERE")? };
        self.level.scopes.pop();
        Ok(OnConflict { target, update: Some(update) })
    }

    fn assignments(&mut self, table: &Table, list: &[ast::Assignment]) -> Result<Vec<Assignment>> {
        let mut assignments: Vec<Assignment> = Vec::new();
        for ast::Assignment { target, value } in list {
            let (names, values) = match target {
                ast::AssignmentTarget::ColumnName(name) => (std::slice::from_ref(name), vec![self.value_or_default(value, "UPDATE")?]),
                ast::AssignmentTarget::Tuple(names) => (&names[..], self.assigned_row(value)?),
            };
            if names.len() != values.len() {
                return Err(Error::syntax("number of columns does not match number of values"));
            }
            for (name, value) in names.iter().zip(values) {
                let column = target_column(table, name)?;
                if assignments.iter().any(|earlier| earlier.column == column) {
                    return Err(Error::syntax(format!("multiple assignments to same column \"{}\"", table.columns[column].name)));
                }
                assignments
                    .push(Assignment { column, value: value.map(|value| self.store(value, &table.columns[column], false)).transpose()? });
            }
        }
        Ok(assignments)
    }

    fn assigned_row(&mut self, value: &ast::Expr) -> Result<Vec<Option<Expr>>> {
        let values = match unparenthesized(value) {
            ast::Expr::Tuple(values) => return values.iter().map(|value| self.value_or_default(value, "UPDATE")).collect(),
            ast::Expr::Subquery(query) => self.row_subquery(query)?,
            _ => {
                let row = self.expr_in(Clause::Plain("UPDATE"), value)?;
                reject(&[(!is_row_constructor(&row), "assigning several columns from a value other than ROW() or a subquery")])?;
                row.args
            }
        };
        Ok(values.into_iter().map(Some).collect())
    }

    fn update(&mut self, update: &ast::Update, with: Option<&ast::Query>) -> Result<Described> {
        let ast::Update {
            update_token: _,
            optimizer_hints: _,
            table,
            assignments,
            from,
            selection,
            returning,
            output,
            or,
            order_by,
            limit,
        } = update;
        reject(&[
            (output.is_some(), "OUTPUT"),
            (or.is_some(), "UPDATE OR"),
            (!order_by.is_empty() || limit.is_some(), "ORDER BY or LIMIT in UPDATE"),
        ])?;
        let from = match from {
            Some(ast::UpdateTableFromKind::AfterSet(from)) => &from[..],
            Some(ast::UpdateTableFromKind::BeforeSet(_)) => return Err(Error::unsupported("FROM before SET")),
            None => &[],
        };
        let (table, joined) = self.target_and_joins(table, from, AccessKind::Update, with)?;
        let filter = self.condition(selection.as_ref(), "WHERE")?;
        let (mut returning, described) = self.returning(returning.as_deref())?;
        let mut assignments = self.assignments(&table, assignments)?;
        let exprs = assignments.iter_mut().filter_map(|assignment| assignment.value.as_mut()).chain(&mut returning).collect();
        let target = affected_rows(table, joined, filter, exprs);
        Ok((BoundStatement::Update(Update { target, assignments, returning }), described))
    }

    fn delete(&mut self, delete: &ast::Delete, with: Option<&ast::Query>) -> Result<Described> {
        let ast::Delete { delete_token: _, optimizer_hints: _, tables, from, using, selection, returning, output, order_by, limit } =
            delete;
        let (ast::FromTable::WithFromKeyword(from) | ast::FromTable::WithoutKeyword(from)) = from;
        reject(&[
            (output.is_some(), "OUTPUT"),
            (!tables.is_empty() || from.len() != 1, "DELETE from several tables"),
            (!order_by.is_empty() || limit.is_some(), "ORDER BY or LIMIT in DELETE"),
        ])?;
        let (table, joined) = self.target_and_joins(&from[0], using.as_deref().unwrap_or_default(), AccessKind::Delete, with)?;
        let filter = self.condition(selection.as_ref(), "WHERE")?;
        let (mut returning, described) = self.returning(returning.as_deref())?;
        let target = affected_rows(table, joined, filter, returning.iter_mut().collect());
        Ok((BoundStatement::Delete(Delete { target, returning }), described))
    }
}

/// The positions of the columns that receive `width` values.
fn insert_columns(table: &Table, names: &[ast::ObjectName], width: usize) -> Result<Vec<usize>> {
    let mut columns = Vec::new();
    for name in names {
        let position = target_column(table, name)?;
        if columns.contains(&position) {
            let message = format!("column \"{}\" specified more than once", table.columns[position].name);
            return Err(Error::new(sqlstate::DUPLICATE_COLUMN, message));
        }
        columns.push(position);
    }
    if names.is_empty() {
        columns.extend(table.visible_columns().map(|(position, _)| position).take(width));
    }
    match width.cmp(&columns.len()) {
        std::cmp::Ordering::Greater => Err(Error::syntax("INSERT has more expressions than target columns")),
        std::cmp::Ordering::Less => Err(Error::syntax("INSERT has more target columns than expressions")),
        std::cmp::Ordering::Equal => Ok(columns),
    }
}
