//! Uploads: a single PUT for a small object, and parallel parts for a large one.

use super::{Bucket, Store, StoreError};
use object_store::multipart::PartId;
use object_store::path::Path;
use object_store::{MultipartId, ObjectStoreExt, PutPayload};
use std::collections::BTreeMap;
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// S3 requires at least 5 MiB.
pub(super) const PART_BYTES_MIN: usize = 8 << 20;

/// One connection rarely fills a link, but each part in flight stays in memory.
pub(super) const PARTS_IN_FLIGHT_MAX: usize = 4;

/// How often a body is sent if it keeps failing after the store's retry time has passed.
const SLOW_ATTEMPTS_MAX: usize = 3;

/// S3 allows at most 10,000.
const PARTS_MAX: u64 = 1000;

pub(super) fn write<T, E: From<StoreError>>(
    bucket: &Bucket,
    name: &str,
    bytes_max: u64,
    fill: impl FnOnce(&mut dyn Write) -> Result<T, E>,
) -> Result<T, E> {
    let mut upload = Upload {
        bucket,
        name,
        part_bytes: part_bytes(bytes_max),
        part: Vec::new(),
        multipart_id: None,
        in_flight: JoinSet::new(),
        stored: BTreeMap::new(),
        failed: None,
    };
    let filled = fill(&mut upload);
    // Prefer the store's error to the generic write error from `fill`.
    let failed = upload.failed.take();
    let made = failed.map_or(filled, |error| Err(error.into()));
    match made.and_then(|made| upload.finish().map(|()| made).map_err(E::from)) {
        Ok(made) => Ok(made),
        Err(error) => {
            upload.abandon();
            Err(error)
        }
    }
}

/// Some stores require all parts but the last to have the same size.
fn part_bytes(bytes_max: u64) -> usize {
    let part = usize::try_from(bytes_max.div_ceil(PARTS_MAX)).unwrap_or(usize::MAX);
    part.max(PART_BYTES_MIN)
        .checked_next_multiple_of(1 << 20)
        .unwrap_or(PART_BYTES_MIN)
}

struct Upload<'a> {
    bucket: &'a Bucket,
    name: &'a str,
    part_bytes: usize,
    /// Bytes not yet sent.
    part: Vec<u8>,
    /// Set once the object exceeds one part.
    multipart_id: Option<MultipartId>,
    in_flight: JoinSet<object_store::Result<(usize, PartId)>>,
    /// By index, since parts finish in any order.
    stored: BTreeMap<usize, PartId>,
    failed: Option<StoreError>,
}

impl Upload<'_> {
    fn error(&self, error: &object_store::Error) -> StoreError {
        self.bucket.error("write", self.name, error)
    }

    /// Starts sending the buffered part, once fewer than the maximum are in flight.
    fn send_part(&mut self) -> Result<(), StoreError> {
        let inner = &self.bucket.inner;
        let path = self.bucket.path(self.name);
        let id = match &self.multipart_id {
            Some(id) => id.clone(),
            None => {
                let created = inner.runtime.block_on(inner.store.create_multipart(&path));
                let id = created.map_err(|error| self.error(&error))?;
                self.multipart_id.insert(id).clone()
            }
        };
        self.wait_until_in_flight(PARTS_IN_FLIGHT_MAX - 1)?;
        let part = Part {
            path,
            id,
            index: self.stored.len() + self.in_flight.len(),
            payload: std::mem::take(&mut self.part).into(),
        };
        // The task must not own the bucket: a runtime cannot be dropped on its own thread.
        let task = part.send(inner.store.clone(), inner.retry_for);
        self.in_flight.spawn_on(task, inner.runtime.handle());
        Ok(())
    }

    fn wait_until_in_flight(&mut self, parts_max: usize) -> Result<(), StoreError> {
        while self.in_flight.len() > parts_max {
            let runtime = &self.bucket.inner.runtime;
            let joined = runtime.block_on(self.in_flight.join_next());
            let sent = joined
                .expect("a part is in flight")
                .expect("a part's task neither panics nor is cancelled");
            let (index, part) = sent.map_err(|error| self.error(&error))?;
            self.stored.insert(index, part);
        }
        Ok(())
    }

    fn finish(&mut self) -> Result<(), StoreError> {
        let inner = &self.bucket.inner;
        let path = self.bucket.path(self.name);
        let Some(id) = self.multipart_id.clone() else {
            let payload = PutPayload::from(std::mem::take(&mut self.part));
            let put = retry_slow(inner.retry_for, || inner.store.put(&path, payload.clone()));
            let put = inner.runtime.block_on(put);
            return put.map(drop).map_err(|error| self.error(&error));
        };
        if !self.part.is_empty() {
            self.send_part()?;
        }
        self.wait_until_in_flight(0)?;
        assert!(
            self.stored.keys().copied().eq(0..self.stored.len()),
            "an object has no gaps"
        );
        let parts = std::mem::take(&mut self.stored).into_values().collect();
        let complete = inner.store.complete_multipart(&path, &id, parts);
        let completed = inner.runtime.block_on(complete);
        completed.map(drop).map_err(|error| self.error(&error))
    }

    /// Aborts the upload, since orphaned parts use storage. If that fails, they are left to the
    /// bucket's lifecycle rule.
    fn abandon(&mut self) {
        let inner = &self.bucket.inner;
        // A part that arrived after the abort would be orphaned too.
        inner.runtime.block_on(self.in_flight.shutdown());
        if let Some(id) = self.multipart_id.take() {
            let path = self.bucket.path(self.name);
            let _ = inner
                .runtime
                .block_on(inner.store.abort_multipart(&path, &id));
        }
    }
}

struct Part {
    path: Path,
    id: MultipartId,
    index: usize,
    payload: PutPayload,
}

impl Part {
    async fn send(
        self,
        store: Arc<dyn Store>,
        retry_for: Duration,
    ) -> object_store::Result<(usize, PartId)> {
        let put = || store.put_part(&self.path, &self.id, self.index, self.payload.clone());
        Ok((self.index, retry_slow(retry_for, put).await?))
    }
}

/// `object_store` counts its retry time from the start of a request, so it never retries one whose
/// body took longer than that to send.
async fn retry_slow<T, F: Future<Output = object_store::Result<T>>>(
    retry_for: Duration,
    request: impl Fn() -> F,
) -> object_store::Result<T> {
    for _ in 1..SLOW_ATTEMPTS_MAX {
        let started = Instant::now();
        match request().await {
            // The other variants are definite answers, such as a denial.
            Err(object_store::Error::Generic { .. }) if started.elapsed() > retry_for => {}
            result => return result,
        }
    }
    request().await
}

impl Write for Upload<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.failed.is_none() && self.part.len() == self.part_bytes {
            self.failed = self.send_part().err();
        }
        if let Some(error) = &self.failed {
            return Err(io::Error::other(error.clone()));
        }
        let count = bytes.len().min(self.part_bytes - self.part.len());
        self.part.extend_from_slice(&bytes[..count]);
        Ok(count)
    }

    /// Does nothing: only the last part may be short.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn part_size_respects_the_limits() {
        let tib = 1u64 << 40;
        for bytes in [0, 1, 100 << 20, 8 << 30, tib, 5 * tib] {
            let part = part_bytes(bytes) as u64;
            assert!(
                part >= 5 << 20
                    && part.is_multiple_of(1 << 20)
                    && bytes.div_ceil(part) <= PARTS_MAX,
                "{bytes}: {part}"
            );
        }
        assert_eq!(part_bytes(u64::MAX) % (1 << 20), 0);
    }
}
