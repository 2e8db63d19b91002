//! Transfers this core's clients to the new process, or adopts them from the old one.

use super::{AcceptState, RestartMessage, TransferredClient, lock};
use crate::net::connection::{Connection, Modes};
use crate::net::sessions::Sessions;
use crate::runtime::core::{Core, context};
use base::slot_map::CoreId;
use netio::{ConnId, Kernel};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use wire::Proto;

impl<K: Kernel> Core<K> {
    /// Advances the new server's takeover on each periodic tick.
    pub(crate) fn poll_hot_restart(&mut self) {
        if matches!(self.listeners.state(), AcceptState::GatewayOnly)
            && self.transfer.is_available()
        {
            super::stores::adopt_stores(&mut context!(self));
        }
        match self.listeners.state() {
            AcceptState::Open => {}
            AcceptState::GatewayOnly
                if self.shared.succession.is_on_standby.load(Ordering::Acquire)
                    || !self.knows_users() => {}
            AcceptState::GatewayOnly => {
                self.listeners.set_state(AcceptState::Opened);
                self.listeners.sync(&mut context!(self));
                self.sessions()
                    .adopt_clients()
                    .into_iter()
                    .for_each(|id| self.revoke(id));
            }
            AcceptState::Opened => {
                self.listeners.set_state(AcceptState::Open);
                if self.id == CoreId(0) {
                    self.listeners.open_inherited(&mut context!(self));
                }
                self.shared
                    .succession
                    .settled
                    .fetch_add(1, Ordering::Release);
            }
        }
    }
}

impl<K: Kernel> Sessions<'_, K> {
    /// Adopts the unrestricted in-process connections.
    pub(crate) fn adopt_internal_connections(&mut self) {
        for caller in std::mem::take(&mut *lock(&self.cx.shared.succession.internal_connections)) {
            if let Some(conn) = self.adopt_socket(caller.into()) {
                self.keep_connection(Connection {
                    authenticated: true,
                    ..conn
                });
            }
        }
    }

    /// Returns the clients whose token is no longer valid.
    fn adopt_clients(&mut self) -> Vec<ConnId> {
        let mut revoked = Vec::new();
        let is_mine = |(client, _): &mut (TransferredClient, OwnedFd)| {
            client.core % self.cx.placement.core_count() == self.cx.id.0
        };
        let transferred: Vec<_> = lock(&self.cx.shared.succession.transferred)
            .extract_if(.., is_mine)
            .collect();
        for (client, socket) in transferred {
            // A client whose user no longer exists is closed and must reconnect.
            let user = client.user.as_ref().map(|name| {
                self.auth
                    .users()
                    .get(name.as_bytes())
                    .filter(|user| user.is_on)
                    .cloned()
            });
            if matches!(user, Some(None)) || client.db >= self.cx.executor.settings.db_count {
                continue;
            }
            let Some(mut conn) = self.adopt_socket(socket) else {
                continue;
            };
            conn.reset_to_default_user(self.auth.users().default_user().clone());
            if let Some(user) = user.flatten() {
                conn.authenticated = true;
                conn.assign_user(user);
            }
            conn.token.clone_from(&client.token);
            if client.importer {
                conn.modes.set(Modes::IMPORTER, true);
                self.cx.shared.importers.adopt();
            }
            client.describe(&mut conn);
            conn.modes.set(Modes::UNCOUNTED, true);
            let id = conn.id;
            self.keep_connection(conn);
            self.admit_or_close(id);
            revoked.extend(self.recheck_token(id));
        }
        revoked
    }

    /// Transfers idle clients to the new server, if any. Returns them, and whether more may be
    /// ready after another iteration.
    pub(crate) fn transfer_clients(&mut self) -> (Vec<ConnId>, bool) {
        let Some(successor) = self.cx.shared.succession.successor() else {
            return (Vec::new(), false);
        };
        let mut is_any_left = false;
        let mut transferred: Vec<(ConnId, TransferredClient)> = Vec::new();
        for conn in self.clients.iter().filter(|conn| conn.is_plain()) {
            match self.transferable_client(conn) {
                Some(client) => transferred.push((conn.id, client)),
                // More input arrived while the client was being detached.
                None if !conn.paused => {
                    self.cx.kernel.resume_receive(conn.id);
                    is_any_left = true;
                }
                None => {}
            }
        }
        let mut detached = Vec::new();
        for (id, client) in transferred {
            let Some(socket) = self.cx.kernel.detach(id) else {
                is_any_left = true;
                continue;
            };
            if let Err(error) = RestartMessage::Guest(client).send(successor, Some(socket.as_fd()))
            {
                tracing::warn!(
                    %error,
                    "cannot transfer a client to the new process; connection closed"
                );
            }
            detached.push(id);
        }
        (detached, is_any_left)
    }

    /// The client's session state, or `None` if it is not idle.
    fn transferable_client(&self, conn: &Connection) -> Option<TransferredClient> {
        let is_busy = conn.sending || conn.queued || conn.ended || conn.stalls.any();
        if is_busy || !(conn.input.is_empty() && conn.output.is_empty() && conn.pending.is_empty())
        {
            return None;
        }
        let user = conn.user.as_ref()?;
        let has_logged_in = conn.authenticated
            && !(Arc::ptr_eq(user, self.auth.users().default_user()) && user.is_open());
        let names = conn.names.as_deref().cloned().unwrap_or_default();
        Some(TransferredClient {
            core: self.cx.id.0,
            db: conn.db.0,
            resp3: conn.proto == Proto::Resp3,
            user: has_logged_in.then(|| String::from_utf8_lossy(&user.name).into_owned()),
            token: conn.token.clone(),
            name: names.name,
            lib_name: names.lib_name,
            lib_version: names.lib_version,
            unix: conn.modes.has(Modes::UNIX),
            cluster_port: conn.modes.has(Modes::CLUSTER_PORT),
            readonly: conn.modes.has(Modes::READONLY),
            importer: conn.modes.has(Modes::IMPORTER),
            memcached: conn.modes.has(Modes::MEMCACHED),
        })
    }
}
