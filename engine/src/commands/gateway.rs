//! The internal `GATEWAY` commands, which only this server's gateway may use.

use crate::auth::session::PROTECTED;
use crate::auth::session::WRONG_PASS;
use crate::cluster::report;
use crate::commands::{CommandContext, config, metrics, stats_of};
use crate::config::settings::SETTINGS;
use crate::mesh::scatter_gather::{ShardQuery, ShardResponse};
use crate::net::connection::Modes;
use crate::telemetry::prometheus::Format;
use crate::telemetry::request_trace::Trace;
use crate::txn::locks::Request;
use netio::Kernel;
use ring::hmac;
use shards::command::{COMMANDS_BY_NUMBER, errors, find};
use shards::wire::Reply;

pub(super) const NOT_THE_GATEWAY: &str = "ERR this command is reserved for the server's gateway";

/// `GATEWAY OPEN secret`
pub(super) fn open<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    let opens = ctx.settings().door.as_ref().is_some_and(|door| door.opens_to(request.args().get(2)));
    match ctx.connection().filter(|conn| opens && conn.modes.has(Modes::DOOR)) {
        Some(conn) => {
            conn.modes.set(Modes::GATEWAY, true);
            ctx.forget_caller();
            reply.ok();
        }
        None => reply.error(NOT_THE_GATEWAY),
    }
}

/// `GATEWAY AS db origin [user [password]]`: the requests behind it are those of a client at `origin`; of the default user, of one that the
/// gateway knows, or of one whose password has to be right. Without a name the password is a token, which says whose it is. Whoever was asked for before is forgotten, whatever comes of this.
pub(super) fn act_as<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    if !ctx.connection().is_some_and(|conn| conn.is_gateway()) {
        return reply.error(NOT_THE_GATEWAY);
    }
    ctx.forget_caller();
    set_trace(ctx, String::new());
    if !ctx.knows_users() {
        return reply.error("LOADING Corewheel is loading the dataset in memory");
    }
    let settings = ctx.settings();
    let Some(db) = settings.db_meant(args.get(2)) else {
        return reply.error(&format!("ERR there is no namespace '{}'", String::from_utf8_lossy(args.get(2)).escape_debug()));
    };
    // A gateway that waits would hold up all that it asks for. What it asks for now is one request, or a batch of them.
    if !ctx.take_rate_token(db) {
        return reply.error("LIMIT namespace rate limit exceeded; try again");
    }
    let origin = String::from_utf8_lossy(args.get(3)).into_owned();
    if let Some(conn) = ctx.connection() {
        conn.db = db;
        conn.names.get_or_insert_default().origin.clone_from(&origin);
    }
    let is_in = match args.len() {
        4 if ctx.is_shut_to_origin(&origin) => return reply.raw(PROTECTED),
        // A user without a password accepts any.
        6 if args.get(4) == crate::auth::DEFAULT_USER && ctx.is_shut_to_origin(&origin) => return reply.raw(PROTECTED),
        4 => {
            let default = ctx.users().default_user().clone();
            if let Some(conn) = ctx.connection() {
                conn.belong_to_anybody(default);
            }
            true
        }
        5 => {
            let user = ctx.users().get(args.get(4)).filter(|user| user.is_on).cloned();
            let conn = ctx.connection();
            user.zip(conn).is_some_and(|(user, conn)| {
                conn.authenticated = true;
                conn.belong_to(user);
                true
            })
        }
        6 => match ctx.log_in(request, Some(args.get(4)).filter(|name| !name.is_empty()), args.get(5)) {
            Some(Ok(())) => true,
            Some(Err(why)) => return reply.error(&why),
            None => return,
        },
        _ => return reply.error(errors::SYNTAX),
    };
    if is_in { reply.ok() } else { reply.error(WRONG_PASS) }
}

/// `GATEWAY TOKENKEY`: the key for etcd tokens when the nodes share no secret. It lasts as long as this process.
pub(super) fn token_key<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    let is_gateway = ctx.connection().is_some_and(|conn| conn.is_gateway());
    let Some(socket) = ctx.settings().door.as_ref().filter(|_| is_gateway) else { return reply.error(NOT_THE_GATEWAY) };
    reply.bulk(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, socket.secret().as_bytes()), b"corewheel gateway tokens").as_ref());
}

/// `GATEWAY TRACE parent`: what follows is traced, as a part of the span that W3C's `traceparent` names, until the gateway asks for somebody else.
pub(super) fn trace<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    if !ctx.connection().is_some_and(|conn| conn.is_gateway()) {
        return reply.error(NOT_THE_GATEWAY);
    }
    set_trace(ctx, String::from_utf8_lossy(request.args().get(2)).into_owned());
    reply.ok();
}

fn set_trace<K: Kernel>(ctx: &mut CommandContext<'_, K>, parent: String) {
    if !parent.is_empty() {
        ctx.time_requests();
    }
    if let Some(conn) = ctx.connection() {
        conn.modes.set(Modes::TRACED, !parent.is_empty());
        conn.names.get_or_insert_default().trace = parent;
    }
}

/// `GATEWAY TRACES`: the requests that were traced since this was asked last. Of each: its `traceparent`, command, database, the first word of the
/// error that it was answered with, the core whose client it was, when it came in nanoseconds since 1970, and the parts of
/// [`Times`](crate::telemetry::request_trace::Times).
pub(super) fn tell_traces<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    if !ctx.connection().is_some_and(|conn| conn.is_gateway()) {
        return Reply::new(out, request.proto).error(NOT_THE_GATEWAY);
    }
    ctx.scatter(
        ShardQuery::Traces,
        Box::new(|_, findings, reply| {
            let found = findings.into_iter().flat_map(|finding| if let ShardResponse::Traces(some) = finding { some } else { Vec::new() });
            let all: Vec<Trace> = found.collect();
            reply.array(all.len());
            for trace in &all {
                let times = trace.times.parts();
                reply.array(6 + times.len());
                reply.bulk(trace.parent.as_bytes());
                reply.bulk(COMMANDS_BY_NUMBER[usize::from(trace.command)].full_name.as_bytes());
                reply.integer(i64::from(trace.db.0));
                reply.bulk(trace.error.as_deref().unwrap_or_default().as_bytes());
                reply.integer(i64::from(trace.core.0));
                reply.integer(trace.came_unix_ns as i64);
                times.iter().for_each(|ns| reply.integer(*ns as i64));
            }
        }),
    );
}

/// `GATEWAY CONFIG GET pattern [pattern ...]` and `GATEWAY CONFIG SET name value [name value ...]`: as `CONFIG`, for the operator who started this
/// process, whatever users may do.
pub(super) fn configure<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    if !ctx.connection().is_some_and(|conn| conn.is_gateway()) {
        return Reply::new(out, request.proto).error(NOT_THE_GATEWAY);
    }
    // From the second word on it is the same request.
    let args = request.args();
    let same = Request::of(request.command, request.db, request.proto, args.iter_from(1));
    match args.get(2).to_ascii_lowercase().as_slice() {
        b"get" => config::get(ctx, &same, out),
        b"set" => config::set(ctx, &same, out),
        _ => Reply::new(out, request.proto).error(errors::SYNTAX),
    }
}

/// `GATEWAY BACKUP what`: whether whoever the gateway asks for may have it do that with backups, which is so if they may make snapshots. No core has
/// a part in it; that it was asked for is in the audit log, but for lists.
pub(super) fn back_up<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    let Some(conn) = ctx.connection().filter(|conn| conn.is_gateway()) else { return reply.error(NOT_THE_GATEWAY) };
    if !conn.authenticated {
        return reply.error("NOAUTH Authentication required.");
    }
    let (snapshot, _) = find(b"bgsave").expect("it is in the table");
    let denial = ctx.denial(snapshot, request.args());
    let what = request.args().get(2);
    if ctx.shared().audit.is_on() && what != b"list" {
        let answer = denial.as_ref().map_or(b"+OK".to_vec(), |why| [b"-", &why[..]].concat());
        ctx.audit_event(vec!["backup".to_owned(), String::from_utf8_lossy(what).into_owned()], &answer);
    }
    match denial {
        Some(why) => reply.error_bytes(&why),
        None => reply.ok(),
    }
}

/// `GATEWAY STATE`: whether clients are served, and if not, why.
pub(super) fn state<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    if !ctx.connection().is_some_and(|conn| conn.is_gateway()) {
        return reply.error(NOT_THE_GATEWAY);
    }
    if ctx.shared().is_leaving() {
        return reply.status("the server is stopping");
    }
    if !ctx.shared().loading.is_over() || ctx.shared().replica_set.is_loading() {
        let (done, total) = ctx.shared().loading.progress();
        let percent = done.min(total) * 100 / total.max(1);
        return reply.status(&format!("loading the data set, {percent} % done"));
    }
    if ctx.settings().joins_cluster() && ctx.shared().groups.view().is_none() {
        return reply.status("this node has not received the cluster map");
    }
    reply.status(ctx.shared().cluster_status().and_then(|status| report::not_ready(&status)).unwrap_or("OK"));
}

/// `GATEWAY REPLICASET`: as `REPLICASET STATUS`, but null on a standalone server.
pub(super) fn replica_set<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    if !ctx.connection().is_some_and(|conn| conn.is_gateway()) {
        return reply.error(NOT_THE_GATEWAY);
    }
    match ctx.shared().cluster_status() {
        Some(status) => reply.bulk(report::status(ctx.shared(), &status).to_string().as_bytes()),
        None => reply.null(),
    }
}

/// `GATEWAY TLS reading`: by which settings certificates were last read, and the number of that reading; nothing if it is the one that is known.
pub(super) fn tell_tls<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    if !ctx.connection().is_some_and(|conn| conn.is_gateway()) {
        return reply.error(NOT_THE_GATEWAY);
    }
    let settings = ctx.settings();
    let reading = settings.tls.reading.to_string();
    if request.args().get(2) == reading.as_bytes() {
        return reply.null();
    }
    let told: Vec<_> = SETTINGS.iter().filter(|setting| setting.name.starts_with("tls-") && setting.is_live()).collect();
    reply.array(1 + 2 * told.len());
    reply.bulk(reading.as_bytes());
    for setting in told {
        reply.bulk(setting.name.as_bytes());
        reply.bulk((setting.get)(settings).as_bytes());
    }
}

/// `GATEWAY METRICS [OPENMETRICS]`: all metrics, in Prometheus text format by default.
/// `GATEWAY METRICS HISTORY after-ms`: a page of the metrics history, in JSON.
pub(super) fn tell_metrics<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    if !ctx.connection().is_some_and(|conn| conn.is_gateway()) {
        return Reply::new(out, request.proto).error(NOT_THE_GATEWAY);
    }
    let format = match request.args().len() {
        2 => Format::Prometheus,
        3 if request.args().get(2).eq_ignore_ascii_case(b"openmetrics") => Format::OpenMetrics,
        4 if request.args().get(2).eq_ignore_ascii_case(b"history") => {
            let mut reply = Reply::new(out, request.proto);
            let Ok(after_ms) = String::from_utf8_lossy(request.args().get(3)).parse() else { return reply.error(errors::SYNTAX) };
            return reply.bulk(ctx.shared().history.page(after_ms, usize::from(ctx.slot_map().core_count())).to_string().as_bytes());
        }
        _ => return Reply::new(out, request.proto).error("ERR syntax error"),
    };
    ctx.scatter(
        ShardQuery::Stats,
        Box::new(move |ctx, findings, reply| {
            let text = metrics::exposition(ctx, &stats_of(findings), format);
            reply.bulk(text.as_bytes());
        }),
    );
}
