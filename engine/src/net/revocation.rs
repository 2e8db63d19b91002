//! Ends the access of open connections when their user, token or namespace is revoked.

use crate::net::connection::{Connection, Modes, Stalls};
use crate::runtime::core::Core;
use auth::{LoginToken, Users};
use netio::{ConnId, Kernel};
use shards::Db;
use shards::command::properties::{Action, NamespaceAction, properties_of};
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Applies the current users, trusted keys and namespaces to the connections. New permissions apply from the next request.
    pub(crate) fn refresh_users(&mut self) {
        let users = self.shared.committed_users(&self.executor.settings);
        let has_new_users = !Arc::ptr_eq(&users, self.auth.users());
        if has_new_users {
            let dropped = users.dropped_since(self.auth.users(), self.executor.settings.db_count);
            self.adopt_users(users);
            dropped.into_iter().for_each(|db| self.note_dropped(db));
        }
        let has_new_keys = self.auth.update_jwt_epoch(self.executor.settings.jwt.epoch());
        if has_new_users || has_new_keys {
            let is_affected = |token: &LoginToken| has_new_keys || matches!(token, LoginToken::Api(_));
            self.clients_where(|conn| conn.token.as_deref().is_some_and(is_affected)).into_iter().for_each(|id| self.recheck_token(id));
            self.end_forbidden_waits();
        }
        self.close_clients_of_reused_namespaces();
        if has_new_users {
            self.admit_newly_permitted();
        }
    }

    /// Revokes the connections whose user was deleted, or that subscribe to a channel they may no longer read.
    fn adopt_users(&mut self, users: Arc<Users>) {
        let mut revoked = Vec::new();
        for conn in self.clients.iter_mut() {
            let Some(user) = &conn.user else { continue };
            match users.successor(user) {
                Some(now) if Arc::ptr_eq(now, user) => {}
                Some(now) => {
                    conn.assign_user(now.clone());
                    if conn.has_forbidden_subscription() {
                        revoked.push(conn.id);
                    }
                }
                None => revoked.push(conn.id),
            }
            // Anonymous clients may run commands only while the default user needs no password.
            if (!conn.authenticated && !conn.modes.has(Modes::DOOR)) || conn.modes.has(Modes::GUEST) {
                conn.authenticated = users.default_user().is_open();
                conn.modes.set(Modes::GUEST, conn.authenticated);
            }
        }
        self.auth.set_users(users);
        revoked.into_iter().for_each(|id| self.revoke(id));
    }

    /// Revokes the connection unless its token is still valid. A JWT is verified in the background.
    pub(crate) fn recheck_token(&mut self, id: ConnId) {
        let now_s = self.now_ms() / 1000;
        let Some(conn) = self.clients.get_mut(id) else { return };
        match conn.token.as_deref() {
            None => {}
            Some(LoginToken::Api(hash)) => match conn.user.as_ref().and_then(|user| user.token(hash)).map(|token| token.until_s) {
                Some(until_s) => conn.hold_until(until_s),
                None => self.revoke(id),
            },
            Some(token @ LoginToken::Jwt(text)) => match self.executor.settings.jwt.trust(text.as_bytes()) {
                Some(trust) => {
                    self.auth.add_recheck(id, token.clone(), self.shared.access.verifier.ask_token(trust, text.as_bytes(), now_s))
                }
                None => self.revoke(id),
            },
        }
    }

    /// Acts on the background verifications that [`Core::recheck_token`] started.
    pub(super) fn finish_token_rechecks(&mut self) {
        let mut has_revoked = false;
        while let Some((id, token, proven)) = self.auth.next_recheck() {
            let Some(conn) = self.connection(id).filter(|conn| conn.token.as_deref() == Some(&token)) else { continue };
            match proven.filter(|proven| *proven.user == *conn.user_name()) {
                Some(proven) => conn.hold_until(proven.until_s),
                None => {
                    self.revoke(id);
                    has_revoked = true;
                }
            }
        }
        if has_revoked {
            self.end_forbidden_waits();
        }
    }

    /// Aborts the open transactions that involve a dropped namespace, and marks the connections that have selected it.
    fn note_dropped(&mut self, db: Db) {
        let has_queued = |conn: &Connection| {
            conn.multi.as_ref().is_some_and(|multi| multi.db_next() == Some(db) || multi.queued().iter().any(|request| request.db == db))
        };
        self.clients_where(has_queued).into_iter().for_each(|id| self.mark_multi_aborted(id));
        for conn in self.clients.iter_mut().filter(|conn| conn.db == db && !conn.is_changing_namespaces()) {
            conn.dropped_db = Some(db);
        }
    }

    /// Closes the connections that are still in a dropped namespace's database when a new namespace takes it.
    fn close_clients_of_reused_namespaces(&mut self) {
        let marked = self.clients_where(|conn| conn.dropped_db.is_some());
        if marked.is_empty() {
            return;
        }
        // This core may learn of the drop before it applies the settings that came with it.
        let settings = self.shared.settings.get(&self.executor.settings);
        for id in marked {
            let Some(conn) = self.connection(id) else { continue };
            let Some(db) = conn.dropped_db.take_if(|db| settings.namespaces.name(*db).is_some()) else { continue };
            // An idle gateway connection selects a namespace again before each request.
            let is_in_use = if conn.is_client() { !conn.is_changing_namespaces() } else { conn.stalls.has(Stalls::WAIT) };
            if conn.db == db && is_in_use {
                self.disconnect(id);
            }
        }
    }

    /// Ends a connection's access. The gateway's connections are shared, and authenticate again before each request.
    fn revoke(&mut self, id: ConnId) {
        let default = self.auth.users().default_user().clone();
        match self.connection(id).filter(|conn| conn.is_gateway()) {
            Some(conn) => conn.log_out(default),
            None => self.disconnect(id),
        }
    }

    /// Closes a connection. A command in progress, such as the one that caused this, gets its reply first.
    fn disconnect(&mut self, id: ConnId) {
        let default = self.auth.users().default_user().clone();
        let Some(conn) = self.connection(id).filter(|conn| conn.stalls.has(Stalls::JOINT)) else { return self.close(id) };
        conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
        conn.log_out(default);
        // That command may be a `WAIT` without a timeout.
        self.unsubscribe_all(id);
        self.stop_tracking(id);
        self.monitors.remove(id, self.id, &self.shared);
    }

    fn clients_where(&self, select: impl Fn(&Connection) -> bool) -> Vec<ConnId> {
        self.clients.iter().filter(|conn| select(conn)).map(|conn| conn.id).collect()
    }
}

impl Connection {
    /// Whether its own command is creating or dropping a namespace.
    fn is_changing_namespaces(&self) -> bool {
        use NamespaceAction::{Configure, Create, Drop};
        let action = self.last_command.map(|command| properties_of(command).action);
        self.stalls.has(Stalls::JOINT) && matches!(action, Some(Action::SetConfig | Action::Namespace(Configure | Create | Drop)))
    }
}
