//! The operators of one stage, as a node of a DataFusion plan. Its children are the exchanges that
//! it reads.

use std::fmt;
use std::sync::Arc;

use arrow::datatypes::{Field, Schema};
use datafusion_common::tree_node::TreeNodeRecursion;
use datafusion_common::{Result, internal_datafusion_err};
use datafusion_execution::{SendableRecordBatchStream, TaskContext};
use datafusion_physical_expr::{EquivalenceProperties, Partitioning, PhysicalExpr};
use datafusion_physical_plan::execution_plan::{Boundedness, EmissionType};
use datafusion_physical_plan::metrics::{ExecutionPlanMetricsSet, MetricsSet};
use datafusion_physical_plan::stream::RecordBatchStreamAdapter;
use datafusion_physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use datafusion_proto::physical_plan::{PhysicalExtensionCodec, PhysicalProtoConverterExtension};
use futures::StreamExt;
use serde::{Deserialize, Serialize};
use sql_executor::Delegation;

use super::report::Report;
use super::{encode_error, worker};

pub(super) type Node = Arc<dyn ExecutionPlan>;

/// What a worker can read before it has the statement's catalog.
#[derive(Serialize, Deserialize)]
pub(super) struct Header {
    pub(super) statement: Delegation,
    /// The number and URL of each task's worker.
    pub(super) workers: Vec<(usize, String)>,
    /// The Arrow types of the result.
    pub(super) types: Vec<String>,
    /// For a shuffle, how many of the plan's last values are replaced by their hash, and its seed.
    pub(super) hashed: Option<(usize, u64)>,
    pub(super) is_measured: bool,
    /// For the task's report: the address of each operator's original in the coordinator, in the
    /// order of [`descendants`](crate::operator::Operator::descendants).
    pub(super) originals: Vec<usize>,
}

#[derive(Clone)]
pub(super) struct Fragment {
    pub(super) header: Arc<Header>,
    /// Encoded operators, of which the first is an `Append` that lists the values of the result.
    pub(super) plan: Arc<[u8]>,
    pub(super) inputs: Vec<Node>,
    properties: Arc<PlanProperties>,
    metrics: ExecutionPlanMetricsSet,
}

impl Fragment {
    pub(super) fn node(header: Header, plan: &[u8], inputs: Vec<Node>) -> Result<Node> {
        let fields = header
            .types
            .iter()
            .enumerate()
            .map(|(number, ty)| Ok(Field::new(number.to_string(), ty.parse()?, true)));
        let schema =
            EquivalenceProperties::new(Arc::new(Schema::new(fields.collect::<Result<Vec<_>>>()?)));
        let properties = PlanProperties::new(
            schema,
            Partitioning::UnknownPartitioning(1),
            EmissionType::Incremental,
            Boundedness::Bounded,
        );
        Ok(Arc::new(Self {
            header: header.into(),
            plan: plan.into(),
            inputs,
            properties: properties.into(),
            metrics: Default::default(),
        }))
    }

    pub(super) fn report(&self, report: &Report) {
        report.publish(&self.metrics);
    }
}

impl ExecutionPlan for Fragment {
    fn name(&self) -> &str {
        "Fragment"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        &self.properties
    }

    fn children(&self) -> Vec<&Node> {
        self.inputs.iter().collect()
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn with_new_children(self: Arc<Self>, inputs: Vec<Node>) -> Result<Node> {
        Ok(Arc::new(Self {
            inputs,
            ..Self::clone(&self)
        }))
    }

    fn execute(&self, _: usize, context: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let schema = self.schema();
        let batches = worker::start(self.clone(), context)?;
        let batches = batches.map(move |batch| {
            batch
                .and_then(|batch| batch.into_record_batch(&schema))
                .map_err(encode_error)
        });
        Ok(Box::pin(RecordBatchStreamAdapter::new(
            self.schema(),
            batches,
        )))
    }

    fn metrics(&self) -> Option<MetricsSet> {
        Some(self.metrics.clone_inner())
    }
}

impl fmt::Debug for Fragment {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl DisplayAs for Fragment {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Writes the header as JSON, followed by the plan.
#[derive(Debug)]
pub(super) struct Codec;

impl PhysicalExtensionCodec for Codec {
    fn try_decode(
        &self,
        bytes: &[u8],
        inputs: &[Node],
        _: &TaskContext,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<Node> {
        let mut values = serde_json::Deserializer::from_slice(bytes).into_iter();
        let header = values
            .next()
            .and_then(Result::ok)
            .ok_or_else(|| internal_datafusion_err!("a stage is malformed"))?;
        Fragment::node(header, &bytes[values.byte_offset()..], inputs.to_vec())
    }

    fn try_encode(
        &self,
        node: Node,
        out: &mut Vec<u8>,
        _: &dyn PhysicalProtoConverterExtension,
    ) -> Result<()> {
        let fragment = node
            .downcast_ref::<Fragment>()
            .ok_or_else(|| internal_datafusion_err!("{} is not a stage", node.name()))?;
        serde_json::to_writer(&mut *out, &*fragment.header).map_err(std::io::Error::from)?;
        out.extend_from_slice(&fragment.plan);
        Ok(())
    }
}
