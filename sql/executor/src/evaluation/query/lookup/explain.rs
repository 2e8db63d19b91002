//! A lookup in `EXPLAIN`. It is chosen without statistics, so every step counts as one row.

use sql_planner::Expr;
use sql_types::quote_ident;

use super::{Lookup, Method, Step};
use crate::evaluation::Context;
use crate::evaluation::explain::{Estimate, PlanNode, Stage, expr_text, sort_key_text};
use crate::evaluation::query::table_scan::{REQUEST_COST, Scan};

fn estimate(requests: usize) -> Estimate {
    let cost = requests as f64 * REQUEST_COST;
    Estimate {
        rows: 1.0,
        startup: cost,
        total: cost,
    }
}

impl Lookup {
    pub(crate) fn describe(&self, context: &Context) -> PlanNode {
        let name = |position| self.column_name(position);
        let mut plan = None;
        for (number, step) in self.steps.iter().enumerate() {
            let mut node = self.describe_scan(step, context);
            if let Some(earlier) = plan {
                let inputs = vec![earlier, context.measured(step, Stage::Scan, node)];
                node = PlanNode::new("Nested Loop", estimate(number + 1), inputs);
                let (join_type, suffix) = match step.optional {
                    Some(_) => ("Left", " Left Join"),
                    None => ("Inner", ""),
                };
                node.identity.push(("Join Type", join_type.into()));
                node.title += suffix;
            }
            let on = step.optional.as_deref().unwrap_or_default();
            for (label, tests) in [("Join Filter", on), ("Filter", &step.filter)] {
                if !tests.is_empty() {
                    let text = expr_text(&Expr::and(tests.to_vec()), &name, context);
                    node.details.push((label, text.into()));
                }
            }
            plan = Some(context.measured(step, Stage::Output, node));
        }
        self.describe_presentation(plan.expect("a lookup has a table"), context)
    }

    fn describe_scan(&self, step: &Step, context: &Context) -> PlanNode {
        let name = |position| self.column_name(position);
        let condition = |test: &Expr| match &step.method {
            Method::Key(parts) => {
                let columns = test.columns();
                let (position, value) = parts.iter().find(|(own, _)| columns.contains(own))?;
                let column = quote_ident(&step.path.table().columns[*position].name);
                Some(format!("({column} = {})", expr_text(value, &name, context)))
            }
            // The path's own conditions show the columns of earlier tables as parameters.
            Method::Search { conditions, .. } => {
                let conjuncts = step.path.filter.as_ref()?.conjuncts();
                let position = conjuncts.iter().position(|own| *own == test)?;
                Some(expr_text(&conditions[position], &name, context))
            }
        };
        let scan = Scan {
            path: step.path.clone(),
            columns: step.wanted.clone(),
        };
        scan.explain(estimate(1), &condition, context)
    }

    fn describe_presentation(&self, mut plan: PlanNode, context: &Context) -> PlanNode {
        let above = |title, stage, input: PlanNode| {
            context.measured(
                self,
                stage,
                PlanNode::new(title, input.estimate, vec![input]),
            )
        };
        let select = &self.select;
        if self.has_aggregates() {
            plan = above("Aggregate", Stage::Blocking, plan);
        } else if self.needs_sort {
            plan = above("Sort", Stage::Blocking, plan);
            let name = |position| self.column_name(position);
            let keys = select.order.iter();
            let keys = keys.map(|key| sort_key_text(key, &name, context));
            plan.details.push(("Sort Key", keys.collect()));
        }
        if select.distinct {
            plan = above("Unique", Stage::Unique, plan);
        }
        if select.limit.is_some() || select.offset.is_some() {
            plan = above("Limit", Stage::Output, plan);
        }
        plan
    }

    fn column_name(&self, position: usize) -> String {
        let has_column = |step: &&Step| (step.columns.start..=step.columns.end).contains(&position);
        let step = self.steps.iter().find(has_column);
        let step = step.expect("every column has a table");
        let table = step.path.table();
        let column = table.columns.get(position - step.columns.start);
        let column = column.map_or("ctid".to_owned(), |column| quote_ident(&column.name));
        format!("{}.{column}", quote_ident(&table.name))
    }
}
