//! `REPLICASET`, and the replica set versions of `ROLE` and `FAILOVER`.

use crate::cluster::{ClusterView, report};
use crate::commands::CommandContext;
use base::clock::NEVER;
use base::request::Request;
use config::replica_set::topology;
use config::replica_set::topology::Address;
use netio::Kernel;
use persistence::snapshot::AfterSave;
use persistence::timeline::Counters;
use replication::{AdminError, AdminReply, AdminRequest, Intervention, MemberId, Role, Status};
use serde_json::json;
use shards::command::errors;
use wire::{Proto, Reply, ServerError};

/// The limit on a member's ID or address.
const MEMBER_BYTES_MAX: usize = 300;

/// A request for the replication shard.
enum ShardRequest {
    Admin(AdminRequest),
    Intervention(Intervention),
}

/// `REPLICASET` and its subcommands.
pub(super) fn replicaset<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let Some(status) = ctx.shared().cluster_status() else {
        return reply.error(&ServerError::NotReplicaSet.to_string());
    };
    if matches!(
        args.get(1).to_ascii_lowercase().as_slice(),
        b"backup" | b"cancel" | b"drain" | b"finalize-upgrade" | b"groups" | b"rebalance"
    ) {
        return super::groups::administer(ctx, request, &mut reply);
    } else if matches!(
        args.get(1).to_ascii_lowercase().as_slice(),
        b"pin" | b"unpin"
    ) {
        return super::groups::pin(ctx, request, &mut reply);
    }
    let is_forced = args.get(1).eq_ignore_ascii_case(b"transfer-leader")
        && args.get(args.len() - 1).eq_ignore_ascii_case(b"force");
    let counters = counters_option(args.get(args.len() - 1))
        .filter(|_| args.get(1).eq_ignore_ascii_case(b"force-recover"));
    let count = args.len() - usize::from(is_forced || counters.is_some());
    let member = (count > 2).then(|| args.get(2));
    if member.is_some_and(|member| {
        member.len() > MEMBER_BYTES_MAX || !member.iter().all(u8::is_ascii_graphic)
    }) {
        return reply.error("ERR expected a member's ID or address");
    }
    let request = match (
        args.get(1).to_ascii_lowercase().as_slice(),
        member.map(|member| String::from_utf8_lossy(member).into_owned()),
    ) {
        _ if count > 3 => return reply.error(errors::SYNTAX),
        (b"status", _) => {
            return reply.bulk(report::status(ctx.shared(), &status).to_string().as_bytes());
        }
        (b"history", _) => return reply.bulk(json!(status.history).to_string().as_bytes()),
        (b"force-recover", confirmation) => {
            return force_recover(ctx, &status, confirmation, counters, &mut reply);
        }
        (b"promote", Some(member)) => ShardRequest::Admin(AdminRequest::Promote(member)),
        (b"remove", Some(member)) => ShardRequest::Admin(AdminRequest::Remove(member)),
        (b"reset-clock", _) => ShardRequest::Intervention(Intervention::ResetClock),
        (b"transfer-leader", member) if is_forced => {
            ShardRequest::Intervention(Intervention::ForceTransfer(member))
        }
        (b"transfer-leader", member) => ShardRequest::Admin(AdminRequest::TransferLeader(member)),
        (b"verify", _) => ShardRequest::Admin(AdminRequest::Verify),
        _ => return reply.error(errors::SYNTAX),
    };
    submit(ctx, request, |member, reply| {
        reply.bulk(member.to_string().as_bytes())
    });
}

/// `FAILOVER` and `CLUSTER FAILOVER`. Unlike in Redis, the reply follows the transfer.
pub(super) fn failover<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    target: Option<String>,
    reply: &mut Reply<'_>,
) {
    // A transfer waits for running scripts, so they cannot wait for it.
    if ctx.connection().is_none() {
        return reply.error("ERR leadership cannot be transferred from a script");
    }
    submit(
        ctx,
        ShardRequest::Admin(AdminRequest::TransferLeader(target)),
        |_, reply| reply.ok(),
    );
}

/// Stalls the connection until the replication shard, which enforces the timeouts, has answered.
fn submit<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: ShardRequest,
    on_done: fn(MemberId, &mut Reply<'_>),
) {
    ctx.wait_for_timeout(
        NEVER,
        b"-UNKNOWN the outcome is unknown: the server is stopping\r\n".to_vec(),
    );
    let shared = ctx.shared().clone();
    let core = ctx.core_id();
    let Some((shard, handle)) = ctx.shared().replica_set.handle().zip(ctx.gather_of()) else {
        return;
    };
    let status = shard.status();
    let done = move |result| {
        let mut out = Vec::new();
        let mut reply = Reply::new(&mut out, Proto::Resp2);
        match result {
            Ok(AdminReply::Done(member)) => on_done(member, &mut reply),
            Ok(AdminReply::Digests { index, members }) => reply.bulk(
                report::digests(&status, index, &members)
                    .to_string()
                    .as_bytes(),
            ),
            Err(error) => {
                let prefix = match error {
                    AdminError::NoLeader => "CLUSTERDOWN",
                    AdminError::Busy => "TRYAGAIN",
                    AdminError::Unknown(_) => "UNKNOWN",
                    AdminError::UnknownMember(_) | AdminError::Refused(_) => "ERR",
                };
                reply.error(&format!("{prefix} {error}").replace(char::is_control, " "));
            }
        }
        shared.cluster.complete(core, handle, out);
    };
    match request {
        ShardRequest::Admin(request) => shard.admin(request, done),
        ShardRequest::Intervention(request) => shard.intervene(request, done),
    }
}

fn counters_option(argument: &[u8]) -> Option<Counters> {
    match argument.to_ascii_lowercase().as_slice() {
        b"keep-counters" => Some(Counters::Keep),
        b"raise-counters" => Some(Counters::Raise),
        _ => None,
    }
}

/// The confirmation is the node's ID, so that a load balancer cannot send it to another node than
/// the preview.
fn force_recover<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    status: &Status,
    confirmation: Option<String>,
    counters: Option<Counters>,
    reply: &mut Reply<'_>,
) {
    let (alive, voters) = topology::voters(status);
    if confirmation
        .as_ref()
        .is_some_and(|id| *id != status.id.to_string())
    {
        return reply.error(&format!(
            "ERR the confirmation is not this node's ID, {}",
            status.id
        ));
    }
    if status.role == Role::Joining && ctx.settings().joins_cluster() {
        if counters.is_some() {
            return reply.error(
                "ERR this node would replace a lost group; `corewheel restore` decides what \
                 happens to its counters",
            );
        }
        return super::groups::replace_group(ctx, status.id, confirmation.is_some());
    }
    if status.role == Role::Joining {
        return reply
            .error("ERR this node has not joined a replica set, so it has no data to recover");
    }
    if ctx.settings().is_witness() {
        return reply.error("ERR a witness cannot lead; recover a member that holds data");
    }
    // Members that all run on older copies of their directories answer each other, but elect no
    // leader.
    let can_elect = alive > voters / 2
        && !ctx
            .shared()
            .replica_set
            .raft()
            .diagnosis(None)
            .has_untrusted_log;
    if status.leader.is_some() || can_elect {
        return reply.error("ERR a majority is still reachable; remove failed members instead");
    }
    let mut counters = counters.unwrap_or(Counters::Raise);
    if confirmation.is_some() {
        counters = ctx.shared().cluster.request_recovery(counters);
        let set = &ctx.shared().replica_set;
        if set.stream().is_some() && !set.is_loading() {
            // The recovery restarts the process, and the data is only in memory.
            ctx.shared().final_save.request(AfterSave::ForceStop);
        } else {
            ctx.shared().stop();
        }
    }
    reply.bulk(
        report::recovery(status, counters, confirmation.is_some())
            .to_string()
            .as_bytes(),
    );
}

/// `ROLE`.
pub(super) fn role<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    status: &ClusterView,
    reply: &mut Reply<'_>,
) {
    let is_tls = ctx.is_tls();
    if status.role == Role::Leader {
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(status.offset() as i64);
        reply.array(topology::connected_followers(status).count());
        for follower in topology::connected_followers(status) {
            let Address { host, port } = Address::of_member(follower, is_tls);
            reply.array(3);
            reply.bulk(host.as_bytes());
            reply.bulk_integer(port.into());
            reply.bulk_integer(status.offset_of(follower).unwrap_or(0) as i64);
        }
        return;
    }
    let Address { host, port } = topology::last_leader(status)
        .map(|leader| Address::of_member(leader, is_tls))
        .unwrap_or_default();
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(host.as_bytes());
    reply.integer(port.into());
    reply.bulk(match topology::followed(status) {
        None => b"connect",
        Some(_) if ctx.shared().replica_set.is_loading() => b"sync",
        Some(_) => b"connected",
    });
    reply.integer(status.applied_offset() as i64);
}

impl<K: Kernel> CommandContext<'_, K> {
    pub(super) fn is_tls(&mut self) -> bool {
        self.connection().is_some_and(|conn| conn.tls.is_some())
    }
}
