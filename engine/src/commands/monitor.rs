//! `MONITOR`. The feed itself is in [`crate::exec::monitor`].

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::CoreQuery;
use crate::net::connection::Modes;
use base::request::Request;
use netio::Kernel;
use wire::Reply;

/// `MONITOR`: replies once every core has enabled its feed, so that no later command is missed.
/// Earlier commands, including those pipelined by the same client, go only to the existing
/// monitors.
pub(super) fn monitor<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    ctx.start_monitoring();
    let then = |ctx: &mut CommandContext<'_, K>, _, reply: &mut Reply<'_>| {
        ctx.flush_monitor_feed();
        if let Some(conn) = ctx.connection() {
            conn.modes.set(Modes::MONITOR, true);
        }
        reply.ok();
    };
    ctx.scatter(CoreQuery::StartMonitorFeed, Box::new(then));
}
