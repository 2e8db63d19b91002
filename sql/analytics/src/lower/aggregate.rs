//! Grouping and `DISTINCT`. DataFusion forms the groups and drives our accumulators.

use std::cmp::Ordering;
use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, BooleanArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, ScalarValue, resources_err};
use datafusion::logical_expr::function::AccumulatorArgs;
use datafusion::logical_expr::{self, AggregateUDF, AggregateUDFImpl, EmitTo, GroupsAccumulator, Signature, Volatility};
use datafusion::physical_expr::aggregate::{AggregateExprBuilder, AggregateFunctionExpr};
use datafusion::physical_expr::{PhysicalExpr, expressions};
use datafusion::physical_plan::aggregates::{AggregateExec, AggregateMode, PhysicalGroupBy};
use sql_executor::{Context, Row};
use sql_planner::{AggregateCall, ColumnId, Expr, ExprKind, Plan, SortKey};
use sql_types::{Accumulator, Datum, Type, sort_interruptibly};

use super::{Execution, Needed, including};
use crate::batch::{self, Column};
use crate::rewrite::new_column;
use crate::step::{Operator, compare_by_address, external};

/// The values that a call reads from each row: its arguments, its sort keys and its filter, which guards the others.
pub(super) fn operands(call: &AggregateCall) -> Vec<Expr> {
    let values = call.args.iter().chain(call.order.iter().map(|key| &key.expr)).cloned();
    let Some(filter) = &call.filter else { return values.collect() };
    let guard = |value: Expr| match value.ty {
        _ if value.as_column().is_some() => value,
        ty => Expr::new(ExprKind::Case, vec![filter.clone(), value, Expr::literal(Datum::Null, ty)], ty),
    };
    values.map(guard).chain([filter.clone()]).collect()
}

/// Whether a row of [`operands`] passes the call's filter.
pub(super) fn passes(call: &AggregateCall, operands: &[Datum]) -> bool {
    call.filter.is_none() || operands.last().and_then(Datum::as_bool) == Some(true)
}

/// The columns that a function reads.
pub(super) struct Arguments {
    pub(super) columns: Vec<Column>,
    /// Never empty, because DataFusion takes the number of rows from the first.
    pub(super) references: Vec<Arc<dyn PhysicalExpr>>,
}

impl Arguments {
    fn new(input: &Operator, ids: &[ColumnId]) -> Result<Self> {
        let columns = ids.iter().map(|id| Ok(input.columns[input.position(*id)?])).collect::<Result<_>>()?;
        let mut references = ids.iter().map(|id| input.reference(*id)).collect::<Result<Vec<_>>>()?;
        references.extend(ids.is_empty().then(|| expressions::lit(true)));
        Ok(Self { columns, references })
    }
}

impl Execution {
    /// Provides the [`operands`] of each call as columns.
    pub(super) fn arguments(&self, input: Operator, calls: &[&AggregateCall]) -> Result<(Operator, Vec<Arguments>)> {
        let (input, filters) = self.materialize(input, calls.iter().filter_map(|call| call.filter.clone()).collect())?;
        let mut filters = filters.into_iter().map(|id| Expr::column(id, Type::Bool));
        let lists = calls
            .iter()
            .map(|call| operands(&AggregateCall { filter: call.filter.as_ref().and_then(|_| filters.next()), ..(*call).clone() }));
        let lists: Vec<_> = lists.collect();
        let (input, mut ids) = self.materialize(input, lists.concat())?;
        let arguments = lists.iter().map(|list| Arguments::new(&input, ids.drain(..list.len()).as_slice())).collect::<Result<_>>()?;
        Ok((input, arguments))
    }

    pub(super) fn aggregate(
        &self,
        input: &Plan,
        keys: &[(ColumnId, Expr)],
        calls: &[(ColumnId, AggregateCall)],
        needed: &Needed,
    ) -> Result<Operator> {
        let is_used = |(id, call): &&(ColumnId, AggregateCall)| needed.contains(id) || operands(call).iter().any(Expr::is_volatile);
        let calls: Vec<_> = calls.iter().filter(is_used).cloned().collect();
        if keys.is_empty() && calls.is_empty() {
            return Ok(self.values(Vec::new(), &[Vec::new()]));
        }
        let exprs: Vec<_> = keys.iter().map(|(_, key)| key.clone()).collect();
        let read: Vec<_> = calls.iter().flat_map(|(_, call)| operands(call)).collect();
        let (input, ids) = self.materialize(self.lower(input, &including(&Needed::new(), exprs.iter().chain(&read)), None)?, exprs)?;
        let values: Vec<_> = ids.iter().zip(keys).map(|(id, (_, key))| Expr::column(*id, key.ty)).collect();
        let mut renames: Vec<_> = ids.into_iter().zip(keys.iter().map(|(id, _)| *id)).filter(|(_, id)| needed.contains(id)).collect();
        let grouped = self.group(input, &values, &calls, &renames.iter().map(|(id, _)| *id).collect())?;
        renames.extend(calls.iter().map(|(id, _)| (*id, *id)));
        self.select(grouped, renames)
    }

    /// Returns, for each group, the results of the calls and the `needed` columns of its first row.
    pub(super) fn group(&self, input: Operator, keys: &[Expr], calls: &[(ColumnId, AggregateCall)], needed: &Needed) -> Result<Operator> {
        let (input, keys) = self.keys(input, keys.to_vec())?;
        let (input, arguments) = self.arguments(input, &calls.iter().map(|(_, call)| call).collect::<Vec<_>>())?;
        let (mut columns, mut functions) = (Arguments::new(&input, &keys)?.columns, Vec::new());
        for ((id, call), arguments) in calls.iter().zip(arguments) {
            columns.push((*id, call.function.ret));
            functions.push(self.function(&input, Some(call.clone()), arguments, call.function.ret)?);
        }
        for (id, ty) in input.columns.iter().filter(|(id, _)| needed.contains(id) && !keys.contains(id)) {
            columns.push((*id, *ty));
            functions.push(self.function(&input, None, Arguments::new(&input, &[*id])?, *ty)?);
        }
        let groups = PhysicalGroupBy::new_single(keys.iter().map(|id| Ok((input.reference(*id)?, id.to_string()))).collect::<Result<_>>()?);
        let filters = vec![None; functions.len()];
        let exec = AggregateExec::try_new(AggregateMode::Single, groups, functions, filters, input.exec.clone(), input.exec.schema())?;
        Ok(self.operator(if keys.is_empty() { "Aggregate" } else { "HashAggregate" }, Arc::new(exec), columns, &[&input]))
    }

    fn function(
        &self,
        input: &Operator,
        call: Option<AggregateCall>,
        arguments: Arguments,
        ty: Type,
    ) -> Result<Arc<AggregateFunctionExpr>> {
        let function = match call {
            Some(call) if call.function.name == "count" && !call.distinct && call.filter.is_none() && call.order.is_empty() => {
                datafusion::functions_aggregate::count::count_udaf()
            }
            _ => {
                let signature = Signature::variadic_any(Volatility::Volatile);
                Arc::new(AggregateUDF::from(Aggregate { call, columns: arguments.columns, ty, context: self.context.clone(), signature }))
            }
        };
        AggregateExprBuilder::new(function, arguments.references)
            .schema(input.exec.schema())
            .alias(new_column().to_string())
            .build()
            .map(Arc::new)
    }
}

#[derive(Clone)]
struct Aggregate {
    /// `None` returns the first value.
    call: Option<AggregateCall>,
    columns: Vec<Column>,
    ty: Type,
    context: Arc<Context>,
    signature: Signature,
}

compare_by_address!(Aggregate);

impl AggregateUDFImpl for Aggregate {
    fn name(&self) -> &str {
        self.call.as_ref().map_or("first", |call| call.function.name)
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(batch::data_type(self.ty))
    }

    fn accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn logical_expr::Accumulator>> {
        Ok(Box::new(Groups { aggregate: self.clone(), states: vec![self.initial_state()], bytes: 0 }))
    }

    fn groups_accumulator_supported(&self, _: AccumulatorArgs) -> bool {
        true
    }

    fn create_groups_accumulator(&self, _: AccumulatorArgs) -> Result<Box<dyn GroupsAccumulator>> {
        Ok(Box::new(Groups { aggregate: self.clone(), states: Vec::new(), bytes: 0 }))
    }
}

#[derive(Debug)]
enum State {
    First(Option<Datum>),
    Running(Accumulator),
    /// The rows of a call with `ORDER BY`.
    Buffered(Vec<Row>),
    /// The rows of a call with `DISTINCT`, which PostgreSQL also aggregates in ascending order.
    Distinct(BTreeSet<Row>),
}

fn compare(order: &[SortKey], left: &[Datum], right: &[Datum]) -> Ordering {
    let mut orders = order.iter().zip(left.iter().zip(right)).map(|(key, (left, right))| {
        let reversed = if left.is_null() || right.is_null() { key.nulls_first } else { key.descending };
        if reversed { right.cmp(left) } else { left.cmp(right) }
    });
    orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
}

impl Aggregate {
    fn initial_state(&self) -> State {
        match &self.call {
            None => State::First(None),
            Some(call) if call.distinct => State::Distinct(BTreeSet::new()),
            Some(call) if !call.order.is_empty() => State::Buffered(Vec::new()),
            Some(call) => State::Running(call.function.accumulator()),
        }
    }

    /// Adds a row to a group, and returns the change in its memory.
    fn update(&self, state: &mut State, arrays: &[ArrayRef], position: usize) -> Result<isize> {
        if matches!(state, State::First(Some(_))) {
            return Ok(0);
        }
        let mut row = batch::row(arrays, &self.columns, position)?;
        let bytes = batch::row_size(&row) as isize;
        match (state, &self.call) {
            (_, Some(call)) if !passes(call, &row) => return Ok(0),
            (State::Running(accumulator), Some(call)) => {
                let before = accumulator.memory_size();
                accumulator.update(&row[..call.args.len()], &*self.context).map_err(external)?;
                return Ok(accumulator.memory_size() as isize - before as isize);
            }
            (State::Buffered(rows), _) => rows.push(row),
            (State::Distinct(rows), _) => return Ok(if rows.insert(row) { bytes } else { 0 }),
            (state, _) => *state = State::First(row.pop()),
        }
        Ok(bytes)
    }

    fn finish(&self, state: State) -> sql_types::Result<Datum> {
        let (mut rows, call) = match (state, &self.call) {
            (State::First(Some(value)), _) => return Ok(value),
            (State::Running(accumulator), _) => return accumulator.finish(&*self.context),
            (State::Buffered(rows), Some(call)) => (rows, call),
            (State::Distinct(rows), Some(call)) => (rows.into_iter().collect(), call),
            _ => return Ok(Datum::Null),
        };
        let (mut accumulator, width) = (call.function.accumulator(), call.args.len());
        sort_interruptibly(&mut rows, &*self.context, |left, right| compare(&call.order, &left[width..], &right[width..]))?;
        rows.iter().try_for_each(|row| accumulator.update(&row[..width], &*self.context))?;
        accumulator.finish(&*self.context)
    }
}

#[derive(Debug)]
struct Groups {
    aggregate: Aggregate,
    states: Vec<State>,
    bytes: usize,
}

/// With one partition, DataFusion asks for partial states only in order to spill them.
fn cannot_spill<T>() -> Result<T> {
    resources_err!("aggregates are not spilled to disk")
}

impl GroupsAccumulator for Groups {
    fn update_batch(&mut self, arrays: &[ArrayRef], groups: &[usize], _: Option<&BooleanArray>, count: usize) -> Result<()> {
        self.states.resize_with(count, || self.aggregate.initial_state());
        for (position, group) in groups.iter().enumerate() {
            self.bytes = self.bytes.saturating_add_signed(self.aggregate.update(&mut self.states[*group], arrays, position)?);
        }
        Ok(())
    }

    fn evaluate(&mut self, emit: EmitTo) -> Result<ArrayRef> {
        let results = emit.take_needed(&mut self.states).into_iter().map(|state| self.aggregate.finish(state).map_err(external));
        let results = results.collect::<Result<Vec<_>>>()?;
        if self.states.is_empty() {
            self.bytes = 0;
        }
        Ok(batch::to_array(&mut results.iter(), self.aggregate.ty))
    }

    fn size(&self) -> usize {
        self.bytes + self.states.capacity() * size_of::<State>()
    }

    fn state(&mut self, _: EmitTo) -> Result<Vec<ArrayRef>> {
        cannot_spill()
    }

    fn merge_batch(&mut self, _: &[ArrayRef], _: &[usize], _: usize) -> Result<()> {
        cannot_spill()
    }

    fn convert_to_state(&self, _: &[ArrayRef], _: Option<&BooleanArray>) -> Result<Vec<ArrayRef>> {
        cannot_spill()
    }
}

/// Aggregation without `GROUP BY` has one group.
impl logical_expr::Accumulator for Groups {
    fn update_batch(&mut self, arrays: &[ArrayRef]) -> Result<()> {
        GroupsAccumulator::update_batch(self, arrays, &vec![0; arrays[0].len()], None, 1)
    }

    fn evaluate(&mut self) -> Result<ScalarValue> {
        ScalarValue::try_from_array(&GroupsAccumulator::evaluate(self, EmitTo::All)?, 0)
    }

    fn size(&self) -> usize {
        GroupsAccumulator::size(self)
    }

    fn state(&mut self) -> Result<Vec<ScalarValue>> {
        cannot_spill()
    }

    fn merge_batch(&mut self, _: &[ArrayRef]) -> Result<()> {
        cannot_spill()
    }
}
