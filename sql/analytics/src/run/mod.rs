//! Runs operators as streams of batches.
//!
//! A caller names the columns that it wants, and gets exactly those. Below a `Gather` it gets
//! several streams, which together hold the result and can be read on different threads.

mod accumulators;
mod advice;
mod aggregate;
mod distinct;
mod distinct_call;
mod evaluate;
mod exchange;
mod groups;
mod hash_table;
mod join;
mod overflow;
mod parallel;
mod rows;
mod scan;
mod set;
mod sort;

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{AcqRel, Relaxed};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use futures::{StreamExt, TryStreamExt};
use sql_executor::{Context, Measurement, Row};
use sql_planner::{ColumnId, Expr, WindowCall, row_count};
use sql_types::spill_file::SpillFile;

pub(crate) use self::scan::is_listed;
use crate::batch::{Batch, Batches, Column, produce};
use crate::error::{Failure, Result};
use crate::operator::{Kind, Operator, Tree};
use crate::rewrite::Columns;
use crate::tuning::Tuning;
use crate::{Resources, lock};

/// How many batches are computed between chances for the runtime to drop the task.
const YIELD_INTERVAL: usize = 256;

/// What the operators of one query share.
pub(crate) struct Execution {
    pub(crate) context: Arc<Context>,
    pub(crate) tuning: Tuning,
    pub(crate) resources: Arc<Resources>,
    /// By the operator's address. Only `EXPLAIN ANALYZE` has them.
    measurements: Option<Mutex<HashMap<usize, Measurement>>>,
    /// More lines for the operators in `EXPLAIN ANALYZE`.
    notes: Mutex<HashMap<usize, (&'static str, serde_json::Value)>>,
    /// Set if this is a part of another process's query.
    task: Option<exchange::Task>,
    spill_file: Mutex<Option<Arc<SpillFile>>>,
    steps: AtomicUsize,
}

/// The circumstances in which an operator is started.
#[derive(Clone)]
pub(crate) struct Frame {
    execution: Arc<Execution>,
    /// How many streams it must return.
    streams: usize,
    /// The keys that the enclosing index join looks up.
    keys: Option<Arc<[Row]>>,
    work_tables: Vec<(usize, Arc<[Batch]>)>,
}

pub(crate) fn references(columns: &[Column]) -> Vec<Expr> {
    columns
        .iter()
        .map(|(id, ty)| Expr::column(*id, *ty))
        .collect()
}

/// The position of `expr`, which is added unless an equal expression gives the same value.
fn place(exprs: &mut Vec<Expr>, expr: &Expr) -> usize {
    let known = exprs.iter().position(|known| known == expr);
    known.filter(|_| !expr.is_volatile()).unwrap_or_else(|| {
        exprs.push(expr.clone());
        exprs.len() - 1
    })
}

/// The columns that expressions read, in ascending order.
fn columns_of<'a>(exprs: impl IntoIterator<Item = &'a Expr>) -> Vec<Column> {
    exprs
        .into_iter()
        .flat_map(Expr::typed_columns)
        .collect::<Columns>()
        .into_iter()
        .collect()
}

/// Rewrites expressions to read a batch with the given columns.
fn positional<'a>(exprs: impl IntoIterator<Item = &'a Expr>, layout: &[Column]) -> Vec<Expr> {
    let ids: Vec<_> = layout.iter().map(|(id, _)| *id).collect();
    let mut exprs: Vec<_> = exprs.into_iter().cloned().collect();
    exprs.iter_mut().for_each(|expr| expr.reposition(&ids));
    exprs
}

/// Where each wanted column is among the available ones.
fn positions(wanted: &[Column], available: &[Column]) -> Result<Vec<usize>> {
    let find = |id: &ColumnId| available.iter().position(|(own, _)| own == id);
    wanted
        .iter()
        .map(|(id, _)| {
            find(id).ok_or_else(|| Failure::internal(format_args!("column {id} is not available")))
        })
        .collect()
}

fn project(input: Batches, positions: Vec<usize>) -> Batches {
    input
        .map_ok(move |batch| batch.project(positions.iter().copied()))
        .boxed()
}

impl Execution {
    pub(crate) fn new(context: Arc<Context>, resources: Arc<Resources>, is_measured: bool) -> Self {
        let tuning = Tuning::new(&context);
        let measurements = is_measured.then(Mutex::default);

        Self {
            context,
            tuning,
            resources,
            measurements,
            notes: Mutex::default(),
            task: None,
            spill_file: Mutex::default(),
            steps: AtomicUsize::new(0),
        }
    }

    /// The values of expressions for each row of a plan.
    pub(crate) fn run(self: &Arc<Self>, plan: &Tree, exprs: &[Expr]) -> Result<Batches> {
        Frame {
            execution: self.clone(),
            streams: 1,
            keys: None,
            work_tables: Vec::new(),
        }
        .stream(plan, exprs)
    }

    pub(crate) fn measurement(&self, operator: &Operator) -> Option<Measurement> {
        Some(
            lock(self.measurements.as_ref()?)
                .get(&std::ptr::from_ref(operator).addr())
                .copied()
                .unwrap_or_default(),
        )
    }

    pub(crate) fn is_measured(&self) -> bool {
        self.measurements.is_some()
    }

    /// Adds what workers have measured, by the operator's address.
    pub(crate) fn add_measurements(&self, measurements: &BTreeMap<usize, Measurement>) {
        let Some(mut all) = self.measurements.as_ref().map(lock) else {
            return;
        };
        for (address, measured) in measurements {
            let sum = all.entry(*address).or_default();
            sum.loops += measured.loops;
            sum.rows += measured.rows;
            sum.startup += measured.startup;
            sum.total += measured.total;
        }
    }

    pub(crate) fn annotate(&self, operator: &Tree, label: &'static str, value: serde_json::Value) {
        lock(&self.notes).extend(
            self.is_measured()
                .then_some((Arc::as_ptr(operator).addr(), (label, value))),
        );
    }

    pub(crate) fn note(&self, operator: &Operator) -> Option<(&'static str, serde_json::Value)> {
        lock(&self.notes)
            .get(&std::ptr::from_ref(operator).addr())
            .cloned()
    }

    pub(crate) fn spilled_bytes(&self) -> usize {
        lock(&self.spill_file)
            .as_ref()
            .map_or(0, |file| file.written_bytes())
    }

    /// Every loop over batches calls this. It fails if the statement was interrupted.
    async fn pause(&self) -> Result<()> {
        // A suspended portal resumes on an I/O thread.
        sql_executor::leave_io_thread().await;
        if self.steps.fetch_add(1, Relaxed) % YIELD_INTERVAL == YIELD_INTERVAL - 1 {
            tokio::task::yield_now().await;
        }
        Ok(self.context.check_interrupt()?)
    }

    fn spill_file(&self) -> Result<Arc<SpillFile>> {
        let mut file = lock(&self.spill_file);
        if let Some(file) = &*file {
            return Ok(file.clone());
        }
        let space = self.context.memory().disk(self.context.temp_file_limit());
        Ok(file.insert(Arc::new(SpillFile::new(&space)?)).clone())
    }

    fn measure(&self, operator: &Tree, update: impl FnOnce(&mut Measurement)) {
        if let Some(measurements) = &self.measurements {
            update(
                lock(measurements)
                    .entry(Arc::as_ptr(operator).addr())
                    .or_default(),
            );
        }
    }

    /// Counts an operator's rows. `progress` holds their number and that of the operator's
    /// unfinished streams.
    fn instrument(
        self: &Arc<Self>,
        operator: &Tree,
        mut input: Batches,
        progress: Arc<[AtomicUsize; 2]>,
    ) -> Batches {
        let execution = self.clone();
        let operator = operator.clone();
        produce(|sink| async move {
            let [rows, unfinished] = &*progress;
            execution.measure(&operator, |measured| measured.loops += 1);
            for step in 0_u64.. {
                execution.pause().await?;
                let started = execution.measurements.as_ref().map(|_| Instant::now());
                let next = input.try_next().await?;
                execution.measure(&operator, |measured| {
                    let time = started.map(|started| started.elapsed()).unwrap_or_default();
                    measured.rows += next.as_ref().map_or(0, |batch| batch.rows as u64);
                    measured.startup += time * u32::from(step == 0);
                    measured.total += time;
                });
                let Some(batch) = next else { break };
                rows.fetch_add(batch.rows, Relaxed);
                sink.send(batch).await;
            }
            let is_last_stream = unfinished.fetch_sub(1, AcqRel) == 1;
            if is_last_stream && let Some(signature) = operator.signature {
                execution.resources.feedback.record(
                    signature,
                    operator.estimate.rows,
                    rows.load(Relaxed) as f64,
                );
            }
            Ok(())
        })
    }
}

impl Frame {
    fn start(&self, operator: &Tree, outputs: &[Column]) -> Result<Vec<Batches>> {
        let input = operator.inputs.first().unwrap_or(operator);
        let streams = match &operator.kind {
            Kind::Scan(read) => self.scan(read, outputs)?,
            Kind::Filter(condition) => {
                let layout = columns_of(references(outputs).iter().chain([condition]));
                self.filter(
                    self.start(input, &layout)?,
                    &layout,
                    Some(condition),
                    outputs,
                )?
            }
            Kind::Map(columns) => self.map(input, columns, outputs)?,
            Kind::Join(join) => self.join(join, &operator.inputs, outputs)?,
            Kind::Aggregate(aggregate) => self.aggregate(aggregate, input, outputs)?,
            Kind::Append(columns, sides) => {
                self.append(&operator.inputs, sides, positions(outputs, columns)?)?
            }
            Kind::OnWorker(worker) => return self.on_worker(*worker, input, outputs),
            _ => parallel::share(
                self.with_streams(1).start_serial(operator, outputs)?,
                self.streams,
            ),
        };
        let progress = Arc::new([0, streams.len()].map(AtomicUsize::new));
        Ok(streams
            .into_iter()
            .map(|stream| {
                self.execution
                    .instrument(operator, stream, progress.clone())
            })
            .collect())
    }

    /// Starts an operator that works on one stream.
    fn start_serial(&self, operator: &Tree, outputs: &[Column]) -> Result<Batches> {
        let input = operator.inputs.first().unwrap_or(operator);
        match &operator.kind {
            Kind::Values(columns, _) => Ok(project(
                self.values_list(operator),
                positions(outputs, columns)?,
            )),
            Kind::Shared(columns, subquery) => {
                self.shared(subquery, positions(outputs, columns)?, outputs)
            }
            Kind::WorkTable(id, columns) => {
                Ok(project(self.work_table(*id)?, positions(outputs, columns)?))
            }
            Kind::Expand(calls, columns, is_numbered) => {
                self.expand(input, calls, columns, *is_numbered, outputs)
            }
            Kind::Lateral(kind, plan) => self.lateral(input, *kind, plan, outputs),
            Kind::Distinct(keys) => self.distinct(input, keys, outputs),
            Kind::Window(windows) => self.window(input, windows, outputs),
            Kind::Sort(sort) => self.sort(sort, input, outputs),
            Kind::Limit(limit, offset) => {
                self.limit(input, [limit.clone(), offset.clone()], outputs)
            }
            Kind::Lock(locks) => self.lock(input, locks, outputs),
            Kind::Merge(columns, sides, order) => {
                self.merge(&operator.inputs, columns, sides, order, outputs)
            }
            Kind::Repeat(kind, all, counts) => self.repeat(input, *kind, *all, counts, outputs),
            Kind::Recursion(_, _, columns, _) => Ok(project(
                self.recursion(operator),
                positions(outputs, columns)?,
            )),
            Kind::Gather(workers) => Ok(self.gather(input, *workers, outputs)),
            Kind::Exchange(..) => Ok(self.exchange(operator, outputs)),
            Kind::Receive(input, columns) => {
                Ok(project(self.receive(*input)?, positions(outputs, columns)?))
            }
            Kind::Scan(_)
            | Kind::Filter(_)
            | Kind::Map(_)
            | Kind::Join(_)
            | Kind::Aggregate(_)
            | Kind::Append(..)
            | Kind::OnWorker(_) => self.stream(operator, &references(outputs)),
        }
    }

    fn with_streams(&self, streams: usize) -> Self {
        Self {
            streams,
            ..self.clone()
        }
    }

    /// The values of expressions for each row of an operator.
    fn values(&self, operator: &Tree, exprs: &[Expr]) -> Result<Vec<Batches>> {
        let layout = columns_of(exprs);
        let streams = self
            .start(operator, &layout)?
            .into_iter()
            .map(|stream| self.execution.compute(stream, &layout, exprs));
        // The rows of a join can share a large value, which is copied into each row's key.
        let may_copy = exprs
            .iter()
            .any(|expr| crate::batch::is_copied_into_keys(expr.ty));
        Ok(streams
            .map(|stream| {
                if may_copy {
                    crate::batch::limit_size(stream)
                } else {
                    stream
                }
            })
            .collect())
    }

    /// Like [`Self::values`], as one stream.
    fn stream(&self, operator: &Tree, exprs: &[Expr]) -> Result<Batches> {
        Ok(self.with_streams(1).values(operator, exprs)?.remove(0))
    }

    fn map(
        &self,
        input: &Tree,
        columns: &[(ColumnId, Expr)],
        outputs: &[Column],
    ) -> Result<Vec<Batches>> {
        // The side effects of a volatile value are part of the query, even if the value is not.
        let is_computed = |(id, expr): &&(ColumnId, Expr)| {
            outputs.iter().any(|(wanted, _)| wanted == id) || expr.is_volatile()
        };
        let (mut layout, mut exprs): (Vec<_>, Vec<_>) = columns
            .iter()
            .filter(is_computed)
            .map(|(id, expr)| ((*id, expr.ty), expr.clone()))
            .unzip();
        let retained: Vec<_> = outputs
            .iter()
            .copied()
            .filter(|(id, _)| columns.iter().all(|(own, _)| own != id))
            .collect();
        exprs.extend(references(&retained));
        layout.extend(retained);
        let places = positions(outputs, &layout)?;
        Ok(self
            .values(input, &exprs)?
            .into_iter()
            .map(|stream| project(stream, places.clone()))
            .collect())
    }

    /// Reads no batch beyond the last row, because reading may lock rows.
    fn limit(
        &self,
        input: &Tree,
        [limit, offset]: [Option<Expr>; 2],
        outputs: &[Column],
    ) -> Result<Batches> {
        let mut input = self.stream(input, &references(outputs))?;
        let context = self.execution.context.clone();
        Ok(produce(|sink| async move {
            let mut skip = evaluate_count(offset, &context, "OFFSET")
                .await?
                .unwrap_or(0);
            let mut take = evaluate_count(limit, &context, "LIMIT")
                .await?
                .unwrap_or(usize::MAX);
            while take > 0
                && let Some(batch) = input.try_next().await?
            {
                let skipped = skip.min(batch.rows);
                let taken = take.min(batch.rows - skipped);
                skip -= skipped;
                take -= taken;
                sink.send(batch.slice(skipped, taken)).await;
            }
            Ok(())
        }))
    }

    fn window(
        &self,
        input: &Tree,
        windows: &[(ColumnId, WindowCall)],
        outputs: &[Column],
    ) -> Result<Batches> {
        let retained: Vec<_> = outputs
            .iter()
            .copied()
            .filter(|(id, _)| windows.iter().all(|(own, _)| own != id))
            .collect();
        let mut exprs = references(&retained);
        let mut calls = Vec::from_iter(windows.iter().map(|(_, window)| window.clone()));
        for WindowCall {
            call,
            partition,
            order,
            ..
        } in &mut calls
        {
            for expr in call
                .args
                .iter_mut()
                .chain(&mut call.filter)
                .chain(partition)
                .chain(order.iter_mut().map(|key| &mut key.expr))
            {
                let position = exprs
                    .iter()
                    .position(|known| known == expr && !expr.is_volatile())
                    .unwrap_or(exprs.len());
                let value = std::mem::replace(expr, Expr::column(position, expr.ty));
                exprs.extend((position == exprs.len()).then_some(value));
            }
        }
        let result = |id: &ColumnId| {
            windows
                .iter()
                .position(|(own, _)| own == id)
                .map(|call| exprs.len() + call)
        };
        let places = outputs
            .iter()
            .filter_map(|(id, _)| {
                result(id).or_else(|| retained.iter().position(|(own, _)| own == id))
            })
            .collect();
        Ok(project(
            crate::window::run(
                calls,
                self.stream(input, &exprs)?,
                self.execution.context.clone(),
            ),
            places,
        ))
    }
}

async fn evaluate_count(
    count: Option<Expr>,
    context: &Context,
    clause: &str,
) -> Result<Option<usize>> {
    let Some(count) = count else { return Ok(None) };
    Ok(row_count(
        &Expr::literal(
            count.eval_io(&[], &context.eval(), context).await?,
            count.ty,
        ),
        &context.eval(),
        clause,
    )?)
}
