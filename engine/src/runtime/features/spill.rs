//! Connects spilling to the event loop.

use crate::mesh::channels::Channel;
use crate::mesh::message::MeshMessage;
use crate::runtime::core::Core;
use crate::runtime::fatal::FatalError;
use crate::spill::Context;
use netio::Kernel;

/// Runs at the end of an event-loop iteration, on a core with a spill log.
#[inline(never)]
pub(crate) fn poll_spill<K: Kernel>(core: &mut Core<K>) -> Result<(), FatalError> {
    let Core { spiller, kernel, executor, transfer, timers, memory, mesh, now, .. } = core;
    let Some(spiller) = spiller.as_mut().filter(|spiller| !timers.is_quiet(now.monotonic) || spiller.has_work(&executor.shard)) else {
        return Ok(());
    };
    let limit_bytes = Some(executor.settings.memory_bytes_max as usize).filter(|bytes| *bytes > 0).unwrap_or(usize::MAX / 2);
    let (shard, has_waiters) = (transfer.is_available().then_some(&mut executor.shard), !executor.holds.is_empty());
    let cx = Context { kernel, shard, limit_bytes, overhead_bytes: memory.overhead_bytes, has_waiters, now: *now };
    let actions = spiller.poll(cx).map_err(FatalError::spill)?;
    if actions.retries_waiters {
        executor.holds.request_retry();
    }
    if actions.wakes_other_cores {
        mesh.others().for_each(|other| mesh.put(other, Channel::Ask, MeshMessage::Relieve));
    }
    if actions.retries_waiters || actions.wakes_other_cores || spiller.due().is_some() {
        timers.end_quiet();
    }
    Ok(())
}
