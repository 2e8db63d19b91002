//! Connection commands: `PING`, `ECHO`, `HELLO`, `AUTH`, `SELECT`, `QUIT`, `RESET` and the cluster
//! client modes.

use crate::commands::{CommandContext, NO_CLUSTER, REDIS_VERSION, client};
use crate::net::connection::{Modes, Names};
use auth::DEFAULT_USER;
use base::request::Request;
use netio::Kernel;
use shards::command::errors;
use shards::{Db, number};
use wire::error::TOO_MANY_CLIENTS;
use wire::{Proto, Reply};

/// `PING [message]`
pub(super) fn ping<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let is_confined = ctx
        .connection()
        .is_some_and(|conn| conn.modes.has(Modes::CONFINED));
    match args.len() {
        // A subscribed client's library expects the reply in the format of a pub/sub message.
        1 | 2 if is_confined => {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(if args.len() == 2 { args.get(1) } else { b"" });
        }
        1 => reply.status("PONG"),
        2 => reply.bulk(args.get(1)),
        _ => reply.error("ERR wrong number of arguments for 'ping' command"),
    }
}

/// `ECHO message`
pub(super) fn echo<K: Kernel>(
    _ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    Reply::new(out, request.proto).bulk(request.args().get(1));
}

/// `AUTH [username] password`, or `AUTH token`, where the token identifies the user.
pub(super) fn auth<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let (user, password) = match args.len() {
        2 if ctx.is_token(args.get(1)) => (None, args.get(1)),
        2 if ctx.users().default_user().needs_no_password => {
            return reply.error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            );
        }
        2 => (Some(DEFAULT_USER), args.get(1)),
        3 => (Some(args.get(1)), args.get(2)),
        _ => return reply.error(errors::SYNTAX),
    };
    match log_in(ctx, request, user, password) {
        Some(Ok(())) => reply.ok(),
        Some(Err(why)) => reply.error(&why),
        None => {}
    }
}

/// Authenticates the connection, and charges it to its new user. Returns `None` while verification
/// continues in the background.
fn log_in<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    user: Option<&[u8]>,
    secret: &[u8],
) -> Option<Result<(), String>> {
    Some(
        ctx.log_in(request, user, secret)?
            .and_then(|()| ctx.admit_connection().map_err(|error| error.to_string())),
    )
}

/// `HELLO [protover [AUTH username password] [SETNAME clientname]]`
pub(super) fn hello<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let mut proto = None;
    if args.len() > 1 {
        proto = match number::parse_i64(args.get(1)) {
            Some(2) => Some(Proto::Resp2),
            Some(3) => Some(Proto::Resp3),
            Some(_) => return reply.error("NOPROTO unsupported protocol version"),
            None => return reply.error("ERR Protocol version is not an integer or out of range"),
        };
    }
    let mut login = None;
    let mut name = None;
    let mut index = 2;
    while index < args.len() {
        let left = args.len() - 1 - index;
        let argument = args.get(index);
        if argument.eq_ignore_ascii_case(b"AUTH") && left >= 2 {
            login = Some((args.get(index + 1), args.get(index + 2)));
            index += 3;
        } else if argument.eq_ignore_ascii_case(b"SETNAME") && left >= 1 {
            match client::checked_name(args.get(index + 1)) {
                Ok(checked) => name = Some(checked),
                Err(text) => return reply.error(text),
            }
            index += 2;
        } else {
            return reply
                .error_bytes(&[b"ERR Syntax error in HELLO option '", argument, b"'"].concat());
        }
    }
    if let Some((user, password)) = login {
        match log_in(ctx, request, Some(user), password) {
            Some(Ok(())) => {}
            Some(Err(why)) => return reply.error(&why),
            None => return,
        }
    }
    let server = ctx.settings().hello_server.clone();
    let is_sharded = ctx.shared().groups.is_sharded();
    let is_follower =
        ctx.shared().replica_set.is_member() && !ctx.shared().replica_set.is_leading();
    let role: &[u8] = if is_follower || ctx.settings().origin.is_some() {
        b"replica"
    } else {
        b"master"
    };
    let Some(conn) = ctx.connection() else { return };
    if !conn.authenticated {
        return reply.error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time",
        );
    }
    if let Some(name) = name {
        conn.names.get_or_insert_default().name = name;
    }
    conn.proto = proto.unwrap_or(conn.proto);
    conn.mark_listener();
    let mode = if is_sharded || conn.modes.has(Modes::CLUSTER_PORT) {
        "cluster"
    } else {
        "standalone"
    };
    let client_id = conn.client_id;
    let proto = conn.proto;
    let mut reply = Reply::new(out, proto);
    let zone = &ctx.settings().availability_zone;
    reply.map(7 + usize::from(!zone.is_empty()));
    reply.bulk(b"server");
    reply.bulk(server.as_bytes());
    reply.bulk(b"version");
    reply.bulk(REDIS_VERSION.as_bytes());
    reply.bulk(b"proto");
    reply.integer(if proto == Proto::Resp3 { 3 } else { 2 });
    reply.bulk(b"id");
    reply.integer(client_id as i64);
    reply.bulk(b"mode");
    reply.bulk(mode.as_bytes());
    reply.bulk(b"role");
    reply.bulk(role);
    reply.bulk(b"modules");
    super::module::write_list(&mut reply);
    if !zone.is_empty() {
        reply.bulk(b"availability_zone");
        reply.bulk(zone.as_bytes());
    }
}

/// `SELECT index`, or the name of a namespace.
pub(super) fn select<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let argument = request.args().get(1);
    let settings = ctx.settings().clone();
    let db = match number::parse_i64(argument) {
        Some(index) if i32::try_from(index).is_err() => {
            return reply.error(errors::NOT_INT32);
        }
        Some(_) => settings.resolve_db(argument),
        None => match settings.resolve_db(argument) {
            None => return reply.error(errors::NOT_INTEGER),
            named => named,
        },
    };
    if ctx
        .connection()
        .is_some_and(|conn| conn.modes.has(Modes::CLUSTER_PORT))
        && db != Some(Db(0))
    {
        return reply.error("ERR SELECT is not allowed in cluster mode");
    }
    let Some(db) = db else {
        return reply.error(errors::DB_OUT_OF_RANGE);
    };
    if ctx.enter_namespace(db) {
        reply.ok();
    } else {
        reply.error(&format!(
            "{TOO_MANY_CLIENTS} for namespace {}",
            settings.namespaces.title(db)
        ));
    }
}

/// `QUIT`
pub(super) fn quit<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    if let Some(conn) = ctx.connection() {
        conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
    }
    Reply::new(out, request.proto).ok();
}

/// `RESET`: restores the connection's initial state, except for the library name and version.
pub(super) fn reset<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    ctx.stop_monitoring();
    if let Some(conn) = ctx.connection() {
        conn.catch_up();
    }
    ctx.unsubscribe_all();
    ctx.stop_tracking();
    ctx.forget_multi();
    if let Some(conn) = ctx
        .connection()
        .filter(|conn| conn.modes.has(Modes::IMPORTER))
    {
        conn.modes.set(Modes::IMPORTER, false);
        ctx.shared().importers.abandon();
    }
    let default = ctx.users().default_user().clone();
    if !default.is_open() {
        // The client will be unauthenticated, which namespace 0 is not charged for.
        ctx.leave_namespace();
    } else if !ctx.enter_namespace(Db(0)) {
        return Reply::new(out, request.proto)
            .error(&format!("{TOO_MANY_CLIENTS} for namespace 0"));
    }
    let Some(conn) = ctx.connection() else { return };
    conn.proto = Proto::Resp2;
    conn.reset_to_default_user(default);
    for mode in [
        Modes::REPLY_OFF,
        Modes::REPLY_SKIP,
        Modes::REPLY_SKIP_NEXT,
        Modes::NO_EVICT,
        Modes::NO_TOUCH,
        Modes::READONLY,
        Modes::ASKING,
    ] {
        conn.modes.set(mode, false);
    }
    if let Some(names) = &mut conn.names {
        **names = Names {
            name: String::new(),
            ..std::mem::take(&mut **names)
        };
    }
    match ctx.admit_connection() {
        Ok(()) => Reply::new(out, Proto::Resp2).status("RESET"),
        Err(error) => Reply::new(out, Proto::Resp2).error(&error.to_string()),
    }
}

/// `ASKING`, `READONLY`, `READWRITE`
pub(super) fn set_cluster_mode<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    if !ctx.sees_cluster() && !ctx.shared().replica_set.is_member() {
        return reply.error(NO_CLUSTER);
    }
    let argument = request.args().get(0).to_ascii_lowercase();
    let Some(conn) = ctx.connection() else { return };
    match argument.as_slice() {
        b"asking" => conn.modes.set(Modes::ASKING, true),
        b"readonly" => conn.modes.set(Modes::READONLY, true),
        _ => conn.modes.set(Modes::READONLY, false),
    }
    reply.ok();
}
