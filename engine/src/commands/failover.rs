//! `FAILOVER`: swaps the roles of a primary and its replica, or transfers the leadership of a
//! replica set.

use crate::commands::replication::check_may_replicate;
use crate::commands::{CommandContext, replica_set};
use crate::mesh::scatter_gather::{CoreQuery, CoreResponse};
use crate::psync::primary::{COORDINATOR_CORE, FailoverOptions, ReplicaStatus, Stage};
use base::request::Request;
use config::replica_set::topology::Address;
use config::settings::Origin;
use netio::Kernel;
use shards::command::errors;
use shards::number;
use wire::{Args, Reply};

const IN_PROGRESS: &str = "ERR FAILOVER already in progress.";
const WOULD_LOSE_DATA: &str = "ERR FAILOVER would lose this server's jobs, locks, versioned keys, \
    state machines or SQL tables, which replicas do not get. Use a replica set, or accept that \
    with FAILOVER TO host port TIMEOUT ms FORCE.";

/// `FAILOVER [TO host port [FORCE]] [ABORT] [TIMEOUT milliseconds]`. Outside a replica set, the
/// reply only means that the failover has begun, as in Redis.
pub(super) fn failover<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let is_in_progress = ctx.shared().is_failing_over();
    if args.len() == 2 && args.get(1).eq_ignore_ascii_case(b"ABORT") {
        if !is_in_progress {
            return reply.error("ERR No failover in progress.");
        }
        ctx.abort_failover();
        // The reply follows the message, and so the end of a failover that has not handed over.
        let aborted = CoreQuery::Ping;
        return ctx.scatter_to(
            &[COORDINATOR_CORE],
            aborted,
            Box::new(|_, _, reply| reply.ok()),
        );
    }
    let options = match parse(args) {
        Ok(options) => options,
        Err(why) => return reply.error(why),
    };
    if is_in_progress {
        return reply.error(IN_PROGRESS);
    }
    if ctx.settings().origin.is_some() {
        return reply.error("ERR FAILOVER is not valid when server is a replica.");
    }
    if ctx.shared().replica_set.is_member() {
        if options.is_forced || options.timeout_ms.is_some() {
            return reply.error("ERR FORCE and TIMEOUT are not supported in a replica set");
        }
        let address = |Origin { host, port }| Address { host, port }.to_string();
        return replica_set::failover(ctx, options.target.map(address), &mut reply);
    }
    ctx.scatter_to(
        &[COORDINATOR_CORE],
        CoreQuery::ReplicationStatus,
        Box::new(move |ctx, responses, reply| {
            let Some(CoreResponse::ReplicationStatus(Some(status))) = responses.into_iter().next()
            else {
                unreachable!("core 0 has the status")
            };
            let checked = check(&options, &status.followers);
            if checked.is_ok() && status.has_omission && !options.is_forced {
                return reply.error(WOULD_LOSE_DATA);
            }
            if let Err(why) = checked.and_then(|()| check_may_replicate(ctx)) {
                return reply.error(why);
            }
            if !ctx.shared().following.claim_failover() {
                return reply.error(IN_PROGRESS);
            }
            ctx.shared()
                .following
                .set_failover_forced(options.is_forced);
            ctx.begin_failover(options);
            reply.ok();
        }),
    );
}

fn parse(args: Args<'_>) -> Result<FailoverOptions, &'static str> {
    let mut options = FailoverOptions::default();
    let mut index = 1;
    while index < args.len() {
        let is = |argument: &str| args.get(index).eq_ignore_ascii_case(argument.as_bytes());
        let more = args.len() - 1 - index;
        if is("TIMEOUT") && more > 0 && options.timeout_ms.is_none() {
            let ms = number::parse_i64(args.get(index + 1)).ok_or(errors::NOT_INTEGER)?;
            if ms <= 0 {
                return Err("ERR FAILOVER timeout must be greater than 0");
            }
            options.timeout_ms = Some(ms.unsigned_abs());
            index += 1;
        } else if is("TO") && more > 1 && options.target.is_none() {
            let port = number::parse_i64(args.get(index + 2)).ok_or(errors::NOT_INTEGER)?;
            options.target = Some(Origin {
                host: String::from_utf8_lossy(args.get(index + 1)).into_owned(),
                // An out-of-range port becomes 0 instead of matching a replica's port.
                port: u16::try_from(port).unwrap_or(0),
            });
            index += 2;
        } else if is("FORCE") && !options.is_forced {
            options.is_forced = true;
        } else {
            return Err(errors::SYNTAX);
        }
        index += 1;
    }
    Ok(options)
}

fn check(options: &FailoverOptions, replicas: &[ReplicaStatus]) -> Result<(), &'static str> {
    let mut servers = replicas
        .iter()
        .filter(|replica| replica.can_take_over())
        .peekable();
    if servers.peek().is_none() {
        return Err("ERR FAILOVER requires connected replicas.");
    }
    if options.is_forced && (options.timeout_ms.is_none() || options.target.is_none()) {
        return Err(
            "ERR FAILOVER with force option requires both a timeout and target HOST and IP.",
        );
    }
    let Some(target) = &options.target else {
        return Ok(());
    };
    match servers.find(|replica| replica.origin() == *target) {
        None => Err("ERR FAILOVER target HOST and PORT is not a replica."),
        Some(replica) if replica.stage != Stage::Online => {
            Err("ERR FAILOVER target replica is not online.")
        }
        Some(_) => Ok(()),
    }
}
