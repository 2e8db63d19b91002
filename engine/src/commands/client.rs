//! The `CLIENT` commands.

mod selection;

use crate::commands::{CommandContext, sum_of};
use crate::exec::blocking::UnblockReason;
use crate::mesh::scatter_gather::{ClientFilter, CoreQuery, CoreResponse};
use crate::net::connection::Modes;
use base::request::Request;
use netio::Kernel;
use selection::Selection;
use shards::command::errors;
use shards::number;
use wire::Reply;

/// The maximum length of a client or library name.
const NAME_BYTES_MAX: usize = 4096;

/// `CLIENT ID`
pub(super) fn id<K: Kernel>(ctx: &mut CommandContext<'_, K>, request: &Request, out: &mut Vec<u8>) {
    let Some(conn) = ctx.connection() else { return };
    Reply::new(out, request.proto).integer(conn.client_id as i64);
}

/// `CLIENT GETNAME`
pub(super) fn getname<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let Some(conn) = ctx.connection() else { return };
    match conn.names.as_ref().map(|names| names.name.as_str()) {
        None | Some("") => reply.null(),
        Some(name) => reply.bulk(name.as_bytes()),
    }
}

/// `CLIENT SETNAME connection-name`
pub(super) fn setname<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let name = match checked_name(request.args().get(2)) {
        Ok(name) => name,
        Err(text) => return reply.error(text),
    };
    let Some(conn) = ctx.connection() else { return };
    if !name.is_empty() || conn.names.is_some() {
        conn.names.get_or_insert_default().name = name;
    }
    reply.ok();
}

/// Validates a client name, which must not break the line format of `CLIENT LIST`.
pub(super) fn checked_name(name: &[u8]) -> Result<String, &'static str> {
    if !is_plain(name) {
        return Err("ERR Client names cannot contain spaces, newlines or special characters.");
    }
    if name.len() > NAME_BYTES_MAX {
        return Err("ERR Client names cannot be longer than 4096 bytes.");
    }
    Ok(String::from_utf8(name.to_vec()).expect("plain names are ASCII"))
}

fn is_plain(name: &[u8]) -> bool {
    name.iter().all(|byte| (b'!'..=b'~').contains(byte))
}

/// `CLIENT SETINFO (LIB-NAME libname | LIB-VER libver)`
pub(super) fn setinfo<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let option = args.get(2);
    let value = args.get(3);
    let is_name = option.eq_ignore_ascii_case(b"lib-name");
    if !is_name && !option.eq_ignore_ascii_case(b"lib-ver") {
        return reply.error_bytes(&[b"ERR Unrecognized option '", option, b"'"].concat());
    }
    let shown = if is_name { "lib-name" } else { "lib-ver" };
    if !is_plain(value) {
        return reply.error(&format!(
            "ERR {shown} cannot contain spaces, newlines or special characters."
        ));
    }
    if value.len() > NAME_BYTES_MAX {
        return reply.error(&format!(
            "ERR {shown} cannot be longer than {NAME_BYTES_MAX} bytes."
        ));
    }
    let value = String::from_utf8(value.to_vec()).expect("plain names are ASCII");
    let Some(conn) = ctx.connection() else { return };
    let names = conn.names.get_or_insert_default();
    if is_name {
        names.lib_name = value;
    } else {
        names.lib_version = value;
    }
    reply.ok();
}

/// `CLIENT INFO`
pub(super) fn info<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let line = ctx.client_line();
    Reply::new(out, request.proto).verbatim(line.unwrap_or_default().as_bytes());
}

/// `CLIENT CAPA capability ...`: recorded for `CLIENT LIST`. A client that accepts redirects must
/// accept the usual errors too, and gets those.
pub(super) fn capa<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let Some(conn) = ctx.connection() else { return };
    let mut capabilities = request.args().iter_from(2);
    conn.accepts_redirects |= capabilities.any(|name| name.eq_ignore_ascii_case(b"redirect"));
    Reply::new(out, request.proto).ok();
}

/// `CLIENT LIST [filter ...]`
pub(super) fn list<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let own = ctx.connection().map_or(0, |conn| conn.client_id);
    let selection = match Selection::parse(request.args(), ctx.users(), own, false) {
        Ok(selection) => selection,
        Err(why) => return Reply::new(out, request.proto).error(&why),
    };
    ctx.scatter_in_node(
        CoreQuery::Clients(selection.filter.clone()),
        Box::new(move |_, responses, reply| {
            let lines = selected_lines(&selection, responses).into_iter();
            let text: String = lines.map(|(_, line)| line).collect();
            reply.verbatim(text.as_bytes());
        }),
    );
}

/// Sorted by client ID.
fn selected_lines(selection: &Selection, responses: Vec<CoreResponse>) -> Vec<(u64, String)> {
    let mut lines: Vec<(u64, String)> = Vec::new();
    for response in responses {
        if let CoreResponse::Clients(some) = response {
            lines.extend(some.into_iter().filter(|(_, line)| selection.admits(line)));
        }
    }
    lines.sort_unstable_by_key(|(id, _)| *id);
    lines
}

/// `CLIENT KILL (ip:port | filter ...)`
pub(super) fn kill<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let own = ctx.connection().map_or(0, |conn| conn.client_id);
    if args.len() == 3 {
        let addr = String::from_utf8_lossy(args.get(2)).into_owned();
        let filter = ClientFilter {
            addr: Some(addr),
            ..ClientFilter::default()
        };
        let then = |killed: u64, reply: &mut Reply<'_>| {
            if killed == 0 {
                reply.error("ERR No such client")
            } else {
                reply.ok()
            }
        };
        return ctx.kill_clients(filter, then);
    }
    let selection = match Selection::parse(args, ctx.users(), own, true) {
        Ok(selection) => selection,
        Err(why) => return reply.error(&why),
    };
    let write_count = |killed: u64, reply: &mut Reply<'_>| reply.integer(killed as i64);
    if selection.is_only_filter() {
        return ctx.kill_clients(selection.filter, write_count);
    }
    ctx.scatter(
        CoreQuery::Clients(selection.filter.clone()),
        Box::new(move |ctx, responses, reply| {
            let lines = selected_lines(&selection, responses);
            // A filter without IDs would select every client.
            if lines.is_empty() {
                return write_count(0, reply);
            }
            let filter = ClientFilter {
                ids: lines.into_iter().map(|(id, _)| id).collect(),
                ..ClientFilter::default()
            };
            ctx.kill_clients(filter, write_count);
        }),
    );
}

/// `CLIENT REPLY (ON | OFF | SKIP)`
pub(super) fn reply<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let Some(conn) = ctx.connection() else { return };
    match request.args().get(2).to_ascii_lowercase().as_slice() {
        b"on" => {
            conn.modes.set(Modes::REPLY_OFF, false);
            conn.modes.set(Modes::REPLY_SKIP, false);
            reply.ok();
        }
        b"off" => conn.modes.set(Modes::REPLY_OFF, true),
        b"skip" => {
            if !conn.modes.has(Modes::REPLY_OFF) {
                conn.modes.set(Modes::REPLY_SKIP_NEXT, true);
            }
        }
        _ => reply.error(errors::SYNTAX),
    }
}

/// `CLIENT NO-EVICT (ON | OFF)`
pub(super) fn no_evict<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    set_mode(ctx, request, Modes::NO_EVICT, out);
}

/// `CLIENT NO-TOUCH (ON | OFF)`
pub(super) fn no_touch<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    set_mode(ctx, request, Modes::NO_TOUCH, out);
}

/// `CLIENT RESTORE-EXPIRY (ON | OFF)`
pub(super) fn restore_expiry<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let Some(on) = on_off(request.args().get(2)) else {
        return reply.error(errors::SYNTAX);
    };
    let Some(conn) = ctx.connection() else { return };
    // The gateway's connections outlive the clients that use them.
    if conn.is_gateway() {
        return reply.error("ERR CLIENT RESTORE-EXPIRY needs a direct connection");
    }
    match (conn.modes.has(Modes::IMPORTER), on) {
        (false, true) => {
            if let Err(rejection) = ctx.shared().importers.register() {
                return reply.error(&rejection);
            }
        }
        (true, false) => ctx.shared().importers.release(),
        (true, true) | (false, false) => {}
    }
    set_mode(ctx, request, Modes::IMPORTER, out);
}

fn set_mode<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    mode: Modes,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    let Some(on) = on_off(request.args().get(2)) else {
        return reply.error(errors::SYNTAX);
    };
    let Some(conn) = ctx.connection() else { return };
    conn.modes.set(mode, on);
    reply.ok();
}

fn on_off(argument: &[u8]) -> Option<bool> {
    match argument.to_ascii_lowercase().as_slice() {
        b"on" => Some(true),
        b"off" => Some(false),
        _ => None,
    }
}

/// `CLIENT PAUSE timeout [WRITE | ALL]`: pauses client commands on all cores. Administrative
/// commands still run, so that an operator can inspect the server and unpause it. In Redis, a pause
/// of all commands ends only by timeout.
pub(super) fn pause<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let writes_only = match args.len() {
        3 => false,
        4 if args.get(3).eq_ignore_ascii_case(b"WRITE") => true,
        4 if args.get(3).eq_ignore_ascii_case(b"ALL") => false,
        4 => return reply.error("ERR CLIENT PAUSE mode must be WRITE or ALL"),
        _ => return reply.error(errors::SYNTAX),
    };
    let Some(ms) = number::parse_i64(args.get(2)) else {
        return reply.error("ERR timeout is not an integer or out of range");
    };
    let Ok(ms) = u64::try_from(ms) else {
        return reply.error("ERR timeout is negative");
    };
    let until_ns = ctx
        .now()
        .monotonic
        .0
        .saturating_add(ms.saturating_mul(1_000_000));
    ctx.scatter(
        CoreQuery::Pause {
            until_ns,
            writes_only,
        },
        Box::new(|_, _, reply| reply.ok()),
    );
}

/// `CLIENT UNPAUSE`
pub(super) fn unpause<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    _request: &Request,
    _out: &mut Vec<u8>,
) {
    ctx.scatter(CoreQuery::Unpause, Box::new(|_, _, reply| reply.ok()));
}

/// `CLIENT UNBLOCK client-id [TIMEOUT | ERROR]`
pub(super) fn unblock<K: Kernel>(
    ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let ending = match args.len() {
        3 => UnblockReason::Timeout,
        4 if args.get(3).eq_ignore_ascii_case(b"TIMEOUT") => UnblockReason::Timeout,
        4 if args.get(3).eq_ignore_ascii_case(b"ERROR") => UnblockReason::Error,
        4 => return reply.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        _ => return reply.error(errors::SYNTAX),
    };
    let Some(client_id) = number::parse_i64(args.get(2)) else {
        return reply.error(errors::NOT_INTEGER);
    };
    let Ok(client_id @ 1..) = u64::try_from(client_id) else {
        return reply.integer(0);
    };
    let (conn_core, _held) = ctx.shared().connection_migration.locate(client_id);
    let respond =
        |responses: &[CoreResponse], reply: &mut Reply<'_>| reply.integer(sum_of(responses) as i64);
    ctx.scatter_to(
        &[conn_core],
        CoreQuery::Unblock(client_id, ending),
        Box::new(move |ctx, responses, reply| match responses[..] {
            // The keys are on another core, and only that core knows whether the client is still
            // blocked.
            [CoreResponse::BlockedOn(at, handle)] => {
                let query = CoreQuery::EndWait {
                    conn_core,
                    handle,
                    reason: ending,
                };
                ctx.scatter_to(
                    &[at],
                    query,
                    Box::new(move |_, responses, reply| respond(&responses, reply)),
                );
            }
            _ => respond(&responses, reply),
        }),
    );
}

/// `CLIENT MAINT_NOTIFICATIONS (ON | OFF) [...]`: accepted, but no notification is ever sent.
pub(super) fn maint_notifications<K: Kernel>(
    _ctx: &mut CommandContext<'_, K>,
    request: &Request,
    out: &mut Vec<u8>,
) {
    let mut reply = Reply::new(out, request.proto);
    match on_off(request.args().get(2)) {
        Some(_) => reply.ok(),
        None => reply.error(errors::SYNTAX),
    }
}

impl<K: Kernel> CommandContext<'_, K> {
    fn kill_clients(&mut self, filter: ClientFilter, then: fn(u64, &mut Reply<'_>)) {
        self.scatter(
            CoreQuery::Kill(filter, self.now().monotonic),
            Box::new(move |_, responses, reply| {
                let killed = responses
                    .iter()
                    .map(|response| {
                        if let CoreResponse::Killed(count) = response {
                            *count
                        } else {
                            0
                        }
                    })
                    .sum();
                then(killed, reply);
            }),
        );
    }
}
