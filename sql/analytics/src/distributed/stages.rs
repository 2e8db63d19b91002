//! Cuts a plan at its exchanges, into the stages of a DataFusion plan.

use std::collections::HashMap;
use std::sync::Arc;

use arrow::datatypes::DataType;
use datafusion_distributed::{
    BroadcastExec, NetworkBoundary, NetworkBroadcastExec, NetworkCoalesceExec, NetworkShuffleExec,
    Stage,
};
use datafusion_physical_expr::{Partitioning, expressions};
use datafusion_physical_plan::repartition::RepartitionExec;
use sql_executor::Delegation;
use sql_planner::Expr;
use sql_storage::Worker;
use sql_types::Type;
use uuid::Uuid;

use super::channels::url_of;
use super::fragment::{Fragment, Header, Node};
use crate::batch::{Column, data_type};
use crate::codec;
use crate::error::{Failure, Result};
use crate::operator::{Aggregate, Exchange, Kind, Operator, Tree, operands};
use crate::rewrite::Columns;
use crate::run::references;

pub(super) struct Stages<'a> {
    statement: Delegation,
    workers: &'a [Worker],
    is_measured: bool,
    query: Uuid,
    count: usize,
    /// The address of the operator from which each one of a stage was copied, by its own.
    originals: HashMap<usize, usize>,
    /// Whether a stage returns row values, which name the types of their fields in a way that only
    /// one process knows.
    pub(super) sends_records: bool,
}

/// The columns that an operator reads from one input when it is asked for `wanted`.
fn needs(plan: &Operator, input: usize, wanted: &Columns) -> Columns {
    let mut passed = wanted.clone();
    let is_wanted = |id| wanted.contains_key(id);
    let read = match &plan.kind {
        Kind::Map(columns) => columns
            .iter()
            .filter(|(id, _)| passed.remove(id).is_some())
            .map(|(_, value)| value)
            .collect(),
        Kind::Append(columns, sides) => {
            passed.clear();
            columns
                .iter()
                .zip(&sides[input])
                .filter(|((id, _), _)| is_wanted(id))
                .map(|(_, value)| value)
                .collect()
        }
        Kind::Aggregate(Aggregate { keys, calls, .. }) => {
            passed.clear();
            let used = calls
                .iter()
                .filter(|(id, _)| is_wanted(id))
                .flat_map(|(_, call)| operands(call));
            keys.iter().map(|(_, key)| key).chain(used).collect()
        }
        Kind::Expand(calls, columns, _) => {
            columns.iter().for_each(|(id, _)| _ = passed.remove(id));
            calls.iter().collect()
        }
        other => other.expressions(),
    };
    passed.extend(read.into_iter().flat_map(Expr::typed_columns));
    if let Kind::Join(join) = &plan.kind {
        passed.retain(|id, _| join.right_columns.contains_key(id) == (input == 1));
        passed.extend(join.keys[input].iter().flat_map(Expr::typed_columns));
    }
    passed
}

fn address(operator: &Operator) -> usize {
    std::ptr::from_ref(operator).addr()
}

fn has_records(ty: Type) -> bool {
    match ty.base() {
        Type::Array(element) => has_records(*element),
        other => other == Type::Record || other.is_row(),
    }
}

impl<'a> Stages<'a> {
    pub(super) fn new(statement: Delegation, workers: &'a [Worker], is_measured: bool) -> Self {
        Self {
            statement,
            workers,
            is_measured,
            query: Uuid::new_v4(),
            count: 0,
            originals: HashMap::new(),
            sends_records: false,
        }
    }

    /// The receiving end of an exchange. Its batches begin with `outputs`.
    pub(super) fn boundary(&mut self, plan: &Operator, outputs: &[Column]) -> Result<Node> {
        let Kind::Exchange(exchange, senders) = &plan.kind else {
            return Err(Failure::internal("not an exchange"));
        };
        let fragment = self.fragment(plan, senders, outputs)?;
        let tasks = senders.len();
        let boundary: Box<dyn NetworkBoundary> = match exchange {
            Exchange::Collect(_) => Box::new(NetworkCoalesceExec::try_new(fragment, tasks, 1)?),
            Exchange::Broadcast => Box::new(NetworkBroadcastExec::try_new(
                Arc::new(BroadcastExec::new(fragment, 1)),
                tasks,
            )?),
            Exchange::Shuffle(_) => {
                let last = fragment.schema().fields.len() - 1;
                let by_hash = Partitioning::Hash(
                    vec![Arc::new(expressions::Column::new(&last.to_string(), last))],
                    1,
                );
                Box::new(NetworkShuffleExec::try_new(
                    Arc::new(RepartitionExec::try_new(fragment, by_hash)?),
                    tasks,
                )?)
            }
        };
        let mut stage = boundary.input_stage().clone();
        self.count += 1;
        if let Stage::Local(stage) = &mut stage {
            stage.query_id = self.query;
            stage.num = self.count;
        }
        Ok(boundary.with_input_stage(stage)?)
    }

    fn fragment(
        &mut self,
        exchange: &Operator,
        senders: &[usize],
        outputs: &[Column],
    ) -> Result<Node> {
        let keys = exchange.kind.expressions();
        let mut inputs = Vec::new();
        self.sends_records |= outputs.iter().any(|(_, ty)| has_records(*ty));
        // A batch without columns might lose its length.
        let mut values = if outputs.is_empty() {
            vec![Expr::literal(true, Type::Bool)]
        } else {
            references(outputs)
        };
        let hashed = (!keys.is_empty()).then_some((keys.len(), self.query.as_u64_pair().0));
        let types = values
            .iter()
            .map(|value| data_type(value.ty))
            .chain(hashed.map(|_| DataType::UInt64))
            .map(|ty| ty.to_string())
            .collect();
        values.extend(keys.into_iter().cloned());
        let stage = self.cut(
            &exchange.inputs[0],
            &values.iter().flat_map(Expr::typed_columns).collect(),
            &mut inputs,
        )?;
        let header = Header {
            statement: self.statement.clone(),
            workers: senders
                .iter()
                .map(|number| (*number, url_of(&self.workers[*number])))
                .collect(),
            types,
            hashed,
            is_measured: self.is_measured,
            originals: stage
                .descendants()
                .map(|copy| self.originals[&address(copy)])
                .collect(),
        };
        let root = Operator {
            kind: Kind::Append(Vec::new(), vec![values]),
            inputs: vec![stage],
            ..*exchange
        };
        Ok(Fragment::node(header, &codec::encode(&root)?, inputs)?)
    }

    /// Replaces exchanges with references to `boundaries`.
    fn cut(&mut self, plan: &Tree, wanted: &Columns, boundaries: &mut Vec<Node>) -> Result<Tree> {
        let (kind, inputs) = if let Kind::Exchange(..) = plan.kind {
            let columns = Vec::from_iter(wanted.clone());
            boundaries.push(self.boundary(plan, &columns)?);
            (Kind::Receive(boundaries.len() - 1, columns), Vec::new())
        } else {
            let inputs =
                plan.inputs.iter().enumerate().map(|(number, input)| {
                    self.cut(input, &needs(plan, number, wanted), boundaries)
                });
            (plan.kind.clone(), inputs.collect::<Result<_>>()?)
        };
        let copy = Arc::new(Operator {
            kind,
            inputs,
            estimate: plan.estimate,
            // A task sees only some of the rows, so its counts must not correct later estimates.
            signature: None,
        });
        self.originals.insert(address(&copy), address(plan));
        Ok(copy)
    }
}
