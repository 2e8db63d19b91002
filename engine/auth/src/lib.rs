//! Authentication: users, roles, passwords, tokens and auditing.
//!
//! [`Users`] is an immutable snapshot. A change builds a new one under a lock and then notifies
//! every worker, so changes are atomic and serialized. The request path takes no lock: each
//! connection holds its [`User`] and a flag that skips the ACL check for unrestricted users. The
//! engine persists the users as system records.

mod acl_log;
pub mod audit;
mod jwt;
mod lockout;
mod password;
mod roles;
mod round_robin;
mod scram;
mod secret;
mod settings;
mod token;
mod user;
mod users;
mod verifier;

pub use acl_log::{AclDenial, AclLog, Context};
pub use jwt::JwtSettings;
pub use jwt::is_jwt;
pub use lockout::{Lockout, LoginLimits, Origin};
pub use password::Password;
pub use roles::Roles;
pub use secret::Secret;
pub use settings::{NamespaceNames, UserSettings};
pub use token::Token;
pub use token::{LoginToken, read as read_token};
pub use user::{Defaults, User};
pub use users::DEFAULT_USER_RECORD;
pub use users::Users;
pub use verifier::{Verdict, VerifiedIdentity, Verifier};

use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

/// The name of the user of connections that have not authenticated.
pub const DEFAULT_USER: &[u8] = b"default";

/// The identity of a restricted client, passed along with work that may run on another worker.
#[derive(Debug)]
pub struct Caller {
    /// The user, as of the start of the request.
    pub user: Arc<User>,
    /// The client's `CLIENT INFO` line.
    pub client: String,
}

/// Authentication state shared by all workers.
#[derive(Default)]
pub struct Access {
    users: OnceLock<Mutex<Arc<Users>>>,
    refusals: Mutex<AclLog>,
    lockout: Mutex<Lockout>,
    /// Runs slow password and token checks.
    pub verifier: Verifier,
}

impl Access {
    /// The current users. The first call, made before any client is served, initializes them from
    /// `settings`.
    pub fn users(&self, settings: &dyn UserSettings) -> Arc<Users> {
        self.lock_users(settings).clone()
    }

    /// Changes the users, unless `change` fails. The caller must notify all cores before it replies
    /// to the client.
    ///
    /// # Errors
    /// Those of `change`.
    pub fn change<T, E>(
        &self,
        settings: &dyn UserSettings,
        change: impl FnOnce(&mut Users) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut users = self.lock_users(settings);
        let mut next = Users::clone(&users);
        let made = change(&mut next)?;
        next.index_tokens();
        next.note_deletions(&users);
        *users = Arc::new(next);
        Ok(made)
    }

    /// Replaces all users with those restored at startup.
    pub fn replace(&self, settings: &dyn UserSettings, users: Users) {
        *self.lock_users(settings) = Arc::new(users);
    }

    /// The ACL log of denied commands and failed logins.
    pub fn refusals(&self) -> MutexGuard<'_, AclLog> {
        // A panic under the lock stops the server, and the log remains usable until then.
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The login lockout table.
    pub fn lockout(&self) -> MutexGuard<'_, Lockout> {
        self.lockout.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock_users(&self, settings: &dyn UserSettings) -> MutexGuard<'_, Arc<Users>> {
        let users = self.users.get_or_init(|| {
            Mutex::new(
                settings
                    .configured_users()
                    .cloned()
                    .unwrap_or_else(|| Arc::new(Users::new(settings))),
            )
        });
        users.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
