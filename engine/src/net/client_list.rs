//! This core's share of `CLIENT LIST`, `CLIENT KILL` and `CLIENT UNBLOCK`.

use crate::exec::blocking::{Ended, UnblockReason};
use crate::mesh::scatter_gather::{ClientFilter, ClientKind, CoreResponse};
use crate::net::clients::Clients;
use crate::net::connection::{Connection, Modes, Stalls};
use crate::net::sessions::Sessions;
use crate::pubsub::ChannelKind;
use crate::pubsub::tracking::redirect_of;
use crate::runtime::core::Core;
use base::request::ReplyHandle;
use base::slot_map::CoreId;
use netio::{ConnId, Kernel, MonotonicNs};
use shards::command::COMMANDS_BY_NUMBER;
use shards::wal::Lsn;
use std::collections::{HashSet, VecDeque};
use std::fmt::Write;
use std::time::Duration;
use wire::Proto;

/// Connections that `CLIENT LIST` visits per event-loop iteration. Each takes two system calls.
const LISTED_PER_ITERATION: usize = 128;

/// The `CLIENT LIST` requests in progress on this core, oldest first.
#[derive(Default)]
pub(crate) struct Listings(VecDeque<Listing>);

struct Listing {
    from: CoreId,
    handle: ReplyHandle,
    filter: ClientFilter,
    /// The index of the next connection.
    next: usize,
    lines: Vec<(u64, String)>,
}

impl Listings {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn begin(&mut self, from: CoreId, handle: ReplyHandle, filter: ClientFilter) {
        self.0.push_back(Listing {
            from,
            handle,
            filter,
            next: 0,
            lines: Vec::new(),
        });
    }

    /// Whether these connections are too many to list at once.
    pub(crate) fn needs_slices(clients: &Clients) -> bool {
        clients.count() > LISTED_PER_ITERATION
    }
}

impl<K: Kernel> Core<K> {
    /// Continues the oldest `CLIENT LIST`.
    pub(crate) fn list_clients(&mut self) {
        let Some(mut listing) = self.listings.0.pop_front() else {
            return;
        };
        let ids: Vec<ConnId> = self
            .clients
            .iter_from(listing.next)
            .take(LISTED_PER_ITERATION)
            .map(|conn| conn.id)
            .collect();
        listing.lines.extend(
            self.sessions()
                .lines_of(ids.iter().copied(), &listing.filter),
        );
        match ids.get(LISTED_PER_ITERATION - 1) {
            Some(last) => self.listings.0.push_front(Listing {
                next: last.index as usize + 1,
                ..listing
            }),
            None => self.send_response(
                listing.from,
                listing.handle,
                Box::new(CoreResponse::Clients(listing.lines)),
                Lsn(0),
            ),
        }
    }

    /// Closes the matching clients. A client in a cross-shard command (such as the caller) gets its
    /// reply first, as does a blocked client that was already served. Gateway connections are
    /// skipped because many clients share them.
    pub(crate) fn close_clients(
        &mut self,
        filter: &ClientFilter,
        connected_by: MonotonicNs,
    ) -> u64 {
        let mut closed = 0;
        for id in self.sessions().matching_clients(filter) {
            let Some(conn) = self
                .connection(id)
                .filter(|conn| conn.since <= connected_by && !conn.is_gateway())
            else {
                continue;
            };
            closed += 1;
            if conn.modes.has(Modes::SOURCE) {
                // Cut the link to the primary instead. Data already received is still applied.
                self.shared.following.cut();
                continue;
            }
            if conn.stalls.has(Stalls::JOINT) || conn.stalls.has(Stalls::WAIT) {
                conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
                self.with_waits(|waits| waits.leave(id, UnblockReason::Gone));
            } else {
                self.close(id);
            }
        }
        closed
    }

    /// Unblocks a local client, or returns the core that owns its wait.
    pub(crate) fn unblock_client(&mut self, client_id: u64, ending: UnblockReason) -> CoreResponse {
        let id = self
            .clients
            .iter()
            .find(|conn| conn.client_id == client_id)
            .map(|conn| conn.id);
        match id.map(|id| self.with_waits(|waits| waits.end_early(id, ending))) {
            Some(Ended::DelegatedTo(at, handle)) => CoreResponse::BlockedOn(at, handle),
            Some(Ended::Decided(ended)) => CoreResponse::Count(u64::from(ended)),
            None => CoreResponse::Count(0),
        }
    }
}

impl<K: Kernel> Sessions<'_, K> {
    /// The IDs and `CLIENT LIST` lines of the matching clients.
    pub(crate) fn client_lines(&self, filter: &ClientFilter) -> Vec<(u64, String)> {
        self.lines_of(self.clients.iter().map(|conn| conn.id), filter)
    }

    fn lines_of(
        &self,
        ids: impl Iterator<Item = ConnId>,
        filter: &ClientFilter,
    ) -> Vec<(u64, String)> {
        let conns = ids
            .filter_map(|id| self.clients.get(id))
            .filter(|conn| self.matches(conn, filter));
        conns
            .filter_map(|conn| Some((conn.client_id, self.client_line(conn.id)?)))
            .collect()
    }

    fn matching_clients(&self, filter: &ClientFilter) -> Vec<ConnId> {
        // `CLIENT KILL` may name every connection.
        let ids: HashSet<u64> = filter.ids.iter().copied().collect();
        let others = ClientFilter {
            ids: Vec::new(),
            ..filter.clone()
        };
        self.clients.ids_where(|conn| {
            (ids.is_empty() || ids.contains(&conn.client_id)) && self.matches(conn, &others)
        })
    }

    /// Excludes blocked clients that have disconnected, even if the key's owner does not know yet.
    fn matches(&self, conn: &Connection, filter: &ClientFilter) -> bool {
        let now = self.cx.now.monotonic;
        !(conn.ended && conn.stalls.has(Stalls::WAIT))
            && (filter.ids.is_empty() || filter.ids.contains(&conn.client_id))
            && filter.skip != Some(conn.client_id)
            && filter.kind.is_none_or(|kind| kind == kind_of(conn))
            && filter
                .user
                .as_ref()
                .is_none_or(|user| user == conn.user_name())
            && filter
                .age_s_min
                .is_none_or(|age| now.since(conn.since) / 1_000_000_000 >= age)
            && filter.addr.as_ref().is_none_or(|addr| {
                *addr == conn.peer_text(self.cx.kernel, &self.cx.executor.settings)
            })
            && filter.laddr.as_ref().is_none_or(|laddr| {
                *laddr == conn.local_text(self.cx.kernel, &self.cx.executor.settings)
            })
    }

    /// One line of `CLIENT LIST`, including the newline.
    pub(crate) fn client_line(&self, id: ConnId) -> Option<String> {
        let conn = self.clients.get(id)?;
        let now = self.cx.now.monotonic;
        let seconds = |since: MonotonicNs| Duration::from_nanos(now.since(since)).as_secs();
        let names = conn.names.as_deref();
        let listens = |space| {
            conn.ear
                .as_ref()
                .map_or(0, |subscriber| subscriber.names(space).len())
        };
        let understood = conn
            .partial
            .as_ref()
            .map_or(0, |partial| partial.understood_bytes(conn.input.as_slice()));
        let output = conn.output_bytes() + conn.pending_bytes;
        let command = conn.last_command.map_or("NULL", |number| {
            COMMANDS_BY_NUMBER[usize::from(number)].full_name
        });
        let mut line = String::new();
        let _ = writeln!(
            line,
            "id={} addr={} laddr={} fd={} name={} age={} idle={} flags={} db={} sub={} psub={} \
             ssub={} multi={} watch={} qbuf={} qbuf-free={} argv-mem=0 multi-mem=0 rbs={} rbp=0 \
             obl={} oll={} omem={} tot-mem={} events={} cmd={} user={} redir={} resp={} \
             lib-name={} lib-ver={} durability={} capa={}",
            conn.client_id,
            conn.peer_text(self.cx.kernel, &self.cx.executor.settings),
            conn.local_text(self.cx.kernel, &self.cx.executor.settings),
            self.cx.kernel.descriptor(id),
            names.map_or("", |names| &names.name),
            seconds(conn.since),
            seconds(conn.active),
            flags_text(conn),
            conn.db.0,
            listens(ChannelKind::Channel),
            listens(ChannelKind::Pattern),
            listens(ChannelKind::Shard),
            conn.multi
                .as_ref()
                .filter(|_| conn.modes.has(Modes::MULTI))
                .map_or(-1, |multi| multi.queued().len() as i64),
            conn.multi.as_ref().map_or(0, |multi| multi.watched_count()),
            // As in Redis, `qbuf` counts only unparsed bytes.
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
            self.cx.executor.journal.durability_policy().level(conn.db),
            if conn.accepts_redirects { "r" } else { "" },
        );
        Some(line)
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
    let text: String = marks
        .iter()
        .filter(|(is_set, _)| *is_set)
        .map(|(_, mark)| *mark)
        .collect();
    if text.is_empty() {
        "N".to_owned()
    } else {
        text
    }
}
