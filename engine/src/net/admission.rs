//! Connection accounting: a tenant's share of `maxclients`, and a namespace's connection and rate
//! quotas.
//!
//! A connection counts as its address until it logs in, and then as its user. It counts toward a
//! namespace only while it is authenticated as a user who may use that namespace.

use crate::net::connection::{Connection, Modes};
use crate::net::memcached::greeting_error;
use crate::net::sessions::Sessions;
use core::net::SocketAddr;
use netio::{ConnId, Kernel};
use shards::Db;
use shards::share::{Limit, Refusal, Tenant};
use wire::error::TOO_MANY_CLIENTS;

/// Why a connection is rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AdmissionError {
    #[error(
        "{TOO_MANY_CLIENTS} for this user or address; the rest of maxclients is reserved for others"
    )]
    Share(#[from] Refusal),
    #[error("{TOO_MANY_CLIENTS} for namespace {0}")]
    Namespace(u16),
}

impl<K: Kernel> Sessions<'_, K> {
    /// Charges a client connection to its current identity. Call whenever that changes. After an
    /// error, the connection runs no further request, and closes once its replies are sent.
    pub(crate) fn admit_connection(&mut self, id: ConnId) -> Result<(), AdmissionError> {
        if !self.clients.get(id).is_some_and(Connection::is_client) {
            return Ok(());
        }
        let result = self
            .charge_connection(id)
            .map_err(AdmissionError::from)
            .and_then(|()| self.update_membership(id));
        if result.is_err()
            && let Some(conn) = self.clients.get_mut(id)
        {
            conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
            self.cx.executor.metrics.connections_rejected += 1;
        }
        result
    }

    /// Like [`Sessions::admit_connection`], where no command is waiting for the result.
    pub(crate) fn admit_or_close(&mut self, id: ConnId) {
        if let Err(error) = self.admit_connection(id)
            && let Some(conn) = self.clients.get_mut(id)
        {
            if conn.pending.is_empty() {
                let reply = greeting_error(conn.modes, format!("-{error}\r\n").as_bytes());
                conn.output.extend(reply);
            }
            self.clients.mark_dirty(id);
        }
    }

    /// Admits the connections that a change of users has let into their namespace.
    pub(crate) fn admit_newly_permitted(&mut self) {
        for id in self
            .clients
            .ids_where(|conn| conn.modes.has(Modes::UNCOUNTED) && conn.may_use(conn.db))
        {
            self.admit_or_close(id);
        }
    }

    /// Charges the connection to its tenant's share of `maxclients`, in place of any earlier
    /// tenant.
    pub(crate) fn charge_connection(&mut self, id: ConnId) -> Result<(), Refusal> {
        let tenant = self.tenant_of(id);
        let Some(conn) = self
            .clients
            .get_mut(id)
            .filter(|conn| conn.share.as_ref().map(|share| share.tenant()) != tenant.as_ref())
        else {
            return Ok(());
        };
        conn.share = None;
        let Some(tenant) = tenant else { return Ok(()) };
        // The count includes this connection, and exceeds the limit if that was lowered or the
        // gateway uses its allowance.
        let total = self.cx.executor.settings.clients_max as usize;
        let others = (self.cx.shared.client_count() as usize)
            .min(total)
            .saturating_sub(1);
        conn.share = Some(Box::new(self.cx.shared.shares.clients.try_take_of(
            Limit::within(total),
            &tenant,
            1,
            Some(others),
        )?));
        Ok(())
    }

    /// The connection's tenant. `None` if it is authenticated as the server's only user, who needs
    /// no fair-share limit.
    pub(crate) fn tenant_of(&self, id: ConnId) -> Option<Tenant> {
        let conn = self.clients.get(id)?;
        let users = self.auth.users();
        if conn.authenticated && users.iter().len() == 1 {
            return None;
        }
        if conn.authenticated
            && !(users.default_user().is_open() && conn.user_name() == auth::DEFAULT_USER)
        {
            return Some(Tenant::User(conn.user_name().into()));
        }
        let proxied = conn
            .origin()
            .and_then(|origin| origin.parse::<SocketAddr>().ok());
        Some(Tenant::at(
            proxied
                .or_else(|| self.cx.kernel.peer_addr(id))
                .map(|peer| peer.ip()),
        ))
    }

    fn update_membership(&mut self, id: ConnId) -> Result<(), AdmissionError> {
        let Some(conn) = self.clients.get_mut(id) else {
            return Ok(());
        };
        let counts = conn.may_use(conn.db);
        match (conn.is_tenant(), counts) {
            (false, true) if !self.cx.executor.quotas.enter(conn.db) => {
                return Err(AdmissionError::Namespace(conn.db.0));
            }
            (true, false) => self.cx.executor.quotas.leave(conn.db),
            _ => {}
        }
        conn.modes.set(Modes::UNCOUNTED, !counts);
        Ok(())
    }
}

impl Connection {
    /// Whether it is authenticated as a user who may use `db`.
    pub(crate) fn may_use(&self, db: Db) -> bool {
        self.authenticated
            && (!self.modes.has(Modes::CHECKED)
                || self
                    .user
                    .as_ref()
                    .is_some_and(|user| user.rights.allows_db(db)))
    }
}
