//! Builds audit log and access log events. An event is held until its request's result is known.

use crate::exec::context::WorkerContext;
use crate::net::connection::Connection;
use crate::shared_state::SharedState;
use crate::txn::multi::outcome::Outcome;
use auth::Caller;
use auth::audit::{WORDS_MAX, cut, is_audited_command};
use base::request::{ReplyHandle, Request};
use config::settings::Settings;
use netio::{ConnId, Kernel};
use shards::command::properties::{Action, Attribute, properties_of};
use shards::command::table::container_of;
use shards::command::{COMMANDS_BY_NUMBER, keys_of};
use shards::stores::{Access, KeyRange, ServiceCommand};
use telemetry::redaction::{audited, without_tokens};
use wire::ServerError;

/// The first word of a transaction's event.
const EXEC: &str = "EXEC";

/// An event that awaits its result.
struct PendingEvent {
    /// The request's reply slot.
    handle: ReplyHandle,
    user: Vec<u8>,
    from: String,
    /// The database, if it is for the access log.
    db: Option<u16>,
    what: Vec<String>,
}

impl PendingEvent {
    fn new<K: Kernel>(
        cx: &WorkerContext<'_, K>,
        conn: &Connection,
        db: Option<u16>,
        what: Vec<String>,
    ) -> PendingEvent {
        let handle = ReplyHandle {
            conn: conn.id,
            sequence: conn.sequence_next(),
        };
        let (user, from) = if is_own(conn) {
            (Vec::new(), "a signal".to_owned())
        } else {
            (
                conn.user_name().to_vec(),
                conn.peer_text(cx.kernel, &cx.executor.settings),
            )
        };
        PendingEvent {
            handle,
            user,
            from,
            db,
            what,
        }
    }

    fn write<K>(self, cx: &WorkerContext<'_, K>, reply: &[u8]) {
        let log = if self.db.is_some() {
            &cx.shared.accesses
        } else {
            &cx.shared.audit
        };
        log.enqueue(
            cx.now.wall.0,
            &self.user,
            self.from,
            self.db,
            self.what,
            result(reply),
        );
    }
}

/// One core's audited requests whose result is not known yet.
#[derive(Default)]
pub(crate) struct AuditEvents {
    pending: Vec<PendingEvent>,
}

impl AuditEvents {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Call before a request runs. Returns whether it is audited, in which case
    /// [`AuditEvents::executed`] must follow.
    pub(crate) fn begin<K: Kernel>(
        &mut self,
        cx: &WorkerContext<'_, K>,
        conn: &Connection,
        request: &Request,
    ) -> bool {
        let known = self.pending.len();
        let what = if cx.shared.audit.is_on() {
            audited_args(conn, request)
        } else {
            Vec::new()
        };
        if !what.is_empty() {
            let mut event = PendingEvent::new(cx, conn, None, what);
            if is_own(conn) && is_gateway_config(request, b"renew") {
                event.from = "a changed file".to_owned();
            }
            self.pending.push(event);
        }
        if cx.shared.accesses.is_on()
            && let Some((db, what)) = logged_keys(&cx.executor.settings, cx.shared, request)
        {
            self.pending
                .push(PendingEvent::new(cx, conn, Some(db), what));
        }
        self.pending.len() > known
    }

    /// Call after the request ran. `reply` is empty if it comes later, or never.
    pub(crate) fn executed<K>(
        &mut self,
        cx: &WorkerContext<'_, K>,
        conn: &Connection,
        command: u16,
        reply: &[u8],
    ) {
        // A deferred reply has reserved its sequence number by now. SHUTDOWN gets no reply.
        let is_last = properties_of(command).action == Action::Shutdown;
        let Some(handle) = self
            .pending
            .iter()
            .rev()
            .map(|event| event.handle)
            .find(|handle| handle.conn == conn.id)
        else {
            return;
        };
        if !reply.is_empty() || is_last || conn.sequence_next() == handle.sequence {
            self.finish(cx, |event| event.handle == handle, reply);
        }
    }

    /// Call when a deferred reply arrives.
    pub(crate) fn replied<K>(
        &mut self,
        cx: &WorkerContext<'_, K>,
        conn: &Connection,
        handle: ReplyHandle,
        reply: &[u8],
    ) {
        // A multi-step command reserves a new reply in each step and leaves the previous one empty.
        let newest = conn.sequence_next().wrapping_sub(1);
        if reply.is_empty() && newest != handle.sequence {
            self.pending
                .iter_mut()
                .filter(|event| event.handle == handle)
                .for_each(|event| event.handle.sequence = newest);
        } else {
            self.finish(cx, |event| event.handle == handle, reply);
        }
    }

    /// Records the outcome of an `EXEC`, which its piecewise reply does not show.
    pub(crate) fn exec_ended<K>(
        &mut self,
        cx: &WorkerContext<'_, K>,
        id: ConnId,
        outcome: &Outcome,
    ) {
        let reply: &[u8] = match outcome {
            Outcome::Refused(why) => why,
            Outcome::Changed => b"-a key that was watched has changed",
            _ => b"+OK",
        };
        self.finish(
            cx,
            |event| event.handle.conn == id && event.what[0] == EXEC,
            reply,
        );
    }

    /// Records the pending requests of a closed connection, without a result.
    pub(crate) fn abandon<K>(&mut self, cx: &WorkerContext<'_, K>, id: ConnId) {
        self.finish(cx, |event| event.handle.conn == id, b"");
    }

    /// Writes the matching events in the order in which they began.
    fn finish<K>(
        &mut self,
        cx: &WorkerContext<'_, K>,
        matches: impl Fn(&PendingEvent) -> bool,
        reply: &[u8],
    ) {
        self.pending
            .extract_if(.., |event| matches(event))
            .for_each(|event| event.write(cx, reply));
    }
}

/// Records an action whose result is already known.
pub(crate) fn record_event<K: Kernel>(
    cx: &WorkerContext<'_, K>,
    conn: &Connection,
    what: Vec<String>,
    reply: &[u8],
) {
    PendingEvent::new(cx, conn, None, what).write(cx, reply);
}

/// Records a command that a script ran on behalf of `caller`.
#[cold]
pub(crate) fn record_script_call(
    shared: &SharedState,
    now_ms: u64,
    caller: Option<&Caller>,
    request: &Request,
    reply: &[u8],
) {
    let user = caller.map_or_else(Vec::new, |caller| caller.user.name.to_vec());
    let from = caller.and_then(|caller| {
        caller
            .client
            .split(' ')
            .find_map(|field| field.strip_prefix("addr="))
    });
    let what = std::iter::once("script".to_owned())
        .chain(words(request))
        .collect();
    shared.audit.enqueue(
        now_ms,
        &user,
        from.unwrap_or_default().to_owned(),
        None,
        what,
        result(reply),
    );
}

/// The command name and the keys that match `access-log-prefixes`, with their database. `None` if
/// no key matches.
#[cold]
fn logged_keys(
    settings: &Settings,
    shared: &SharedState,
    request: &Request,
) -> Option<(u16, Vec<String>)> {
    let command = COMMANDS_BY_NUMBER[usize::from(request.command)];
    let args = request.args();
    let keys = keys_of(command, args).map(|index| args.get(index));
    let keys = keys.filter(|key| settings.access_prefixes.cover(key));
    let mut ranges = ServiceCommand::of(command)
        .map(|service| service.accesses(args))
        .unwrap_or_default();
    if command.properties.has(Attribute::ReadsIndex)
        && let Some(schema) = shared.catalog.get().resolve(
            request.db,
            args.get(1 + usize::from(container_of(request.command).is_some())),
        )
    {
        ranges.extend(
            schema
                .prefixes()
                .iter()
                .map(|prefix| (KeyRange::prefix(prefix), Access::Read)),
        );
    }
    if command.properties.action == Action::ReadSink {
        ranges.extend(
            shared
                .catalog
                .get()
                .sink(request.db, args.get(2))
                .map(|sink| (KeyRange::prefix(&sink.prefix), Access::Read)),
        );
    }
    let keys = keys.chain(
        ranges
            .iter()
            .filter(|(range, _)| settings.access_prefixes.overlaps(range))
            .map(|(range, _)| &range.start[..]),
    );
    let keys = keys.chain(
        sort_patterns(request)
            .filter(|pattern| settings.access_prefixes.overlaps(&pattern_range(pattern))),
    );
    let words: Vec<String> = std::iter::once(command.full_name.to_uppercase())
        .chain(keys.map(cut))
        .take(WORDS_MAX)
        .collect();
    (words.len() > 1).then_some((request.db.0, words))
}

/// The `BY` and `GET` patterns through which a `SORT` reads keys that it does not name.
fn sort_patterns(request: &Request) -> impl Iterator<Item = &[u8]> {
    let args = request.args();
    let follows_option = move |index: &usize| {
        [&b"by"[..], b"get"]
            .iter()
            .any(|option| args.get(index - 1).eq_ignore_ascii_case(option))
    };
    let end = if request.may_read_undeclared_keys() {
        args.len()
    } else {
        0
    };
    (3..end)
        .filter(follows_option)
        .map(move |index| args.get(index))
        .filter(|pattern| pattern.contains(&b'*'))
}

/// The keys that a `SORT` pattern can stand for.
fn pattern_range(pattern: &[u8]) -> KeyRange {
    KeyRange::prefix(
        pattern
            .split(|byte| *byte == b'*')
            .next()
            .unwrap_or_default(),
    )
}

/// The arguments to log, or none if the request is not audited. For `EXEC`, the names of the
/// audited commands.
fn audited_args(conn: &Connection, request: &Request) -> Vec<String> {
    let action = properties_of(request.command).action;
    // A configuration reload first reads the current settings.
    let is_read = is_gateway_config(request, b"get");
    if is_audited_command(request.command) && !is_read {
        return words(request).collect();
    }
    if action != Action::Exec {
        return Vec::new();
    }
    let queued = conn.multi.as_ref().map_or(&[][..], |multi| multi.queued());
    let names = queued
        .iter()
        .filter(|queued| is_audited_command(queued.command))
        .map(|queued| COMMANDS_BY_NUMBER[usize::from(queued.command)]);
    let names: Vec<String> = names
        .take(WORDS_MAX)
        .map(|command| command.full_name.replace('|', " "))
        .collect();
    if names.is_empty() {
        names
    } else {
        std::iter::once(EXEC.to_owned()).chain(names).collect()
    }
}

/// Whether the process is sending itself commands, which it does only to reload its settings or its
/// certificates.
fn is_own(conn: &Connection) -> bool {
    conn.is_gateway() && conn.origin().is_none()
}

fn is_gateway_config(request: &Request, operation: &[u8]) -> bool {
    properties_of(request.command).action == Action::GatewayConfig
        && request.args().get(2).eq_ignore_ascii_case(operation)
}

/// A request's arguments for the audit log, redacted and truncated.
fn words(request: &Request) -> impl Iterator<Item = String> {
    audited(request.command, request.args())
        .into_iter()
        .take(WORDS_MAX)
        .map(|argument| cut(&argument))
        .collect::<Vec<_>>()
        .into_iter()
}

/// The result to log for a reply. An empty reply means that the request was accepted and its result
/// is unknown.
fn result(reply: &[u8]) -> String {
    match reply {
        [b'-', error @ ..] => {
            let error = String::from_utf8_lossy(error);
            match ServerError::parse(&error) {
                // These errors quote the invalid rule, which may be a password without its prefix.
                ServerError::InvalidAclRule { .. } | ServerError::UnclosedAclSelector { .. } => {
                    "ERR a rule that makes no sense".to_owned()
                }
                _ => without_tokens(error.trim_end().to_owned()),
            }
        }
        [] => "begun".to_owned(),
        b"+QUEUED\r\n" => "queued".to_owned(),
        _ => "ok".to_owned(),
    }
}
