//! Memory limits. Each statement has one, and the statements, transactions and sessions of a
//! process share another.

use std::collections::HashMap;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, OnceLock, PoisonError, Weak};

use crate::error::{ensure, error};
use crate::{Datum, Error, Result};

/// What a counter may hold even when the process is at its limit, so that small statements and
/// `ROLLBACK` keep working.
const GUARANTEED_BYTES: usize = 256 << 10;
/// A user may hold this many bytes for each that stays free.
const HELD_PER_FREE: usize = 15;
/// The temporary files of a process may be this many times the memory limit of a statement.
const DISK_PER_STATEMENT_MEMORY: usize = 64;

/// The limit of a process.
#[derive(Debug)]
pub struct MemoryPool {
    used: AtomicUsize,
    limit: usize,
    users: Mutex<HashMap<String, Weak<Account>>>,
    /// Counts the bytes of the process's temporary files in the same way.
    disk: OnceLock<Arc<MemoryPool>>,
}

/// One user's part of a pool.
#[derive(Debug)]
struct Account {
    user: String,
    used: AtomicUsize,
    pool: Arc<MemoryPool>,
}

impl MemoryPool {
    /// An empty pool, with a limit in bytes.
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self {
            used: AtomicUsize::new(0),
            limit,
            users: Mutex::default(),
            disk: OnceLock::new(),
        })
    }

    /// The bytes in use.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// The limit in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// A counter with its own limit, whose bytes also count toward the user's share of the pool.
    pub fn memory(self: &Arc<Self>, user: &str, limit: usize) -> Memory {
        let mut users = self.users.lock().unwrap_or_else(PoisonError::into_inner);
        let account = users.get(user).and_then(Weak::upgrade).unwrap_or_else(|| {
            let account = Arc::new(Account {
                user: user.to_owned(),
                used: AtomicUsize::new(0),
                pool: self.clone(),
            });
            users.retain(|_, account| account.strong_count() > 0);
            users.insert(user.to_owned(), Arc::downgrade(&account));
            account
        });
        Memory {
            account: Some(account),
            ..Memory::new(limit)
        }
    }
}

/// The bytes that a statement holds. Clones share the count.
#[derive(Clone, Debug)]
pub struct Memory {
    used: Arc<AtomicUsize>,
    limit: usize,
    account: Option<Arc<Account>>,
}

impl Memory {
    /// Starts at zero, with a limit in bytes.
    pub fn new(limit: usize) -> Self {
        Self {
            used: Arc::default(),
            limit,
            account: None,
        }
    }

    /// Another counter of the same user and pool. It starts with `counted` bytes, which the pool
    /// has counted already.
    pub fn sibling(&self, limit: usize, counted: usize) -> Self {
        Self {
            used: Arc::new(AtomicUsize::new(counted)),
            limit,
            account: self.account.clone(),
        }
    }

    /// A counter for a temporary file of this statement. Its bytes also count toward the user's
    /// share of the process's temporary files.
    pub fn disk(&self, limit: usize) -> Self {
        let Some(account) = &self.account else {
            return Self::new(limit);
        };
        let new_pool = || MemoryPool::new(self.limit.saturating_mul(DISK_PER_STATEMENT_MEMORY));
        let pool = account.pool.disk.get_or_init(new_pool);
        pool.memory(&account.user, limit)
    }

    /// The limit in bytes.
    pub fn limit(&self) -> usize {
        self.limit
    }

    /// The bytes in use.
    pub fn used(&self) -> usize {
        self.used.load(Relaxed)
    }

    /// Fails if `bytes` more would exceed the limit.
    pub fn check(&self, bytes: usize) -> Result<()> {
        let total = self.used().saturating_add(bytes);
        if total > self.limit {
            return Err(self.exhausted());
        }
        if let Some(Account { used, pool, .. }) =
            self.account.as_deref().filter(|_| total > GUARANTEED_BYTES)
        {
            let free = pool.limit.saturating_sub(pool.used() + bytes);
            ensure!(
                used.load(Relaxed) + bytes <= free.saturating_mul(HELD_PER_FREE),
                OUT_OF_MEMORY,
                "statements and uncommitted writes exceed this user's share of sql-memory-mb ({} \
                 MiB)",
                pool.limit >> 20
            );
        }
        Ok(())
    }

    /// The error of a statement that exceeds the limit.
    pub fn exhausted(&self) -> Error {
        error!(
            OUT_OF_MEMORY,
            "the statement exceeds its memory limit of {} bytes", self.limit
        )
        .with_hint("See sql-query-memory-mb.")
    }

    /// Adds to the count without checking the limit.
    pub fn grow(&self, bytes: usize) {
        self.counters()
            .for_each(|counter| _ = counter.fetch_add(bytes, Relaxed));
    }

    /// Undoes [`Self::grow`].
    pub fn shrink(&self, bytes: usize) {
        self.counters()
            .for_each(|counter| _ = counter.fetch_sub(bytes, Relaxed));
    }

    /// An empty reservation.
    pub fn budget(&self) -> Budget {
        Budget {
            memory: self.clone(),
            bytes: 0,
        }
    }

    fn counters(&self) -> impl Iterator<Item = &AtomicUsize> {
        std::iter::once(&*self.used).chain(
            self.account
                .iter()
                .flat_map(|account| [&account.used, &account.pool.used]),
        )
    }
}

/// The memory reserved for a collection of rows. It is released on drop.
pub struct Budget {
    memory: Memory,
    bytes: usize,
}

/// The approximate memory of a row.
pub fn row_size(row: &[Datum]) -> usize {
    size_of::<Vec<Datum>>() + row.iter().map(Datum::memory_size).sum::<usize>()
}

impl Budget {
    /// Reserves the size of a row.
    pub fn charge_row(&mut self, row: &[Datum]) -> Result<()> {
        self.charge_bytes(row_size(row))
    }

    /// Reserves `bytes` more.
    pub fn charge_bytes(&mut self, bytes: usize) -> Result<()> {
        self.memory.check(bytes)?;
        self.memory.grow(bytes);
        self.bytes += bytes;
        Ok(())
    }

    /// Releases the size of a row, or what is left of the reservation.
    pub fn release_row(&mut self, row: &[Datum]) {
        if self.bytes > 0 {
            self.resize(self.bytes.saturating_sub(row_size(row)));
        }
    }

    /// Releases everything.
    pub fn clear(&mut self) {
        self.resize(0);
    }

    /// The size of the reservation.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Sets the size without checking the limit.
    pub fn resize(&mut self, bytes: usize) {
        match std::mem::replace(&mut self.bytes, bytes) {
            old if old < bytes => self.memory.grow(bytes - old),
            old if old > bytes => self.memory.shrink(old - bytes),
            _ => {}
        }
    }
}

impl Drop for Budget {
    fn drop(&mut self) {
        self.clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_who_fills_the_pool_leaves_capacity_for_others_and_small_statements() {
        let pool = MemoryPool::new(160 << 20);
        let take = |user, mib: usize| {
            let mut budget = pool.memory(user, 100 << 20).budget();
            budget.charge_bytes(mib << 20).map(|()| budget)
        };
        assert!(take("a", 101).is_err_and(|error| error.message.contains("its memory limit")));
        let held = [take("a", 100).unwrap(), take("a", 50).unwrap()];
        assert!(take("a", 1).is_err_and(|error| error.message.contains("sql-memory-mb")));
        pool.memory("a", 1 << 20).check(GUARANTEED_BYTES).unwrap();
        take("b", 9).unwrap();
        drop(held);
        assert_eq!(pool.used(), 0);
    }
}
