//! Charges the batches that wait in exchanges to their statement.

use std::fmt;
use std::sync::{Arc, Mutex};

use datafusion_common::Result;
use datafusion_execution::disk_manager::{DiskManagerBuilder, DiskManagerMode};
use datafusion_execution::memory_pool::{MemoryPool, MemoryReservation};
use datafusion_execution::runtime_env::{RuntimeEnv, RuntimeEnvBuilder};
use sql_types::{Budget, Memory};

use super::{encode_error, unavailable};
use crate::lock;

#[derive(Default)]
pub(super) struct Buffers(Mutex<Option<Budget>>);

impl Buffers {
    /// Charges further batches to `memory`, until the result is dropped. The library frees its
    /// plans later than that.
    pub(super) fn charge_to(self: &Arc<Self>, memory: &Memory) -> Charge {
        *lock(&self.0) = Some(memory.budget());
        Charge(self.clone())
    }

    /// It has no temporary files, because DataFusion does not encrypt them.
    pub(super) fn runtime(self: &Arc<Self>) -> Result<Arc<RuntimeEnv>> {
        let disk = DiskManagerBuilder::default().with_mode(DiskManagerMode::Disabled);
        RuntimeEnvBuilder::new()
            .with_memory_pool(self.clone())
            .with_disk_manager_builder(disk)
            .build_arc()
    }
}

pub(super) struct Charge(Arc<Buffers>);

impl Drop for Charge {
    fn drop(&mut self) {
        *lock(&self.0.0) = None;
    }
}

impl MemoryPool for Buffers {
    fn name(&self) -> &str {
        "statement"
    }

    fn grow(&self, _: &MemoryReservation, bytes: usize) {
        lock(&self.0)
            .iter_mut()
            .for_each(|budget| budget.resize(budget.bytes() + bytes));
    }

    fn shrink(&self, _: &MemoryReservation, bytes: usize) {
        lock(&self.0)
            .iter_mut()
            .for_each(|budget| budget.resize(budget.bytes().saturating_sub(bytes)));
    }

    fn try_grow(&self, _: &MemoryReservation, bytes: usize) -> Result<()> {
        lock(&self.0)
            .iter_mut()
            .try_for_each(|budget| budget.charge_bytes(bytes))
            .map_err(|error| encode_error(unavailable(error)))
    }

    fn reserved(&self) -> usize {
        lock(&self.0).as_ref().map_or(0, Budget::bytes)
    }
}

impl fmt::Debug for Buffers {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Display for Buffers {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        f.write_str(self.name())
    }
}
