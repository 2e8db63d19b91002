//! The parts of a worker that a subsystem may borrow while the event loop calls it.

use crate::exec::executor::Executor;
use crate::shared_state::SharedState;
use base::slot_map::{CoreId, SlotMap};
use netio::Now;
use std::sync::Arc;

/// Everything a subsystem needs besides its own state. It gives no access to other subsystems.
pub(crate) struct WorkerContext<'a, K> {
    pub(crate) id: CoreId,
    pub(crate) placement: SlotMap,
    pub(crate) kernel: &'a mut K,
    pub(crate) executor: &'a mut Executor,
    pub(crate) shared: &'a Arc<SharedState>,
    /// The time at which this event-loop iteration runs.
    pub(crate) now: Now,
}
