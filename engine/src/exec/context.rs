//! The parts of a worker that a subsystem may borrow while the event loop calls it.

use crate::exec::executor::{Executor, first_key};
use crate::shared_state::SharedState;
use base::request::{Job, Request};
use base::slot_map::{CoreId, SlotMap};
use netio::{Kernel, Now};
use shards::Slot;
use shards::wal::Lsn;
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

impl<K: Kernel> WorkerContext<'_, K> {
    /// Runs a request on this shard immediately. Returns the LSN that the reply must wait for.
    #[inline]
    pub(crate) fn execute(
        &mut self,
        request: &Request,
        hash: u32,
        slot: Slot,
        reply: &mut Vec<u8>,
    ) -> Lsn {
        let &Request {
            command,
            db,
            proto,
            no_touch,
            ..
        } = request;
        let args = request.args();
        let job = Job {
            command,
            args,
            key: first_key(command, args, hash, slot),
            db,
            proto,
            now: self.now.wall.0,
            no_touch,
        };
        self.executor.run(&job, reply, self.kernel.stamp_ns(), || {
            self.kernel.stamp_ns()
        });
        self.executor.take_depends()
    }
}
