//! The adapter between our stream functions and DataFusion's operators.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{DataFusionError, Result, internal_datafusion_err};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr, expressions};

use datafusion::physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, Partitioning, PlanProperties};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};
use sql_executor::Context;
use sql_planner::ColumnId;
use sql_types::Error;
use tokio::runtime::{Handle, RuntimeFlavor};

use crate::batch::{self, Column};
use crate::explain::Profile;

pub(crate) type Exec = Arc<dyn ExecutionPlan>;
pub(crate) type Batches = BoxStream<'static, Result<RecordBatch>>;
/// Makes an output stream from the input streams. A recursive query calls it once per iteration.
pub(crate) type Transform = Arc<dyn Fn(Vec<Batches>) -> Batches + Send + Sync>;

/// An executable plan with the meaning of its columns.
#[derive(Clone)]
pub(crate) struct Operator {
    pub(crate) exec: Exec,
    pub(crate) columns: Vec<Column>,
    pub(crate) profile: Arc<Profile>,
}

impl Operator {
    pub(crate) fn position(&self, id: ColumnId) -> Result<usize> {
        self.columns.iter().position(|(column, _)| *column == id).ok_or_else(|| internal_datafusion_err!("column {id} is not available"))
    }

    /// A DataFusion reference to a column.
    pub(crate) fn reference(&self, id: ColumnId) -> Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(expressions::Column::new(&id.to_string(), self.position(id)?)))
    }
}

/// Runs a [`Transform`] as a DataFusion operator with one partition.
#[derive(Clone)]
pub(crate) struct Step {
    inputs: Vec<Exec>,
    properties: Arc<PlanProperties>,
    transform: Transform,
}

impl Step {
    pub(crate) fn exec(inputs: Vec<Exec>, columns: &[Column], transform: Transform) -> Exec {
        let unordered = EquivalenceProperties::new(batch::schema(columns));
        let properties =
            PlanProperties::new(unordered, Partitioning::UnknownPartitioning(1), EmissionType::Incremental, Boundedness::Bounded);
        Arc::new(Self { inputs, properties: Arc::new(properties), transform })
    }

    /// A step that keeps the columns and the order of its input.
    pub(crate) fn transparent(input: Exec, transform: Transform) -> Exec {
        Arc::new(Self { properties: input.properties().clone(), inputs: vec![input], transform })
    }
}

impl fmt::Debug for Step {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl DisplayAs for Step {
    fn fmt_as(&self, _: DisplayFormatType, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl ExecutionPlan for Step {
    fn name(&self) -> &str {
        "Step"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Exec> {
        self.inputs.iter().collect()
    }

    fn apply_expressions(&self, _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, inputs: Vec<Exec>) -> Result<Exec> {
        Ok(Arc::new(Self { inputs, ..Self::clone(&self) }))
    }

    fn execute(&self, _: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let output = (self.transform)(self.inputs.iter().map(|input| start(input, &task)).collect());
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), output)))
    }
}

/// The output of a plan, which starts when the stream is first polled.
pub(crate) fn start(exec: &Exec, task: &Arc<TaskContext>) -> Batches {
    let (exec, task) = (exec.clone(), task.clone());
    stream::once(async move { exec.execute(0, task) }).try_flatten().boxed()
}

/// Lets other tasks run between batches.
///
/// DataFusion's cooperative stream takes from the task's budget before it polls its input, so a plan deeper than that budget would
/// never reach its leaves.
pub(crate) async fn cooperate(batch: RecordBatch) -> Result<RecordBatch> {
    if batch.num_rows() < batch::MAX_ROWS {
        tokio::task::consume_budget().await;
    } else {
        tokio::task::yield_now().await;
    }
    Ok(batch)
}

/// Wraps an operator that can compute for a long time without yielding, so that other sessions move to another thread meanwhile.
pub(crate) fn blocking(exec: Exec) -> Exec {
    if Handle::current().runtime_flavor() != RuntimeFlavor::MultiThread {
        return exec;
    }
    let poll =
        |mut inputs: Vec<Batches>| stream::poll_fn(move |waker| tokio::task::block_in_place(|| inputs[0].poll_next_unpin(waker))).boxed();
    Step::transparent(exec, Arc::new(poll))
}

/// Carries a SQL error through DataFusion.
pub(crate) fn external(error: Error) -> DataFusionError {
    DataFusionError::External(Box::new(error))
}

pub(crate) fn unsupported<T>(feature: &str) -> Result<T> {
    Err(external(Error::unsupported(feature)))
}

pub(crate) fn from_datafusion(error: &DataFusionError, context: &Context) -> Error {
    match error.find_root() {
        DataFusionError::External(inner) => inner.downcast_ref::<Error>().cloned().unwrap_or_else(|| Error::internal(inner.to_string())),
        DataFusionError::ResourcesExhausted(_) => context.memory().exhausted(),
        other => Error::internal(other.to_string()),
    }
}

/// Implements the traits that DataFusion requires of a function, for a type whose instances are all different.
macro_rules! compare_by_address {
    ($name:ident) => {
        impl std::fmt::Debug for $name {
            fn fmt(&self, formatter: &mut std::fmt::Formatter) -> std::fmt::Result {
                formatter.write_str(stringify!($name))
            }
        }

        impl PartialEq for $name {
            fn eq(&self, other: &Self) -> bool {
                std::ptr::eq(self, other)
            }
        }

        impl Eq for $name {}

        impl std::hash::Hash for $name {
            fn hash<H: std::hash::Hasher>(&self, state: &mut H) {
                std::ptr::hash(self, state);
            }
        }
    };
}
pub(crate) use compare_by_address;
