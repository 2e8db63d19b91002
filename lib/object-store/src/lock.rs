//! A lease lock: an object created with a conditional write and rewritten periodically by its
//! owner.
//!
//! Clocks are never compared across machines. A contender polls the object, and takes it over with
//! a conditional write if it does not change for [`DEAD_AFTER`]. The owner confirms the lease
//! before each step that needs exclusivity.
//!
//! The store must support conditional writes. [`Lease::is_exclusive`] reports whether it does.

use super::{Bucket, StoreError, is_absent};
use object_store::{
    Error, GetResult, ObjectStore, ObjectStoreExt, PutMode, PutOptions, PutPayload, UpdateVersion,
};
use std::hash::{BuildHasher, RandomState};
use std::sync::mpsc::{RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// Several renewals may fail before the lease expires.
const RENEW_EVERY: Duration = Duration::from_secs(5);
const DEAD_AFTER: Duration = Duration::from_secs(20);
const WATCH_EVERY: Duration = Duration::from_millis(500);

/// A held lock, released on drop.
pub struct Lease {
    held: Arc<Held>,
    /// Stops the renewal thread.
    over: Option<(SyncSender<()>, JoinHandle<()>)>,
}

struct Held {
    bucket: Bucket,
    name: String,
    /// A random ID.
    owner: String,
    exclusive: bool,
    /// A write counter, so that every renewal changes the ETag. Locked during a write.
    count: Mutex<u64>,
}

impl Lease {
    pub(super) fn take(
        bucket: &Bucket,
        name: &str,
        waits: impl FnOnce(),
    ) -> Result<Lease, StoreError> {
        let mut held = Held {
            bucket: bucket.clone(),
            name: name.to_owned(),
            owner: format!(
                "{:016x}{:016x}",
                RandomState::new().hash_one(std::process::id()),
                RandomState::new().hash_one(Instant::now())
            ),
            exclusive: true,
            count: Mutex::new(0),
        };
        if held.claim(PutMode::Create)? == Put::Taken {
            waits();
            held.take_over()?;
        }
        // A store that ignores conditions lets the second create succeed.
        held.exclusive = held.put(PutMode::Create)? == Put::Taken;
        let held = Arc::new(held);
        let (over, ended) = sync_channel(1);
        let renewing = held.clone();
        let renew = move || {
            while ended.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                // `confirm` reports a lost lease.
                let _ = renewing.renew();
            }
        };
        let thread = thread::Builder::new().name("lease".into()).spawn(renew);
        let thread = thread.map_err(|error| {
            StoreError::new(format!(
                "cannot start the thread that renews {bucket}/{name}: {error}"
            ))
        })?;
        Ok(Lease {
            held,
            over: Some((over, thread)),
        })
    }

    /// Whether the store enforces the lock. If not, the operator must prevent concurrent runs.
    pub fn is_exclusive(&self) -> bool {
        self.held.exclusive
    }

    /// Renews the lease, so that a short operation started now finishes before a takeover is
    /// possible.
    ///
    /// # Errors
    /// If the lease expired and was taken over, or the store is unreachable.
    pub fn confirm(&self) -> Result<(), StoreError> {
        self.held.renew()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some((over, thread)) = self.over.take() {
            drop(over);
            let _ = thread.join();
        }
        // If the release fails, the lease expires.
        if self
            .held
            .found()
            .is_ok_and(|found| found.is_some_and(|found| self.held.is_ours(&found)))
        {
            let _ = self.held.bucket.delete(&self.held.name);
        }
    }
}

/// The result of a conditional write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Put {
    Done,
    /// The condition did not hold.
    Taken,
}

/// The contents and version of the lock object.
type Found = (String, UpdateVersion);

impl Held {
    fn is_ours(&self, (contents, _): &Found) -> bool {
        contents.split(' ').next() == Some(&self.owner)
    }

    /// Writes the owner ID. A retry that conflicts with our own earlier write counts as success.
    fn claim(&self, mode: PutMode) -> Result<Put, StoreError> {
        match self.put(mode)? {
            Put::Taken if self.found()?.is_some_and(|found| self.is_ours(&found)) => Ok(Put::Done),
            put => Ok(put),
        }
    }

    fn put(&self, mode: PutMode) -> Result<Put, StoreError> {
        let mut count = self.count.lock().unwrap_or_else(PoisonError::into_inner);
        *count += 1;
        let inner = &self.bucket.inner;
        let path = self.bucket.path(&self.name);
        let payload = PutPayload::from(format!("{} {count}", self.owner).into_bytes());
        let put = |mode| {
            inner.runtime.block_on(inner.store.put_opts(
                &path,
                payload.clone(),
                PutOptions::from(mode),
            ))
        };
        let done = match put(mode) {
            Err(error) if is_unsupported(&error) => put(PutMode::Overwrite),
            done => done,
        };
        match done {
            Ok(_) => Ok(Put::Done),
            Err(
                Error::AlreadyExists { .. }
                | Error::Precondition { .. }
                | Error::NotModified { .. },
            ) => Ok(Put::Taken),
            Err(error) => Err(self.bucket.error("lock", &self.name, &error)),
        }
    }

    /// Reads the lock object, if it exists.
    fn found(&self) -> Result<Option<Found>, StoreError> {
        let inner = &self.bucket.inner;
        let got = inner.runtime.block_on(async {
            let got: GetResult = inner.store.get(&self.bucket.path(&self.name)).await?;
            let version = UpdateVersion {
                e_tag: got.meta.e_tag.clone(),
                version: got.meta.version.clone(),
            };
            Ok((
                String::from_utf8_lossy(&got.bytes().await?).into_owned(),
                version,
            ))
        });
        match got {
            Ok(found) => Ok(Some(found)),
            Err(error) if is_absent(&error) => Ok(None),
            Err(error) => Err(self.bucket.error("read", &self.name, &error)),
        }
    }

    /// Polls another owner's lock until it is released, renewed or expired.
    fn take_over(&self) -> Result<(), StoreError> {
        let taken = || {
            StoreError::new(format!(
                "{}/{}: locked by another process",
                self.bucket, self.name
            ))
        };
        let claim = |mode| {
            if self.claim(mode)? == Put::Done {
                Ok(())
            } else {
                Err(taken())
            }
        };
        let seen = self.found()?;
        let since = Instant::now();
        while since.elapsed() < DEAD_AFTER {
            let found = self.found()?;
            if found.is_none() {
                return claim(PutMode::Create);
            }
            if found != seen {
                return Err(taken());
            }
            thread::sleep(WATCH_EVERY);
        }
        claim(seen.map_or(PutMode::Create, |(_, version)| PutMode::Update(version)))
    }

    /// Rewrites the lock object if we still own it.
    fn renew(&self) -> Result<(), StoreError> {
        let lost = || {
            StoreError::new(format!(
                "{}/{}: the lock expired and another process took it over",
                self.bucket, self.name
            ))
        };
        match self.found()? {
            Some(found) if self.is_ours(&found) => {
                // The renewal thread may write between these two requests; `claim` accepts that.
                let put = self.claim(PutMode::Update(found.1))?;
                if put == Put::Done {
                    Ok(())
                } else {
                    Err(lost())
                }
            }
            _ if self.exclusive => Err(lost()),
            _ => Ok(()),
        }
    }
}

/// Whether the store does not support conditional writes.
fn is_unsupported(error: &Error) -> bool {
    matches!(
        error,
        Error::NotImplemented { .. } | Error::NotSupported { .. }
    ) || error.to_string().contains("NotImplemented")
}
