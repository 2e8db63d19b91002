//! Keeps a connection's requests in order across shards.
//!
//! A request for another shard takes effect at the position of its batch in the global order. A
//! local request that follows it is sent through this core's queue to itself, and so gets the same
//! or a later position.

use super::single_shard::Pause;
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
    /// The route that keeps `request` after earlier work, or the reason why it must wait. Inlining
    /// this would make every run of local requests prepare its operands.
    #[inline(never)]
    pub(super) fn order<'a, W: Wake>(
        &self,
        request: &ParsedRequest,
        args: impl Fn() -> Args<'a>,
        me: CoreId,
        mesh: &mut Mesh<W>,
        executor: &mut Executor,
    ) -> Result<Route, Pause> {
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
        let backpressure = match route {
            Route::Own => None,
            Route::Hop(to) => self.backpressure_of(to, mesh),
            Route::Wait(Some(to)) if only_carries_caller(request.command, args()) => {
                self.backpressure_of(to, mesh)
            }
            Route::Wait(Some(to)) if to == me && self.in_flight > 0 => {
                return Err(Pause::Stall(Stalls::ORDER));
            }
            Route::Wait(Some(to)) if to == me => mesh.has_backlog().then_some(Pause::Congested),
            // One request per connection needs no credit, since `maxclients` bounds them.
            _ if self.in_flight == 0 => None,
            Route::Engine if !self.modes.has(Modes::MULTI) && !is_pipelined(request.command) => {
                return Err(Pause::Stall(Stalls::ORDER));
            }
            _ => self.backpressure_of_unknown_shards(mesh),
        };
        match backpressure {
            None => Ok(route),
            Some(pause) => {
                executor.metrics.lane_pushbacks += 1;
                Err(pause)
            }
        }
    }

    /// What a request for the core `to` must wait for.
    #[inline]
    pub(super) fn backpressure_of<W: Wake>(&self, to: CoreId, mesh: &mut Mesh<W>) -> Option<Pause> {
        if mesh.is_congested(to) {
            Some(Pause::Congested)
        } else if self.window_is_open() {
            None
        } else {
            Some(Pause::Stall(Stalls::LANE))
        }
    }

    /// What a request must wait for if its shards are not known yet.
    fn backpressure_of_unknown_shards<W: Wake>(&self, mesh: &mut Mesh<W>) -> Option<Pause> {
        if !self.window_is_open() {
            return Some(Pause::Stall(Stalls::LANE));
        }
        // The request may not need the congested shard. So it waits for the connection's earlier
        // requests, and not for credit.
        (mesh.any_congested() && self.awaits_effects()).then_some(Pause::Stall(Stalls::ORDER))
    }
}

impl ParsedRequest {
    /// The core whose queue it takes if it cannot run at once on the core `me`.
    pub(super) fn destination(&self, me: CoreId) -> CoreId {
        match self.route {
            Route::Hop(to) | Route::Wait(Some(to)) => to,
            _ => me,
        }
    }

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
