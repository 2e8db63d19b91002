//! Downloads that resume where they were cut.
//!
//! `object_store` resumes only within the retry budget of the first request, which a long download
//! outlasts. Here each request that delivered data earns a new request, with a new budget.

use super::{Bucket, StoreError};
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::stream::BoxStream;
use object_store::{GetOptions, GetRange, GetResult};
use std::io::{self, Read};

pub(super) struct Download {
    bucket: Bucket,
    name: String,
    /// Keeps a later request from reading another version of the object.
    e_tag: Option<String>,
    object_bytes: u64,
    received_bytes: u64,
    /// The offset at which the current request started.
    request_offset: u64,
    chunks: BoxStream<'static, object_store::Result<Bytes>>,
    /// Received, but not yet read.
    chunk: Bytes,
    /// Repeated on every later read, which would otherwise look like the end of the object.
    failure: Option<StoreError>,
}

impl Download {
    pub(super) fn start(bucket: &Bucket, name: &str) -> Result<Download, StoreError> {
        let response = request(bucket, name, GetOptions::default())?;
        Ok(Download {
            bucket: bucket.clone(),
            name: name.to_owned(),
            e_tag: response.meta.e_tag.clone(),
            object_bytes: response.meta.size,
            received_bytes: 0,
            request_offset: 0,
            chunks: response.into_stream(),
            chunk: Bytes::new(),
            failure: None,
        })
    }

    /// `None` at the end of the object.
    fn next_chunk(&mut self) -> Result<Option<Bytes>, StoreError> {
        loop {
            match self.bucket.inner.runtime.block_on(self.chunks.next()) {
                None => return Ok(None),
                Some(Ok(chunk)) => {
                    self.received_bytes += chunk.len() as u64;
                    return Ok(Some(chunk));
                }
                Some(Err(_)) if self.can_resume() => self.resume()?,
                Some(Err(error)) => return Err(self.bucket.error("read", &self.name, &error)),
            }
        }
    }

    /// Requiring progress limits the number of requests.
    fn can_resume(&self) -> bool {
        let has_progressed = self.received_bytes > self.request_offset;
        has_progressed && self.received_bytes < self.object_bytes && self.e_tag.is_some()
    }

    fn resume(&mut self) -> Result<(), StoreError> {
        let options = GetOptions {
            range: Some(GetRange::Offset(self.received_bytes)),
            ..GetOptions::default()
        };
        let response = request(&self.bucket, &self.name, options)?;
        // Unlike `If-Match`, this also works with a store that ignores conditions.
        if response.meta.e_tag != self.e_tag {
            return Err(StoreError::new(format!(
                "cannot read {}/{}: it was replaced during the download",
                self.bucket, self.name
            )));
        }
        self.request_offset = self.received_bytes;
        self.chunks = response.into_stream();
        Ok(())
    }
}

fn request(bucket: &Bucket, name: &str, options: GetOptions) -> Result<GetResult, StoreError> {
    let path = bucket.path(name);
    let response = bucket.inner.store.get_opts(&path, options);
    let response = bucket.inner.runtime.block_on(response);
    response.map_err(|error| bucket.error("read", name, &error))
}

impl Read for Download {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.chunk.is_empty() {
            if let Some(error) = &self.failure {
                return Err(io::Error::other(error.clone()));
            }
            match self.next_chunk() {
                Ok(Some(chunk)) => self.chunk = chunk,
                Ok(None) => return Ok(0),
                Err(error) => self.failure = Some(error),
            }
        }
        let count = buffer.len().min(self.chunk.len());
        buffer[..count].copy_from_slice(&self.chunk.split_to(count));
        Ok(count)
    }
}
