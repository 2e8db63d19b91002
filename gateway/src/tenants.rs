//! Which tenant a client is, and the gateway's resources that tenants share.
//!
//! Only the server can verify credentials, so the gateway remembers its answers. They serve
//! accounting alone: the server still authenticates every call. A client whose credentials have not
//! been verified counts as its address.

use crate::caller::{Caller, Proof};
use crate::pool::{PoolError, is_share_used_up};
use axum::extract::ConnectInfo;
use axum::http::Extensions;
use shards::share::{Limit, Permit, Refusal, Shares, Tenant};
use std::collections::{BTreeMap, HashMap};
use std::hash::{BuildHasher, RandomState};
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};
use wire::Code;

/// Remembered credentials. Beyond this, the less recently used half is forgotten.
const IDENTITIES_MAX: usize = 32 * 1024;

/// The verified credentials and the shared resources of this process.
#[derive(Default)]
pub(crate) struct Tenants {
    hasher: RandomState,
    identities: Mutex<Identities>,
    resources: Mutex<Vec<Shares>>,
}

/// Users by a keyed hash of their credentials.
#[derive(Default)]
struct Identities {
    newer: HashMap<u64, Tenant>,
    older: HashMap<u64, Tenant>,
}

/// A limited resource. Clones refer to the same one.
#[derive(Clone)]
pub(crate) struct Resource {
    shares: Shares,
    limit: Limit,
}

impl Tenants {
    /// The caller's user if it is known, or else its address.
    pub(crate) fn of(&self, caller: &Caller) -> Tenant {
        self.user(&caller.proof)
            .unwrap_or_else(|| Tenant::at(Some(caller.origin.ip())))
    }

    /// Like [`Tenants::of`], for an HTTP request whose credentials may be malformed.
    pub(crate) fn of_request(&self, caller: Option<&Caller>, extensions: &Extensions) -> Tenant {
        caller.map_or_else(
            || {
                Tenant::at(
                    extensions
                        .get::<ConnectInfo<SocketAddr>>()
                        .map(|peer| peer.0.ip()),
                )
            },
            |caller| self.of(caller),
        )
    }

    /// The user that `proof` was last found to identify.
    pub(crate) fn user(&self, proof: &Proof) -> Option<Tenant> {
        let key = self.key(proof)?;
        let mut identities = lock(&self.identities);
        if let Some(user) = identities.newer.get(&key) {
            return Some(user.clone());
        }
        identities
            .older
            .remove(&key)
            .inspect(|user| identities.insert(key, user.clone()))
    }

    pub(crate) fn remember(&self, proof: &Proof, user: Tenant) {
        if let Some(key) = self.key(proof) {
            lock(&self.identities).insert(key, user);
        }
    }

    /// Call when the server has rejected `proof`, so that its holder stops using its former user's
    /// shares.
    pub(crate) fn forget(&self, proof: &Proof) {
        if let Some(key) = self.key(proof) {
            let mut identities = lock(&self.identities);
            identities.newer.remove(&key);
            identities.older.remove(&key);
        }
    }

    fn key(&self, proof: &Proof) -> Option<u64> {
        let parts: (u8, &str, &str) = match proof {
            Proof::None => return None,
            Proof::Password { user, password } => (0, user, password),
            Proof::Certificate(user) => (1, user, ""),
            Proof::Token(token) => (2, "", token),
        };
        Some(self.hasher.hash_one(parts))
    }

    /// Creates a resource and includes it in the metrics.
    pub(crate) fn resource(&self, name: &'static str, limit: Limit) -> Resource {
        let shares = Shares::new(name);
        lock(&self.resources).push(shares.clone());
        Resource { shares, limit }
    }

    /// The arguments that report the resources to `GATEWAY METRICS`. Those of the same name are
    /// added up.
    pub(crate) fn metrics(&self) -> Vec<String> {
        let mut sums = BTreeMap::<_, (u64, u64)>::new();
        for usage in lock(&self.resources).iter().map(Shares::usage) {
            let sum = sums.entry(usage.name).or_default();
            *sum = (sum.0 + usage.used, sum.1 + usage.limited);
        }
        sums.into_iter()
            .flat_map(|(name, (used, limited))| {
                [
                    "SHARE".into(),
                    name.into(),
                    used.to_string(),
                    limited.to_string(),
                ]
            })
            .collect()
    }
}

impl Identities {
    fn insert(&mut self, key: u64, user: Tenant) {
        if self.newer.len() >= IDENTITIES_MAX / 2 {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(key, user);
    }
}

impl Resource {
    pub(crate) fn try_take(&self, tenant: &Tenant, amount: usize) -> Result<Permit, PoolError> {
        Ok(self.shares.try_take(self.limit, tenant, amount)?)
    }

    /// Waits until the amount fits in the tenant's share.
    pub(crate) async fn take(&self, tenant: &Tenant, amount: usize) -> Permit {
        self.shares.take(self.limit, tenant, amount).await
    }
}

impl From<Refusal> for PoolError {
    fn from(refusal: Refusal) -> PoolError {
        PoolError::Refused(refusal.to_string())
    }
}

impl PoolError {
    /// Whether a namespace's rate limit refused the call. Unlike a share that is used up, that
    /// passes by itself.
    pub(crate) fn is_throttled(&self) -> bool {
        matches!(
            self,
            PoolError::Refused(why) if Code::of(why) == Code::Limit && !is_share_used_up(why)
        )
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn credentials_in_use_survive_a_flood_of_others() {
        let tenants = Tenants::default();
        let token = |text: String| Proof::Token(text.into());
        let steady = token("steady".into());
        let user = Tenant::User(b"a"[..].into());
        tenants.remember(&steady, user.clone());
        for number in 0..2 * IDENTITIES_MAX {
            tenants.remember(&token(number.to_string()), Tenant::User(b"b"[..].into()));
            assert!(number % 1000 > 0 || tenants.user(&steady) == Some(user.clone()));
        }
        assert_eq!(tenants.user(&token("0".into())), None);
        tenants.forget(&steady);
        assert_eq!(tenants.user(&steady), None);
    }
}
