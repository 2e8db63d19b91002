//! `CLIENT`: looking at connections, naming them, closing them, making them wait.

use crate::auth::Users;
use crate::commands::sum_of;
use crate::commands::tracking::redirect_of;
use crate::exec::blocking::{Ended, UnblockReason};
use crate::mesh::scatter_gather::{ClientFilter, ClientKind, ShardQuery, ShardResponse};
use crate::mesh::slot_map::CoreId;
use crate::net::connection::{Connection, Modes, Stalls};
use crate::pubsub::ChannelKind;
use crate::runtime::core::{Core, Pause};
use crate::txn::locks::Request;
use crate::txn::multi::is_script;
use netio::{ConnId, Kernel, MonotonicNs};
use shards::command::{COMMANDS_BY_NUMBER, Flags, errors};
use shards::number;
use shards::wire::{Args, Proto, Reply};
use std::fmt::Write;
use std::time::Duration;

/// Bytes of a name or of a library's name that are kept.
const NAME_BYTES_MAX: usize = 4096;

/// `CLIENT ID`
pub(super) fn id<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let Some(conn) = core.connection(id) else { return };
    Reply::new(out, request.proto).integer(conn.client_id as i64);
}

/// `CLIENT GETNAME`
pub(super) fn getname<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    let Some(conn) = core.connection(id) else { return };
    match conn.names.as_ref().map(|names| names.name.as_str()) {
        None | Some("") => reply.null(),
        Some(name) => reply.bulk(name.as_bytes()),
    }
}

/// `CLIENT SETNAME connection-name`
pub(super) fn setname<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    let name = match checked_name(request.args().get(2)) {
        Ok(name) => name,
        Err(text) => return reply.error(text),
    };
    let Some(conn) = core.connection(id) else { return };
    if !name.is_empty() || conn.names.is_some() {
        conn.names.get_or_insert_default().name = name;
    }
    reply.ok();
}

/// A name that does not break the lines of `CLIENT LIST`.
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
pub(super) fn setinfo<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let (option, value) = (args.get(2), args.get(3));
    let is_name = option.eq_ignore_ascii_case(b"lib-name");
    if !is_name && !option.eq_ignore_ascii_case(b"lib-ver") {
        return reply.error_bytes(&[b"ERR Unrecognized option '", option, b"'"].concat());
    }
    let shown = if is_name { "lib-name" } else { "lib-ver" };
    if !is_plain(value) {
        return reply.error(&format!("ERR {shown} cannot contain spaces, newlines or special characters."));
    }
    if value.len() > NAME_BYTES_MAX {
        return reply.error(&format!("ERR {shown} cannot be longer than {NAME_BYTES_MAX} bytes."));
    }
    let value = String::from_utf8(value.to_vec()).expect("plain names are ASCII");
    let Some(conn) = core.connection(id) else { return };
    let names = conn.names.get_or_insert_default();
    if is_name {
        names.lib_name = value;
    } else {
        names.lib_version = value;
    }
    reply.ok();
}

/// `CLIENT INFO`
pub(super) fn info<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let line = core.client_line(id);
    Reply::new(out, request.proto).verbatim(line.unwrap_or_default().as_bytes());
}

/// `CLIENT LIST [TYPE type] [ID client-id ...]`
pub(super) fn list<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let mut filter = ClientFilter::default();
    let mut index = 2;
    while index < args.len() {
        let word = args.get(index);
        let valued = index + 1 < args.len();
        if word.eq_ignore_ascii_case(b"TYPE") && valued {
            match kind_at(args, index + 1, &mut reply) {
                Some(kind) => filter.kind = Some(kind),
                None => return,
            }
            index += 2;
        } else if word.eq_ignore_ascii_case(b"ID") && valued {
            for text in args.iter_from(index + 1) {
                match number::parse_u64(text).filter(|id| *id > 0) {
                    Some(id) => filter.ids.push(id),
                    None => return reply.error("ERR Invalid client ID"),
                }
            }
            index = args.len();
        } else {
            return reply.error(errors::SYNTAX);
        }
    }
    core.scatter(
        id,
        ShardQuery::Clients(filter),
        Box::new(|_, _, findings, reply| {
            let mut lines: Vec<(u64, String)> = Vec::new();
            for finding in findings {
                if let ShardResponse::Clients(some) = finding {
                    lines.extend(some);
                }
            }
            lines.sort_unstable_by_key(|(id, _)| *id);
            let text: String = lines.into_iter().map(|(_, line)| line).collect();
            reply.verbatim(text.as_bytes());
        }),
    );
}

fn kind_at(args: Args<'_>, index: usize, reply: &mut Reply<'_>) -> Option<ClientKind> {
    let word = args.get(index);
    let kind = ClientKind::named(word);
    if kind.is_none() {
        reply.error_bytes(&[b"ERR Unknown client type '", word, b"'"].concat());
    }
    kind
}

/// `CLIENT KILL (ip:port | filter ...)`
pub(super) fn kill<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let own = core.connection(id).map_or(0, |conn| conn.client_id);
    if args.len() == 3 {
        let addr = String::from_utf8_lossy(args.get(2)).into_owned();
        let filter = ClientFilter { addr: Some(addr), ..ClientFilter::default() };
        let then = |killed: u64, reply: &mut Reply<'_>| if killed == 0 { reply.error("ERR No such client") } else { reply.ok() };
        return core.kill_clients(id, filter, then);
    }
    let Some(filter) = parse_kill(&core.users, args, own, &mut reply) else { return };
    core.kill_clients(id, filter, |killed, reply| reply.integer(killed as i64));
}

fn parse_kill(users: &Users, args: Args<'_>, own: u64, reply: &mut Reply<'_>) -> Option<ClientFilter> {
    let mut filter = ClientFilter { skip: Some(own), ..ClientFilter::default() };
    for index in (2..args.len()).step_by(2) {
        let word = args.get(index).to_ascii_lowercase();
        if index + 1 >= args.len() {
            reply.error(errors::SYNTAX);
            return None;
        }
        let value = args.get(index + 1);
        let text = || Some(String::from_utf8_lossy(value).into_owned());
        match word.as_slice() {
            b"id" => match number::parse_u64(value).filter(|id| *id > 0) {
                Some(id) => filter.ids.push(id),
                None => {
                    reply.error("ERR client-id should be greater than 0");
                    return None;
                }
            },
            b"maxage" => match number::parse_i64(value) {
                Some(age @ 1..) => filter.age_s_min = Some(age as u64),
                Some(_) => {
                    reply.error("ERR maxage should be greater than 0");
                    return None;
                }
                None => {
                    reply.error("ERR maxage is not an integer or out of range");
                    return None;
                }
            },
            b"type" => filter.kind = Some(kind_at(args, index + 1, reply)?),
            b"addr" => filter.addr = text(),
            b"laddr" => filter.laddr = text(),
            b"user" => {
                if users.get(value).is_none() {
                    reply.error_bytes(&[b"ERR No such user '", value, b"'"].concat());
                    return None;
                }
                filter.user = Some(value.to_vec());
            }
            b"skipme" if value.eq_ignore_ascii_case(b"yes") => filter.skip = Some(own),
            b"skipme" if value.eq_ignore_ascii_case(b"no") => filter.skip = None,
            _ => {
                reply.error(errors::SYNTAX);
                return None;
            }
        }
    }
    Some(filter)
}

/// `CLIENT REPLY (ON | OFF | SKIP)`
pub(super) fn reply<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    let Some(conn) = core.connection(id) else { return };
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
pub(super) fn no_evict<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    set_mode(core, id, request, Modes::NO_EVICT, out);
}

/// `CLIENT NO-TOUCH (ON | OFF)`
pub(super) fn no_touch<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    set_mode(core, id, request, Modes::NO_TOUCH, out);
}

fn set_mode<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, mode: Modes, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    let Some(on) = on_off(request.args().get(2)) else { return reply.error(errors::SYNTAX) };
    let Some(conn) = core.connection(id) else { return };
    conn.modes.set(mode, on);
    reply.ok();
}

/// Whether a command goes on while all others are paused.
fn is_for_operators(request: &Request) -> bool {
    let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
    let flags = command.flags;
    flags.has(Flags::ADMIN) || flags.has(Flags::NO_AUTH) || command.full_name == "info" || command.full_name.starts_with("client|")
}

fn on_off(word: &[u8]) -> Option<bool> {
    match word.to_ascii_lowercase().as_slice() {
        b"on" => Some(true),
        b"off" => Some(false),
        _ => None,
    }
}

/// `CLIENT PAUSE timeout [WRITE | ALL]`: clients' commands wait, on all cores. Those for operators go on, so that whoever paused can
/// also look around and end it; in Redis a pause of all ends by time alone.
pub(super) fn pause<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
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
    let Ok(ms) = u64::try_from(ms) else { return reply.error("ERR timeout is negative") };
    let until_ns = core.now.monotonic.0.saturating_add(ms.saturating_mul(1_000_000));
    core.scatter(id, ShardQuery::Pause { until_ns, writes_only }, Box::new(|_, _, _, reply| reply.ok()));
}

/// `CLIENT UNPAUSE`
pub(super) fn unpause<K: Kernel>(core: &mut Core<K>, id: ConnId, _request: &Request, _out: &mut Vec<u8>) {
    core.scatter(id, ShardQuery::Pause { until_ns: 0, writes_only: false }, Box::new(|_, _, _, reply| reply.ok()));
}

/// `CLIENT UNBLOCK client-id [TIMEOUT | ERROR]`
pub(super) fn unblock<K: Kernel>(core: &mut Core<K>, id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let args = request.args();
    let mut reply = Reply::new(out, request.proto);
    let ending = match args.len() {
        3 => UnblockReason::Timeout,
        4 if args.get(3).eq_ignore_ascii_case(b"TIMEOUT") => UnblockReason::Timeout,
        4 if args.get(3).eq_ignore_ascii_case(b"ERROR") => UnblockReason::Error,
        4 => return reply.error("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR"),
        _ => return reply.error(errors::SYNTAX),
    };
    let Some(client_id) = number::parse_i64(args.get(2)) else { return reply.error(errors::NOT_INTEGER) };
    let Ok(client_id @ 1..) = u64::try_from(client_id) else { return reply.integer(0) };
    // Every core gives its connections numbers of its own, see `Core::accept`.
    let home = CoreId(((client_id - 1) % u64::from(core.placement.core_count())) as u16);
    let tell = |findings: &[ShardResponse], reply: &mut Reply<'_>| reply.integer(sum_of(findings) as i64);
    core.scatter_to(
        id,
        &[home],
        ShardQuery::Unblock(client_id, ending),
        Box::new(move |core, id, findings, reply| match findings[..] {
            // Its keys are on another core, which alone knows whether it still waits.
            [ShardResponse::Waits(at, ticket)] => {
                let question = ShardQuery::EndWait { home, ticket, ending };
                core.scatter_to(id, &[at], question, Box::new(move |_, _, findings, reply| tell(&findings, reply)));
            }
            _ => tell(&findings, reply),
        }),
    );
}

/// `CLIENT MAINT_NOTIFICATIONS (ON | OFF) [...]`: accepted; there is never anything to notify of.
pub(super) fn maint_notifications<K: Kernel>(_core: &mut Core<K>, _id: ConnId, request: &Request, out: &mut Vec<u8>) {
    let mut reply = Reply::new(out, request.proto);
    match on_off(request.args().get(2)) {
        Some(_) => reply.ok(),
        None => reply.error(errors::SYNTAX),
    }
}

impl<K: Kernel> Core<K> {
    fn kill_clients(&mut self, id: ConnId, filter: ClientFilter, then: fn(u64, &mut Reply<'_>)) {
        self.scatter(
            id,
            ShardQuery::Kill(filter, self.now.monotonic),
            Box::new(move |_, _, findings, reply| {
                let killed = findings.iter().map(|finding| if let ShardResponse::Killed(count) = finding { *count } else { 0 }).sum();
                then(killed, reply);
            }),
        );
    }

    /// Lines of this core's clients that match, with their numbers.
    pub(super) fn client_lines(&mut self, filter: &ClientFilter) -> Vec<(u64, String)> {
        let ids = self.matching_clients(filter);
        ids.into_iter()
            .filter_map(|id| {
                let client_id = self.connection(id)?.client_id;
                Some((client_id, self.client_line(id)?))
            })
            .collect()
    }

    /// Closes this core's clients that match. One that waits for a command on several cores, such as whoever asks, gets its
    /// reply first: it comes at once. So does one that waits for a key, should something have been taken for it already. The gateway's are
    /// no client's own: others would lose their answers with them.
    pub(super) fn close_clients(&mut self, filter: &ClientFilter, connected_by: MonotonicNs) -> u64 {
        let mut closed = 0;
        for id in self.matching_clients(filter) {
            let Some(conn) = self.connection(id).filter(|conn| conn.since <= connected_by && !conn.is_gateway()) else { continue };
            closed += 1;
            if conn.modes.has(Modes::SOURCE) {
                // The connection to the other server is meant. What came of it is still taken.
                self.shared.following.cut();
                continue;
            }
            if conn.stalls.has(Stalls::JOINT) || conn.stalls.has(Stalls::WAIT) {
                conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
                self.leave_wait(id, UnblockReason::Gone);
            } else {
                self.close(id);
            }
        }
        closed
    }

    /// One that hung up while it waited for a key is not here any more, though the key's core may not know it yet.
    fn matching_clients(&self, filter: &ClientFilter) -> Vec<ConnId> {
        let now = self.now.monotonic;
        self.connections
            .iter()
            .flatten()
            .filter(|conn| {
                !(conn.ended && conn.stalls.has(Stalls::WAIT))
                    && (filter.ids.is_empty() || filter.ids.contains(&conn.client_id))
                    && filter.skip != Some(conn.client_id)
                    && filter.kind.is_none_or(|kind| kind == kind_of(conn))
                    && filter.user.as_ref().is_none_or(|user| user == conn.user_name())
                    && filter.age_s_min.is_none_or(|age| now.since(conn.since) / 1_000_000_000 >= age)
                    && filter.addr.as_ref().is_none_or(|addr| *addr == self.peer_text(conn))
                    && filter.laddr.as_ref().is_none_or(|laddr| *laddr == self.local_text(conn))
            })
            .map(|conn| conn.id)
            .collect()
    }

    /// Ends the wait of one of this core's clients, or says where that is decided.
    pub(super) fn unblock_client(&mut self, client_id: u64, ending: UnblockReason) -> ShardResponse {
        let id = self.connections.iter().flatten().find(|conn| conn.client_id == client_id).map(|conn| conn.id);
        match id.map(|id| self.end_early(id, ending)) {
            Some(Ended::AskedOf(at, ticket)) => ShardResponse::Waits(at, ticket),
            Some(Ended::Decided(ended)) => ShardResponse::Count(u64::from(ended)),
            None => ShardResponse::Count(0),
        }
    }

    /// The client's address as Redis writes it.
    pub(crate) fn peer_text(&self, conn: &Connection) -> String {
        match conn.origin() {
            Some(origin) => origin.to_owned(),
            None => self.kernel.peer_addr(conn.id).map_or_else(|| self.unix_text(conn), |addr| addr.to_string()),
        }
    }

    fn local_text(&self, conn: &Connection) -> String {
        self.kernel.local_addr(conn.id).map_or_else(|| self.unix_text(conn), |addr| addr.to_string())
    }

    fn unix_text(&self, conn: &Connection) -> String {
        match &self.executor.settings.unix_socket {
            _ if conn.modes.has(Modes::SOURCE) => {
                self.executor.settings.origin.as_ref().map_or_else(String::new, |origin| format!("{}:{}", origin.host, origin.port))
            }
            Some(path) if conn.modes.has(Modes::UNIX) => format!("{}:0", path.display()),
            _ => "?:0".to_owned(),
        }
    }

    /// One line of `CLIENT LIST`, its end included.
    pub(super) fn client_line(&self, id: ConnId) -> Option<String> {
        let conn = self.connections.get(id.index as usize)?.as_deref().filter(|conn| conn.id == id)?;
        let now = self.now.monotonic;
        let seconds = |since: MonotonicNs| Duration::from_nanos(now.since(since)).as_secs();
        let names = conn.names.as_deref();
        let listens = |space| conn.ear.as_ref().map_or(0, |ear| ear.names(space).len());
        let understood = conn.partial.as_ref().map_or(0, |partial| partial.understood_bytes(conn.input.as_slice()));
        let output = conn.output_bytes() + conn.pending_bytes;
        let command = conn.last_command.map_or("NULL", |number| COMMANDS_BY_NUMBER[usize::from(number)].full_name);
        let mut line = String::new();
        let _ = writeln!(
            line,
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} ssub={} multi=-1 watch=0 qbuf={} qbuf-free={} \
             argv-mem=0 multi-mem=0 rbs={} rbp=0 obl={} oll={} omem={} tot-mem={} events={} cmd={} user={} redir={} resp={} lib-name={} \
             lib-ver={} durability={}",
            conn.client_id,
            self.peer_text(conn),
            self.local_text(conn),
            self.kernel.descriptor(id),
            names.map_or("", |names| &names.name),
            seconds(conn.since),
            seconds(conn.active),
            flags_text(conn),
            conn.db.0,
            listens(ChannelKind::Channel),
            listens(ChannelKind::Pattern),
            listens(ChannelKind::Shard),
            // As Redis has it: what is not understood yet.
            conn.input.len().saturating_sub(understood),
            conn.input.capacity() - conn.input.len(),
            conn.output.capacity(),
            conn.output.len(),
            conn.pending.len() + usize::from(conn.sending),
            output,
            conn.weight_bytes(),
            if conn.sending { "rw" } else { "r" },
            command,
            String::from_utf8_lossy(conn.user_name()),
            redirect_of(conn.caching.as_deref()),
            if conn.proto == Proto::Resp3 { 3 } else { 2 },
            names.map_or("", |names| &names.lib_name),
            names.map_or("", |names| &names.lib_version),
            self.executor.journal.ladder().level(conn.db),
        );
        Some(line)
    }

    /// Whether a command of the engine has to wait for the end of a pause: if only writes do, one that runs others that write, or tells
    /// replicas something.
    pub(crate) fn waits_for_pause(&mut self, id: ConnId, request: &Request) -> bool {
        let Some(Pause { writes_only, .. }) = self.pause else { return false };
        if self.connection(id).is_none_or(|conn| !conn.authenticated || conn.modes.has(Modes::SOURCE)) {
            return false;
        }
        if COMMANDS_BY_NUMBER[usize::from(request.command)].full_name == "exec" {
            let queued = self.queued_by(id, request);
            return !queued.is_empty() && (!writes_only || queued.iter().any(|queued| self.may_write(queued)));
        }
        if writes_only { self.may_write(request) } else { !is_for_operators(request) }
    }

    /// Whether a request may change keys, or tells replicas something.
    fn may_write(&mut self, request: &Request) -> bool {
        let flags = COMMANDS_BY_NUMBER[usize::from(request.command)].flags;
        if is_script(request) { !self.script_flags(request).no_writes } else { flags.has(Flags::WRITE) || flags.has(Flags::MAY_REPLICATE) }
    }

    /// Lets clients' commands wait until a moment; a moment that is past ends the wait.
    pub(super) fn pause_clients(&mut self, until_ns: u64, writes_only: bool) {
        if until_ns <= self.now.monotonic.0 {
            self.end_pause();
            return;
        }
        // A pause is only made longer and stricter by another, as in Redis; UNPAUSE ends all.
        let (until_before, all_before) = self.pause.map_or((0, false), |pause| (pause.until.0, !pause.writes_only));
        self.pause = Some(Pause { until: MonotonicNs(until_ns.max(until_before)), writes_only: writes_only && !all_before });
    }
}

fn kind_of(conn: &Connection) -> ClientKind {
    if conn.modes.has(Modes::SOURCE) {
        ClientKind::Master
    } else if conn.modes.has(Modes::REPLICA) {
        ClientKind::Replica
    } else if conn.modes.has(Modes::LISTENER) {
        ClientKind::Pubsub
    } else {
        ClientKind::Normal
    }
}

fn flags_text(conn: &Connection) -> String {
    let has = |mode| conn.modes.has(mode);
    let caching = conn.caching.as_deref();
    let marks = [
        (has(Modes::SOURCE), 'M'),
        (has(Modes::REPLICA), 'S'),
        (has(Modes::MONITOR), 'O'),
        (has(Modes::LISTENER), 'P'),
        (has(Modes::MULTI), 'x'),
        (conn.stalls.has(Stalls::WAIT), 'b'),
        (caching.is_some(), 't'),
        (caching.is_some_and(|caching| caching.redirect_lost), 'R'),
        (caching.is_some_and(|caching| caching.is_broadcast), 'B'),
        (has(Modes::CLOSE_AFTER_REPLY), 'c'),
        (has(Modes::UNIX), 'U'),
        (has(Modes::READONLY), 'r'),
        (has(Modes::NO_EVICT), 'e'),
        (has(Modes::NO_TOUCH), 'T'),
    ];
    let text: String = marks.iter().filter(|(is_set, _)| *is_set).map(|(_, mark)| *mark).collect();
    if text.is_empty() { "N".to_owned() } else { text }
}
