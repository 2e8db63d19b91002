//! Keeps a connection's requests in order across shards.
//!
//! A request for another shard takes effect at the position of its batch in the global order. A
//! local request that follows it is sent through this core's queue to itself, and so gets the same
//! or a later position.

use super::{ParsedRequest, Route};
use crate::exec::blocking::only_carries_caller;
use crate::exec::executor::Executor;
use crate::mesh::channels::Mesh;
use crate::net::connection::{Connection, Modes, Stalls};
use base::slot_map::CoreId;
use netio::Wake;
use shards::command::properties::{Action, Attribute, properties_of};
use shards::command::{COMMANDS_BY_NUMBER, Flags};
use wire::Args;

impl Connection {
    /// The route that keeps `request` after earlier work, or the reason why it must wait.
    #[inline]
    pub(super) fn order<'a, W: Wake>(
        &self,
        request: &ParsedRequest,
        args: impl Fn() -> Args<'a>,
        me: CoreId,
        mesh: &mut Mesh<W>,
        executor: &mut Executor,
    ) -> Result<Route, Stalls> {
        let must_queue = || {
            (self.in_flight > 0
                && (executor.settings.strict_pipeline_order
                    || self.has_queued_locally
                    || !request.only_reads()))
                || mesh.has_backlog()
                || (!executor.holds.is_empty() && executor.holds.blocks(request.command, args()))
        };
        let route = if request.route == Route::Own && must_queue() {
            Route::Hop(me)
        } else {
            request.route
        };
        let is_congested = match route {
            Route::Own => false,
            Route::Hop(to) => mesh.is_congested(to) || !self.window_is_open(),
            Route::Wait(Some(to)) if only_carries_caller(request.command, args()) => {
                mesh.is_congested(to) || !self.window_is_open()
            }
            Route::Wait(Some(to)) if to == me && self.in_flight > 0 => return Err(Stalls::ORDER),
            Route::Wait(Some(to)) if to == me => mesh.has_backlog(),
            _ if self.in_flight == 0 => false,
            Route::Engine if !self.modes.has(Modes::MULTI) && !is_pipelined(request.command) => {
                return Err(Stalls::ORDER);
            }
            _ => mesh.any_congested() || !self.window_is_open(),
        };
        executor.metrics.lane_pushbacks += u64::from(is_congested);
        if is_congested {
            Err(Stalls::LANE)
        } else {
            Ok(route)
        }
    }
}

impl ParsedRequest {
    pub(super) fn only_reads(&self) -> bool {
        COMMANDS_BY_NUMBER[usize::from(self.command)]
            .flags
            .has(Flags::READONLY)
    }
}

/// Whether an engine command may run while earlier requests are in flight: it uses only the
/// connection, or is ordered like them.
fn is_pipelined(command: u16) -> bool {
    let properties = properties_of(command);
    properties.has(Attribute::Pipelined) || matches!(properties.action, Action::RunScript(_))
}
