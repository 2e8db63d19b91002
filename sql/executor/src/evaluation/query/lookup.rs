//! Queries that find every table's row by its primary key, from constants or from the other rows.
//!
//! They return at most one row, and no other plan can be better, so they run from a cached plan
//! without the optimizer.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use sql_planner::internal::{
    Comparison, Expr, ExprKind, JoinKind, Node, OutputColumn, Plan, Query, TableScan, row_count,
};
use sql_planner::metadata::TableKind;
use sql_storage::View;
use sql_types::internal::{Datum, Result, quote_ident};

use super::access::AccessPath;
use super::table_scan::{REQUEST_COST, Scan};
use crate::catalog::Catalog;
use crate::evaluation::Context;
use crate::evaluation::explain::{Estimate, PlanNode, Stage, expr_text};
use crate::foundation::offload::leave_io_thread;
use crate::foundation::short::{SHORT_READ_BYTES, are_short};
use crate::foundation::{Row, layout};

const TABLES_MAX: usize = 16;

/// Its expressions read the columns of all tables, side by side.
pub(crate) struct Lookup {
    steps: Vec<Step>,
    width: usize,
    limit: Option<Expr>,
    output: Vec<Expr>,
}

struct Step {
    /// Has a placeholder for each part of the key.
    path: Arc<AccessPath>,
    columns: Range<usize>,
    /// The positions in the table of the columns that are read.
    wanted: Vec<usize>,
    /// The position and the value of each part of the primary key.
    key: Vec<(usize, Expr)>,
    /// For a left join, the rest of its condition.
    optional: Option<Vec<Expr>>,
    /// The other conditions that can be tested from here on.
    filter: Vec<Expr>,
}

/// A table, with the condition of its join if that is a left join.
type Source<'a> = (&'a TableScan, Option<&'a Expr>);

impl Lookup {
    /// `None` if the query has another form.
    pub(crate) fn new(catalog: &Catalog, query: &Query) -> Option<Self> {
        let mut plan = &query.plan;
        let mut limit = None;
        let mut output = Vec::from_iter(query.columns.iter().map(OutputColumn::reference));
        if let Node::Map(columns) = &plan.node {
            output.iter_mut().for_each(|expr| expr.inline(columns));
            plan = &plan.inputs[0];
        }
        if let Node::Limit(count, None) = &plan.node {
            limit = count.clone();
            plan = &plan.inputs[0];
        }
        if matches!(
            &plan.node,
            Node::Sort(order) if order.iter().all(|key| key.expr.as_column().is_some())
        ) {
            plan = &plan.inputs[0];
        }
        let (sources, conditions) = flatten(plan)?;
        if query
            .plan
            .nodes()
            .flat_map(Node::expressions)
            .any(|expr| expr.needs_io() || expr.is_volatile())
        {
            return None;
        }
        let ids: Vec<_> = sources
            .iter()
            .flat_map(|(scan, _)| scan.first..=scan.first + scan.table.key_position())
            .collect();
        output.iter_mut().for_each(|expr| expr.reposition(&ids));
        let mut lookup = Self {
            steps: order_steps(catalog, sources, &conditions, &ids)?,
            width: ids.len(),
            limit,
            output,
        };
        let read: BTreeSet<_> = lookup.expressions().flat_map(Expr::columns).collect();
        for step in &mut lookup.steps {
            step.wanted = read
                .range(step.columns.clone())
                .map(|position| position - step.columns.start)
                .collect();
        }
        // The storage key follows a table's columns, and is not decoded.
        lookup
            .steps
            .iter()
            .all(|step| !read.contains(&step.columns.end))
            .then_some(lookup)
    }

    fn expressions(&self) -> impl Iterator<Item = &Expr> {
        let keys = self
            .steps
            .iter()
            .flat_map(|step| &step.key)
            .map(|(_, value)| value);
        let conditions = self
            .steps
            .iter()
            .flat_map(|step| step.optional.iter().flatten().chain(&step.filter));
        keys.chain(conditions)
            .chain(&self.limit)
            .chain(&self.output)
    }

    pub(crate) fn is_short(&self) -> bool {
        are_short(self.expressions())
    }

    pub(crate) async fn run(&self, context: &Context) -> Result<Vec<Row>> {
        let eval = context.eval();
        let mut row = vec![Datum::Null; self.width];
        if self
            .limit
            .as_ref()
            .map_or(Ok(None), |limit| row_count(limit, &eval, "LIMIT"))?
            == Some(0)
        {
            return Ok(Vec::new());
        }
        let holds = |tests: &[Expr], row: &[Datum]| -> Result<bool> {
            tests
                .iter()
                .try_fold(true, |all, test| Ok(all && test.is_true(row, &eval)?))
        };
        for step in &self.steps {
            let table = step.path.table();
            let mut is_match = false;
            // No stored key has a NULL part.
            let mut key = layout::key(table.storage, []);
            step.key.iter().try_for_each(|(_, value)| {
                value
                    .eval(&row, &eval)
                    .map(|value| layout::push_key(&mut key, &value))
            })?;
            if let Some(value) = context
                .transaction()
                .get(&[key.into()], View::Statement)
                .await?
                .pop()
                .flatten()
            {
                if value.len() > SHORT_READ_BYTES {
                    leave_io_thread().await;
                }
                layout::decode_columns(
                    table,
                    &value,
                    &step.wanted,
                    &mut row[step.columns.clone()],
                )?;
                is_match = holds(step.optional.as_deref().unwrap_or_default(), &row)?;
            }
            if !is_match {
                row[step.columns.clone()].fill(Datum::Null);
            }
            let passes = (is_match || step.optional.is_some()) && holds(&step.filter, &row)?;
            context.count_rows(step, Stage::Scan, is_match.into());
            context.count_rows(step, Stage::Output, passes.into());
            if !passes {
                return Ok(Vec::new());
            }
        }
        let result = self
            .output
            .iter()
            .map(|expr| expr.eval(&row, &eval))
            .collect::<Result<Row>>()?;
        context
            .memory()
            .check(sql_types::internal::row_size(&result))
            .map(|()| vec![result])
    }

    pub(crate) fn describe(&self, context: &Context) -> PlanNode {
        let name = |position: usize| {
            let step = self
                .steps
                .iter()
                .find(|step| step.columns.contains(&position))
                .expect("every column has a table");
            let table = step.path.table();
            format!(
                "{}.{}",
                quote_ident(&table.name),
                quote_ident(&table.columns[position - step.columns.start].name)
            )
        };
        let estimate = |requests: f64| Estimate {
            rows: 1.0,
            startup: requests * REQUEST_COST,
            total: requests * REQUEST_COST,
        };
        let plan = self
            .steps
            .iter()
            .zip(1..)
            .fold(None, |earlier, (step, count)| {
                let condition = |test: &Expr| {
                    let (position, value) = step
                        .key
                        .iter()
                        .find(|(position, _)| test.columns().contains(position))?;
                    Some(format!(
                        "({} = {})",
                        quote_ident(&step.path.table().columns[*position].name),
                        expr_text(value, &name, context)
                    ))
                };
                let mut node = Scan {
                    path: step.path.clone(),
                    columns: step.wanted.clone(),
                }
                .explain(estimate(1.0), &condition, context);
                if let Some(earlier) = earlier {
                    node = PlanNode::new(
                        "Nested Loop",
                        estimate(f64::from(count)),
                        vec![earlier, context.measured(step, Stage::Scan, node)],
                    );
                    node.identity.push((
                        "Join Type",
                        if step.optional.is_some() {
                            "Left"
                        } else {
                            "Inner"
                        }
                        .into(),
                    ));
                    node.title += if step.optional.is_some() {
                        " Left Join"
                    } else {
                        ""
                    };
                }
                for (label, tests) in [
                    ("Join Filter", step.optional.clone().unwrap_or_default()),
                    ("Filter", step.filter.clone()),
                ] {
                    node.details.extend(
                        (!tests.is_empty())
                            .then(|| (label, expr_text(&Expr::and(tests), &name, context).into())),
                    );
                }
                Some(context.measured(step, Stage::Output, node))
            });
        let plan = plan.expect("a lookup has a table");
        if self.limit.is_some() {
            PlanNode {
                actual: plan.actual,
                ..PlanNode::new("Limit", plan.estimate, vec![plan])
            }
        } else {
            plan
        }
    }
}

/// The tables of a chain of joins, and the conditions of its inner joins and of `WHERE`.
fn flatten(mut plan: &Plan) -> Option<(Vec<Source<'_>>, Vec<&Expr>)> {
    let mut sources = Vec::new();
    let mut conditions = Vec::new();
    // A filter further down is a policy or belongs to a view, and may have to run first.
    if let Node::Filter(condition) = &plan.node {
        conditions = vec![condition];
        plan = &plan.inputs[0];
    }
    while let (
        Node::Join(kind @ (JoinKind::Inner | JoinKind::Left), on),
        [
            left,
            Plan {
                node: Node::Scan(scan),
                ..
            },
        ],
    ) = (&plan.node, &plan.inputs[..])
    {
        sources.push((scan, (*kind == JoinKind::Left).then_some(on)));
        conditions.extend((*kind == JoinKind::Inner).then_some(on));
        plan = left;
    }
    let Node::Scan(first) = &plan.node else {
        return None;
    };
    sources.push((first, None));
    sources.reverse();
    conditions.reverse();
    (sources.len() <= TABLES_MAX
        && sources
            .iter()
            .all(|(scan, _)| matches!(scan.table.kind, TableKind::Table)))
    .then_some((sources, conditions))
}

/// Repeatedly takes the first table whose key is known.
fn order_steps(
    catalog: &Catalog,
    mut sources: Vec<Source<'_>>,
    conditions: &[&Expr],
    ids: &[usize],
) -> Option<Vec<Step>> {
    let conjuncts = |condition: &Expr| {
        let mut condition = condition.clone();
        condition.reposition(ids);
        Vec::from_iter(condition.conjuncts().into_iter().cloned())
    };
    let mut steps = Vec::new();
    let mut untested = Vec::from_iter(conditions.iter().flat_map(|condition| conjuncts(condition)));
    while !sources.is_empty() {
        let position = sources.iter().position(|(scan, on)| {
            let start = ids.iter().position(|id| *id == scan.first).unwrap_or(0);
            let mut on = on.map(conjuncts);
            let is_first_and_optional = steps.is_empty() && on.is_some();
            let step = (!is_first_and_optional).then(|| {
                Step::new(
                    catalog,
                    scan,
                    start,
                    on.as_mut().unwrap_or(&mut untested),
                    &steps,
                )
            });
            step.flatten()
                .map(|step| {
                    steps.push(Step {
                        optional: on,
                        ..step
                    })
                })
                .is_some()
        })?;
        sources.remove(position);
        steps
            .last()?
            .optional
            .iter()
            .flatten()
            .all(|test| is_known(test, &steps))
            .then_some(())?;
        steps.last_mut()?.filter = untested
            .extract_if(.., |test| is_known(test, &steps))
            .collect();
    }
    untested.is_empty().then_some(steps)
}

fn is_known(expr: &Expr, steps: &[Step]) -> bool {
    expr.typed_columns()
        .all(|(position, _)| steps.iter().any(|step| step.columns.contains(&position)))
}

impl Step {
    /// If the conditions give the whole primary key, removes those that do.
    fn new(
        catalog: &Catalog,
        scan: &TableScan,
        start: usize,
        conditions: &mut Vec<Expr>,
        earlier: &[Step],
    ) -> Option<Self> {
        let mut key = Vec::new();
        let mut used = Vec::new();
        let mut searches = Vec::new();
        for position in scan.table.primary_key()?.columns()? {
            let is_part = |column: &Expr, value: &Expr| {
                column.uncast().as_column() == Some(start + position) && is_known(value, earlier)
            };
            let (test, mut column, value) =
                conditions
                    .iter()
                    .find_map(|test| match (&test.kind, &test.args[..]) {
                        (ExprKind::Compare(Comparison::Eq), [column, value] | [value, column])
                            if is_part(column, value) =>
                        {
                            Some((test, column.clone(), value))
                        }
                        _ => None,
                    })?;
            column.substitute(&|_, ty| Some(Expr::column(position, ty)));
            searches.push(column.compare(
                Comparison::Eq,
                Expr::new(ExprKind::Parameter(0), Vec::new(), value.ty),
            ));
            key.push((position, value.clone()));
            used.push(test.clone());
        }
        let rules = catalog
            .rules(scan.table.oid)
            .ok()
            .filter(|rules| rules.partitions.is_none())?;
        let path = Some(AccessPath::new(rules, Some(Expr::and(searches)), []))
            .filter(AccessPath::is_primary_key_lookup)?;
        conditions.retain(|test| !used.contains(test));
        let columns = start..start + scan.table.columns.len();
        Some(Self {
            path: Arc::new(path),
            columns,
            wanted: Vec::new(),
            key,
            optional: None,
            filter: Vec::new(),
        })
    }
}
