//! Per-core authentication state, and the user that a connection is logged in as.

use crate::net::connection::{Connection, Modes};
use crate::net::sessions::Sessions;
use crate::pubsub::ChannelKind;
use auth::{LoginToken, Origin, User, Users, Verdict, VerifiedIdentity};
use base::request::{ReplyHandle, Request};
use netio::ConnId;
use shards::Db;
use shards::acl::{Denial, Find, by_number};
use shards::command::{COMMANDS_BY_NUMBER, Resolved, resolve};
use shards::stores::ServiceCommand;
use std::collections::VecDeque;
use std::sync::Arc;
use wire::Args;

/// The error for remote clients in protected mode. Clients match its prefix.
pub(crate) const PROTECTED: &[u8] =
    b"-DENIED This server is in protected mode: remote clients are rejected while the default user \
      has no password. Set one (requirepass), or set protected-mode to no.\r\n";

/// The same error for every failed login, so that usernames cannot be enumerated.
pub(crate) const WRONG_PASS: &str = "WRONGPASS invalid username-password pair or user is disabled.";

/// One core's view of the users, and its logins in progress.
pub(crate) struct Auth {
    users: Arc<Users>,
    /// Login requests whose password or token the verifier thread is checking.
    waiting: Vec<(ReplyHandle, Request, Verdict)>,
    /// The verifier's result for the request that is being run again.
    verified: Option<Option<VerifiedIdentity>>,
    /// The epoch of the trusted keys against which the connections' JWTs were checked.
    jwt_epoch: Option<[u8; 16]>,
    /// Connections whose JWT is being verified again, in the verifier's order.
    rechecks: VecDeque<(ConnId, LoginToken, Verdict)>,
}

impl Auth {
    pub(crate) fn new(users: Arc<Users>) -> Auth {
        Auth {
            users,
            waiting: Vec::new(),
            verified: None,
            jwt_epoch: None,
            rechecks: VecDeque::new(),
        }
    }

    pub(crate) fn users(&self) -> &Arc<Users> {
        &self.users
    }

    pub(crate) fn set_users(&mut self, users: Arc<Users>) {
        self.users = users;
    }

    /// Whether a login or a connection's token waits for the verifier thread.
    #[inline]
    pub(crate) fn is_verifying(&self) -> bool {
        !(self.waiting.is_empty() && self.rechecks.is_empty())
    }

    /// Records the epoch of the trusted keys. Returns whether it is new.
    pub(crate) fn update_jwt_epoch(&mut self, epoch: Option<[u8; 16]>) -> bool {
        std::mem::replace(&mut self.jwt_epoch, epoch) != epoch
    }

    /// Notes that a connection's token is being verified again.
    pub(crate) fn add_recheck(&mut self, id: ConnId, token: LoginToken, verdict: Verdict) {
        self.rechecks.push_back((id, token, verdict));
    }

    /// The next finished recheck.
    pub(crate) fn next_recheck(
        &mut self,
    ) -> Option<(ConnId, LoginToken, Option<VerifiedIdentity>)> {
        let proven = self.rechecks.front()?.2.get()?.clone();
        self.rechecks
            .pop_front()
            .map(|(id, token, _)| (id, token, proven))
    }

    /// Holds a login request until `verdict` is known.
    pub(crate) fn defer(&mut self, handle: ReplyHandle, request: Request, verdict: Verdict) {
        self.waiting.push((handle, request, verdict));
    }

    /// The next login whose verdict is known. The caller runs it again, and it finds the verdict in
    /// [`Auth::take_verified`]. Call until it returns `None`, which discards an unused verdict.
    pub(crate) fn next_verified(&mut self) -> Option<(ReplyHandle, Request)> {
        self.verified = None;
        let position = self
            .waiting
            .iter()
            .position(|(_, _, verdict)| verdict.get().is_some())?;
        let (handle, request, verdict) = self.waiting.remove(position);
        self.verified = verdict.get().cloned();
        Some((handle, request))
    }

    /// The verdict for the login that is being run again, if this is one.
    pub(crate) fn take_verified(&mut self) -> Option<Option<VerifiedIdentity>> {
        self.verified.take()
    }
}

impl<K> Sessions<'_, K> {
    /// The identity that a password or token proves. `Err` is the pending verdict of a slow check
    /// on the verifier thread.
    pub(super) fn verify_credential(
        &self,
        origin: Origin,
        name: Option<&[u8]>,
        credential: &[u8],
    ) -> Result<Option<VerifiedIdentity>, Verdict> {
        let users = &self.auth.users;
        let verifier = &self.cx.shared.access.verifier;
        let now_s = self.cx.now.wall.0 / 1000;
        if let Some(user) = name.and_then(|name| users.log_in(name, credential)) {
            return Ok(Some(VerifiedIdentity {
                user: user.name.clone(),
                until_s: None,
            }));
        }
        if let Some(proven) = users.by_token(credential, now_s) {
            return Ok(Some(proven));
        }
        if let Some(trust) = self.cx.executor.settings.jwt.trust(credential) {
            return verifier
                .recall_token(trust, credential, now_s)
                .map(Some)
                .ok_or_else(|| verifier.submit_token_from(Some(origin), trust, credential, now_s));
        }
        let (Some(name), Some(decoy)) = (name, users.slow_example()) else {
            return Ok(None);
        };
        let user = users.get(name).map(|user| &**user);
        user.and_then(|user| verifier.recall_password(user, credential))
            .map(Some)
            .ok_or_else(|| verifier.submit_password_from(Some(origin), user, decoy, credential))
    }
}

impl Connection {
    /// Assigns the connection to `user`.
    pub(crate) fn assign_user(&mut self, user: Arc<User>) {
        self.modes.set(Modes::CHECKED, !user.rights.is_all());
        self.user = Some(user);
    }

    /// Assigns the connection to the default user. It is authenticated only if that user needs no
    /// password.
    pub(crate) fn reset_to_default_user(&mut self, default: Arc<User>) {
        self.hold_until(None);
        self.token = None;
        self.authenticated = default.is_open() && !self.awaits_gateway_secret();
        self.modes.set(Modes::GUEST, false);
        self.assign_user(default);
    }

    /// Logs the connection out.
    pub(crate) fn log_out(&mut self, default: Arc<User>) {
        self.assign_user(default);
        self.authenticated = false;
        self.token = None;
    }

    /// Sets when the login expires, in Unix seconds; `None` for never.
    pub(crate) fn hold_until(&mut self, until_s: Option<u64>) {
        if until_s.is_some() || self.names.is_some() {
            self.names.get_or_insert_default().until_s = until_s;
        }
    }

    /// When the login token expires, in Unix seconds. Gateway clients are exempt, because they
    /// present theirs with each request.
    pub(crate) fn login_expiry_s(&self) -> Option<u64> {
        self.names.as_ref()?.until_s.filter(|_| !self.is_gateway())
    }

    /// Checks a command against the user's permissions for `db` and any other database it names, as
    /// [`shards::acl::Permissions::check`] does. Costs one flag test for an unrestricted user.
    #[inline]
    pub(crate) fn check(
        &self,
        command: u16,
        args: Args<'_>,
        db: Db,
        find: Find<'_>,
    ) -> Result<(), Denial> {
        if !self.modes.has(Modes::CHECKED) {
            return Ok(());
        }
        if ServiceCommand::of(COMMANDS_BY_NUMBER[usize::from(command)])
            .is_some_and(ServiceCommand::is_internal)
        {
            return Err(Denial::Command);
        }
        self.user.as_ref().map_or(Err(Denial::Command), |user| {
            user.rights.check(command, args, db, find)
        })
    }

    /// Whether the connection has a subscription or feed that its user is no longer permitted.
    pub(crate) fn has_forbidden_subscription(&self) -> bool {
        let Some(user) = &self.user else { return false };
        let may_run_command = |words: &[&[u8]]| {
            let request = Request::of(0, self.db, self.proto, words.iter().copied());
            matches!(
                resolve(request.args()),
                Resolved::Command(command)
                    if user.rights.check(command, request.args(), self.db, &by_number).is_ok()
            )
        };
        if (self.modes.has(Modes::MONITOR) && !may_run_command(&[b"MONITOR"]))
            || (self.modes.has(Modes::REPLICA) && !may_run_command(&[b"PSYNC", b"?", b"-1"]))
            || (self
                .caching
                .as_ref()
                .is_some_and(|caching| caching.is_broadcast)
                && !may_run_command(&[b"CLIENT", b"TRACKING", b"ON", b"BCAST"]))
        {
            return true;
        }
        let Some(subscriber) = &self.ear else {
            return false;
        };
        let spaces = [
            (ChannelKind::Channel, false),
            (ChannelKind::Pattern, true),
            (ChannelKind::Shard, false),
        ];
        spaces.into_iter().any(|(space, is_pattern)| {
            subscriber
                .names(space)
                .iter()
                .any(|name| !user.rights.may_listen(name, is_pattern))
        })
    }

    /// Whether its user may receive the keyspace notifications of `db`.
    pub(crate) fn may_observe(&self, db: Db) -> bool {
        !self.modes.has(Modes::CHECKED)
            || self
                .user
                .as_ref()
                .is_some_and(|user| user.rights.may_observe(db))
    }

    /// The name of its user.
    pub(crate) fn user_name(&self) -> &[u8] {
        self.user
            .as_ref()
            .map_or(auth::DEFAULT_USER, |user| &user.name)
    }
}
