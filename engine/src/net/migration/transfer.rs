//! Detaches an idle connection from one core and adopts it on another.

use super::{DEPARTURE_NS_MAX, Departure};
use crate::net::connection::{Connection, Modes, Names, Totals};
use crate::net::memcached;
use crate::net::tls::Session;
use crate::runtime::core::Core;
use auth::{User, Users};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel, ListenerId, MonotonicNs, Wake};
use shards::Db;
use shards::share::Permit;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use wire::Proto;

/// Short connections would not win back the cost of a move.
const AGE_NS_MIN: u64 = 1_000_000_000;
/// Detaching takes two attempts, or a few more while another core sends on the socket.
const DETACH_ATTEMPTS_MAX: u32 = 16;

/// A connection between two cores. It is idle, so it has no buffers and no pending replies.
pub(super) struct Transfer {
    socket: OwnedFd,
    /// The users as the previous core knew them.
    users: Arc<Users>,
    client_id: u64,
    listener: ListenerId,
    db: Db,
    proto: Proto,
    user: Option<Arc<User>>,
    tls: Option<Box<Session>>,
    modes: Modes,
    names: Option<Box<Names>>,
    since: MonotonicNs,
    active: MonotonicNs,
    last_command: Option<u16>,
    totals: Totals,
    share: Option<Box<Permit>>,
    memcached: Option<Box<memcached::Session>>,
}

impl Transfer {
    fn new(socket: OwnedFd, users: Arc<Users>, conn: Connection) -> Transfer {
        debug_assert!(conn.is_movable() && conn.is_idle());
        Transfer {
            socket,
            users,
            client_id: conn.client_id,
            listener: conn.listener,
            db: conn.db,
            proto: conn.proto,
            user: conn.user,
            tls: conn.tls,
            modes: conn.modes,
            names: conn.names,
            since: conn.since,
            active: conn.active,
            last_command: conn.last_command,
            totals: conn.totals,
            share: conn.share,
            memcached: conn.memcached,
        }
    }

    pub(super) fn client_id(&self) -> u64 {
        self.client_id
    }

    /// The connection on `kernel`, and the users that it was last checked against.
    fn attach(mut self, kernel: &mut impl Kernel) -> (Connection, Arc<Users>) {
        let id = kernel
            .adopt(self.socket)
            .expect("a backend that detaches sockets also adopts them");
        if let Some(session) = &mut self.memcached {
            session.forget_slots();
        }
        let conn = Connection {
            db: self.db,
            proto: self.proto,
            authenticated: true,
            user: self.user,
            tls: self.tls,
            modes: self.modes,
            names: self.names,
            active: self.active,
            last_command: self.last_command,
            totals: self.totals,
            share: self.share,
            memcached: self.memcached,
            ..Connection::new(id, self.client_id, self.listener, self.since)
        };
        (conn, self.users)
    }
}

impl Connection {
    /// Whether other state refers to the connection by its core, even while it is idle.
    fn is_tied_to_core(&self) -> bool {
        // A token may be undergoing a check in the background.
        self.token.is_some()
            || self.dropped_db.is_some()
            || self.affinity.is_pinned()
            || self.modes.has(Modes::TIED_TO_CORE)
    }

    /// Whether a [`Transfer`] holds all of its state once it is idle.
    fn is_movable(&self) -> bool {
        self.authenticated
            && !self.ended
            && !self.is_tied_to_core()
            && self.modes.is_within(Modes::MOVABLE)
            && self.caching.is_none()
            && self.queued_push_bytes() == 0
            && self.multi.as_ref().is_none_or(|multi| multi.is_closed())
    }

    fn is_idle(&self) -> bool {
        let has_input = self.queued || self.paused || !self.input.is_empty();
        let has_output = self.sending
            || !self.output.is_empty()
            || self.shared_output.is_some()
            || self.tls.as_ref().is_some_and(|tls| tls.wants_write());
        !has_input && !has_output && self.pending.is_empty() && !self.stalls.any()
    }
}

impl<K: Kernel> Core<K> {
    /// Moves a connection to the core `to` once it is idle, if both allow it.
    #[cold]
    pub(crate) fn begin_departure(&mut self, id: ConnId, to: CoreId) {
        let now = self.now.monotonic;
        // An open transaction or a reply in progress will end, so they do not count here.
        let is_candidate =
            |conn: &Connection| now.since(conn.since) >= AGE_NS_MIN && !conn.is_tied_to_core();
        let may_move = self.clients.get(id).is_some_and(is_candidate)
            && !self.connection_migration.is_departing(id)
            && !self.has_client_limit(id)
            // The simulator has no sockets to hand over.
            && self.kernel.descriptor(id) >= 0;
        let destination = self.shared.connection_migration.destination(to);
        if may_move && destination.take_opening() {
            self.connection_migration.departures.push(Departure {
                conn: id,
                to,
                deadline: MonotonicNs(now.0 + DEPARTURE_NS_MAX),
                attempts: 0,
            });
            self.timers.end_quiet();
        }
    }

    /// Whether the connection's namespace has `max-clients`. Each core counts its own connections
    /// toward that, so a newcomer could take the place of one in transit.
    fn has_client_limit(&self, id: ConnId) -> bool {
        let namespaces = &self.executor.settings.namespaces;
        self.clients
            .get(id)
            .and_then(|conn| namespaces.get(conn.db))
            .is_some_and(|namespace| namespace.clients_max > 0)
    }

    /// Sends off the departing connections that are idle.
    #[cold]
    pub(crate) fn advance_departures(&mut self) {
        let mut departures = std::mem::take(&mut self.connection_migration.departures);
        departures.retain_mut(|departure| self.advance_departure(departure));
        self.connection_migration.departures = departures;
    }

    /// Returns whether the departure is still pending.
    fn advance_departure(&mut self, departure: &mut Departure) -> bool {
        let id = departure.conn;
        let Some(conn) = self.clients.get(id) else {
            return false;
        };
        let is_paused_by_backlog = conn.paused;
        let is_pending = self.now.monotonic < departure.deadline
            && departure.attempts < DETACH_ATTEMPTS_MAX
            && !self.has_client_limit(id);
        if is_pending && conn.is_idle() && conn.is_movable() {
            departure.attempts += 1;
            return !self.depart(id, departure.to);
        }
        // A request arrived before receiving had stopped, or the move is abandoned.
        if departure.attempts > 0 && !is_paused_by_backlog {
            self.kernel.resume_receive(id);
        }
        departure.attempts = 0;
        is_pending
    }

    /// Sends an idle connection to the core `to`. Returns `false` if that is not possible yet.
    fn depart(&mut self, id: ConnId, to: CoreId) -> bool {
        let detach = || {
            // Checked under the lock, because a stopping core adopts its arrivals one last time.
            if self.shared.is_stopping() {
                return None;
            }
            let socket = self.kernel.detach(id)?;
            let conn = self.clients.remove(id).expect("the caller found it");
            if conn.is_tenant() {
                self.executor.quotas.leave(conn.db);
            }
            Some(Transfer::new(socket, self.auth.users().clone(), *conn))
        };
        if !self.shared.connection_migration.send(to, detach) {
            return false;
        }
        self.traces.forget(id);
        self.shared.publish_clients(self.id, self.clients.count());
        self.account_client(id);
        self.sessions().release_buffers(id);
        self.mesh.waker_of(to).expect("it is another core").wake();
        true
    }

    /// Adopts the connections that other cores have sent to this one.
    #[cold]
    pub(crate) fn adopt_arrivals(&mut self) {
        for transfer in self.shared.connection_migration.receive(self.id) {
            let (mut conn, known_users) = transfer.attach(&mut self.kernel);
            let id = conn.id;
            // This core may have applied a change of users that the other had yet to see.
            let settings = &self.executor.settings;
            let users = self.shared.definitions().committed_users(settings);
            let has_lost_namespace = users
                .dropped_since(&known_users, settings.db_count)
                .contains(&conn.db);
            let keeps_access = conn.follow_users(&users) && !has_lost_namespace;
            conn.modes.set(Modes::UNCOUNTED, true);
            self.sessions().keep_connection(conn);
            if keeps_access {
                self.sessions().admit_or_close(id);
                self.account_client(id);
            } else {
                self.close(id);
            }
        }
    }

    /// Publishes this core's openings. If it is saturated, returns one connection that moved here.
    pub(crate) fn balance_connections(&mut self, elapsed_ns: u64) {
        let is_serving = self.is_serving();
        let migration = &mut self.connection_migration;
        let openings = migration.measure_load(self.executor.metrics.busy_ns, elapsed_ns);
        migration
            .own
            .set_openings(if is_serving { openings } else { 0 });
        if !migration.is_saturated() {
            return;
        }
        let shared = &self.shared.connection_migration;
        let returning = self
            .clients
            .active()
            .map(|conn| (conn, shared.original_core(conn.client_id)))
            .find(|(conn, core)| {
                *core != self.id
                    && conn.is_movable()
                    && !migration.is_departing(conn.id)
                    && shared.destination(*core).has_openings()
            })
            .map(|(conn, core)| (conn.id, core));
        if let Some((id, core)) = returning {
            self.begin_departure(id, core);
        }
    }
}
