//! Ends the access of open connections when their user, token or namespace is revoked.

use crate::net::connection::{Connection, Modes, Stalls};
use crate::net::sessions::Sessions;
use crate::runtime::core::Core;
use auth::{LoginToken, Users};
use netio::{ConnId, Kernel};
use shards::Db;
use shards::command::properties::{Action, NamespaceAction, properties_of};
use std::sync::Arc;

impl<K: Kernel> Core<K> {
    /// Applies the current users, trusted keys and namespaces to the connections. New permissions
    /// apply from the next request.
    pub(crate) fn refresh_users(&mut self) {
        let users = self
            .shared
            .definitions()
            .committed_users(&self.executor.settings);
        let has_new_users = !Arc::ptr_eq(&users, self.auth.users());
        if has_new_users {
            let dropped = users.dropped_since(self.auth.users(), self.executor.settings.db_count);
            self.sessions()
                .adopt_users(users)
                .into_iter()
                .for_each(|id| self.revoke(id));
            for db in dropped {
                self.sessions()
                    .note_dropped(db)
                    .into_iter()
                    .for_each(|id| self.clients.mark_multi_aborted(id));
            }
        }
        let has_new_keys = self
            .auth
            .update_jwt_epoch(self.executor.settings.jwt.epoch());
        if has_new_users || has_new_keys {
            let is_affected =
                |token: &LoginToken| has_new_keys || matches!(token, LoginToken::Api(_));
            for id in self
                .clients
                .ids_where(|conn| conn.token.as_deref().is_some_and(is_affected))
            {
                self.sessions()
                    .recheck_token(id)
                    .into_iter()
                    .for_each(|id| self.revoke(id));
            }
            self.end_forbidden_waits();
        }
        self.sessions()
            .clients_of_reused_namespaces()
            .into_iter()
            .for_each(|id| self.disconnect(id));
        if has_new_users {
            self.sessions().admit_newly_permitted();
        }
    }

    /// Acts on finished background verifications: revokes connections whose token failed, and
    /// reruns logins.
    pub(crate) fn poll_logins(&mut self) {
        if !self.auth.is_verifying() {
            return;
        }
        let failed = self.sessions().finish_token_rechecks();
        if !failed.is_empty() {
            failed.into_iter().for_each(|id| self.revoke(id));
            self.end_forbidden_waits();
        }
        while let Some((handle, request)) = self.auth.next_verified() {
            if self.connection(handle.conn).is_none() {
                continue;
            }
            let mut reply = Vec::new();
            self.call_handler(handle.conn, &request, &mut reply);
            // The verdict must not reach a login that runs when the connection resumes.
            self.auth.take_verified();
            self.complete_reply(handle, &reply);
            self.unstall(handle.conn, Stalls::JOINT);
        }
    }

    /// Ends a connection's access. The gateway's connections are shared, and authenticate again
    /// before each request.
    pub(super) fn revoke(&mut self, id: ConnId) {
        let default = self.auth.users().default_user().clone();
        match self.connection(id).filter(|conn| conn.is_gateway()) {
            Some(conn) => conn.log_out(default),
            None => self.disconnect(id),
        }
    }

    /// Closes a connection. A command in progress, such as the one that caused this, gets its reply
    /// first.
    fn disconnect(&mut self, id: ConnId) {
        let default = self.auth.users().default_user().clone();
        let Some(conn) = self
            .connection(id)
            .filter(|conn| conn.stalls.has(Stalls::JOINT))
        else {
            return self.close(id);
        };
        conn.modes.set(Modes::CLOSE_AFTER_REPLY, true);
        conn.log_out(default);
        // That command may be a `WAIT` without a timeout.
        self.with_pubsub(|pubsub| pubsub.deregister(id));
        self.monitors.remove(id, self.id, &self.shared);
    }
}

impl<K: Kernel> Sessions<'_, K> {
    /// Returns the connections whose user was deleted, or that subscribe to a channel they may no
    /// longer read.
    fn adopt_users(&mut self, users: Arc<Users>) -> Vec<ConnId> {
        let mut revoked = Vec::new();
        for conn in self.clients.iter_mut() {
            if !conn.follow_users(&users) {
                revoked.push(conn.id);
            }
        }
        self.auth.set_users(users);
        revoked
    }

    /// Returns the connection if its token is no longer valid. A JWT is verified in the background.
    pub(super) fn recheck_token(&mut self, id: ConnId) -> Option<ConnId> {
        let conn = self.clients.get_mut(id)?;
        match conn.token.as_deref()? {
            LoginToken::Api(hash) => {
                let Some(token) = conn.user.as_ref().and_then(|user| user.token(hash)) else {
                    return Some(id);
                };
                conn.hold_until(token.until_s);
            }
            token @ LoginToken::Jwt(text) => {
                let Some(trust) = self.cx.executor.settings.jwt.trust(text.as_bytes()) else {
                    return Some(id);
                };
                let verdict = self.cx.shared.access.verifier.ask_token(
                    trust,
                    text.as_bytes(),
                    self.cx.now.wall.0 / 1000,
                );
                self.auth.add_recheck(id, token.clone(), verdict);
            }
        }
        None
    }

    /// Applies the background verifications that [`Sessions::recheck_token`] started, and returns
    /// the connections that failed.
    fn finish_token_rechecks(&mut self) -> Vec<ConnId> {
        let mut failed = Vec::new();
        while let Some((id, token, proven)) = self.auth.next_recheck() {
            let Some(conn) = self
                .clients
                .get_mut(id)
                .filter(|conn| conn.token.as_deref() == Some(&token))
            else {
                continue;
            };
            match proven.filter(|proven| *proven.user == *conn.user_name()) {
                Some(proven) => conn.hold_until(proven.until_s),
                None => failed.push(id),
            }
        }
        failed
    }

    /// Marks the connections that have selected a dropped namespace, and returns those whose open
    /// transaction involves it.
    fn note_dropped(&mut self, db: Db) -> Vec<ConnId> {
        for conn in self
            .clients
            .iter_mut()
            .filter(|conn| conn.db == db && !conn.is_changing_namespaces())
        {
            conn.dropped_db = Some(db);
        }
        self.clients.dropped_dbs.insert(db);
        self.clients.ids_where(|conn| {
            conn.multi.as_ref().is_some_and(|multi| {
                multi.db_next() == Some(db) || multi.queued().iter().any(|request| request.db == db)
            })
        })
    }

    /// The connections that are still in a dropped namespace's database when a new namespace takes
    /// it.
    fn clients_of_reused_namespaces(&mut self) -> Vec<ConnId> {
        if self.clients.dropped_dbs.is_empty() {
            return Vec::new();
        }
        // This core may learn of the drop before it applies the settings that came with it.
        let settings = self.cx.shared.settings.get(&self.cx.executor.settings);
        if self
            .clients
            .dropped_dbs
            .extract_if(.., |db| settings.namespaces.name(*db).is_some())
            .count()
            == 0
        {
            return Vec::new();
        }
        let mut marked = self.clients.ids_where(|conn| conn.dropped_db.is_some());
        marked.retain(|id| {
            let conn = self.clients.get_mut(*id).expect("it was just listed");
            let reused = conn
                .dropped_db
                .take_if(|db| settings.namespaces.name(*db).is_some());
            // An idle gateway connection selects a namespace again before each request.
            let is_in_use = if conn.is_client() {
                !conn.is_changing_namespaces()
            } else {
                conn.stalls.has(Stalls::WAIT)
            };
            reused == Some(conn.db) && is_in_use
        });
        marked
    }
}

impl Connection {
    /// Switches to the version of its user in `users`. Returns `false` if its access must end.
    pub(super) fn follow_users(&mut self, users: &Users) -> bool {
        let Some(user) = &self.user else { return true };
        let keeps_access = match users.successor(user) {
            Some(now) if Arc::ptr_eq(now, user) => true,
            Some(now) => {
                self.assign_user(now.clone());
                !self.has_forbidden_subscription()
            }
            None => false,
        };
        // Anonymous clients may run commands only while the default user needs no password.
        if (!self.authenticated && !self.modes.has(Modes::DOOR)) || self.modes.has(Modes::GUEST) {
            self.authenticated = users.default_user().is_open();
            self.modes.set(Modes::GUEST, self.authenticated);
        }
        keeps_access
    }

    /// Whether its own command is creating or dropping a namespace.
    fn is_changing_namespaces(&self) -> bool {
        use NamespaceAction::{Configure, Create, Drop};
        let action = self
            .last_command
            .map(|command| properties_of(command).action);
        self.stalls.has(Stalls::JOINT)
            && matches!(
                action,
                Some(Action::SetConfig | Action::Namespace(Configure | Create | Drop))
            )
    }
}
