//! Binds `SELECT`: the select list, `DISTINCT`, ordering, locking and limits.

use std::mem::take;

use sql_syntax::ast::{self, LimitOption, Node as Ast, Value};
use sql_types::{Datum, Error, Result, Type, sqlstate};

use super::query::{Selection, check_width};
use super::scalar::returns_set;
use super::scope::{Clause, Item, as_wildcard, bare_name};
use super::{Binder, column_name, reject};
use crate::{ColumnId, Expr, ExprKind, Node, Plan, SortKey};

/// The select list, followed by the values that only `ORDER BY` or `DISTINCT ON` needs.
pub(super) struct Targets {
    pub(super) items: Vec<Item>,
    visible: usize,
    /// The position in `items` of each `ORDER BY` item.
    order: Vec<usize>,
    /// The positions of the values that `DISTINCT` compares.
    distinct: Vec<usize>,
}

impl Targets {
    /// The position that an output name or an ordinal refers to.
    fn referenced(&self, expr: &Ast, clause: &str) -> Result<Option<usize>> {
        let items = &self.items[..self.visible];
        if let Ast::Const(value, _) = expr {
            return match **value {
                Value::Integer(number @ 1..) if number as usize <= items.len() => {
                    Ok(Some(number as usize - 1))
                }
                Value::Integer(number) => Err(invalid_reference(&format!(
                    "{clause} position {number} is not in select list"
                ))),
                _ => Err(Error::syntax(format!("non-integer constant in {clause}"))),
            };
        }
        let Some(name) = bare_name(expr) else {
            return Ok(None);
        };
        let first = items.iter().position(|item| item.name == name);
        if first.is_some_and(|first| {
            items
                .iter()
                .any(|item| item.name == name && item.expr != items[first].expr)
        }) {
            return Err(Error::new(
                sqlstate::AMBIGUOUS_COLUMN,
                format!("{clause} \"{name}\" is ambiguous"),
            ));
        }
        Ok(first)
    }
}

fn invalid_reference(message: &str) -> Error {
    Error::new(sqlstate::INVALID_COLUMN_REFERENCE, message)
}

impl Binder<'_> {
    pub(super) fn select(&mut self, select: &ast::SelectStmt) -> Result<Selection> {
        self.level.row_names = super::from::row_names(select);
        let mut plan = self.join_list(&select.from_clause)?;
        self.define_windows(&select.window_clause)?;
        let items = self.select_list(&select.target_list)?;
        plan = plan.filter(self.condition(&select.where_clause, "WHERE")?);
        let having = select.having_clause.given();
        let having = having.map(|having| {
            self.in_clause(Clause::Grouped("HAVING"), |binder| {
                binder.boolean(having, "HAVING")
            })
        });
        let mut upper: Vec<_> = having.transpose()?.map(Node::Filter).into_iter().collect();
        let mut targets = self.targets(items, select)?;
        let groups = self.group_by(select, &mut targets)?;
        let grouped = !select.group_clause.is_empty()
            || !upper.is_empty()
            || !self.level.aggregates.is_empty()
            || !self.level.groupings.is_empty();
        upper.extend(
            take(&mut self.level.windows)
                .into_iter()
                .map(|(id, window)| Node::Window(id, Box::new(window))),
        );
        let combines_rows = grouped || !upper.is_empty() || !targets.distinct.is_empty();
        reject(&[(
            combines_rows && !select.locking_clause.is_empty(),
            "row locking with grouping, DISTINCT or window functions",
        )])?;
        if grouped {
            let above = targets
                .items
                .iter_mut()
                .map(|item| &mut item.expr)
                .chain(upper.iter_mut().flat_map(Node::expressions_mut));
            plan = self.group(plan, groups, above.collect())?;
        }
        self.present(upper.into_iter().fold(plan, Plan::then), targets, select)
    }

    pub(super) fn select_list(&mut self, list: &[ast::ResTarget]) -> Result<Vec<Item>> {
        let mut items = Vec::new();
        for target in list {
            if let Some(reference) = as_wildcard(&target.val) {
                items.extend(self.wildcard(reference)?);
            } else if let Some(fields) = self.expanded_row(&target.val)? {
                self.note(|notes| {
                    _ = notes.expansions.insert(
                        target.location.0,
                        fields
                            .iter()
                            .map(|(value, item)| (value.clone(), item.name.clone()))
                            .collect(),
                    )
                });
                items.extend(fields.into_iter().map(|(_, item)| item));
            } else {
                self.note_listed(&target.val);
                let expr = self.expr(&target.val)?;
                let name = if target.name.is_empty() {
                    column_name(&target.val, &expr)
                } else {
                    Some(target.name.clone())
                };
                self.note(|notes| {
                    notes
                        .labels
                        .extend(name.clone().map(|name| (target.location.0, name)))
                });
                items.push(Item::new(
                    name.unwrap_or_else(|| "?column?".to_owned()),
                    expr,
                ));
            }
            check_width(items.len())?;
        }
        Ok(items)
    }

    pub(super) fn order_and_limit(
        &mut self,
        selection: Selection,
        query: &ast::SelectStmt,
    ) -> Result<Selection> {
        let targets = self.targets(selection.items, query)?;
        self.present(selection.plan, targets, query)
    }

    fn targets(&mut self, items: Vec<Item>, query: &ast::SelectStmt) -> Result<Targets> {
        let mut targets = Targets {
            visible: items.len(),
            items,
            order: Vec::new(),
            distinct: Vec::new(),
        };
        targets.order = query
            .sort_clause
            .iter()
            .map(|item| self.target(&mut targets, &item.node, "ORDER BY"))
            .collect::<Result<_>>()?;
        match &query.distinct_clause[..] {
            [] => {}
            [Ast::None] if targets.items.len() > targets.visible => {
                return Err(invalid_reference(
                    "for SELECT DISTINCT, ORDER BY expressions must appear in select list",
                ));
            }
            [Ast::None] => targets.distinct = (0..targets.visible).collect(),
            keys => {
                targets.distinct = keys
                    .iter()
                    .map(|key| self.target(&mut targets, key, "DISTINCT ON"))
                    .collect::<Result<_>>()?;
                if let Some(other) = targets
                    .order
                    .iter()
                    .position(|position| !targets.distinct.contains(position))
                    && !targets
                        .distinct
                        .iter()
                        .all(|position| targets.order[..other].contains(position))
                {
                    return Err(invalid_reference(
                        "SELECT DISTINCT ON expressions must match initial ORDER BY expressions",
                    ));
                }
            }
        }
        Ok(targets)
    }

    pub(super) fn referenced(
        &mut self,
        targets: &Targets,
        expr: &Ast,
        clause: &str,
    ) -> Result<Option<usize>> {
        let position = targets
            .referenced(expr, clause)
            .map_err(|error| expr.location().attach_to(error))?;
        self.note(|notes| {
            notes
                .targets
                .extend(position.map(|position| (expr.location().0, position)))
        });
        Ok(position)
    }

    /// The position of a sort or `DISTINCT ON` expression among the targets, to which it is added
    /// if necessary.
    fn target(&mut self, targets: &mut Targets, expr: &Ast, clause: &str) -> Result<usize> {
        if let Some(position) = self.referenced(targets, expr, clause)? {
            return Ok(position);
        }
        check_width(targets.items.len())?;
        let expr = self.expr(expr)?;
        Ok(targets
            .items
            .iter()
            .position(|item| item.expr == expr)
            .unwrap_or_else(|| {
                targets.items.push(Item::new("", expr));
                targets.items.len() - 1
            }))
    }

    /// Moves the calls of set-returning functions into the plan, innermost first.
    pub(super) fn expand_sets(
        &mut self,
        mut plan: Plan,
        mut exprs: Vec<&mut Expr>,
    ) -> Result<Plan> {
        loop {
            let mut calls = Vec::new();
            exprs
                .iter_mut()
                .try_for_each(|expr| self.extract_sets(expr, &mut calls))?;
            if calls.is_empty() {
                return Ok(plan);
            }
            self.count_operator()?;
            for (_, call) in &mut calls {
                if let crate::ExprKind::Call(function) = &mut call.kind
                    && self.is_volatile_sql_routine(function)
                {
                    // In `FROM`, and in other languages, PostgreSQL computes the whole set first.
                    function.make_lazy();
                }
            }
            plan = plan.then(Node::Expand(calls, None));
        }
    }

    fn extract_sets(
        &mut self,
        expr: &mut Expr,
        calls: &mut Vec<(Vec<ColumnId>, Expr)>,
    ) -> Result<()> {
        if expr.as_set_function().is_none() || expr.args.iter().any(returns_set) {
            return expr
                .args
                .iter_mut()
                .try_for_each(|arg| self.extract_sets(arg, calls));
        } else if let Some((ids, _)) = calls.iter().find(|(_, call)| call == expr) {
            *expr = Expr::column(ids[0], expr.ty);
            return Ok(());
        }
        let column = self.describe(String::new(), expr);
        calls.push((vec![column.id], std::mem::replace(expr, column.reference())));
        Ok(())
    }

    /// Applies `DISTINCT`, `ORDER BY`, row locks and limits.
    fn present(
        &mut self,
        mut plan: Plan,
        targets: Targets,
        query: &ast::SelectStmt,
    ) -> Result<Selection> {
        let has_ties = query.limit_option == LimitOption::WithTies;
        reject(&[(
            has_ties && !query.locking_clause.is_empty(),
            "WITH TIES with row locking",
        )])?;
        let Targets {
            mut items,
            visible,
            order,
            distinct,
        } = targets;
        // Sets that no key depends on are expanded after sorting, which keeps their elements in
        // order.
        if (order.is_empty() && !distinct.is_empty())
            || order
                .iter()
                .chain(&distinct)
                .any(|position| returns_set(&items[*position].expr))
        {
            plan = self.expand_sets(plan, items.iter_mut().map(|item| &mut item.expr).collect())?;
        }
        let mut computed = Vec::new();
        for position in order.iter().chain(&distinct) {
            let expr = &mut items[*position].expr;
            *expr = self.comparable(
                expr.clone(),
                if order.contains(position) {
                    "ordering"
                } else {
                    "equality"
                },
            )?;
            if expr.as_column().is_none()
                && (!distinct.is_empty() || expr.is_volatile() || expr.needs_io())
            {
                let column = self.describe(String::new(), expr);
                computed.push((column.id, std::mem::replace(expr, column.reference())));
            }
        }
        plan = plan.map(computed);
        let keys = order
            .iter()
            .zip(&query.sort_clause)
            .map(|(position, item)| {
                self.copy(&items[*position].expr)
                    .and_then(|key| self.sort_key(key, item))
            });
        let keys: Vec<SortKey> = keys.collect::<Result<_>>()?;
        if !distinct.is_empty() {
            let on: Vec<_> = distinct
                .iter()
                .map(|position| items[*position].expr.clone())
                .collect();
            let on = self.equality_keys(on)?;
            let preference = keys
                .iter()
                .filter(|key| !on.contains(&key.expr))
                .cloned()
                .collect();
            plan = plan.then(Node::Distinct(on, preference));
        }
        let tied_keys = has_ties.then(|| keys.clone());
        if !keys.is_empty() {
            plan = plan.then(Node::Sort(keys));
        }
        plan = self.lock_rows(plan, &query.locking_clause)?;
        items.truncate(visible);
        plan = self.expand_sets(plan, items.iter_mut().map(|item| &mut item.expr).collect())?;
        let mut count = |expr: &Ast, clause| {
            // `LIMIT ALL` is a NULL constant.
            let expr = expr
                .given()
                .filter(|expr| !matches!(expr, Ast::Const(value, _) if **value == Value::Null));
            expr.map(|expr| {
                self.row_independent(expr, clause)
                    .and_then(|count| self.require(count, Type::Int8, clause))
            })
            .transpose()
        };
        let mut limit = count(&query.limit_count, "LIMIT")?;
        let offset = count(&query.limit_offset, "OFFSET")?;
        if let Some(keys) = tied_keys
            && let Some(count) = limit.take()
        {
            plan = self.keep_ties(plan, keys, count.clone(), offset.clone())?;
            // What is left to the limit is a count of zero, and the error for a negative one.
            let is_positive = self.binary(">", count.clone(), Expr::literal(0_i64, Type::Int8))?;
            let unlimited = Expr::literal(Datum::Null, Type::Int8);
            limit = Some(Expr::new(
                ExprKind::Case,
                vec![is_positive, unlimited, count],
                Type::Int8,
            ));
        }
        if offset.is_some() {
            // The rows that are skipped have their side effects too.
            let mut computed = Vec::new();
            for item in items
                .iter_mut()
                .filter(|item| item.expr.side_effects().any())
            {
                let column = self.describe(String::new(), &item.expr);
                computed.push((
                    column.id,
                    std::mem::replace(&mut item.expr, column.reference()),
                ));
            }
            plan = plan.map(computed);
        }
        if limit.is_some() || offset.is_some() {
            plan = plan.then(Node::Limit(limit, offset));
        }
        Ok(Selection { plan, items })
    }
}
