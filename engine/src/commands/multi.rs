//! `MULTI`, `EXEC`, `DISCARD`, `WATCH` and `UNWATCH`. Transactions run in [`crate::txn::multi`].

use crate::commands::CommandContext;
use crate::mesh::scatter_gather::CoreQuery;
use crate::net::connection::Modes;
use crate::txn::multi::session::watched_of;
use base::request::{DbKey, Request};
use base::slot_map::CoreId;
use netio::Kernel;
use shards::Slot;
use wire::{Redirect, Reply};

/// `MULTI`
pub(super) fn multi<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let Some(conn) = ctx.connection() else { return };
    if !conn.multi.get_or_insert_default().open(request.db) {
        return reply.error("ERR MULTI calls can not be nested");
    }
    conn.modes.set(Modes::MULTI, true);
    reply.ok();
}

/// `DISCARD`
pub(super) fn discard<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    if ctx
        .connection()
        .is_none_or(|conn| !conn.modes.has(Modes::MULTI))
    {
        return reply.error("ERR DISCARD without MULTI");
    }
    ctx.forget_multi();
    reply.ok();
}

/// `UNWATCH`
pub(super) fn unwatch<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let watched = ctx
        .connection()
        .and_then(|conn| conn.multi.as_mut())
        .map(|multi| multi.take_watched());
    ctx.send_unwatch(watched.unwrap_or_default());
    Reply::new(out, request.proto).ok();
}

/// `WATCH key [key ...]`
pub(super) fn watch<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let Some(conn) = ctx.connection() else { return };
    let by_node = conn.modes.has(Modes::CLUSTER_PORT);
    if conn.modes.has(Modes::MULTI) {
        return reply.error("ERR WATCH inside MULTI is not allowed");
    }
    let mut keys: Vec<DbKey> = request
        .args()
        .iter_from(1)
        .map(|key| (request.db, Box::from(key)))
        .collect();
    keys.sort_unstable();
    keys.dedup();
    let mut is_known = vec![false; keys.len()];
    for index in conn
        .multi
        .iter()
        .flat_map(|multi| multi.watched())
        .filter_map(|watched| keys.binary_search(&watched.key).ok())
    {
        is_known[index] = true;
    }
    let keys: Vec<DbKey> = keys
        .into_iter()
        .zip(is_known)
        .filter(|(_, is_known)| !is_known)
        .map(|(key, _)| key)
        .collect();
    let mut cores: Vec<CoreId> = keys
        .iter()
        .map(|(_, key)| ctx.slot_map().core_of(Slot::of(key)))
        .collect();
    cores.sort_unstable();
    cores.dedup();
    if by_node
        && let Some((_, key)) = keys
            .iter()
            .find(|(_, key)| ctx.slot_map().core_of(Slot::of(key)) != ctx.core_id())
    {
        let slot = Slot::of(key);
        let (host, port) = ctx.node_address(ctx.slot_map().core_of(slot));
        return reply.error(&Redirect::moved(slot, &host, port).to_string());
    }
    if cores.is_empty() {
        return reply.ok();
    }
    if cores == [ctx.core_id()] && ctx.has_shard() {
        let watched = ctx.watch_local_keys(&keys);
        ctx.note_watched(watched);
        return reply.ok();
    }
    ctx.scatter_to(
        &cores,
        CoreQuery::Watch(keys),
        Box::new(|ctx, responses, reply| {
            ctx.note_watched(watched_of(responses));
            reply.ok();
        }),
    );
}

/// `EXEC`
pub(super) fn exec<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    ctx.exec(request, out);
}
