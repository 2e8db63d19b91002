//! Binds `SELECT`: the select list, grouping, `DISTINCT`, ordering, locking and limits.

use std::mem::take;

use sql_types::{Error, Result, Type, sqlstate};
use sqlparser::ast;

use super::query::{Selection, check_width};
use super::scalar::{column_name, returns_set, signed_number, unparenthesized};
use super::scope::{Clause, Item, Relation, RelationKind};
use super::{Binder, reject};
use crate::schema::Index;
use crate::{AccessKind, ColumnId, Expr, LockWait, Node, Plan, RowLock, SortKey, TableScan, identifier};

/// The clauses that follow the body of a query.
#[derive(Default)]
pub(super) struct Tail<'a> {
    order: &'a [ast::OrderByExpr],
    limit: Option<ast::Expr>,
    offset: Option<&'a ast::Expr>,
    locks: Vec<ast::LockClause>,
}

impl<'a> Tail<'a> {
    pub(super) fn new(query: &'a ast::Query) -> Result<Self> {
        let ast::Query { with: _, body: _, order_by, limit_clause, fetch, locks, for_clause, settings, format_clause, pipe_operators } =
            query;
        reject(&[
            (for_clause.is_some(), "FOR XML, JSON or BROWSE"),
            (settings.is_some(), "SETTINGS"),
            (format_clause.is_some(), "FORMAT"),
            (!pipe_operators.is_empty(), "the pipe operator"),
        ])?;
        let mut tail = Self { locks: locks.clone(), ..Self::default() };
        match order_by {
            Some(ast::OrderBy { kind: ast::OrderByKind::Expressions(order), interpolate: None }) => tail.order = order,
            Some(other) => return Err(Error::unsupported(other)),
            None => {}
        }
        match limit_clause {
            Some(ast::LimitClause::LimitOffset { limit, offset, limit_by }) if limit_by.is_empty() => {
                (tail.limit, tail.offset) = (limit.clone(), offset.as_ref().map(|offset| &offset.value));
            }
            Some(other) => return Err(Error::unsupported(other)),
            None => {}
        }
        if let Some(ast::Fetch { with_ties, percent, quantity }) = fetch {
            reject(&[(*with_ties, "FETCH ... WITH TIES"), (*percent, "FETCH ... PERCENT")])?;
            let count = quantity.clone().unwrap_or_else(|| ast::Expr::value(ast::Value::Number("1".into(), false)));
            if tail.limit.replace(count).is_some() {
                return Err(Error::syntax("multiple LIMIT clauses not allowed"));
            }
        }
        Ok(tail)
    }

    /// Adds the clauses after a closing parenthesis, which mean the same as inside it: `(... LIMIT 1) ORDER BY x` sorts first.
    pub(super) fn merge(self, outer: &Self) -> Result<Self> {
        let clauses = [
            (!self.order.is_empty() && !outer.order.is_empty(), "ORDER BY"),
            (self.offset.is_some() && outer.offset.is_some(), "OFFSET"),
            (self.limit.is_some() && outer.limit.is_some(), "LIMIT"),
        ];
        if let Some((_, clause)) = clauses.iter().find(|(is_repeated, _)| *is_repeated) {
            return Err(Error::syntax(format!("multiple {clause} clauses not allowed")));
        }
        Ok(Self {
            order: if self.order.is_empty() { outer.order } else { self.order },
            limit: self.limit.or_else(|| outer.limit.clone()),
            offset: self.offset.or(outer.offset),
            locks: [self.locks, outer.locks.clone()].concat(),
        })
    }

    pub(super) fn is_empty(&self) -> bool {
        self.order.is_empty() && self.limit.is_none() && self.offset.is_none() && self.locks.is_empty()
    }
}

/// The select list, followed by the values that only `ORDER BY` or `DISTINCT ON` needs.
struct Targets {
    items: Vec<Item>,
    visible: usize,
    /// The position in `items` of each `ORDER BY` item.
    order: Vec<usize>,
    /// The positions of the values that `DISTINCT` compares.
    distinct: Vec<usize>,
}

impl Targets {
    /// The position that an output name or an ordinal refers to.
    fn referenced(&self, expr: &ast::Expr, clause: &str) -> Result<Option<usize>> {
        let items = &self.items[..self.visible];
        if let Some(number) = signed_number(expr).and_then(|text| text.parse::<i32>().ok()) {
            return match usize::try_from(number) {
                Ok(number) if (1..=items.len()).contains(&number) => Ok(Some(number - 1)),
                _ => Err(invalid_reference(&format!("{clause} position {number} is not in select list"))),
            };
        }
        match unparenthesized(expr) {
            ast::Expr::Identifier(name) => {
                let name = identifier(name);
                let first = items.iter().position(|item| item.name == name);
                if first.is_some_and(|first| items.iter().any(|item| item.name == name && item.expr != items[first].expr)) {
                    return Err(Error::new(sqlstate::AMBIGUOUS_COLUMN, format!("{clause} \"{name}\" is ambiguous")));
                }
                Ok(first)
            }
            ast::Expr::Value(value) if !matches!(value.value, ast::Value::Placeholder(_)) => {
                Err(Error::syntax(format!("non-integer constant in {clause}")))
            }
            _ => Ok(None),
        }
    }
}

fn invalid_reference(message: &str) -> Error {
    Error::new(sqlstate::INVALID_COLUMN_REFERENCE, message)
}

impl Binder<'_> {
    pub(super) fn select(&mut self, select: &ast::Select, tail: &Tail) -> Result<Selection> {
        #[rustfmt::skip]
        let ast::Select {
            select_token: _, optimizer_hints: _, distinct, select_modifiers, top, top_before_distinct: _, projection, exclude, into, from,
            lateral_views, prewhere, selection, connect_by, group_by, cluster_by, distribute_by, sort_by, having, named_window, qualify,
            window_before_qualify: _, value_table_mode, flavor,
        } = select;
        reject(&[
            (into.is_some(), "SELECT INTO"),
            (select_modifiers.is_some() || top.is_some() || value_table_mode.is_some() || exclude.is_some(), "this SELECT modifier"),
            (!lateral_views.is_empty(), "LATERAL VIEW"),
            (prewhere.is_some() || qualify.is_some(), "PREWHERE or QUALIFY"),
            (!connect_by.is_empty(), "CONNECT BY"),
            (!cluster_by.is_empty() || !distribute_by.is_empty() || !sort_by.is_empty(), "CLUSTER BY, DISTRIBUTE BY or SORT BY"),
            (*flavor != ast::SelectFlavor::Standard, "FROM before SELECT"),
        ])?;
        let group_by = match group_by {
            ast::GroupByExpr::Expressions(keys, modifiers) if modifiers.is_empty() => keys,
            other => return Err(Error::unsupported(other)),
        };
        let mut plan = self.join_list(from)?;
        self.define_windows(named_window)?;
        let items = self.select_list(projection)?;
        plan = plan.filter(self.condition(selection.as_ref(), "WHERE")?);
        let having = having.as_ref().map(|having| self.in_clause(Clause::Grouped("HAVING"), |binder| binder.boolean(having, "HAVING")));
        let mut upper: Vec<_> = having.transpose()?.map(Node::Filter).into_iter().collect();
        let mut targets = self.targets(items, tail, distinct.as_ref())?;
        let mut keys = Vec::new();
        self.group_keys(group_by, &targets, &mut keys)?;
        let grouped = !group_by.is_empty() || !upper.is_empty() || !self.level.aggregates.is_empty();
        upper.extend(take(&mut self.level.windows).into_iter().map(|(id, window)| Node::Window(id, Box::new(window))));
        let combines_rows = grouped || !upper.is_empty() || !targets.distinct.is_empty();
        reject(&[(combines_rows && !tail.locks.is_empty(), "row locking with grouping, DISTINCT or window functions")])?;
        if grouped {
            let input: Vec<_> = plan.columns().into_keys().collect();
            for expr in targets.items.iter_mut().map(|item| &mut item.expr).chain(upper.iter_mut().flat_map(Node::expressions_mut)) {
                self.read_groups(expr, &mut keys, &input)?;
            }
            plan = self.expand_sets(plan, keys.iter_mut().map(|(_, key)| key).collect())?;
            plan = plan.then(Node::Aggregate(keys, take(&mut self.level.aggregates)));
        }
        self.present(upper.into_iter().fold(plan, Plan::then), targets, tail)
    }

    pub(super) fn select_list(&mut self, list: &[ast::SelectItem]) -> Result<Vec<Item>> {
        let plain = |options: &ast::WildcardAdditionalOptions| *options == ast::WildcardAdditionalOptions::default();
        let mut items = Vec::new();
        for item in list {
            check_width(items.len())?;
            if let ast::SelectItem::UnnamedExpr(expr) | ast::SelectItem::ExprWithAlias { expr, alias: _ } = item
                && let ast::Expr::QualifiedWildcard(name, _) = unparenthesized(expr)
            {
                items.extend(self.wildcard(Some(name))?);
                continue;
            }
            match item {
                ast::SelectItem::UnnamedExpr(expr) => items.push(self.expr(expr).map(|bound| Item::new(column_name(expr, &bound), bound))?),
                ast::SelectItem::ExprWithAlias { expr: _, alias } if alias.quote_style == Some('\'') => {
                    return Err(Error::syntax(format!("syntax error at or near \"{alias}\"")));
                }
                ast::SelectItem::ExprWithAlias { expr, alias } => items.push(Item::new(identifier(alias), self.expr(expr)?)),
                ast::SelectItem::Wildcard(options) if plain(options) => items.extend(self.wildcard(None)?),
                ast::SelectItem::QualifiedWildcard(ast::SelectItemQualifiedWildcardKind::ObjectName(name), options) if plain(options) => {
                    items.extend(self.wildcard(Some(name))?);
                }
                other => return Err(Error::unsupported(format_args!("the select item {other}"))),
            }
        }
        check_width(items.len())?;
        Ok(items)
    }

    pub(super) fn order_and_limit(&mut self, selection: Selection, tail: &Tail) -> Result<Selection> {
        let targets = self.targets(selection.items, tail, None)?;
        self.present(selection.plan, targets, tail)
    }

    fn targets(&mut self, items: Vec<Item>, tail: &Tail, distinct: Option<&ast::Distinct>) -> Result<Targets> {
        let mut targets = Targets { visible: items.len(), items, order: Vec::new(), distinct: Vec::new() };
        targets.order = tail.order.iter().map(|item| self.target(&mut targets, &item.expr, "ORDER BY")).collect::<Result<_>>()?;
        match distinct {
            None | Some(ast::Distinct::All) => {}
            Some(ast::Distinct::Distinct) if targets.visible == 0 => return Err(Error::syntax("SELECT DISTINCT needs a select list")),
            Some(ast::Distinct::Distinct) if targets.items.len() > targets.visible => {
                return Err(invalid_reference("for SELECT DISTINCT, ORDER BY expressions must appear in select list"));
            }
            Some(ast::Distinct::Distinct) => targets.distinct = (0..targets.visible).collect(),
            Some(ast::Distinct::On(keys)) => {
                targets.distinct = keys.iter().map(|key| self.target(&mut targets, key, "DISTINCT ON")).collect::<Result<_>>()?;
                if let Some(other) = targets.order.iter().position(|position| !targets.distinct.contains(position))
                    && !targets.distinct.iter().all(|position| targets.order[..other].contains(position))
                {
                    return Err(invalid_reference("SELECT DISTINCT ON expressions must match initial ORDER BY expressions"));
                }
            }
        }
        Ok(targets)
    }

    /// The position of a sort or `DISTINCT ON` expression among the targets, to which it is added if necessary.
    fn target(&mut self, targets: &mut Targets, expr: &ast::Expr, clause: &str) -> Result<usize> {
        if let Some(position) = targets.referenced(expr, clause)? {
            return Ok(position);
        }
        check_width(targets.items.len())?;
        let expr = self.expr(expr)?;
        Ok(targets.items.iter().position(|item| item.expr == expr).unwrap_or_else(|| {
            targets.items.push(Item::new("", expr));
            targets.items.len() - 1
        }))
    }

    fn group_keys(&mut self, list: &[ast::Expr], targets: &Targets, keys: &mut Vec<(ColumnId, Expr)>) -> Result<()> {
        for key in list {
            let position = match unparenthesized(key) {
                ast::Expr::Tuple(list) => {
                    self.group_keys(list, targets, keys)?;
                    continue;
                }
                // Unlike in ORDER BY, an input column takes precedence over an output name.
                ast::Expr::Identifier(name) if self.level.columns().any(|item| item.name == identifier(name)) => None,
                _ => targets.referenced(key, "GROUP BY")?,
            };
            let key = match position {
                Some(position) => self.copy(&targets.items[position].expr)?,
                None => self.expr_in(Clause::Sets("GROUP BY"), key)?,
            };
            let columns = key.columns();
            if self.level.aggregates.iter().any(|(id, _)| columns.contains(id)) {
                return Err(Error::new(sqlstate::GROUPING_ERROR, "aggregate functions are not allowed in GROUP BY"));
            }
            if self.level.windows.iter().any(|(id, _)| columns.contains(id)) {
                return Err(Error::new(sqlstate::WINDOWING_ERROR, "window functions are not allowed in GROUP BY"));
            }
            keys.push((self.describe(String::new(), &key).id, self.comparable(key, "equality")?));
            check_width(keys.len())?;
        }
        Ok(())
    }

    /// Rewrites an expression to read the group keys instead of the `input` columns.
    fn read_groups(&mut self, expr: &mut Expr, keys: &mut Vec<(ColumnId, Expr)>, input: &[ColumnId]) -> Result<()> {
        if let Some((id, _)) = keys.iter().find(|(_, key)| key == expr && !key.is_constant()) {
            *expr = Expr::column(*id, expr.ty);
            return Ok(());
        }
        let Some(id) = expr.as_column().filter(|id| input.contains(id)) else {
            return expr.args.iter_mut().try_for_each(|arg| self.read_groups(arg, keys, input));
        };
        if !self.level.relations().any(|relation| primary_key_determines(relation, id, keys)) {
            let mut columns = self.level.relations().flat_map(|relation| relation.columns.iter().map(move |item| (relation, item)));
            let name = columns
                .find(|(_, item)| item.expr == *expr)
                .map_or("*".into(), |(relation, item)| format!("{}.{}", relation.name, item.name));
            let message = format!("column \"{name}\" must appear in the GROUP BY clause or be used in an aggregate function");
            return Err(Error::new(sqlstate::GROUPING_ERROR, message));
        }
        let column = self.describe(String::new(), expr);
        keys.push((column.id, std::mem::replace(expr, column.expr())));
        Ok(())
    }

    /// Moves the calls of set-returning functions into the plan, innermost first.
    fn expand_sets(&mut self, mut plan: Plan, mut exprs: Vec<&mut Expr>) -> Result<Plan> {
        loop {
            let mut calls = Vec::new();
            exprs.iter_mut().try_for_each(|expr| self.extract_sets(expr, &mut calls))?;
            if calls.is_empty() {
                return Ok(plan);
            }
            self.count_operator()?;
            plan = plan.then(Node::Expand(calls, None));
        }
    }

    fn extract_sets(&mut self, expr: &mut Expr, calls: &mut Vec<(Vec<ColumnId>, Expr)>) -> Result<()> {
        let Some(function) = expr.as_set_function().filter(|_| !expr.args.iter().any(returns_set)) else {
            return expr.args.iter_mut().try_for_each(|arg| self.extract_sets(arg, calls));
        };
        reject(&[(function.columns().len() > 1, "a function with several result columns in the select list")])?;
        let column = self.describe(String::new(), expr);
        calls.push((vec![column.id], std::mem::replace(expr, column.expr())));
        Ok(())
    }

    /// Applies `DISTINCT`, `ORDER BY`, row locks and limits.
    fn present(&mut self, mut plan: Plan, targets: Targets, tail: &Tail) -> Result<Selection> {
        let Targets { mut items, visible, order, distinct } = targets;
        // Sets that no key depends on are expanded after sorting, which keeps their elements in order.
        if order.iter().chain(&distinct).any(|position| returns_set(&items[*position].expr)) {
            plan = self.expand_sets(plan, items.iter_mut().map(|item| &mut item.expr).collect())?;
        }
        let mut computed = Vec::new();
        for position in order.iter().chain(&distinct) {
            let expr = &mut items[*position].expr;
            *expr = self.comparable(expr.clone(), if order.contains(position) { "ordering" } else { "equality" })?;
            if expr.as_column().is_none() && (!distinct.is_empty() || expr.is_volatile() || expr.needs_io()) {
                let column = self.describe(String::new(), expr);
                computed.push((column.id, std::mem::replace(expr, column.expr())));
            }
        }
        plan = plan.map(computed);
        let keys =
            order.iter().zip(tail.order).map(|(position, item)| self.copy(&items[*position].expr).and_then(|key| self.sort_key(key, item)));
        let keys: Vec<SortKey> = keys.collect::<Result<_>>()?;
        if !distinct.is_empty() {
            let on: Vec<_> = distinct.iter().map(|position| items[*position].expr.clone()).collect();
            let preference = keys.iter().filter(|key| !on.contains(&key.expr)).cloned().collect();
            plan = plan.then(Node::Distinct(on, preference));
        }
        if !keys.is_empty() {
            plan = plan.then(Node::Sort(keys));
        }
        let locks = self.row_locks(&tail.locks)?;
        if !locks.is_empty() {
            plan = plan.then(Node::Lock(locks));
        }
        items.truncate(visible);
        plan = self.expand_sets(plan, items.iter_mut().map(|item| &mut item.expr).collect())?;
        let mut count = |expr: Option<&ast::Expr>, clause| {
            expr.map(|expr| self.row_independent(expr, clause).and_then(|count| self.require(count, Type::Int8, clause))).transpose()
        };
        if tail.limit.is_some() || tail.offset.is_some() {
            plan = plan.then(Node::Limit(count(tail.limit.as_ref(), "LIMIT")?, count(tail.offset, "OFFSET")?));
        }
        Ok(Selection { plan, items })
    }

    fn row_locks(&mut self, clauses: &[ast::LockClause]) -> Result<Vec<(TableScan, RowLock)>> {
        let mut locks: Vec<(TableScan, RowLock)> = Vec::new();
        for ast::LockClause { lock_type, of, nonblock } in clauses {
            let exclusive = *lock_type == ast::LockType::Update;
            let wait = match nonblock {
                None => LockWait::Block,
                Some(ast::NonBlock::SkipLocked) => LockWait::SkipLocked,
                Some(ast::NonBlock::Nowait) => LockWait::NoWait,
            };
            // The tokenizer joins the names of the list into one qualified name.
            let names: Vec<_> = of.iter().flat_map(|list| &list.0).filter_map(ast::ObjectNamePart::as_ident).map(identifier).collect();
            if let Some(name) = names.iter().find(|name| self.level.relations().all(|relation| relation.name != **name)) {
                let message = format!("relation \"{name}\" in FOR {lock_type} clause not found in FROM clause");
                return Err(Error::new(sqlstate::UNDEFINED_TABLE, message));
            }
            for relation in self.level.relations().filter(|relation| names.is_empty() || names.contains(&relation.name)) {
                let scan = match &relation.kind {
                    RelationKind::Stored(scan) if scan.table.view().is_none() => scan,
                    RelationKind::ScalarFunction | RelationKind::Other if names.is_empty() => continue,
                    _ => return Err(Error::unsupported("row locking through a view, subquery or set operation")),
                };
                reject(&[(relation.nullable, "row locking on the nullable side of an outer join")])?;
                match locks.iter_mut().find(|(locked, _)| locked.first == scan.first) {
                    Some((_, lock)) => *lock = RowLock { exclusive: exclusive || lock.exclusive, wait: wait.max(lock.wait) },
                    None => locks.push((scan.clone(), RowLock { exclusive, wait })),
                }
            }
        }
        for (scan, _) in &locks {
            self.access(&scan.table, AccessKind::Update);
        }
        Ok(locks)
    }
}

/// Whether the column belongs to the relation and the group keys include the relation's primary key.
fn primary_key_determines(relation: &Relation, column: ColumnId, keys: &[(ColumnId, Expr)]) -> bool {
    let RelationKind::Stored(TableScan { table, first }) = &relation.kind else { return false };
    let is_grouped = |position: &usize| keys.iter().any(|(_, key)| key.as_column() == Some(first + position));
    (*first..=first + table.key_position()).contains(&column)
        && table.primary_key().and_then(Index::columns).is_some_and(|positions| positions.iter().all(is_grouped))
}
