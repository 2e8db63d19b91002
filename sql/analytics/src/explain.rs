//! Describes operators for `EXPLAIN`.

use std::collections::HashMap;

use serde_json::Value;
use sql_executor::{PlanNode, Scan, expr_text, row_width, sort_key_text};
use sql_planner::{AggregateCall, ColumnId, Comparison, Expr, JoinKind, Node, SortKey};
use sql_types::quote_ident;

use crate::batch::Column;
use crate::error::Result;
use crate::is_system;
use crate::operator::{Aggregate, Exchange, Join, JoinMethod, Kind, Operator, Sort, TableRead};
use crate::rewrite::Columns;
use crate::run::Execution;

struct Explainer<'a> {
    execution: &'a Execution,
    /// The text of each column that the operators so far have defined.
    names: HashMap<ColumnId, String>,
    /// How often each table has been named, if columns need qualifiers.
    tables: Option<HashMap<String, usize>>,
    /// The group of each worker, and the number of exchanges so far.
    groups: Vec<String>,
    stages: usize,
}

pub(crate) fn explain(
    plan: &Operator,
    outputs: Columns,
    execution: &Execution,
) -> Result<PlanNode> {
    let has_joins = !plan.all(&|operator| operator.inputs.len() < 2);
    let mut explainer = Explainer {
        execution,
        names: HashMap::new(),
        tables: has_joins.then(HashMap::new),
        groups: Vec::new(),
        stages: 0,
    };
    let (mut node, _) = explainer.describe(plan, &outputs)?;
    node.details.extend(
        Some(execution.spilled_bytes())
            .filter(|bytes| *bytes > 0)
            .map(|bytes| ("Temporary File kB", (bytes >> 10).into())),
    );
    Ok(node)
}

impl Explainer<'_> {
    fn text(&self, expr: &Expr) -> String {
        expr_text(
            expr,
            &|id| self.names.get(&id).cloned().unwrap_or_default(),
            &self.execution.context,
        )
    }

    fn list<'e>(&self, exprs: impl IntoIterator<Item = &'e Expr>) -> Value {
        exprs.into_iter().map(|expr| self.text(expr)).collect()
    }

    fn order(&self, keys: &[SortKey]) -> Value {
        keys.iter()
            .map(|key| {
                sort_key_text(
                    key,
                    &|id| self.names.get(&id).cloned().unwrap_or_default(),
                    &self.execution.context,
                )
            })
            .collect()
    }

    fn call(&self, call: &AggregateCall) -> String {
        let args = if call.args.is_empty() {
            "*".to_owned()
        } else {
            Vec::from_iter(call.args.iter().map(|arg| self.text(arg))).join(", ")
        };
        format!(
            "{}({}{args})",
            call.function.name,
            if call.distinct { "DISTINCT " } else { "" }
        )
    }

    /// Also returns the `needed` columns that the operator provides.
    fn describe(&mut self, operator: &Operator, needed: &Columns) -> Result<(PlanNode, Columns)> {
        if let Kind::Exchange(Exchange::Collect(workers), _) = &operator.kind {
            self.groups = workers.iter().map(|worker| worker.group.clone()).collect();
        }
        let mut read = needed.clone();
        read.extend(
            operator
                .kind
                .expressions()
                .into_iter()
                .flat_map(Expr::typed_columns),
        );
        let mut inputs = Vec::new();
        let mut provided = Columns::new();
        for input in &operator.inputs {
            let (node, columns) = self.describe(input, &read)?;
            inputs.push(node);
            provided.extend(columns);
        }
        for ((id, ty), name) in self.definitions(operator) {
            self.names.insert(id, name);
            provided.insert(id, ty);
        }
        provided.retain(|id, _| needed.contains_key(id));
        let mut node = match &operator.kind {
            // As in PostgreSQL, computing columns and filtering rows are parts of the operator
            // below.
            Kind::Map(_) => PlanNode {
                estimate: operator.estimate,
                ..inputs.remove(0)
            },
            Kind::Filter(condition) => {
                let mut node = PlanNode {
                    estimate: operator.estimate,
                    ..inputs.remove(0)
                };
                let earlier = node
                    .details
                    .extract_if(.., |(name, _)| *name == "Filter")
                    .next();
                let earlier = earlier
                    .and_then(|(_, text)| Some(format!("{} AND ", text.as_str()?)))
                    .unwrap_or_default();
                node.details
                    .push(("Filter", (earlier + &self.text(condition)).into()));
                node
            }
            Kind::Scan(read) => self.scan(read, operator)?,
            Kind::Join(join) => self.join(join, PlanNode::new("", operator.estimate, inputs)),
            Kind::OnWorker(_) => return Ok((inputs.remove(0), provided)),
            Kind::Exchange(exchange, senders) => self.exchange(operator, exchange, senders, inputs),
            _ => self.other(operator, inputs),
        };
        node.width = row_width(provided.values().copied());
        node.actual = self.execution.measurement(operator);
        Ok((node, provided))
    }

    fn definitions(&mut self, operator: &Operator) -> Vec<(Column, String)> {
        let numbered = |columns: &[Column]| {
            (1..)
                .zip(columns)
                .map(|(number, column)| (*column, format!("column{number}")))
                .collect()
        };
        match &operator.kind {
            Kind::Scan(TableRead { scan, .. }) => {
                let uses = self.tables.as_mut().map(|tables| {
                    *tables
                        .entry(scan.table.name.clone())
                        .and_modify(|uses| *uses += 1)
                        .or_default()
                });
                let table = uses.map(|uses| {
                    if uses == 0 {
                        scan.table.name.clone()
                    } else {
                        format!("{}_{uses}", scan.table.name)
                    }
                });
                let qualifier = table
                    .map(|table| quote_ident(&table) + ".")
                    .unwrap_or_default();
                let names = scan
                    .table
                    .columns
                    .iter()
                    .map(|column| quote_ident(&column.name))
                    .chain(["ctid".to_owned()]);
                scan.columns()
                    .into_iter()
                    .zip(names.map(|name| format!("{qualifier}{name}")))
                    .collect()
            }
            Kind::Values(columns, _) | Kind::Shared(columns, _) | Kind::WorkTable(_, columns) => {
                numbered(columns)
            }
            Kind::Lateral(_, plan) => numbered(&Vec::from_iter(plan.columns())),
            Kind::Expand(calls, columns, _) if calls.len() == 1 && columns.len() == 1 => {
                vec![(columns[0], self.text(&calls[0]))]
            }
            Kind::Expand(_, columns, _) => numbered(columns),
            Kind::Append(columns, sides)
            | Kind::Merge(columns, sides, _)
            | Kind::Recursion(.., columns, sides) => columns
                .iter()
                .copied()
                .zip(sides[0].iter().map(|value| self.text(value)))
                .collect(),
            Kind::Map(columns) => columns
                .iter()
                .map(|(id, expr)| ((*id, expr.ty), self.text(expr)))
                .collect(),
            Kind::Aggregate(Aggregate { keys, calls, .. }) => {
                let results = calls
                    .iter()
                    .map(|(id, call)| ((*id, call.function.ret), self.call(call)));
                keys.iter()
                    .map(|(id, key)| ((*id, key.ty), self.text(key)))
                    .chain(results)
                    .collect()
            }
            Kind::Window(windows) => windows
                .iter()
                .map(|(id, own)| {
                    (
                        (*id, own.call.function.ret),
                        self.call(&own.call) + " OVER (?)",
                    )
                })
                .collect(),
            _ => Vec::new(),
        }
    }

    fn scan(&self, read: &TableRead, operator: &Operator) -> Result<PlanNode> {
        let context = &*self.execution.context;
        let table = &read.scan.table;
        let (filter, lookups) = read.with_lookups();
        let name = |position: usize| {
            table
                .columns
                .get(position)
                .map_or("ctid".to_owned(), |column| quote_ident(&column.name))
        };
        let lookup = |test: &Expr| {
            lookups.contains(test).then(|| {
                format!(
                    "({} = ANY (outer keys))",
                    expr_text(&test.args[0], &name, context)
                )
            })
        };
        if !read.is_columnar && !is_system(table) {
            return Ok(
                Scan::ordered(context, table, filter, Vec::new(), &read.order)?.explain(
                    operator.estimate,
                    &lookup,
                    context,
                ),
            );
        }
        let mut node = PlanNode::new("Seq Scan", operator.estimate, Vec::new()).on(&table.name);
        node.details.extend(
            lookups
                .iter()
                .filter_map(lookup)
                .map(|text| ("Index Cond", text.into())),
        );
        node.details.extend(
            read.filter
                .iter()
                .map(|filter| ("Filter", expr_text(filter, &name, context).into())),
        );
        if read.is_columnar {
            let coverage = self
                .execution
                .resources
                .cache
                .coverage(context, table)
                .unwrap_or(0.0);
            node.details.push((
                "Columnar Cache Percent",
                ((100.0 * coverage).round() as u64).into(),
            ));
        }
        Ok(node)
    }

    fn join(&self, join: &Join, mut node: PlanNode) -> PlanNode {
        let is_lookup = matches!(join.method, JoinMethod::Lookup | JoinMethod::LookupInOrder);
        let (method, node_type) = if is_lookup || join.keys[0].is_empty() {
            ("Nested Loop", "Nested Loop")
        } else {
            ("Hash", "Hash Join")
        };
        node.title = if join.kind == JoinKind::Inner {
            node_type.to_owned()
        } else {
            format!("{method} {:?} Join", join.kind)
        };
        node.identity = vec![
            ("Node Type", node_type.into()),
            ("Join Type", format!("{:?}", join.kind).into()),
        ];
        let keys = join.keys[0]
            .iter()
            .zip(&join.keys[1])
            .map(|(left, right)| left.clone().compare(Comparison::Eq, right.clone()));
        for (label, tests) in [
            (
                if is_lookup {
                    "Lookup Cond"
                } else {
                    "Hash Cond"
                },
                keys.collect(),
            ),
            ("Join Filter", join.residual.clone()),
        ] {
            node.details
                .extend((!tests.is_empty()).then(|| (label, self.text(&Expr::and(tests)).into())));
        }
        if node_type == "Hash Join" {
            node.details.push((
                "Hashed Input",
                if join.method == JoinMethod::BuildLeft {
                    "first"
                } else {
                    "second"
                }
                .into(),
            ));
        }
        node
    }

    fn exchange(
        &mut self,
        operator: &Operator,
        exchange: &Exchange,
        senders: &[usize],
        inputs: Vec<PlanNode>,
    ) -> PlanNode {
        let (node_type, keys) = match exchange {
            Exchange::Collect(_) => ("Collect", None),
            Exchange::Broadcast => ("Broadcast", None),
            Exchange::Shuffle(keys) => ("Shuffle", Some(("Hash Key", self.list(keys)))),
        };
        let mut groups = Vec::from_iter(senders.iter().map(|number| self.groups[*number].as_str()));
        groups.sort_unstable();
        self.stages += 1;
        let details = [("Stage", self.stages.into()), ("Groups", groups.into())]
            .into_iter()
            .chain(keys)
            .chain(self.execution.note(operator));
        PlanNode {
            details: details.collect(),
            ..PlanNode::new(node_type, operator.estimate, inputs)
        }
    }

    fn other(&self, operator: &Operator, inputs: Vec<PlanNode>) -> PlanNode {
        let (title, mut details) = match &operator.kind {
            Kind::Values(columns, _) => (
                if columns.is_empty() {
                    "Result"
                } else {
                    "Values Scan"
                }
                .to_owned(),
                Vec::new(),
            ),
            Kind::Shared(..) => ("CTE Scan".to_owned(), Vec::new()),
            Kind::WorkTable(..) => ("WorkTable Scan".to_owned(), Vec::new()),
            Kind::Expand(calls, ..) => (
                "ProjectSet".to_owned(),
                vec![("Functions", self.list(calls))],
            ),
            Kind::Lateral(kind, plan) => {
                let tables = plan.nodes().filter_map(|node| {
                    if let Node::Scan(scan) = node {
                        Some(scan.table.name.as_str())
                    } else {
                        None
                    }
                });
                let title = if *kind == JoinKind::Inner {
                    "Lateral Join".to_owned()
                } else {
                    format!("Lateral {kind:?} Join")
                };
                (title, vec![("Searched Relations", tables.collect())])
            }
            Kind::Aggregate(Aggregate {
                keys,
                presorted,
                is_partial,
                ..
            }) => {
                let strategy = if keys.is_empty() {
                    ""
                } else if *presorted > 0 {
                    "Group"
                } else {
                    "Hash"
                };
                let title = format!(
                    "{}{strategy}Aggregate",
                    if *is_partial { "Partial " } else { "" }
                );
                (
                    title,
                    vec![("Group Key", self.list(keys.iter().map(|(_, key)| key)))],
                )
            }
            Kind::Distinct(keys) => ("Unique".to_owned(), vec![("Group Key", self.list(keys))]),
            Kind::Window(_) => ("WindowAgg".to_owned(), Vec::new()),
            Kind::Sort(Sort {
                order, presorted, ..
            }) => {
                let details = vec![
                    ("Sort Key", self.order(order)),
                    ("Presorted Key", self.order(&order[..*presorted])),
                ];
                (
                    if *presorted > 0 {
                        "Incremental Sort"
                    } else {
                        "Sort"
                    }
                    .to_owned(),
                    details,
                )
            }
            Kind::Limit(..) => ("Limit".to_owned(), Vec::new()),
            Kind::Lock(_) => ("LockRows".to_owned(), Vec::new()),
            Kind::Append(..) => ("Append".to_owned(), Vec::new()),
            Kind::Merge(.., order) => (
                "Merge Append".to_owned(),
                vec![("Sort Key", self.order(order))],
            ),
            Kind::Repeat(kind, all, _) => (
                format!("SetOp {kind:?}{}", if *all { " All" } else { "" }),
                Vec::new(),
            ),
            Kind::Recursion(..) => ("Recursive Union".to_owned(), Vec::new()),
            Kind::Gather(workers) => (
                "Gather".to_owned(),
                vec![("Workers Planned", (*workers).into())],
            ),
            Kind::Scan(_) | Kind::Filter(_) | Kind::Map(_) | Kind::Join(_) => Default::default(),
            Kind::Exchange(..) | Kind::OnWorker(_) | Kind::Receive(..) => Default::default(),
        };
        details.retain(|(_, value)| value.as_array().is_none_or(|items| !items.is_empty()));
        let node_type = match &operator.kind {
            Kind::Aggregate(_) => "Aggregate",
            Kind::Repeat(..) => "SetOp",
            Kind::Lateral(..) => "Nested Loop",
            _ => &title,
        };
        let node = PlanNode::new(node_type, operator.estimate, inputs);
        PlanNode {
            title,
            details,
            ..node
        }
    }
}
