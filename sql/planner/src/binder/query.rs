//! Binds whole queries: `WITH`, set operations and `VALUES`.

use std::collections::HashMap;
use std::mem::take;
use std::ops::ControlFlow;

use sql_types::{Error, NO_TYPMOD, Result, Type, common_type, sqlstate};
use sqlparser::ast;

use super::from::rename;
use super::scope::{Clause, Item, RelationKind, Scope};
use super::select::Tail;
use super::{Binder, ColumnInfo, MAX_OUTPUT_COLUMNS, reject};
use crate::{
    Expr, ExprKind, JoinKind, ModifyingCte, Node, OutputColumn, Plan, Query, SetKind, SetOperation, Subquery, SubqueryKind, identifier,
    qualified_name,
};

/// A query whose select list is not part of the plan yet, so that its context can still give types to untyped literals.
pub(super) struct Selection {
    pub(super) plan: Plan,
    pub(super) items: Vec<Item>,
}

/// A `WITH` query.
pub(super) struct Cte {
    name: String,
    items: Vec<Item>,
    source: CteSource,
}

enum CteSource {
    /// The query is referenced at most once and becomes part of the plan there.
    Inline(Plan),
    Materialized(Expr),
    /// The recursive term is being bound.
    WorkTable(usize),
    /// A query of `WITH RECURSIVE` whose columns are not known yet.
    Pending,
    /// A later query of the same `WITH RECURSIVE`.
    Forward,
}

fn invalid_recursion(name: &str, place: &str) -> Error {
    Error::new(sqlstate::INVALID_RECURSION, format!("recursive reference to query \"{name}\" must not appear {place}"))
}

fn work_table_reads(plan: &Plan, id: usize) -> usize {
    plan.nodes().filter(|node| matches!(node, Node::WorkTable(found, _) if *found == id)).count()
}

/// Checks that a recursive term reads the previous iteration only where the standard allows.
fn check_recursive_term(plan: &Plan, id: usize, name: &str) -> Result<()> {
    for (side, input) in plan.inputs.iter().enumerate().filter(|(_, input)| work_table_reads(input, id) > 0) {
        match (&plan.node, side) {
            (Node::Join(JoinKind::Full, _), _) | (Node::Join(JoinKind::Left, _), 1) => {
                return Err(invalid_recursion(name, "within an outer join"));
            }
            (Node::Aggregate(_, calls), _) if !calls.is_empty() => return Err(invalid_recursion(name, "under an aggregate function")),
            (Node::SetOperation(operation), 1) if operation.kind == SetKind::Except => {
                return Err(invalid_recursion(name, "within EXCEPT"));
            }
            _ => check_recursive_term(input, id, name)?,
        }
    }
    Ok(())
}

/// How often each unqualified relation name appears in a query.
fn count_references(query: &ast::Query) -> HashMap<String, usize> {
    let mut counts = HashMap::new();
    let _ = ast::visit_relations(query, |name| {
        if let Ok((None, name)) = qualified_name(name) {
            *counts.entry(name).or_default() += 1;
        }
        ControlFlow::<()>::Continue(())
    });
    counts
}

fn modification(query: &ast::Query) -> Option<&ast::Statement> {
    match &*query.body {
        ast::SetExpr::Insert(statement) | ast::SetExpr::Update(statement) | ast::SetExpr::Delete(statement) => Some(statement),
        _ => None,
    }
}

/// Keeps only the name and type of a materialized column, so that statements with other column identifiers can refer to it.
fn detach(item: &mut Item) {
    item.expr = Expr::literal(sql_types::Datum::Null, item.expr.ty);
}

fn keeps_duplicates(quantifier: &ast::SetQuantifier) -> Result<bool> {
    match quantifier {
        ast::SetQuantifier::All => Ok(true),
        ast::SetQuantifier::Distinct | ast::SetQuantifier::None => Ok(false),
        _ => Err(Error::unsupported("a set operation BY NAME")),
    }
}

pub(super) fn check_width(columns: usize) -> Result<()> {
    if columns > MAX_OUTPUT_COLUMNS {
        return Err(Error::new(sqlstate::TOO_MANY_COLUMNS, format!("target lists can have at most {MAX_OUTPUT_COLUMNS} entries")));
    }
    Ok(())
}

/// The rows of a `VALUES` list, checked to be of one length.
pub(super) fn value_rows(values: &ast::Values) -> Result<Vec<&[ast::Expr]>> {
    let ast::Values { explicit_row, value_keyword, rows } = values;
    reject(&[(*explicit_row, "VALUES ROW"), (*value_keyword, "VALUE in place of VALUES")])?;
    if rows.iter().any(|row| row.content.len() != rows[0].content.len()) {
        return Err(Error::syntax("VALUES lists must all be the same length"));
    }
    check_width(rows[0].content.len())?;
    Ok(rows.iter().map(|row| &row.content[..]).collect())
}

impl Binder<'_> {
    pub(super) fn query(&mut self, query: &ast::Query) -> Result<Query> {
        let selection = self.selection(query)?;
        self.project(selection)
    }

    pub(super) fn selection(&mut self, query: &ast::Query) -> Result<Selection> {
        self.selection_with(query, &Tail::default())
    }

    fn selection_with(&mut self, query: &ast::Query, outer: &Tail) -> Result<Selection> {
        let visible = self.ctes.len();
        self.define_ctes(query)?;
        let selection = self.body(&query.body, &Tail::new(query)?.merge(outer)?);
        self.ctes.truncate(visible);
        selection
    }

    /// Adds the select list to the plan.
    pub(super) fn project(&mut self, Selection { plan, items }: Selection) -> Result<Query> {
        let (available, mut computed, mut columns) = (plan.columns(), Vec::new(), Vec::new());
        for Item { name, expr, source: _ } in items {
            let expr = self.resolve_unknown(expr)?;
            let mut column = self.describe(name, &expr);
            match expr.as_column() {
                Some(id) if available.contains_key(&id) => column.id = id,
                _ => computed.push((column.id, expr)),
            }
            columns.push(column);
        }
        Ok(Query { plan: plan.map(computed), columns })
    }

    /// Allocates a result column for a value.
    pub(super) fn describe(&mut self, name: String, expr: &Expr) -> OutputColumn {
        let info = match expr.kind {
            ExprKind::Column(id) => self.columns[id],
            ExprKind::Cast { typmod, explicit: _ } => ColumnInfo { typmod, origin: None },
            _ => ColumnInfo { typmod: NO_TYPMOD, origin: None },
        };
        OutputColumn { id: self.new_column_with(info), name, ty: expr.ty, typmod: info.typmod, origin: info.origin }
    }

    fn body(&mut self, body: &ast::SetExpr, tail: &Tail) -> Result<Selection> {
        self.nested(|binder| binder.in_new_level(|binder| binder.body_in_level(body, tail)))
    }

    fn body_in_level(&mut self, body: &ast::SetExpr, tail: &Tail) -> Result<Selection> {
        self.count_operator()?;
        let selection = match body {
            ast::SetExpr::Select(select) => return self.select(select, tail),
            ast::SetExpr::Query(query) => return self.selection_with(query, tail),
            ast::SetExpr::Values(values) => self.values(values)?,
            ast::SetExpr::SetOperation { left, op, set_quantifier, right } => {
                let kind = match op {
                    ast::SetOperator::Union => SetKind::Union,
                    ast::SetOperator::Intersect => SetKind::Intersect,
                    ast::SetOperator::Except | ast::SetOperator::Minus => SetKind::Except,
                };
                let (left, right) = (self.body(left, &Tail::default())?, self.body(right, &Tail::default())?);
                self.set_operation(kind, keeps_duplicates(set_quantifier)?, left, right)?
            }
            ast::SetExpr::Table(_) => return Err(Error::unsupported("TABLE in this position")),
            ast::SetExpr::Merge(_) => return Err(Error::unsupported("MERGE")),
            ast::SetExpr::Insert(_) | ast::SetExpr::Update(_) | ast::SetExpr::Delete(_) => {
                return Err(Error::unsupported("a data-modifying statement outside the top-level WITH clause"));
            }
        };
        if tail.is_empty() {
            return Ok(selection);
        }
        let query = self.project(selection)?;
        let items = Item::from_columns(&query.columns);
        self.level.scopes.push(Scope::new(String::new(), items.clone(), RelationKind::Derived));
        self.level.clause = Clause::Plain("this ORDER BY");
        self.order_and_limit(Selection { plan: query.plan, items }, tail)
    }

    fn values(&mut self, values: &ast::Values) -> Result<Selection> {
        self.level.clause = Clause::Plain("VALUES");
        let source = value_rows(values)?;
        let (mut rows, mut ids, mut items) = (vec![Vec::new(); source.len()], Vec::new(), Vec::new());
        for position in 0..source[0].len() {
            let column = self.exprs(source.iter().map(|row| &row[position]))?;
            let (column, ty) = self.unify("VALUES", column)?;
            rows.iter_mut().zip(column).for_each(|(row, value)| row.push(value));
            ids.push(self.new_column());
            items.push(Item::new(format!("column{}", position + 1), Expr::column(ids[position], ty)));
        }
        Ok(Selection { plan: Plan::leaf(Node::Values(ids, rows)), items })
    }

    fn set_operation(&mut self, kind: SetKind, all: bool, left: Selection, right: Selection) -> Result<Selection> {
        let name = match kind {
            SetKind::Union | SetKind::Recursive(_) => "UNION",
            SetKind::Intersect => "INTERSECT",
            SetKind::Except => "EXCEPT",
        };
        if left.items.len() != right.items.len() {
            return Err(Error::syntax(format!("each {name} query must have the same number of columns")));
        }
        reject(&[(left.items.is_empty(), "a set operation without columns")])?;
        let (mut operation, mut items) = (SetOperation { kind, all, columns: Vec::new(), sides: Default::default() }, Vec::new());
        for (first, second) in left.items.into_iter().zip(right.items) {
            let (id, ty) = (self.new_column(), common_type(name, &[first.expr.ty, second.expr.ty])?);
            if matches!(kind, SetKind::Recursive(_)) && ty != first.expr.ty {
                let message = format!(
                    "recursive query column \"{}\" has type {} in non-recursive term but type {ty} overall",
                    first.name, first.expr.ty
                );
                return Err(Error::new(sqlstate::DATATYPE_MISMATCH, message));
            }
            if !all || name != "UNION" {
                self.comparable(Expr::column(id, ty), "equality")?;
            }
            operation.columns.push(id);
            operation.sides[0].push(self.coerce(first.expr, ty)?);
            operation.sides[1].push(self.coerce(second.expr, ty)?);
            items.push(Item::new(first.name, Expr::column(id, ty)));
        }
        Ok(Selection { plan: Plan { node: Node::SetOperation(operation), inputs: vec![left.plan, right.plan] }, items })
    }

    /// Binds the `WITH` clause of a query and makes its names visible.
    pub(super) fn define_ctes(&mut self, outer: &ast::Query) -> Result<()> {
        let at_top_level = take(&mut self.at_top_level);
        let Some(ast::With { with_token: _, recursive, cte_tables }) = &outer.with else { return Ok(()) };
        let references = count_references(outer);
        let modifies = at_top_level && cte_tables.iter().any(|cte| modification(&cte.query).is_some());
        if *recursive {
            self.ctes.extend(cte_tables.iter().map(|cte| Cte {
                name: identifier(&cte.alias.name),
                items: Vec::new(),
                source: CteSource::Forward,
            }));
        }
        let first = self.ctes.len();
        for ast::Cte { alias, query, from, materialized, closing_paren_token: _ } in cte_tables {
            reject(&[(from.is_some(), "FROM after a WITH query")])?;
            let name = identifier(&alias.name);
            if self.ctes[first..].iter().any(|cte| cte.name == name) {
                return Err(Error::new(sqlstate::DUPLICATE_ALIAS, format!("WITH query name \"{name}\" specified more than once")));
            }
            let own_references = count_references(query).get(&name).copied().unwrap_or(0);
            let uses = references.get(&name).map_or(0, |count| count - own_references);
            if let Some(statement) = modification(query).filter(|_| modifies) {
                self.modifying_cte(alias, statement, query, uses > 0)?;
                continue;
            }
            let query = if *recursive && own_references > 0 { self.recursive_query(alias, query)? } else { self.query(query)? };
            let mut items = Item::from_columns(&query.columns);
            rename(&mut items, alias)?;
            let (volatile, correlated) = (query.plan.is_volatile(), !query.plan.outer_columns().is_empty());
            if modifies {
                items.iter_mut().for_each(detach);
            }
            let source = if modifies || uses > 1 || volatile || *materialized == Some(ast::CteAsMaterialized::Materialized) {
                reject(&[
                    (volatile && correlated && uses > 1, "several references to a correlated, volatile WITH query"),
                    (self.forbid_recursion(&query.plan, "").is_err(), "a recursive reference inside a materialized WITH query"),
                ])?;
                CteSource::Materialized(Expr::subquery(SubqueryKind::Rows, query, Vec::new(), Type::Void))
            } else {
                CteSource::Inline(query.plan)
            };
            self.ctes.push(Cte { name, items, source });
        }
        Ok(())
    }

    /// Binds the statement with column identifiers of its own, because those of its target must start at zero.
    fn modifying_cte(&mut self, alias: &ast::TableAlias, statement: &ast::Statement, query: &ast::Query, is_used: bool) -> Result<()> {
        let (name, visible) = (identifier(&alias.name), self.ctes.len());
        let saved = (take(&mut self.columns), take(&mut self.level), take(&mut self.accesses));
        let (statement, columns) = self.statement(statement, Some(query))?;
        let accesses = take(&mut self.accesses);
        (self.columns, self.level, self.accesses) = saved;
        self.accesses.extend(accesses);
        self.ctes.truncate(visible);
        reject(&[(is_used && columns.is_empty(), "a reference to a WITH query without RETURNING")])?;
        let mut items = Item::from_columns(&columns);
        rename(&mut items, alias)?;
        items.iter_mut().for_each(detach);
        let placeholder = self.project(Selection { plan: Plan::default(), items: items.clone() })?;
        let (result, _) = Subquery::new(SubqueryKind::Rows, placeholder);
        self.modifying_ctes.push(ModifyingCte { statement, result: is_used.then(|| result.clone()) });
        self.ctes.push(Cte { name, items, source: CteSource::Materialized(Expr::new(ExprKind::Subquery(result), Vec::new(), Type::Void)) });
        Ok(())
    }

    fn recursive_query(&mut self, alias: &ast::TableAlias, query: &ast::Query) -> Result<Query> {
        let (name, position) = (identifier(&alias.name), self.ctes.len());
        self.ctes.push(Cte { name: name.clone(), items: Vec::new(), source: CteSource::Pending });
        let selection = if let ast::SetExpr::SetOperation { left, op: ast::SetOperator::Union, set_quantifier, right } = &*query.body {
            reject(&[(!Tail::new(query)?.is_empty(), "ORDER BY, LIMIT or FOR UPDATE in a recursive query")])?;
            self.define_ctes(query)?;
            let seed = self.body(left, &Tail::default()).and_then(|seed| self.project(seed))?;
            let (id, mut items) = (self.new_column(), Item::from_columns(&seed.columns));
            rename(&mut items, alias)?;
            self.ctes[position] = Cte { name: name.clone(), items: items.clone(), source: CteSource::WorkTable(id) };
            let step = self.body(right, &Tail::default())?;
            check_recursive_term(&step.plan, id, &name)?;
            let kind = match work_table_reads(&step.plan, id) {
                0 => SetKind::Union,
                1 => SetKind::Recursive(id),
                _ => return Err(invalid_recursion(&name, "more than once")),
            };
            self.set_operation(kind, keeps_duplicates(set_quantifier)?, Selection { plan: seed.plan, items }, step)?
        } else {
            self.selection(query)?
        };
        self.ctes.truncate(position);
        self.project(selection)
    }

    /// Fails if the plan reads the previous iteration of an enclosing recursive query.
    pub(super) fn forbid_recursion(&self, plan: &Plan, place: &str) -> Result<()> {
        let read = self.ctes.iter().find(|cte| matches!(cte.source, CteSource::WorkTable(id) if work_table_reads(plan, id) > 0));
        read.map_or(Ok(()), |cte| Err(invalid_recursion(&cte.name, &format!("within {place}"))))
    }

    /// Binds a reference to the `WITH` query of this name, if one is visible.
    pub(super) fn cte_reference(&mut self, name: &str) -> Result<Option<Selection>> {
        let Some(position) = self.ctes.iter().rposition(|cte| cte.name == name) else { return Ok(None) };
        let definitions = self.ctes[position].items.clone();
        let columns: Vec<_> = definitions.iter().map(|item| self.describe(item.name.clone(), &item.expr)).collect();
        let typed = columns.iter().map(|column| (column.id, column.ty)).collect();
        let plan = match &self.ctes[position].source {
            CteSource::Inline(plan) => return Ok(Some(Selection { plan: plan.clone(), items: definitions })),
            CteSource::Materialized(subquery) => Plan::leaf(Node::Shared(typed, subquery.clone())),
            CteSource::WorkTable(id) => Plan::leaf(Node::WorkTable(*id, typed)),
            CteSource::Pending => return Err(invalid_recursion(name, "outside the second operand of UNION")),
            CteSource::Forward => return Err(Error::unsupported("a reference to a later query of WITH RECURSIVE")),
        };
        Ok(Some(Selection { plan, items: Item::from_columns(&columns) }))
    }
}
