//! Recognizes the queries that are lookups, and orders their tables.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use sql_planner::metadata::TableKind;
use sql_planner::{
    Comparison, Expr, ExprKind, JoinKind, Node, Plan, Query, SimpleSelect, SortKey, TableScan,
};

use super::{Lookup, Method, Step};
use crate::catalog::Catalog;
use crate::catalog::rules::Rules;
use crate::evaluation::query::access::AccessPath;

const TABLES_MAX: usize = 16;

/// A table, with the condition of its join if that is a left join.
type Joined<'a> = (&'a TableScan, Option<&'a Expr>);

/// A table that has no step yet.
struct Source {
    rules: Arc<Rules>,
    /// Its columns and its storage key in the joined row.
    positions: RangeInclusive<usize>,
    /// The condition of its left join.
    on: Option<Vec<Expr>>,
}

struct Planner<'a> {
    select: &'a SimpleSelect,
    steps: Vec<Step>,
    /// The conditions of the inner joins and of `WHERE` that no step applies yet.
    untested: Vec<Expr>,
    /// The first parameter that the query does not use.
    first_parameter: usize,
    /// The position of the first step that may find several rows.
    first_plural: Option<usize>,
}

impl Lookup {
    /// `None` if the query has another form.
    pub(crate) fn new(catalog: &Catalog, query: &Query) -> Option<Self> {
        let (mut select, join) = query.as_select_over()?;
        let (tables, conditions) = flatten(join)?;
        let expressions = || query.plan.nodes().flat_map(Node::expressions);
        if select.lock.is_some() || expressions().any(|expr| expr.needs_io() || expr.is_volatile())
        {
            return None;
        }

        let ids = Vec::from_iter(
            tables
                .iter()
                .flat_map(|(scan, _)| scan.first..=scan.first + scan.table.key_position()),
        );
        select
            .input_expressions_mut()
            .for_each(|expr| expr.reposition(&ids));
        let conjuncts = |condition: &Expr| {
            let mut condition = condition.clone();
            condition.reposition(&ids);
            Vec::from_iter(condition.conjuncts().into_iter().cloned())
        };
        let mut sources = Vec::new();
        for (scan, on) in tables {
            let rules = catalog.rules(scan.table.oid).ok();
            let start = ids.iter().position(|id| *id == scan.first)?;
            sources.push(Source {
                rules: rules.filter(|rules| rules.partitions.is_none())?,
                positions: start..=start + scan.table.key_position(),
                on: on.map(conjuncts),
            });
        }
        let mut planner = Planner {
            select: &select,
            steps: Vec::new(),
            untested: conditions.into_iter().flat_map(conjuncts).collect(),
            first_parameter: expressions().map(parameter_count).max().unwrap_or(0),
            first_plural: None,
        };
        while !sources.is_empty() {
            planner.add_best_step(&mut sources)?;
        }
        let Planner {
            steps,
            untested,
            first_plural,
            ..
        } = planner;
        untested
            .is_empty()
            .then(|| Self::of_steps(select, steps, first_plural, ids.len()))
    }

    fn of_steps(
        select: SimpleSelect,
        steps: Vec<Step>,
        first_plural: Option<usize>,
        width: usize,
    ) -> Self {
        let plural = first_plural.map(|position| &steps[position]);
        let needs_sort =
            !select.order.is_empty() && plural.is_some_and(|own| !own.path.is_ordered());
        let reads_all = needs_sort || select.distinct || !select.aggregates.is_empty();
        let can_stop = !reads_all && plural.is_some_and(|own| own.optional.is_none());
        let mut lookup = Self {
            steps,
            width,
            select,
            needs_sort,
            limited_step: first_plural.filter(|_| can_stop),
            is_generic: false,
        };

        let read = BTreeSet::from_iter(lookup.row_expressions().flat_map(Expr::columns));
        let outer = lookup.steps.iter().flat_map(|step| match &step.method {
            Method::Search { outer, .. } => &outer[..],
            Method::Key(_) => &[],
        });
        let read = BTreeSet::from_iter(read.into_iter().chain(outer.copied()));
        for step in &mut lookup.steps {
            let start = step.columns.start;
            let own = read.range(step.columns.clone());
            step.wanted = own.map(|position| position - start).collect();
            step.wants_storage_key = read.contains(&step.columns.end);
            if let Method::Search { .. } = step.method {
                let key = step.wants_storage_key.then_some(step.columns.len());
                let path = Arc::get_mut(&mut step.path).expect("the path is not shared yet");
                path.set_columns(step.wanted.iter().copied().chain(key).collect());
            }
        }

        let is_plain_fetch =
            |step: &Step| matches!(step.method, Method::Key(_)) && !step.wants_storage_key;
        let select = &lookup.select;
        lookup.is_generic = !lookup.steps.iter().all(is_plain_fetch)
            || select.distinct
            || select.offset.is_some()
            || !select.aggregates.is_empty();
        lookup
    }

    /// The expressions that are evaluated on the joined row.
    pub(super) fn row_expressions(&self) -> impl Iterator<Item = &Expr> {
        let of_steps = self.steps.iter().flat_map(|step| {
            let parts = match &step.method {
                Method::Key(parts) => &parts[..],
                Method::Search { .. } => &[],
            };
            let values = parts.iter().map(|(_, value)| value);
            values.chain(step.optional.iter().flatten().chain(&step.filter))
        });
        let select = &self.select;
        let aggregates = select.aggregates.iter();
        let operands = aggregates.flat_map(|call| call.args.iter().chain(&call.filter));
        let order = select.order.iter().filter(|_| self.needs_sort);
        let output = select.output.iter().filter(|_| !self.has_aggregates());
        of_steps
            .chain(operands)
            .chain(order.map(|key| &key.expr))
            .chain(output)
    }
}

impl Planner<'_> {
    /// Takes the first table whose primary key is known, or else the one with the best index.
    fn add_best_step(&mut self, sources: &mut Vec<Source>) -> Option<()> {
        let ready = || {
            let sources = sources.iter().enumerate();
            sources.filter(|(_, source)| self.is_ready(source))
        };
        let by_key = ready().find_map(|(at, source)| Some((at, self.key_step(source)?)));
        let (position, (step, used)) = by_key.or_else(|| {
            let searches = ready().filter_map(|(at, source)| Some((at, self.search_step(source)?)));
            searches.min_by(|(_, (a, _)), (_, (b, _))| a.path.cost().total_cmp(&b.path.cost()))
        })?;

        let mut on = sources.remove(position).on;
        let conditions = on.as_mut().unwrap_or(&mut self.untested);
        conditions.retain(|test| !used.contains(test));
        if !step.path.finds_one_row() {
            self.first_plural.get_or_insert(self.steps.len());
        }
        self.steps.push(Step {
            optional: on,
            ..step
        });
        let steps = &self.steps;
        let filter = self
            .untested
            .extract_if(.., |test| is_known(test, steps, None));
        self.steps.last_mut()?.filter = filter.collect();
        Some(())
    }

    /// A left join needs all the other tables of its condition, and some table to keep rows of.
    fn is_ready(&self, source: &Source) -> bool {
        source.on.as_ref().is_none_or(|on| {
            let has_operands = |test| is_known(test, &self.steps, Some(source));
            !self.steps.is_empty() && on.iter().all(has_operands)
        })
    }

    /// Returns the step with the conditions that it applies, if those give the whole primary key.
    fn key_step(&self, source: &Source) -> Option<(Step, Vec<Expr>)> {
        let conditions = source.on.as_ref().unwrap_or(&self.untested);
        let mut parts = Vec::new();
        let mut used = Vec::new();
        let mut searches = Vec::new();
        for position in source.rules.table.primary_key()?.columns()? {
            let is_part = |column: &Expr, value: &Expr| {
                column.uncast().as_column() == Some(source.positions.start() + position)
                    && is_known(value, &self.steps, None)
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
            let placeholder = Expr::new(ExprKind::Parameter(0), Vec::new(), value.ty);
            searches.push(column.compare(Comparison::Eq, placeholder));
            parts.push((position, value.clone()));
            used.push(test.clone());
        }
        let path = AccessPath::new(source.rules.clone(), Some(Expr::and(searches)), []);
        path.is_primary_key_lookup()
            .then(|| (source.step(path, Method::Key(parts)), used))
    }

    /// The same for a search, if an index narrows it or yields the first rows of the result.
    fn search_step(&self, source: &Source) -> Option<(Step, Vec<Expr>)> {
        let candidates = source.on.as_ref().unwrap_or(&self.untested).iter();
        let testable = candidates.filter(|test| is_known(test, &self.steps, Some(source)));
        let conditions = Vec::from_iter(testable.cloned());
        let columns = BTreeSet::from_iter(conditions.iter().flat_map(Expr::columns));
        let is_outer = |position: &usize| !source.positions.contains(position);
        let outer = Vec::from_iter(columns.into_iter().filter(is_outer));
        let localize = |expr: &Expr| {
            let mut expr = expr.clone();
            expr.substitute(&|position, ty| {
                let kind = match outer.binary_search(&position) {
                    Ok(number) => ExprKind::Parameter(self.first_parameter + number),
                    Err(_) => ExprKind::Column(position - source.positions.start()),
                };
                Some(Expr::new(kind, Vec::new(), ty))
            });
            expr
        };

        let mut ordered_by = self.select.order.iter().flat_map(|key| key.expr.columns());
        let decides_order = self.first_plural.is_none() && !ordered_by.any(|own| is_outer(&own));
        let order = self.select.order.iter().filter(|_| decides_order);
        let order = Vec::from_iter(order.map(|key| SortKey {
            expr: localize(&key.expr),
            ..*key
        }));
        let is_limited = self.select.limit.is_some() && !order.is_empty();
        let filter =
            (!conditions.is_empty()).then(|| Expr::and(conditions.iter().map(localize).collect()));
        let rules = source.rules.clone();
        let path = AccessPath::ordered(rules, filter, BTreeSet::new(), &order, is_limited);
        let is_narrow = !path.index_conditions().is_empty() || (is_limited && path.is_ordered());
        let method = Method::Search {
            conditions: conditions.clone(),
            outer,
            first_parameter: self.first_parameter,
        };
        (is_narrow && path.nearest().is_none()).then(|| (source.step(path, method), conditions))
    }
}

impl Source {
    fn step(&self, path: AccessPath, method: Method) -> Step {
        Step {
            path: Arc::new(path),
            columns: *self.positions.start()..*self.positions.end(),
            wanted: Vec::new(),
            wants_storage_key: false,
            method,
            optional: None,
            filter: Vec::new(),
        }
    }
}

/// The tables of a chain of joins, and the conditions of its inner joins and of `WHERE`.
fn flatten(mut plan: &Plan) -> Option<(Vec<Joined<'_>>, Vec<&Expr>)> {
    let mut tables = Vec::new();
    let mut conditions = Vec::new();
    // A filter further down is a policy or belongs to a view, and may have to run first.
    if let Node::Filter(condition) = &plan.node {
        conditions = vec![condition];
        plan = &plan.inputs[0];
    }
    while let Node::Join(kind @ (JoinKind::Inner | JoinKind::Left), on) = &plan.node
        && let Node::Scan(scan) = &plan.inputs[1].node
    {
        tables.push((scan, (*kind == JoinKind::Left).then_some(on)));
        conditions.extend((*kind == JoinKind::Inner).then_some(on));
        plan = &plan.inputs[0];
    }
    let Node::Scan(first) = &plan.node else {
        return None;
    };
    tables.push((first, None));
    tables.reverse();
    conditions.reverse();
    let is_stored = |(scan, _): &Joined| matches!(scan.table.kind, TableKind::Table);
    (tables.len() <= TABLES_MAX && tables.iter().all(is_stored)).then_some((tables, conditions))
}

/// Whether an expression reads only the tables of these steps, and that of `next`.
fn is_known(expr: &Expr, steps: &[Step], next: Option<&Source>) -> bool {
    expr.typed_columns().all(|(position, _)| {
        let has_column = |step: &Step| (step.columns.start..=step.columns.end).contains(&position);
        steps.iter().any(has_column) || next.is_some_and(|next| next.positions.contains(&position))
    })
}

/// One more than the highest parameter of an expression.
fn parameter_count(expr: &Expr) -> usize {
    let counts = expr.descendants().map(|part| match &part.kind {
        ExprKind::Parameter(number) => number + 1,
        ExprKind::Any(body) | ExprKind::Let(body) => parameter_count(body),
        _ => 0,
    });
    counts.max().unwrap_or(0)
}
