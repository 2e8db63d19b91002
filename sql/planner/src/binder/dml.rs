//! Binds `INSERT`, `UPDATE` and `DELETE`.
//!
//! The target's columns are allocated before any others, so that their identifiers are their positions in its row.

use std::collections::BTreeMap;
use std::sync::Arc;

use sql_syntax::ast::{self, Node as Ast, OnConflictAction, Overriding, SubLinkType};
use sql_types::{Error, Result, sqlstate};

use super::query::{has_tail, row_width};
use super::scope::{Clause, Item, RelationKind, Scope, as_wildcard};
use super::{Binder, check_collation, reject};
use crate::schema::{Column, Identity, Table, TableKind};
use crate::{
    AccessKind, Assignment, BoundStatement, ConflictTarget, ConflictUpdate, Delete, Expr, Insert, InsertSource, JoinKind, Node, OnConflict,
    OutputColumn, Plan, Query, TableScan, Target, Update,
};

type Described = (BoundStatement, Vec<OutputColumn>);

fn target_column(table: &Table, target: &ast::ResTarget) -> Result<usize> {
    let name = &target.name;
    let missing = || Error::new(sqlstate::UNDEFINED_COLUMN, format!("column \"{name}\" of relation \"{}\" does not exist", table.name));
    let position = table.column(name).ok_or_else(|| target.location.blame(missing()))?;
    reject(&[(!target.indirection.is_empty(), "assignment to a field or element of a column")])?;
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
    pub(super) fn statement(&mut self, statement: &Ast) -> Result<Described> {
        let described = match statement {
            Ast::InsertStmt(insert) => self.insert(insert)?,
            Ast::UpdateStmt(update) => self.update(update)?,
            Ast::DeleteStmt(delete) => self.delete(delete)?,
            Ast::SelectStmt(query) => {
                let query = self.query(query)?;
                let columns = query.columns.clone();
                return Ok((BoundStatement::Query(query), columns));
            }
            other => return Err(other.unsupported()),
        };
        // The first access reads the target, which takes the SELECT privilege only if a column is used.
        if self.accesses[0].columns.is_empty() {
            self.accesses.remove(0);
        }
        Ok(described)
    }

    fn target_table(&mut self, name: &ast::RangeVar, kind: AccessKind) -> Result<(Arc<Table>, Scope)> {
        let table = self.lookup(name)?;
        let unchangeable = |kind| Err(Error::new(sqlstate::WRONG_OBJECT_TYPE, format!("cannot change {kind} \"{}\"", table.name)));
        match table.kind {
            TableKind::Table => {}
            TableKind::View(_) => return Err(Error::unsupported("changing rows through a view")),
            TableKind::System => return Err(Error::unsupported("changing a system catalog")),
            TableKind::MaterializedView(_) => return unchangeable("materialized view"),
            TableKind::Sequence(_) => return unchangeable("sequence"),
        }
        let (_, scope) = self.table_scope(&table, name.alias.as_ref().map_or(&table.name, |alias| &alias.aliasname).clone());
        self.access(&table, kind);
        Ok((table, scope))
    }

    /// Makes the target of an `UPDATE` or `DELETE` visible, and binds the relations joined to it.
    fn joined_relations(&mut self, target: Scope, joined: &[Ast]) -> Result<Plan> {
        self.level.scopes.push(target);
        self.with_visible(0, |binder| binder.join_list(joined))
    }

    fn returning(&mut self, clause: &ast::ReturningClause) -> Result<(Vec<Expr>, Vec<OutputColumn>)> {
        let items = self.in_clause(Clause::Plain("RETURNING"), |binder| binder.select_list(&clause.exprs))?;
        let described = items.into_iter().map(|item| {
            let expr = self.resolve_unknown(item.expr)?;
            let column = self.describe(item.name, &expr);
            Ok((expr, column))
        });
        described.collect()
    }

    /// Binds the values for some columns. `DEFAULT` gives `None`.
    fn values_or_defaults(&mut self, list: &[Ast], clause: &'static str) -> Result<Vec<Option<Expr>>> {
        let mut values = Vec::with_capacity(list.len());
        for value in list {
            match (value, as_wildcard(value)) {
                (Ast::SetToDefault(_), _) => values.push(None),
                (_, Some(reference)) => values.extend(self.wildcard(reference)?.into_iter().map(|item| Some(item.expr))),
                (_, None) => values.push(Some(self.expr_in(Clause::Plain(clause), value)?)),
            }
        }
        Ok(values)
    }

    fn store(&mut self, value: Expr, column: &Column, overriding: bool) -> Result<Expr> {
        if column.generated.is_some() || (column.identity == Some(Identity::Always) && !overriding) {
            let message = format!("cannot assign a non-DEFAULT value to column \"{}\"", column.name);
            return Err(Error::new(sqlstate::GENERATED_ALWAYS, message).with_detail("The column is defined as GENERATED ALWAYS."));
        }
        self.assign(value, column.ty, column.typmod, Some(&column.name))
    }

    fn insert(&mut self, insert: &ast::InsertStmt) -> Result<Described> {
        let (table, scope) = self.target_table(&insert.relation, AccessKind::Insert)?;
        // The proposed row of ON CONFLICT follows the existing row.
        self.columns.extend_from_within(..);
        self.define_ctes(insert.with_clause.as_ref(), insert)?;
        let (columns, source) = match &insert.select_stmt {
            Some(query) => self.insert_source(&table, &insert.cols, query, insert.r#override)?,
            None => (Vec::new(), InsertSource::Values(vec![Vec::new()])),
        };
        self.level.scopes.push(scope);
        let on_conflict = insert.on_conflict_clause.as_ref().map(|clause| self.on_conflict(&table, clause)).transpose()?;
        let (returning, described) = self.returning(&insert.returning_clause)?;
        Ok((BoundStatement::Insert(Insert { table, columns, source, on_conflict, returning }), described))
    }

    fn insert_source(
        &mut self,
        table: &Table,
        names: &[ast::ResTarget],
        query: &ast::SelectStmt,
        overriding: Overriding,
    ) -> Result<(Vec<usize>, InsertSource)> {
        let is_ignored = |position: usize| overriding == Overriding::UserValue && table.columns[position].identity.is_some();
        let overrides = overriding != Overriding::None;
        if !query.values_lists.is_empty() && query.with_clause.is_none() && !has_tail(query) {
            let mut rows =
                query.values_lists.iter().map(|row| self.values_or_defaults(row.items(), "VALUES")).collect::<Result<Vec<_>>>()?;
            let columns = insert_columns(table, names, row_width(&rows)?)?;
            for (value, &position) in rows.iter_mut().flat_map(|row| row.iter_mut().zip(&columns)) {
                let stored = value.take().map(|value| self.store(value, &table.columns[position], overrides)).transpose()?;
                *value = stored.filter(|_| !is_ignored(position));
            }
            return Ok((columns, InsertSource::Values(rows)));
        }
        let mut selection = self.selection(query)?;
        let mut columns = Vec::new();
        for (position, item) in insert_columns(table, names, selection.items.len())?.into_iter().zip(std::mem::take(&mut selection.items)) {
            let expr = self.store(item.expr, &table.columns[position], overrides)?;
            if !is_ignored(position) {
                columns.push(position);
                selection.items.push(Item { expr, ..item });
            }
        }
        Ok((columns, InsertSource::Query(self.project(selection)?)))
    }

    fn conflict_key(&mut self, key: &ast::IndexElem) -> Result<Expr> {
        check_collation(&key.collation)?;
        if key.ordering != ast::SortByDir::Default || key.nulls_ordering != ast::SortByNulls::Default {
            return Err(Error::new(sqlstate::INVALID_COLUMN_REFERENCE, "a sort order is not allowed in ON CONFLICT clause"));
        }
        match key.expr.given() {
            Some(expr) => self.expr_in(Clause::Plain("ON CONFLICT"), expr),
            None => self.find_column(&key.name).map(|item| self.read(item).expr),
        }
    }

    fn on_conflict(&mut self, table: &Table, clause: &ast::OnConflictClause) -> Result<OnConflict> {
        let target = match &clause.infer {
            Some(infer) if infer.conname.is_empty() => {
                let keys = infer.index_elems.iter().map(|key| self.conflict_key(key)).collect::<Result<_>>()?;
                ConflictTarget::Keys(keys, self.condition(&infer.where_clause, "WHERE")?)
            }
            Some(infer) => ConflictTarget::Constraint(infer.conname.clone()),
            None => ConflictTarget::Any,
        };
        if clause.action == OnConflictAction::Nothing {
            return Ok(OnConflict { target, update: None });
        } else if clause.infer.is_none() {
            return Err(Error::syntax("ON CONFLICT DO UPDATE requires inference specification or constraint name"));
        }
        self.access(table, AccessKind::Update);
        let first = table.key_position() + 1;
        let excluded = table.visible_columns().map(|(position, column)| Item::new(&column.name, Expr::column(first + position, column.ty)));
        self.level.scopes.push(Scope::new("excluded".into(), excluded.collect(), RelationKind::Other));
        let assignments = self.assignments(table, &clause.target_list)?;
        let update = ConflictUpdate { assignments, filter: self.condition(&clause.where_clause, "WHERE")? };
        self.level.scopes.pop();
        Ok(OnConflict { target, update: Some(update) })
    }

    fn assignments(&mut self, table: &Table, list: &[ast::ResTarget]) -> Result<Vec<Assignment>> {
        let (mut assignments, mut row): (Vec<Assignment>, _) = (Vec::new(), Vec::new());
        for target in list {
            let value = match &target.val {
                // `SET (a, b) = ...` arrives as one item for each column, all with the same source.
                Ast::MultiAssignRef(part) => {
                    if part.colno == 1 {
                        row = self.assigned_row(&part.source)?;
                    }
                    if row.len() != part.ncolumns {
                        return Err(Error::syntax("number of columns does not match number of values"));
                    }
                    row[part.colno - 1].take()
                }
                Ast::SetToDefault(_) => None,
                value => Some(self.expr_in(Clause::Plain("UPDATE"), value)?),
            };
            let column = target_column(table, target)?;
            if assignments.iter().any(|earlier| earlier.column == column) {
                return Err(Error::syntax(format!("multiple assignments to same column \"{}\"", target.name)));
            }
            assignments
                .push(Assignment { column, value: value.map(|value| self.store(value, &table.columns[column], false)).transpose()? });
        }
        Ok(assignments)
    }

    fn assigned_row(&mut self, source: &Ast) -> Result<Vec<Option<Expr>>> {
        match source {
            Ast::RowExpr(row) => self.values_or_defaults(&row.args, "UPDATE"),
            Ast::SubLink(link) if link.sub_link_type == SubLinkType::Expr => {
                Ok(self.row_subquery(&link.subselect)?.into_iter().map(Some).collect())
            }
            _ => Err(Error::unsupported("assigning several columns from a value other than ROW() or a subquery")),
        }
    }

    fn update(&mut self, update: &ast::UpdateStmt) -> Result<Described> {
        let (table, scope) = self.target_table(&update.relation, AccessKind::Update)?;
        self.define_ctes(update.with_clause.as_ref(), update)?;
        let joined = self.joined_relations(scope, &update.from_clause)?;
        let filter = self.condition(&update.where_clause, "WHERE")?;
        let (mut returning, described) = self.returning(&update.returning_clause)?;
        let mut assignments = self.assignments(&table, &update.target_list)?;
        let exprs = assignments.iter_mut().filter_map(|assignment| assignment.value.as_mut()).chain(&mut returning).collect();
        let target = affected_rows(table, joined, filter, exprs);
        Ok((BoundStatement::Update(Update { target, assignments, returning }), described))
    }

    fn delete(&mut self, delete: &ast::DeleteStmt) -> Result<Described> {
        let (table, scope) = self.target_table(&delete.relation, AccessKind::Delete)?;
        self.define_ctes(delete.with_clause.as_ref(), delete)?;
        let joined = self.joined_relations(scope, &delete.using_clause)?;
        let filter = self.condition(&delete.where_clause, "WHERE")?;
        let (mut returning, described) = self.returning(&delete.returning_clause)?;
        let target = affected_rows(table, joined, filter, returning.iter_mut().collect());
        Ok((BoundStatement::Delete(Delete { target, returning }), described))
    }
}

/// The positions of the columns that receive `width` values.
fn insert_columns(table: &Table, names: &[ast::ResTarget], width: usize) -> Result<Vec<usize>> {
    let mut columns = Vec::new();
    for name in names {
        let position = target_column(table, name)?;
        if columns.contains(&position) {
            let message = format!("column \"{}\" specified more than once", table.columns[position].name);
            return Err(name.location.blame(Error::new(sqlstate::DUPLICATE_COLUMN, message)));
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
