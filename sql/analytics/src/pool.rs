//! Counts DataFusion's reservations against the statement's memory limit.

use std::fmt;

use datafusion::common::{DataFusionError, Result};
use datafusion::execution::memory_pool::{MemoryLimit, MemoryPool, MemoryReservation};
use sql_planner::Memory;

#[derive(Debug)]
pub(crate) struct StatementPool(pub(crate) Memory);

impl fmt::Display for StatementPool {
    fn fmt(&self, formatter: &mut fmt::Formatter) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl MemoryPool for StatementPool {
    fn name(&self) -> &str {
        "statement"
    }

    fn grow(&self, _: &MemoryReservation, bytes: usize) {
        self.0.grow(bytes);
    }

    fn shrink(&self, _: &MemoryReservation, bytes: usize) {
        self.0.shrink(bytes);
    }

    fn try_grow(&self, _: &MemoryReservation, bytes: usize) -> Result<()> {
        self.0.check(bytes).map_err(|error| DataFusionError::ResourcesExhausted(error.to_string()))?;
        self.0.grow(bytes);
        Ok(())
    }

    fn reserved(&self) -> usize {
        self.0.used()
    }

    fn memory_limit(&self) -> MemoryLimit {
        MemoryLimit::Finite(self.0.limit())
    }
}
