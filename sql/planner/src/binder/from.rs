//! Binds the `FROM` clause. Each item returns its plan and pushes its names onto the current level's scopes.

use std::mem::take;
use std::sync::Arc;

use sql_types::{Error, Result, Type, sqlstate};
use sqlparser::ast::{self, JoinOperator, TableFactor};

use super::call::function_name;
use super::scope::{Clause, Item, Relation, RelationKind, Scope, find_item};
use super::{Binder, MAX_JOINED_RELATIONS, reject};
use crate::schema::{Table, TableKind, View};
use crate::{AccessKind, Expr, ExprKind, JoinKind, Node, Plan, TableScan, identifier, parse_query, qualified_name, too_complex};

/// Applies the column names of an alias.
pub(super) fn rename(items: &mut [Item], alias: &ast::TableAlias) -> Result<()> {
    let ast::TableAlias { explicit: _, name, columns, at } = alias;
    reject(&[(at.is_some(), "AT in an alias"), (columns.iter().any(|column| column.data_type.is_some()), "a column definition list")])?;
    if columns.len() > items.len() {
        let message =
            format!("table \"{}\" has {} columns available but {} columns specified", identifier(name), items.len(), columns.len());
        return Err(Error::new(sqlstate::INVALID_COLUMN_REFERENCE, message));
    }
    items.iter_mut().zip(columns).for_each(|(item, column)| item.name = identifier(&column.name));
    Ok(())
}

/// Whether a name is a reserved word that calls a function without parentheses.
fn is_value_function(name: &ast::ObjectName) -> bool {
    const NAMES: &str = "current_catalog current_date current_role current_schema current_time current_timestamp current_user \
                         localtime localtimestamp session_user user";
    let [ast::ObjectNamePart::Identifier(name)] = &name.0[..] else { return false };
    name.quote_style.is_none() && NAMES.split(' ').any(|reserved| name.value.eq_ignore_ascii_case(reserved))
}

/// A `FROM` item that starts with a name.
pub(super) struct NamedFactor<'a> {
    pub(super) name: &'a ast::ObjectName,
    pub(super) alias: Option<&'a ast::TableAlias>,
    /// Present for a function call.
    pub(super) args: Option<&'a [ast::FunctionArg]>,
    pub(super) ordinality: bool,
}

impl<'a> NamedFactor<'a> {
    pub(super) fn new(factor: &'a TableFactor) -> Result<Self> {
        match factor {
            TableFactor::Table { name, alias, args, with_hints, version, with_ordinality, partitions, json_path, sample, index_hints } => {
                let arguments = args.as_ref().map(|args| &args.args[..]).or(is_value_function(name).then_some(&[]));
                reject(&[
                    (sample.is_some(), "TABLESAMPLE"),
                    (!with_hints.is_empty() || !index_hints.is_empty(), "a table hint"),
                    (version.is_some() || !partitions.is_empty() || json_path.is_some(), "a version, partition or path after a table name"),
                    (args.as_ref().is_some_and(|args| args.settings.is_some()), "SETTINGS"),
                    (*with_ordinality && arguments.is_none(), "WITH ORDINALITY on a table"),
                ])?;
                Ok(Self { name, alias: alias.as_ref(), args: arguments, ordinality: *with_ordinality })
            }
            TableFactor::Function { lateral: _, name, args, with_ordinality, alias } => {
                Ok(Self { name, alias: alias.as_ref(), args: Some(args), ordinality: *with_ordinality })
            }
            _ => Err(Error::unsupported(format_args!("the FROM item {factor}"))),
        }
    }
}

impl Binder<'_> {
    pub(super) fn join_list(&mut self, list: &[ast::TableWithJoins]) -> Result<Plan> {
        let plans = list.iter().map(|item| self.join_tree(item)).collect::<Result<Vec<_>>>()?;
        Ok(plans.into_iter().reduce(|left, right| left.join(JoinKind::Inner, right, Vec::new())).unwrap_or_default())
    }

    fn join_tree(&mut self, ast::TableWithJoins { relation, joins }: &ast::TableWithJoins) -> Result<Plan> {
        let first = self.factor(relation)?;
        joins.iter().try_fold(first, |left, join| self.join(left, join))
    }

    fn pop_scope(&mut self) -> Result<Scope> {
        self.level.scopes.pop().ok_or_else(|| Error::internal("a FROM item has no scope"))
    }

    fn factor(&mut self, factor: &TableFactor) -> Result<Plan> {
        self.count_operator()?;
        let ((plan, mut scope), alias) = match factor {
            TableFactor::Derived { lateral, subquery, alias, sample: None } => {
                let query = if *lateral { self.query(subquery)? } else { self.with_visible(0, |binder| binder.query(subquery))? };
                ((query.plan, Scope::new(String::new(), Item::from_columns(&query.columns), RelationKind::Derived)), alias.as_ref())
            }
            TableFactor::NestedJoin { table_with_joins, alias: None } => return self.join_tree(table_with_joins),
            TableFactor::NestedJoin { table_with_joins, alias } => {
                let plan = self.join_tree(table_with_joins)?;
                ((plan, Scope::new(String::new(), self.pop_scope()?.columns, RelationKind::Derived)), alias.as_ref())
            }
            _ => match NamedFactor::new(factor)? {
                NamedFactor { name, alias, args: None, ordinality: _ } => (self.named_relation(name)?, alias),
                NamedFactor { name, alias, args: Some(args), ordinality } => (self.table_function(name, args, ordinality, alias)?, alias),
            },
        };
        if let Some(alias) = alias {
            rename(&mut scope.columns, alias)?;
            scope = Scope::new(identifier(&alias.name), scope.columns, scope.relations.remove(0).kind);
        }
        self.check_new_relation(&scope.relations[0])?;
        self.level.scopes.push(scope);
        Ok(plan)
    }

    fn check_new_relation(&self, new: &Relation) -> Result<()> {
        let existing = || self.level.scopes.iter().flat_map(|scope| &scope.relations);
        if existing().count() == MAX_JOINED_RELATIONS {
            return Err(too_complex(format_args!("a FROM clause has more than {MAX_JOINED_RELATIONS} relations")));
        }
        let conflicts =
            |old: &Relation| old.name == new.name && old.schema.as_ref().zip(new.schema.as_ref()).is_none_or(|(old, new)| old == new);
        if !new.name.is_empty() && existing().any(conflicts) {
            return Err(Error::new(sqlstate::DUPLICATE_ALIAS, format!("table name \"{}\" specified more than once", new.name)));
        }
        Ok(())
    }

    pub(super) fn lookup(&self, name: &ast::ObjectName) -> Result<Arc<Table>> {
        let (schema, name) = qualified_name(name)?;
        let found = self.catalog.and_then(|catalog| match &self.view {
            Some(view) => catalog.relation_in_view(view, schema.as_deref(), &name),
            None => catalog.relation(schema.as_deref(), &name),
        });
        let prefix = schema.map_or_else(String::new, |schema| schema + ".");
        found.ok_or_else(|| Error::new(sqlstate::UNDEFINED_TABLE, format!("relation \"{prefix}{name}\" does not exist")))
    }

    fn named_relation(&mut self, name: &ast::ObjectName) -> Result<(Plan, Scope)> {
        if let (None, name) = qualified_name(name)?
            && let Some(selection) = self.cte_reference(&name)?
        {
            return Ok((selection.plan, Scope::new(name, selection.items, RelationKind::Other)));
        }
        let table = self.lookup(name)?;
        if let TableKind::View(view) = &table.kind {
            return self.expand_view(&table, view);
        }
        let (first, mut scope) = self.table_scope(&table, table.name.clone());
        let scan = TableScan { table, first };
        if matches!(scan.table.kind, TableKind::Table | TableKind::MaterializedView(_)) {
            scope.relations[0].kind = RelationKind::Stored(scan.clone());
        }
        Ok((Plan::leaf(Node::Scan(scan)), scope))
    }

    fn expand_view(&mut self, table: &Arc<Table>, view: &View) -> Result<(Plan, Scope)> {
        let (access, definition) = (self.access(table, AccessKind::Select), parse_query(&view.query)?);
        // No name of the referring statement is visible inside the view.
        let saved = (self.view.replace(table.clone()), take(&mut self.level), take(&mut self.outer_levels), take(&mut self.ctes));
        let query = self.query(&definition);
        (self.view, self.level, self.outer_levels, self.ctes) = saved;
        let query = query?;
        let columns = table.visible_columns().zip(&query.columns);
        let items = columns.map(|((position, column), output)| Item {
            name: column.name.clone(),
            expr: output.expr(),
            source: Some((access, position)),
        });
        let mut scope = Scope::new(table.name.clone(), items.collect(), RelationKind::Derived);
        scope.relations[0].schema = Some(table.schema.clone());
        Ok((query.plan, scope))
    }

    fn table_function(
        &mut self,
        name: &ast::ObjectName,
        args: &[ast::FunctionArg],
        ordinality: bool,
        alias: Option<&ast::TableAlias>,
    ) -> Result<(Plan, Scope)> {
        let name = function_name(name)?;
        let args = self.in_clause(Clause::Plain("functions in FROM"), |binder| binder.arguments(args, false))?;
        let argument_lists = if name == "unnest" && args.len() > 1 { args.into_iter().map(|arg| vec![arg]).collect() } else { vec![args] };
        let (mut calls, mut items) = (Vec::new(), Vec::new());
        for args in argument_lists {
            let call = self.in_clause(Clause::Sets("functions in FROM"), |binder| binder.call(&name, args))?;
            let columns: Vec<(&str, Type)> = call.as_set_function().map_or(vec![(name.as_str(), call.ty)], |function| function.columns());
            reject(&[(columns.iter().any(|(_, ty)| *ty == Type::Record), "a function that returns record in FROM")])?;
            let ids: Vec<_> = columns.iter().map(|_| self.new_column()).collect();
            items.extend(columns.iter().zip(&ids).map(|((name, ty), id)| Item::new(*name, Expr::column(*id, *ty))));
            calls.push((ids, call));
        }
        if let ([item], Some(alias)) = (&mut items[..], alias)
            && item.name == name
        {
            item.name = identifier(&alias.name);
        }
        let ordinality = ordinality.then(|| self.new_column());
        items.extend(ordinality.map(|id| Item::new("ordinality", Expr::column(id, Type::Int8))));
        let kind = if items.len() == 1 { RelationKind::ScalarFunction } else { RelationKind::Other };
        Ok((Plan::default().then(Node::Expand(calls, ordinality)), Scope::new(name, items, kind)))
    }

    fn join(&mut self, left: Plan, join: &ast::Join) -> Result<Plan> {
        let ast::Join { relation, global, join_operator } = join;
        reject(&[(*global, "GLOBAL JOIN")])?;
        let (kind, swapped, constraint) = match join_operator {
            JoinOperator::Join(on) | JoinOperator::Inner(on) | JoinOperator::CrossJoin(on) => (JoinKind::Inner, false, on),
            JoinOperator::Left(on) | JoinOperator::LeftOuter(on) => (JoinKind::Left, false, on),
            JoinOperator::Right(on) | JoinOperator::RightOuter(on) => (JoinKind::Left, true, on),
            JoinOperator::FullOuter(on) => (JoinKind::Full, false, on),
            _ => return Err(Error::unsupported(join)),
        };
        let right = self.factor(relation)?;
        let nullable = [swapped || kind == JoinKind::Full, !swapped && kind != JoinKind::Inner];
        if nullable[0] && right.outer_columns().keys().any(|id| left.columns().contains_key(id)) {
            return Err(Error::new(sqlstate::INVALID_COLUMN_REFERENCE, "the join must be INNER or LEFT for a LATERAL reference"));
        }
        let on = if let ast::JoinConstraint::On(condition) = constraint { Some(condition) } else { None };
        let mut conditions = Vec::from_iter(self.with_visible(2, |binder| binder.condition(on, "JOIN/ON"))?);
        let mut sides = [self.pop_scope()?, self.pop_scope()?];
        sides.reverse();
        let shared: Vec<_> = match constraint {
            ast::JoinConstraint::Using(names) => names.iter().map(|name| Ok(qualified_name(name)?.1)).collect::<Result<_>>()?,
            ast::JoinConstraint::Natural => sides[0]
                .columns
                .iter()
                .map(|item| item.name.clone())
                .filter(|name| sides[1].columns.iter().any(|item| item.name == *name))
                .collect(),
            ast::JoinConstraint::None if !matches!(join_operator, JoinOperator::CrossJoin(_)) => {
                return Err(Error::syntax("syntax error: JOIN needs ON or USING"));
            }
            ast::JoinConstraint::On(_) | ast::JoinConstraint::None => Vec::new(),
        };
        let mut scope = Scope { relations: Vec::new(), columns: Vec::new() };
        for name in shared {
            let pair = vec![self.take_column(&mut sides[0], &name, "left")?, self.take_column(&mut sides[1], &name, "right")?];
            conditions.push(self.test("=", &pair[0], &pair[1])?);
            let (mut pair, ty) = self.unify("JOIN/USING", pair)?;
            let prefer_right = swapped || (kind == JoinKind::Inner && pair[0].as_column().is_none() && pair[1].as_column().is_some());
            let merged =
                if kind == JoinKind::Full { Expr::new(ExprKind::Coalesce, pair, ty) } else { pair.remove(usize::from(prefer_right)) };
            scope.columns.push(Item::new(name, merged));
        }
        for (side, nullable) in sides.into_iter().zip(nullable) {
            scope.columns.extend(side.columns);
            scope
                .relations
                .extend(side.relations.into_iter().map(|relation| Relation { nullable: nullable || relation.nullable, ..relation }));
        }
        self.level.scopes.push(scope);
        Ok(if swapped { right.join(kind, left, conditions) } else { left.join(kind, right, conditions) })
    }

    /// Removes a `USING` column from the unqualified names of one side.
    fn take_column(&mut self, scope: &mut Scope, name: &str, side: &str) -> Result<Expr> {
        let item = find_item(&scope.columns, name)?.ok_or_else(|| {
            Error::new(sqlstate::UNDEFINED_COLUMN, format!("column \"{name}\" specified in USING clause does not exist in {side} table"))
        })?;
        scope.columns.retain(|item| item.name != name);
        Ok(self.read(item).expr)
    }
}
