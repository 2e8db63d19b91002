//! The pub/sub commands. Delivery is in [`crate::pubsub`].

use crate::commands::CommandContext;
use crate::exec::commit_queue::CommitWaiter;
use crate::mesh::message::ReplyHandle;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::net::connection::Stalls;
use crate::pubsub::{ChannelKind, Publication};
use crate::txn::locks::Request;
use netio::Kernel;
use shards::command::COMMANDS_BY_NUMBER;
use shards::wal::Lsn;
use shards::wire::Reply;
use std::collections::BTreeSet;

/// `SUBSCRIBE`, `PSUBSCRIBE`, `SSUBSCRIBE`: one answer for each name, in the form of a message.
pub(super) fn subscribe<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let (word, space) = word_and_space(request);
    let mut reply = Reply::new(out, request.proto);
    for name in request.args().iter_from(1) {
        let count = ctx.subscribe(space, name);
        answer(word, Some(name), count, &mut reply);
    }
}

/// `UNSUBSCRIBE`, `PUNSUBSCRIBE`, `SUNSUBSCRIBE`: without names, from all.
pub(super) fn unsubscribe<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let (word, space) = word_and_space(request);
    let mut reply = Reply::new(out, request.proto);
    let Some(conn) = ctx.connection() else { return };
    // Whoever reads that it is over hears nothing more.
    conn.catch_up();
    let ear = conn.ear.as_deref();
    if request.args().len() > 1 {
        for name in request.args().iter_from(1) {
            let count = ctx.unsubscribe(space, name);
            answer(word, Some(name), count, &mut reply);
        }
        return;
    }
    let names = ear.map_or_else(Vec::new, |ear| ear.names(space).iter().cloned().collect());
    if names.is_empty() {
        let count = ear.map_or(0, |ear| ear.count(space));
        answer(word, None, count, &mut reply);
    }
    for name in names {
        let count = ctx.unsubscribe(space, &name);
        answer(word, Some(&*name), count, &mut reply);
    }
}

fn word_and_space(request: &Request) -> (&'static str, ChannelKind) {
    let word = COMMANDS_BY_NUMBER[usize::from(request.command)].name;
    let space = match word {
        "psubscribe" | "punsubscribe" => ChannelKind::Pattern,
        "ssubscribe" | "sunsubscribe" => ChannelKind::Shard,
        _ => ChannelKind::Channel,
    };
    (word, space)
}

fn answer(word: &str, name: Option<&[u8]>, count: usize, reply: &mut Reply<'_>) {
    reply.push(3);
    reply.bulk(word.as_bytes());
    match name {
        Some(name) => reply.bulk(name),
        None => reply.null(),
    }
    reply.integer(count as i64);
}

/// `PUBLISH channel message`, `SPUBLISH shardchannel message`: answers how many have heard it.
pub(super) fn publish<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    let is_shard = COMMANDS_BY_NUMBER[usize::from(request.command)].name == "spublish";
    let (channel, message) = (args.get(1), args.get(2));
    let publication = Publication::new(is_shard, channel, message);
    if ctx.connection().is_some_and(|conn| conn.awaits_effects()) {
        // Only behind a transaction it did not wait for that: what was done is heard of when it is durable.
        let until = ctx.take_uncommitted_lsn();
        if until > Lsn(0) {
            let Some(conn) = ctx.connection() else { return };
            let ticket = ReplyHandle { conn: conn.id, sequence: conn.reserve_count() };
            return ctx.after_commit(until, CommitWaiter::Publication(Some(ticket), publication));
        }
    }
    if ctx.has_remote_subscribers(is_shard, channel) {
        let Some(conn) = ctx.connection() else { return };
        let ticket = ReplyHandle { conn: conn.id, sequence: conn.reserve_count() };
        ctx.publish(publication, Some(ticket));
    } else {
        let heard = ctx.publish(publication, None);
        Reply::new(out, request.proto).integer(heard as i64);
    }
    let is_ahead = ctx.is_publishing_backlogged();
    if ctx.connection().is_some_and(|conn| is_ahead || !conn.window_is_open()) {
        ctx.stall(Stalls::LANE);
    }
}

/// `PUBSUB CHANNELS [pattern]`, `PUBSUB SHARDCHANNELS [pattern]`
pub(super) fn channels<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    if args.len() > 3 {
        let text = [b"ERR unknown subcommand or wrong number of arguments for '", args.get(1), b"'. Try PUBSUB HELP."].concat();
        return Reply::new(out, request.proto).error_bytes(&text);
    }
    let pattern = (args.len() == 3).then(|| args.get(2).to_vec());
    let space = asked_space(request);
    ctx.scatter(
        ShardQuery::Listened { space, pattern },
        Box::new(|_, findings, reply| {
            let names = distinct(findings);
            reply.array(names.len());
            names.iter().for_each(|name| reply.bulk(name));
        }),
    );
}

/// `PUBSUB NUMPAT`
pub(super) fn numpat<K: Kernel>(ctx: &mut CommandContext<'_, K>, _request: &Request, _out: &mut Vec<u8>) {
    ctx.scatter(
        ShardQuery::Listened { space: ChannelKind::Pattern, pattern: None },
        Box::new(|_, findings, reply| reply.integer(distinct(findings).len() as i64)),
    );
}

/// `PUBSUB NUMSUB [channel ...]`, `PUBSUB SHARDNUMSUB [channel ...]`
pub(super) fn numsub<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, _out: &mut Vec<u8>) {
    let names: Vec<Vec<u8>> = request.args().iter_from(2).map(<[u8]>::to_vec).collect();
    ctx.scatter(
        ShardQuery::Listeners { space: asked_space(request), names: names.clone() },
        Box::new(move |_, findings, reply| {
            reply.array(2 * names.len());
            for (index, name) in names.iter().enumerate() {
                let count = findings.iter().map(|finding| if let ShardResponse::Counts(counts) = finding { counts[index] } else { 0 });
                reply.bulk(name);
                reply.integer(count.sum::<u64>() as i64);
            }
        }),
    );
}

fn asked_space(request: &Request) -> ChannelKind {
    let name = COMMANDS_BY_NUMBER[usize::from(request.command)].name;
    if name.starts_with("shard") { ChannelKind::Shard } else { ChannelKind::Channel }
}

/// Names that any core has found, in order: a client may listen to the same on several.
fn distinct(findings: Vec<ShardResponse>) -> BTreeSet<Vec<u8>> {
    findings.into_iter().flat_map(|finding| if let ShardResponse::Keys(names) = finding { names } else { Vec::new() }).collect()
}
