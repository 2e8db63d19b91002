//! The pub/sub commands. Delivery is in [`crate::pubsub`].

use crate::commands::CommandContext;
use crate::exec::commit_queue::CommitWaiter;
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::net::connection::Stalls;
use crate::pubsub::{ChannelKind, Publication};
use base::request::{ReplyHandle, Request};
use netio::Kernel;
use shards::command::COMMANDS_BY_NUMBER;
use shards::command::properties::{Action, properties_of};
use shards::wal::Lsn;
use std::collections::BTreeSet;
use wire::Reply;

/// `SUBSCRIBE`, `PSUBSCRIBE`, `SSUBSCRIBE`: sends one push confirmation per name.
pub(super) fn subscribe<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let (command_name, space) = command_and_kind(request);
    let mut reply = Reply::new(out, request.proto);
    for name in request.args().iter_from(1) {
        let count = ctx.subscribe(space, name);
        write_confirmation(command_name, Some(name), count, &mut reply);
    }
}

/// `UNSUBSCRIBE`, `PUNSUBSCRIBE`, `SUNSUBSCRIBE`: without names, removes all subscriptions of that
/// kind.
pub(super) fn unsubscribe<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let (command_name, space) = command_and_kind(request);
    let mut reply = Reply::new(out, request.proto);
    let Some(conn) = ctx.connection() else { return };
    // Deliver pending messages first, so that none follows the confirmation.
    conn.catch_up();
    let subscriptions = conn.ear.as_deref();
    if request.args().len() > 1 {
        for name in request.args().iter_from(1) {
            let count = ctx.unsubscribe(space, name);
            write_confirmation(command_name, Some(name), count, &mut reply);
        }
        return;
    }
    let names = subscriptions.map_or_else(Vec::new, |subscriptions| {
        subscriptions.names(space).iter().cloned().collect()
    });
    if names.is_empty() {
        let count = subscriptions.map_or(0, |subscriptions| subscriptions.count(space));
        write_confirmation(command_name, None, count, &mut reply);
    }
    for name in names {
        let count = ctx.unsubscribe(space, &name);
        write_confirmation(command_name, Some(&*name), count, &mut reply);
    }
}

fn command_and_kind(request: &Request) -> (&'static str, ChannelKind) {
    let command_name = COMMANDS_BY_NUMBER[usize::from(request.command)].name;
    let space = match command_name {
        "psubscribe" | "punsubscribe" => ChannelKind::Pattern,
        "ssubscribe" | "sunsubscribe" => ChannelKind::Shard,
        _ => ChannelKind::Channel,
    };
    (command_name, space)
}

fn write_confirmation(
    command_name: &str,
    name: Option<&[u8]>,
    count: usize,
    reply: &mut Reply<'_>,
) {
    reply.push(3);
    reply.bulk(command_name.as_bytes());
    match name {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.integer(count as i64);
}

/// `PUBLISH channel message`, `SPUBLISH shardchannel message`: returns the number of receivers.
pub(super) fn publish<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let is_shard = properties_of(request.command).action == Action::Publish { is_sharded: true };
    let channel = args.get(1);
    let message = args.get(2);
    let publication = Publication::new(is_shard, channel, message);
    ctx.publish_to_replicas(is_shard, channel, message);
    if ctx.connection().is_some_and(|conn| conn.awaits_effects()) && !ctx.order_earlier_requests() {
        // Earlier writes can still be uncommitted only after a transaction. Subscribers must not
        // learn of them until they are durable.
        let until = ctx.take_uncommitted_lsn();
        if until > Lsn(0) {
            let Some(conn) = ctx.connection() else { return };
            let handle = ReplyHandle {
                conn: conn.id,
                sequence: conn.reserve_count(),
            };
            return ctx.after_commit(until, CommitWaiter::Publication(Some(handle), publication));
        }
    }
    if ctx.has_remote_subscribers(is_shard, channel) {
        let Some(conn) = ctx.connection() else { return };
        let handle = ReplyHandle {
            conn: conn.id,
            sequence: conn.reserve_count(),
        };
        ctx.publish(publication, Some(handle));
    } else {
        let receivers = ctx.publish(publication, None);
        Reply::new(out, request.proto).integer(receivers as i64);
    }
    ctx.stall_for_subscribers(is_shard, channel);
    let is_backlogged = ctx.is_delivery_budget_spent();
    if ctx
        .connection()
        .is_some_and(|conn| is_backlogged || !conn.window_is_open())
    {
        ctx.stall(Stalls::LANE);
    }
}

/// `PUBSUB CHANNELS [pattern]`, `PUBSUB SHARDCHANNELS [pattern]`
pub(super) fn channels<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    if args.len() > 3 {
        let text = [
            b"ERR unknown subcommand or wrong number of arguments for '",
            args.get(1),
            b"'. Try PUBSUB HELP.",
        ]
        .concat();
        return Reply::new(out, request.proto).error_bytes(&text);
    }
    let pattern = (args.len() == 3).then(|| args.get(2).to_vec());
    let space = requested_kind(request);
    ctx.scatter_in_node(
        CoreQuery::SubscribedNames {
            kind: space,
            pattern,
        },
        Box::new(|_, responses, reply| {
            let names = distinct(responses);
            reply.array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        }),
    );
}

/// `PUBSUB NUMPAT`
pub(super) fn numpat<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    ctx.scatter_in_node(
        CoreQuery::SubscribedNames {
            kind: ChannelKind::Pattern,
            pattern: None,
        },
        Box::new(|_, responses, reply| reply.integer(distinct(responses).len() as i64)),
    );
}

/// `PUBSUB NUMSUB [channel ...]`, `PUBSUB SHARDNUMSUB [channel ...]`
pub(super) fn numsub<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    _out: &mut Vec<u8>,
) {
    let names: Vec<Vec<u8>> = request.args().iter_from(2).map(<[u8]>::to_vec).collect();
    ctx.scatter_in_node(
        CoreQuery::SubscriberCounts {
            kind: requested_kind(request),
            names: names.clone(),
        },
        Box::new(move |_, responses, reply| {
            reply.array(2 * names.len());
            for (index, name) in names.iter().enumerate() {
                let count = responses.iter().map(|response| {
                    if let CoreResponse::Counts(counts) = response {
                        counts[index]
                    } else {
                        0
                    }
                });
                reply.bulk(name);
                reply.integer(count.sum::<u64>() as i64);
            }
        }),
    );
}

fn requested_kind(request: &Request) -> ChannelKind {
    let name = COMMANDS_BY_NUMBER[usize::from(request.command)].name;
    if name.starts_with("shard") {
        ChannelKind::Shard
    } else {
        ChannelKind::Channel
    }
}

/// The sorted union of the cores' names. The same name may have subscribers on several cores.
fn distinct(responses: Vec<CoreResponse>) -> BTreeSet<Vec<u8>> {
    responses
        .into_iter()
        .flat_map(|response| {
            if let CoreResponse::Keys(names) = response {
                names
            } else {
                Vec::new()
            }
        })
        .collect()
}
