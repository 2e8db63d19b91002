//! Cached values with fill leases and tags.

use std::sync::Arc;
use std::time::Duration;

use redis::{Value, cmd};
use tokio::runtime::Handle;
use tokio::time::Instant;
use wire::Code;

use crate::transport::{POLL_MS, Transport, millis, option};
use crate::{Error, Result};

/// The status, the value and the lease.
type Lookup = (Value, Option<Vec<u8>>, Option<Vec<u8>>);

const MISS: Lookup = (Value::Nil, None, None);

/// How [`Cache::get_or_compute`] stores a value and waits for one.
#[derive(Clone, Debug)]
pub struct CacheOptions {
    ttl: Duration,
    tags: Vec<Vec<u8>>,
    stale: Option<Duration>,
    lease: Duration,
    wait: Duration,
}

impl CacheOptions {
    /// The value is fresh for `ttl`.
    pub fn new(ttl: Duration) -> CacheOptions {
        CacheOptions {
            ttl,
            tags: Vec::new(),
            stale: None,
            lease: Duration::from_secs(30),
            wait: Duration::from_secs(10),
        }
    }

    /// Sets the tags, at most 256.
    pub fn tags(mut self, tags: impl IntoIterator<Item: AsRef<[u8]>>) -> CacheOptions {
        self.tags = owned(tags);
        self
    }

    /// For this long after the TTL, one caller refills the key and the others get the old value.
    pub fn stale(mut self, stale: Duration) -> CacheOptions {
        self.stale = Some(stale);
        self
    }

    /// The result of a longer computation is not stored. Default: 30 seconds.
    pub fn lease(mut self, lease: Duration) -> CacheOptions {
        self.lease = lease;
        self
    }

    /// Limits the wait for another caller's computation. Default: 10 seconds.
    pub fn wait(mut self, wait: Duration) -> CacheOptions {
        self.wait = wait;
        self
    }
}

/// A namespace's cached values. They are ordinary Redis strings, separate from the versioned keys.
#[derive(Clone)]
pub struct Cache {
    pub(crate) transport: Arc<Transport>,
}

impl Cache {
    /// Returns the cached value. If it is missing, one caller runs `compute` and stores the result,
    /// while the others wait.
    ///
    /// A result is not stored if its key or tags were invalidated meanwhile. After the wait, or if
    /// the server is unavailable or full, the caller computes the value without storing it. If
    /// `compute` fails, panics or is dropped, a waiting caller takes over.
    pub async fn get_or_compute<E, F>(
        &self,
        key: impl AsRef<[u8]>,
        options: &CacheOptions,
        compute: impl FnOnce() -> F,
    ) -> std::result::Result<Vec<u8>, E>
    where
        E: From<Error>,
        F: Future<Output = std::result::Result<Vec<u8>, E>>,
    {
        let key = key.as_ref();
        let found = self.look_up(key, options).await;
        let lease = match found.or_else(|error| tolerate(error).map(|()| MISS))? {
            (_, _, Some(lease)) => lease,
            (_, Some(value), None) => return Ok(value),
            (_, None, None) => return compute().await,
        };
        let fill = Fill {
            transport: self.transport.clone(),
            key: key.to_vec(),
            lease,
            runtime: Some(Handle::current()),
        };
        match compute().await {
            Ok(value) => {
                fill.store(&value, options).await.or_else(tolerate)?;
                Ok(value)
            }
            Err(error) => {
                fill.release().await;
                Err(error)
            }
        }
    }

    /// Deletes the values that have any of the tags, or leaves them stale for up to `stale`.
    /// Returns their number.
    pub async fn invalidate(
        &self,
        tags: impl IntoIterator<Item: AsRef<[u8]>>,
        stale: Option<Duration>,
    ) -> Result<u64> {
        let tags = owned(tags);
        if tags.is_empty() {
            return Ok(0);
        }
        let mut command = cmd("CACHE.INVALIDATE");
        command.arg(option("STALE", stale.map(millis)));
        command.arg(("TAGS", tags.len(), tags));
        self.transport.call(&command, true).await
    }

    /// Returns whether the key existed. A computation in progress will not be stored.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool> {
        self.transport
            .call(cmd("DEL").arg(key.as_ref()), true)
            .await
    }

    async fn look_up(&self, key: &[u8], options: &CacheOptions) -> Result<Lookup> {
        let mut get = cmd("CACHE.GET");
        get.arg((key, "LEASE", millis(options.lease)));
        // A lost reply may have carried the lease, and a repeated request would then wait for this
        // very caller.
        let found: Lookup = self.transport.call(&get, false).await?;
        if !matches!(found, (_, None, None)) {
            return Ok(found);
        }
        let started = Instant::now();
        while started.elapsed() < options.wait {
            let _permit = self.transport.admit_wait().await;
            // The time in the queue counts. `BLOCK 0` would wait forever.
            let remaining = options.wait.saturating_sub(started.elapsed());
            let mut wait = get.clone();
            wait.arg(("BLOCK", millis(remaining).clamp(1, POLL_MS)));
            if let Some(found) = self.transport.request(&wait, false, None).await? {
                return Ok(found);
            }
        }
        Ok(MISS)
    }
}

/// A held fill lease. Dropping it releases the lease in the background.
struct Fill {
    transport: Arc<Transport>,
    key: Vec<u8>,
    lease: Vec<u8>,
    /// `None` once there is nothing to release.
    runtime: Option<Handle>,
}

impl Fill {
    async fn store(mut self, value: &[u8], options: &CacheOptions) -> Result<()> {
        let mut set = cmd("CACHE.SET");
        set.arg((&self.key, value, "LEASE", &self.lease));
        set.arg(("PX", millis(options.ttl)));
        set.arg(option("STALE", options.stale.map(millis)));
        if !options.tags.is_empty() {
            set.arg(("TAGS", options.tags.len(), &options.tags));
        }
        // The first execution ends the lease, so a second one stores nothing.
        let result = self.transport.call(&set, true).await;
        if result.as_ref().is_err_and(|error| !error.is_outage()) {
            self.release().await;
        } else {
            self.runtime = None;
        }
        result
    }

    async fn release(mut self) {
        self.release_request().await;
        self.runtime = None;
    }

    fn release_request(&self) -> impl Future<Output = ()> + use<> {
        let transport = self.transport.clone();
        let mut release = cmd("CACHE.RELEASE");
        release.arg((&self.key, &self.lease));
        async move {
            if let Err(error) = transport.call::<()>(&release, true).await {
                log::warn!("a fill lease is left to expire: {error}");
            }
        }
    }
}

impl Drop for Fill {
    fn drop(&mut self) {
        if let Some(runtime) = &self.runtime {
            runtime.spawn(self.release_request());
        }
    }
}

/// Returns the error unless the caller can continue without the cache.
fn tolerate(error: Error) -> Result<()> {
    if !(error.is_outage() || error.is(Code::Limit) || error.is(Code::OutOfMemory)) {
        return Err(error);
    }
    log::warn!("a value is not cached: {error}");
    Ok(())
}

fn owned(tags: impl IntoIterator<Item: AsRef<[u8]>>) -> Vec<Vec<u8>> {
    tags.into_iter().map(|tag| tag.as_ref().to_vec()).collect()
}
