//! Charges an instance's memory and tables to its own limit and to a budget that it shares.

use crate::MEMORY_BYTES_MAX;
use wasmi::ResourceLimiter;
use wasmi::errors::{LimiterError, MemoryError, TableError};

const TABLES_MAX: usize = 8;
const TABLE_ELEMENT_BYTES: usize = 8;

/// Memory that several instances share.
pub trait Budget: Send {
    /// Takes `bytes`, unless that exceeds the budget.
    fn try_take(&self, bytes: usize) -> bool;
    /// Returns bytes that were taken.
    fn release(&self, bytes: usize);
}

pub(crate) struct Limiter {
    budget: Box<dyn Budget>,
    used_bytes: usize,
    /// The last charge. wasmi may still fail to grow, as when it runs out of fuel and tries again.
    pending_bytes: usize,
    /// A trap that follows a denied allocation is reported as a lack of memory.
    pub(crate) has_refused: bool,
}

impl Limiter {
    pub(crate) fn new(budget: Box<dyn Budget>) -> Limiter {
        Limiter {
            budget,
            used_bytes: 0,
            pending_bytes: 0,
            has_refused: false,
        }
    }

    pub(crate) fn used_bytes(&self) -> usize {
        self.used_bytes
    }

    pub(crate) fn charge(&mut self, bytes: usize) -> bool {
        let is_allowed = bytes <= MEMORY_BYTES_MAX - self.used_bytes && self.budget.try_take(bytes);
        self.pending_bytes = if is_allowed { bytes } else { 0 };
        self.used_bytes += self.pending_bytes;
        self.has_refused |= !is_allowed;
        is_allowed
    }

    fn undo_charge(&mut self) -> Result<(), LimiterError> {
        self.budget.release(self.pending_bytes);
        self.used_bytes -= std::mem::take(&mut self.pending_bytes);
        Ok(())
    }
}

impl Drop for Limiter {
    fn drop(&mut self) {
        self.budget.release(self.used_bytes);
    }
}

impl ResourceLimiter for Limiter {
    fn memory_growing(
        &mut self,
        current: usize,
        desired: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        Ok(self.charge(desired.saturating_sub(current)))
    }

    fn table_growing(
        &mut self,
        current: usize,
        desired: usize,
        _: Option<usize>,
    ) -> Result<bool, LimiterError> {
        Ok(self.charge(
            desired
                .saturating_sub(current)
                .saturating_mul(TABLE_ELEMENT_BYTES),
        ))
    }

    fn memory_grow_failed(&mut self, _: &MemoryError) -> Result<(), LimiterError> {
        self.undo_charge()
    }

    fn table_grow_failed(&mut self, _: &TableError) -> Result<(), LimiterError> {
        self.undo_charge()
    }

    fn instances(&self) -> usize {
        1
    }

    fn tables(&self) -> usize {
        TABLES_MAX
    }

    fn memories(&self) -> usize {
        1
    }
}
