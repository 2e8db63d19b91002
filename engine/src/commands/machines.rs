//! State machine commands that involve several stores.

use super::CommandContext;
use super::gateway::NOT_THE_GATEWAY;
use crate::groups::forward::Client;
use crate::mesh::scatter_gather::CoreQuery;
use base::clock::NEVER;
use base::coordinator::{COORDINATOR, Job};
use base::request::Request;
use netio::Kernel;
use shards::command::errors;
use wire::Reply;

/// Stalls the connection until the coordinator has run its request.
pub(super) fn coordinate<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let Some(submit) = COORDINATOR.get() else {
        return out.extend(b"-ERR this server has no coordinator; name a STORE\r\n");
    };
    let Client { user, address, .. } = ctx.client(request);
    let stores = ctx.shared().catalog.store_counts().get(request.db);
    ctx.wait_for_timeout(
        NEVER,
        b"-TRYAGAIN the connection is closing; the request may have been executed\r\n".to_vec(),
    );
    let waker = ctx.kernel().waker();
    ctx.delegate(waker, |respond| {
        submit(Job {
            request: request.clone(),
            user,
            address,
            stores,
            respond,
        })
    });
}

/// `GATEWAY STORES count`: replies with the number in force, once its system record is durable.
pub(super) fn record_stores<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    if !ctx
        .connection()
        .is_some_and(|conn| conn.is_gateway() && conn.authenticated)
    {
        return Reply::new(out, request.proto).error(NOT_THE_GATEWAY);
    }
    match ctx
        .shared()
        .catalog
        .change(|catalog| catalog.add_stores(request.db, request.args().get(2)))
    {
        Some(count) => ctx.scatter(
            CoreQuery::Users,
            Box::new(move |_, _, reply| reply.integer(count.into())),
        ),
        None => Reply::new(out, request.proto).error(errors::SYNTAX),
    }
}
