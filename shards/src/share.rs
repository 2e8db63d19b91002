//! Accounts of how much of a limited resource each tenant holds, so that no tenant can exhaust it.
//! [`Limit`] has the rule.
//!
//! The engine and the gateway both use it. It takes a lock, so it is not for the path of ordinary
//! commands.

use core::net::IpAddr;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
pub use store::share::Limit;
use wire::error::SHARE_USED_UP;

/// Who is charged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Tenant {
    /// A user whose credentials were verified.
    User(Arc<[u8]>),
    /// All other clients at one IPv4 address or in one IPv6 /64 network; `None` for Unix sockets.
    Address(Option<IpAddr>),
}

impl Tenant {
    /// The tenant of an unidentified client.
    pub fn at(ip: Option<IpAddr>) -> Tenant {
        Tenant::Address(ip.map(|ip| match ip.to_canonical() {
            IpAddr::V6(ip) => IpAddr::V6((u128::from(ip) >> 64 << 64).into()),
            ip => ip,
        }))
    }
}

/// The accounts of one resource. Clones refer to the same accounts.
#[derive(Clone, Debug)]
pub struct Shares(Arc<Resource>);

#[derive(Debug)]
struct Resource {
    name: &'static str,
    accounts: Mutex<Accounts>,
}

#[derive(Debug, Default)]
struct Accounts {
    used: usize,
    held: BTreeMap<Tenant, usize>,
    /// Each tenant's waiting requests by arrival number. Only its first may be granted.
    waiting: BTreeMap<Tenant, BTreeMap<u64, Waker>>,
    /// Requests that were refused or had to wait. It also numbers the latter.
    limited: u64,
}

/// Units that a tenant holds until this is dropped.
#[derive(Debug)]
pub struct Permit {
    shares: Shares,
    tenant: Tenant,
    amount: usize,
}

/// A tenant has used up its share. It displays as an error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Refusal {
    name: &'static str,
    limit: Limit,
}

/// The state of a resource, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The resource.
    pub name: &'static str,
    /// Units that all tenants hold.
    pub used: u64,
    /// Requests that were refused or had to wait.
    pub limited: u64,
}

impl Shares {
    /// `name` appears in refusals and metrics.
    pub fn new(name: &'static str) -> Shares {
        Shares(Arc::new(Resource {
            name,
            accounts: Mutex::default(),
        }))
    }

    /// Takes `amount` units now.
    ///
    /// # Errors
    /// If they exceed the tenant's share.
    pub fn try_take(
        &self,
        limit: Limit,
        tenant: &Tenant,
        amount: usize,
    ) -> Result<Permit, Refusal> {
        self.try_take_of(limit, tenant, amount, None)
    }

    /// Like [`Shares::try_take`]. `used` replaces the sum of the accounts, for a resource that also
    /// has uncharged users.
    ///
    /// # Errors
    /// If the units exceed the tenant's share.
    pub fn try_take_of(
        &self,
        limit: Limit,
        tenant: &Tenant,
        amount: usize,
        used: Option<usize>,
    ) -> Result<Permit, Refusal> {
        let mut accounts = self.accounts();
        if limit.admits(
            accounts.held_by(tenant),
            used.unwrap_or(accounts.used),
            amount,
        ) {
            return Ok(self.grant(&mut accounts, tenant, amount));
        }
        accounts.limited += 1;
        Err(Refusal {
            name: self.0.name,
            limit,
        })
    }

    /// Waits for `amount` units, behind the tenant's earlier requests but not those of others.
    /// Dropping the future cancels it.
    ///
    /// # Panics
    /// If the amount could never be granted.
    pub async fn take(&self, limit: Limit, tenant: &Tenant, amount: usize) -> Permit {
        assert!(
            amount <= limit.each(),
            "the amount exceeds the limit of {}",
            self.0.name
        );
        let mut waiter = Waiter {
            shares: self,
            tenant,
            number: None,
        };
        std::future::poll_fn(|context| {
            let accounts = &mut *self.accounts();
            let first = accounts
                .waiting
                .get(tenant)
                .and_then(|queue| queue.keys().next().copied());
            if first == waiter.number
                && limit.admits(accounts.held_by(tenant), accounts.used, amount)
            {
                return Poll::Ready(self.grant(accounts, tenant, amount));
            }
            accounts.limited += u64::from(waiter.number.is_none());
            let number = *waiter.number.get_or_insert(accounts.limited);
            accounts
                .waiting
                .entry(tenant.clone())
                .or_default()
                .insert(number, context.waker().clone());
            Poll::Pending
        })
        .await
    }

    /// The current totals.
    pub fn usage(&self) -> Usage {
        let accounts = self.accounts();
        Usage {
            name: self.0.name,
            used: accounts.used as u64,
            limited: accounts.limited,
        }
    }

    fn grant(&self, accounts: &mut Accounts, tenant: &Tenant, amount: usize) -> Permit {
        accounts.used += amount;
        *accounts.held.entry(tenant.clone()).or_default() += amount;
        Permit {
            shares: self.clone(),
            tenant: tenant.clone(),
            amount,
        }
    }

    fn accounts(&self) -> MutexGuard<'_, Accounts> {
        self.0
            .accounts
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Accounts {
    fn held_by(&self, tenant: &Tenant) -> usize {
        self.held.get(tenant).copied().unwrap_or(0)
    }
}

/// A request's place in its tenant's queue.
struct Waiter<'a> {
    shares: &'a Shares,
    tenant: &'a Tenant,
    number: Option<u64>,
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let Some(number) = self.number else { return };
        let mut accounts = self.shares.accounts();
        let queue = accounts
            .waiting
            .get_mut(self.tenant)
            .expect("a numbered request is queued");
        queue.remove(&number);
        match queue.values().next() {
            Some(next) => next.wake_by_ref(),
            None => drop(accounts.waiting.remove(self.tenant)),
        }
    }
}

impl Permit {
    /// Who is charged.
    pub fn tenant(&self) -> &Tenant {
        &self.tenant
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let accounts = &mut *self.shares.accounts();
        accounts.used -= self.amount;
        match accounts.held.get_mut(&self.tenant) {
            Some(held) if *held > self.amount => *held -= self.amount,
            _ => drop(accounts.held.remove(&self.tenant)),
        }
        // The oldest request is woken first, so that no tenant starves.
        let heads: BTreeMap<_, _> = accounts
            .waiting
            .values()
            .filter_map(BTreeMap::first_key_value)
            .collect();
        heads.into_values().for_each(Waker::wake_by_ref);
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.name;
        let each = self.limit.each();
        write!(
            f,
            "{SHARE_USED_UP}{name} is used up; a user or address may hold {each}, or less while \
             others hold some"
        )
    }
}

impl std::error::Error for Refusal {}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::{Pin, pin};
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
    use std::task::{Context, Wake};

    const LIMIT: Limit = Limit::per_tenant(16);

    fn user(name: &str) -> Tenant {
        Tenant::User(name.as_bytes().into())
    }

    #[derive(Default)]
    struct Wakeups(AtomicUsize);

    impl Wake for Wakeups {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Relaxed);
        }
    }

    fn poll(
        future: Pin<&mut impl Future<Output = Permit>>,
        wakeups: &Arc<Wakeups>,
    ) -> Poll<Permit> {
        future.poll(&mut Context::from_waker(&wakeups.clone().into()))
    }

    #[test]
    fn a_refusal_names_the_limit_and_a_dropped_permit_leaves_no_account() {
        let shares = Shares::new("things");
        let all = shares.try_take(LIMIT, &user("a"), 16).unwrap();
        let refusal = shares
            .try_take(LIMIT, &user("a"), 1)
            .unwrap_err()
            .to_string();
        assert!(
            refusal.starts_with("LIMIT share of things is used up; a user or address may hold 16"),
            "{refusal}"
        );
        let other = shares.try_take(LIMIT, &user("b"), 1).unwrap();
        assert_eq!(
            shares.usage(),
            Usage {
                name: "things",
                used: 17,
                limited: 1
            }
        );
        drop((all, other));
        assert!(shares.accounts().held.is_empty() && shares.usage().used == 0);
    }

    #[test]
    fn a_request_waits_only_behind_its_own_tenant() {
        let shares = Shares::new("things");
        let a = user("a");
        let b = user("b");
        let [for_large, for_small] = [(); 2].map(|()| Arc::new(Wakeups::default()));
        let held = shares.try_take(LIMIT, &a, 10).unwrap();
        let mut large = pin!(shares.take(LIMIT, &a, 10));
        let mut small = pin!(shares.take(LIMIT, &a, 1));
        assert!(
            poll(large.as_mut(), &for_large).is_pending()
                && poll(small.as_mut(), &for_small).is_pending()
        );
        let other = poll(pin!(shares.take(LIMIT, &b, 1)), &Arc::default());
        assert!(other.is_ready());
        drop(held);
        assert_eq!(
            (for_large.0.load(Relaxed), for_small.0.load(Relaxed)),
            (1, 0)
        );
        let granted = poll(large, &for_large);
        assert!(
            granted.is_ready()
                && for_small.0.load(Relaxed) == 1
                && poll(small, &for_small).is_ready()
        );
        assert!(shares.accounts().waiting.is_empty());
    }

    #[test]
    fn a_cancelled_request_lets_the_next_one_through() {
        let shares = Shares::new("things");
        let a = user("a");
        let wakeups = Arc::new(Wakeups::default());
        let _held = shares.try_take(LIMIT, &a, 10).unwrap();
        let mut large = Box::pin(shares.take(LIMIT, &a, 10));
        let mut small = pin!(shares.take(LIMIT, &a, 1));
        assert!(
            poll(large.as_mut(), &Arc::default()).is_pending()
                && poll(small.as_mut(), &wakeups).is_pending()
        );
        drop(large);
        assert!(wakeups.0.load(Relaxed) == 1 && poll(small, &wakeups).is_ready());
    }

    #[test]
    fn an_ipv6_network_is_one_tenant() {
        let at = |ip: &str| Tenant::at(ip.parse().ok());
        assert!(at("2001:db8::1") == at("2001:db8::2") && at("::ffff:10.0.0.1") == at("10.0.0.1"));
        assert!(at("2001:db8::1") != at("2001:db8:0:1::1") && at("10.0.0.1") != at("10.0.0.2"));
    }
}
