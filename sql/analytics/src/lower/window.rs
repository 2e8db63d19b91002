//! Sorts the input of window functions, and passes it to the window operator.

use std::sync::Arc;

use datafusion::common::Result;
use sql_planner::{Expr, Node, Plan, SortKey, WindowCall};

use super::aggregate::operands;
use super::{Execution, Needed, including};
use crate::step::{Batches, Operator, blocking};

impl Execution {
    /// Runs the windows at the top of the plan that sort like `first` in one pass, so that they agree on the order of ties.
    pub(super) fn windows(&self, mut plan: &Plan, first: &WindowCall, needed: &Needed) -> Result<Operator> {
        let (mut results, mut calls, mut needed) = (Vec::new(), Vec::new(), needed.clone());
        // The windows of a subquery can be adjacent to those that read their results.
        let mut read = Needed::new();
        while let Node::Window(id, window) = &plan.node
            && window.sorts_like(first)
            && !read.contains(id)
        {
            results.push((*id, window.call.function.ret));
            calls.push((**window).clone());
            read = including(&read, plan.node.expressions());
            plan = &plan.inputs[0];
        }
        needed.extend(read);
        let partition = first.partition.iter().map(|expr| SortKey { expr: expr.clone(), descending: false, nulls_first: false });
        let mut keys: Vec<_> = partition.chain(first.order.iter().cloned()).collect();
        let input = self.lower(plan, &needed, None)?;
        let input = self.as_columns(input, keys.iter_mut().map(|key| &mut key.expr).collect())?;
        let input = self.sort(input, &keys, None)?;
        let input = self.as_columns(input, calls.iter_mut().flat_map(|window| &mut window.call.filter).collect())?;
        for window in &mut calls {
            window.call.args = operands(&window.call).drain(..window.call.args.len()).collect();
            let own = window.partition.iter_mut().chain(window.order.iter_mut().map(|key| &mut key.expr));
            own.zip(&keys).for_each(|(own, key)| *own = key.expr.clone());
        }
        let input = self.as_columns(input, calls.iter_mut().flat_map(|window| &mut window.call.args).collect())?;
        let layout: Vec<_> = input.columns.iter().map(|(id, _)| *id).collect();
        for WindowCall { call, partition, order, .. } in &mut calls {
            let exprs = call.args.iter_mut().chain(&mut call.filter).chain(partition).chain(order.iter_mut().map(|key| &mut key.expr));
            exprs.for_each(|expr| expr.reposition(&layout));
        }
        let columns = [&input.columns[..], &results].concat();
        let (context, output) = (self.context.clone(), columns.clone());
        let run = move |mut inputs: Vec<Batches>| crate::window::run(calls.clone(), output.clone(), inputs.remove(0), context.clone());
        let window = self.step("WindowAgg", columns, &[&input], Arc::new(run));
        Ok(Operator { exec: blocking(window.exec), ..window })
    }

    /// Replaces each expression with a column that holds its value.
    fn as_columns(&self, input: Operator, exprs: Vec<&mut Expr>) -> Result<Operator> {
        let (input, ids) = self.materialize(input, exprs.iter().map(|expr| (**expr).clone()).collect())?;
        exprs.into_iter().zip(ids).for_each(|(expr, id)| *expr = Expr::column(id, expr.ty));
        Ok(input)
    }
}
