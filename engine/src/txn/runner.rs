//! The context in which cross-shard commands execute. Nothing that runs in it can re-enter the
//! event loop.

use crate::exec::context::WorkerContext;
use crate::exec::executor::Executor;
use crate::mesh::channels::{Channel, Mesh};
use crate::mesh::message::CoreMessage;
use crate::runtime::core::{Core, context};
use crate::shared_state::SharedState;
use crate::txn::Transactions;
use base::request::Request;
use base::slot_map::{CoreId, SlotMap};
use netio::Kernel;

/// Runs commands, or their parts, on this core's shard, on transferred shards and on the scratch
/// shard.
pub(crate) struct Runner<'a, K: Kernel> {
    pub(super) id: CoreId,
    pub(super) placement: SlotMap,
    pub(super) kernel: &'a mut K,
    pub(super) executor: &'a mut Executor,
    pub(super) txn: &'a mut Transactions,
    pub(super) shared: &'a SharedState,
    mesh: &'a mut Mesh<K::Waker>,
}

impl<'a, K: Kernel> Runner<'a, K> {
    #[inline]
    pub(crate) fn new(
        worker: WorkerContext<'a, K>,
        txn: &'a mut Transactions,
        mesh: &'a mut Mesh<K::Waker>,
    ) -> Self {
        let WorkerContext {
            id,
            placement,
            kernel,
            executor,
            shared,
            ..
        } = worker;
        Runner {
            id,
            placement,
            kernel,
            executor,
            txn,
            shared,
            mesh,
        }
    }

    /// After a flush through a per-core port, invalidates the tracking clients of the other cores.
    pub(super) fn invalidate_other_cores(&mut self, request: &Request) {
        if request.empties() {
            self.mesh.others().for_each(|core| {
                self.mesh
                    .send(core, Channel::REQUESTS, CoreMessage::Flushed)
            });
        }
    }
}

impl<K: Kernel> Core<K> {
    #[inline]
    pub(crate) fn runner(&mut self) -> Runner<'_, K> {
        Runner::new(context!(self), &mut self.txn, &mut self.mesh)
    }
}
