//! Sets up new connections: accepted ones, and sockets that another part of the server hands over.

use crate::net::connection::{Connection, Modes};
use crate::net::login::PROTECTED;
use crate::net::memcached::greeting_error;
use crate::net::sessions::Sessions;
use crate::net::tls::Session;
use netio::{ConnId, Kernel, ListenerId};
use std::os::fd::OwnedFd;
use wire::error::TOO_MANY_CLIENTS;

/// Connections allowed on the gateway socket beyond `maxclients`. Each active user of the gateway
/// needs at least one.
const GATEWAY_CLIENTS_MAX: u64 = 256;

impl<K: Kernel> Sessions<'_, K> {
    /// Sets up a connection that `listener` accepted, or rejects it. Returns it if it was set up
    /// but must be closed.
    pub(super) fn accept(
        &mut self,
        listener: ListenerId,
        modes: Modes,
        id: ConnId,
        is_stopping: bool,
    ) -> Option<ConnId> {
        self.cx.executor.metrics.connections_total += 1;
        // Operators must be able to connect when the server is full.
        let more = if modes.has(Modes::DOOR) {
            GATEWAY_CLIENTS_MAX
        } else {
            0
        };
        let is_full = self.cx.shared.client_count()
            >= u64::from(self.cx.executor.settings.clients_max) + more;
        // During a hot restart, late clients are accepted and transferred.
        let is_over = is_stopping && self.cx.shared.succession.successor().is_none();
        if is_over || is_full {
            let reply = format!("-{TOO_MANY_CLIENTS}\r\n");
            return self.reject_connection(id, modes, reply.as_bytes());
        }
        if self.protected_mode_rejects(id) {
            return self.reject_connection(id, modes, PROTECTED);
        }
        // Per-core ports accept TLS, and also plaintext if the main port does.
        let settings = &self.cx.executor.settings;
        let is_own_port = modes.has(Modes::CLUSTER_PORT);
        let detect_tls = modes.has(Modes::TLS);
        let may_be_plain = is_own_port && settings.has_plain_port();
        let tls = if detect_tls || is_own_port {
            Session::accept(&settings.tls, may_be_plain)
        } else {
            None
        };
        if tls.is_none() && (detect_tls || (is_own_port && !may_be_plain)) {
            return self.reject_connection(id, modes, b"");
        }

        let client_id = self
            .clients
            .next_id(self.cx.id, self.cx.placement.core_count());
        let mut conn = Connection::new(id, client_id, listener, self.cx.now.monotonic);
        conn.tls = tls.map(Box::new);
        conn.modes = modes;
        conn.modes.set(Modes::UNCOUNTED, conn.is_client());
        conn.reset_to_default_user(self.auth.users().default_user().clone());
        if modes.has(Modes::MEMCACHED)
            && let Err(why) = self.set_up_memcached(&mut conn)
        {
            return self.reject_connection(id, modes, format!("-{why}\r\n").as_bytes());
        }
        self.keep_connection(conn);
        let error = self.admit_connection(id).err()?;
        // A TLS client could not read a plaintext error.
        if !detect_tls {
            let reply = greeting_error(modes, format!("-{error}\r\n").as_bytes());
            let _ = self.cx.kernel.send(id, &reply);
        }
        Some(id)
    }

    /// Adopts the unrestricted connection that carries the primary's stream, if one is waiting.
    pub(crate) fn adopt_source(&mut self) {
        let Some(mut conn) = self
            .cx
            .shared
            .following
            .take_caller()
            .and_then(|socket| self.adopt_socket(socket.into()))
        else {
            return;
        };
        conn.authenticated = true;
        conn.modes.set(Modes::SOURCE, true);
        self.keep_connection(conn);
    }

    /// Creates a connection from an existing socket.
    pub(super) fn adopt_socket(&mut self, socket: OwnedFd) -> Option<Connection> {
        let id = self.cx.kernel.adopt(socket)?;
        let client_id = self
            .clients
            .next_id(self.cx.id, self.cx.placement.core_count());
        Some(Connection::new(
            id,
            client_id,
            ListenerId(u32::MAX),
            self.cx.now.monotonic,
        ))
    }

    pub(super) fn keep_connection(&mut self, conn: Connection) {
        self.clients.insert(conn);
        self.cx
            .shared
            .publish_clients(self.cx.id, self.clients.count());
    }

    fn reject_connection(&mut self, id: ConnId, modes: Modes, why: &[u8]) -> Option<ConnId> {
        self.cx.executor.metrics.connections_rejected += 1;
        // A TLS client could not read a plaintext error.
        if !modes.has(Modes::TLS) {
            // Best effort; the socket buffer is empty, so the error should fit.
            let _ = self.cx.kernel.send(id, &greeting_error(modes, why));
        }
        self.cx.kernel.close(id);
        None
    }

    /// Authenticates a TLS client as the user its certificate names, once. Without such a user the
    /// client can still use `AUTH`.
    pub(crate) fn log_in_by_certificate(&mut self, id: ConnId) {
        let Some(name) = self
            .clients
            .get_mut(id)
            .and_then(|conn| conn.tls.as_deref_mut()?.take_user_name())
        else {
            return;
        };
        let user = self
            .auth
            .users()
            .get(name.as_bytes())
            .filter(|user| user.is_on)
            .cloned();
        let Some((user, conn)) = user.zip(self.clients.get_mut(id)) else {
            return;
        };
        conn.authenticated = true;
        conn.assign_user(user);
        if self.cx.shared.audit.is_on() {
            self.audit_event(
                id,
                vec!["login".to_owned(), name, "by certificate".to_owned()],
                b"+OK",
            );
        }
        self.admit_or_close(id);
    }
}
