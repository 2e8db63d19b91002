//! A blocking client for S3, Google Cloud Storage and Azure Blob Storage: write, read, list,
//! delete, and a [`Lease`] for exclusion.
//!
//! A [`Bucket`] is one prefix of one bucket. Writes are atomic; large objects use multipart upload.
//! Transient failures are retried for up to [`RETRY_FOR`]. Credentials come from the environment
//! and never appear in error messages.
//!
//! Each [`Bucket`] owns one thread, which is idle between requests.

mod config;
mod download;
mod error;
mod google;
mod lock;
#[cfg(test)]
mod tests;
mod transport;
mod upload;
mod variables;

pub use error::StoreError;
pub use lock::Lease;

use futures_util::TryStreamExt;
use object_store::multipart::MultipartStore;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt};
use std::fmt;
use std::io::{Read, Write};
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use tokio::runtime::Runtime;

/// How long a failing request is retried.
pub const RETRY_FOR: Duration = Duration::from_secs(60);

/// A client for one prefix of a bucket.
#[derive(Clone)]
pub struct Bucket {
    inner: Arc<Inner>,
}

trait Store: ObjectStore + MultipartStore {}

impl<T: ObjectStore + MultipartStore> Store for T {}

struct Inner {
    store: Arc<dyn Store>,
    /// How long `store` retries a request.
    retry_for: Duration,
    provider: config::Provider,
    bucket: String,
    prefix: Path,
    runtime: Runtime,
}

/// An entry of a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Object {
    /// The name relative to the prefix, with `/` as separator.
    pub name: String,
    /// The size in bytes.
    pub bytes: u64,
}

impl Bucket {
    /// Opens `s3://BUCKET/PREFIX`, configured by `AWS_ACCESS_KEY_ID`, `AWS_SECRET_ACCESS_KEY`,
    /// `AWS_REGION`, `AWS_ENDPOINT_URL` and the other `AWS_*` variables that `object_store`
    /// supports. `gs://` and `az://` addresses use the `GOOGLE_*` and `AZURE_*` variables. Sends no
    /// request.
    ///
    /// # Errors
    /// If the address or a variable is invalid.
    pub fn open(address: &str) -> Result<Bucket, StoreError> {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into()))
        });
        config::open(address, &variables.collect())
    }

    /// Lists all objects, sorted by name. Sends one request per thousand objects.
    ///
    /// # Errors
    /// If the store is unreachable, denies access or has no such bucket.
    pub fn list(&self) -> Result<Vec<Object>, StoreError> {
        Ok(self
            .list_with_times()?
            .into_iter()
            .map(|(object, _)| object)
            .collect())
    }

    /// Like [`Bucket::list`], with the time of each object's last write on the store's clock.
    pub fn list_with_times(&self) -> Result<Vec<(Object, SystemTime)>, StoreError> {
        let Inner {
            store,
            prefix,
            runtime,
            ..
        } = &*self.inner;
        let listed = runtime.block_on(store.list(Some(prefix)).try_collect::<Vec<_>>());
        let listed = listed.map_err(|error| self.error("list", "", &error))?;
        let mut objects: Vec<(Object, SystemTime)> = listed
            .into_iter()
            .filter_map(|meta| {
                let parts: Vec<String> = meta
                    .location
                    .prefix_match(prefix)?
                    .map(|part| part.as_ref().to_owned())
                    .collect();
                Some((
                    Object {
                        name: parts.join("/"),
                        bytes: meta.size,
                    },
                    meta.last_modified.into(),
                ))
            })
            .collect();
        objects.sort_by(|(one, _), (other, _)| one.name.cmp(&other.name));
        Ok(objects)
    }

    /// Opens an object for streaming. A download that is cut resumes, as long as it makes progress.
    ///
    /// # Errors
    /// As [`Bucket::list`], and if the object does not exist. The reader wraps later errors in
    /// [`std::io::Error`].
    pub fn read(&self, name: &str) -> Result<impl Read + use<>, StoreError> {
        download::Download::start(self, name)
    }

    /// Creates an object from what `fill` writes, which must not exceed `bytes_max`. The object
    /// becomes visible and durable only on success. Buffers up to five parts, each of 8 MiB, or a
    /// thousandth of `bytes_max` if that is more.
    ///
    /// # Errors
    /// The error of `fill`, or as [`Bucket::list`].
    pub fn write<T, E: From<StoreError>>(
        &self,
        name: &str,
        bytes_max: u64,
        fill: impl FnOnce(&mut dyn Write) -> Result<T, E>,
    ) -> Result<T, E> {
        upload::write(self, name, bytes_max, fill)
    }

    /// Deletes an object. Succeeds if it does not exist.
    ///
    /// # Errors
    /// As [`Bucket::list`].
    pub fn delete(&self, name: &str) -> Result<(), StoreError> {
        match self
            .inner
            .runtime
            .block_on(self.inner.store.delete(&self.path(name)))
        {
            Err(error) if !is_absent(&error) => Err(self.error("delete", name, &error)),
            _ => Ok(()),
        }
    }

    /// Acquires the lock stored in the object `name` until the [`Lease`] is dropped. If the lock is
    /// held, calls `waits` and blocks until the owner releases it, renews it or lets it expire.
    ///
    /// # Errors
    /// As [`Bucket::list`], and if a live owner holds the lock.
    pub fn lock(&self, name: &str, waits: impl FnOnce()) -> Result<Lease, StoreError> {
        Lease::take(self, name, waits)
    }

    fn path(&self, name: &str) -> Path {
        name.split('/')
            .fold(self.inner.prefix.clone(), |path, part| path.join(part))
    }

    /// Adds the operation and the object address to an error.
    fn error(&self, what: &str, name: &str, error: &object_store::Error) -> StoreError {
        let place = if name.is_empty() {
            self.to_string()
        } else {
            format!("{self}/{name}")
        };
        StoreError::of(what, &place, &self.inner.bucket, error)
    }
}

/// Formats the address.
impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}://{}",
            self.inner.provider.scheme(),
            self.inner.bucket
        )?;
        if self.inner.prefix.as_ref().is_empty() {
            Ok(())
        } else {
            write!(f, "/{}", self.inner.prefix)
        }
    }
}

/// Whether the error means a missing object, as opposed to a missing bucket.
fn is_absent(error: &object_store::Error) -> bool {
    matches!(error, object_store::Error::NotFound { .. })
        && !error::is_bucket_missing(&error.to_string())
}
