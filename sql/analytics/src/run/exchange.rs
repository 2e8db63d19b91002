//! The operators at the edges of a distributed query's stages.

use std::sync::{Arc, Mutex};

use futures::{StreamExt, stream};
use sql_executor::Context;

use super::{Execution, Frame, references};
use crate::batch::{Batches, Column, produce};
use crate::error::{Failure, Result};
use crate::operator::Tree;
use crate::{Resources, distributed, lock};

/// One worker's part of a stage.
pub(super) struct Task {
    worker: usize,
    /// The rows from other stages, until an operator takes them.
    inputs: Mutex<Vec<Option<Batches>>>,
}

impl Execution {
    pub(crate) fn of_task(
        context: Arc<Context>,
        resources: Arc<Resources>,
        is_measured: bool,
        worker: usize,
        inputs: Vec<Batches>,
    ) -> Arc<Self> {
        let task = Task {
            worker,
            inputs: Mutex::new(inputs.into_iter().map(Some).collect()),
        };
        Arc::new(Self {
            task: Some(task),
            ..Self::new(context, resources, is_measured)
        })
    }
}

impl Frame {
    pub(super) fn on_worker(
        &self,
        worker: usize,
        input: &Tree,
        outputs: &[Column],
    ) -> Result<Vec<Batches>> {
        if self
            .execution
            .task
            .as_ref()
            .is_some_and(|task| task.worker != worker)
        {
            return Ok((0..self.streams).map(|_| stream::empty().boxed()).collect());
        }
        self.start(input, outputs)
    }

    pub(super) fn receive(&self, input: usize) -> Result<Batches> {
        let rows = self
            .execution
            .task
            .as_ref()
            .and_then(|task| lock(&task.inputs).get_mut(input)?.take());
        rows.ok_or_else(|| Failure::internal("an exchange is read twice"))
    }

    pub(super) fn exchange(&self, operator: &Tree, outputs: &[Column]) -> Batches {
        let frame = self.clone();
        let operator = operator.clone();
        let outputs = outputs.to_vec();
        produce(|sink| async move {
            let collected = distributed::collect(&frame.execution, &operator, &outputs).await?;
            sink.send_all(collected.map_or_else(
                || frame.stream(&operator.inputs[0], &references(&outputs)),
                Ok,
            )?)
            .await
        })
    }
}
