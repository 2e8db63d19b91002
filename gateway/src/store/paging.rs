//! Requests that the server answers in pages, so that they do not stall a core. All pages of a
//! result are read at one revision.

use super::pb::range_request::{SortOrder, SortTarget};
use super::pb::request_op::Request;
use super::pb::response_op::Response;
use super::reply::{self, RangePage};
use super::{Command, FromReply, KeyRange, Store, command, pb};
use crate::pool::PoolError;
use bytes::Bytes;
use prost::Message;
use wire::{ServerError, Value};

/// Size limit for a result that is assembled from several pages.
const RESULT_BYTES_MAX: usize = 256 * 1024 * 1024;

/// What remains of [`RESULT_BYTES_MAX`].
struct Allowance(usize);

impl Allowance {
    fn spend(&mut self, bytes: usize) -> Result<(), PoolError> {
        self.0 = self.0.checked_sub(bytes).ok_or(PoolError::Large)?;
        Ok(())
    }
}

impl Store {
    pub(crate) async fn range(
        &self,
        request: pb::RangeRequest,
    ) -> Result<pb::RangeResponse, PoolError> {
        // The server pages other ranges unasked.
        let is_ordered =
            request.sort_target() != SortTarget::Key || request.sort_order() == SortOrder::Descend;
        let command = Command::new("KV.RANGE").range(&request, is_ordered);
        let page = self.send(command, true).await?;
        let RangePage {
            mut response,
            cursor,
        } = FromReply::from_reply(page)?;
        if let Some(cursor) = cursor {
            Box::pin(self.finish_range(
                request,
                &mut response,
                cursor,
                &mut Allowance(RESULT_BYTES_MAX),
            ))
            .await?;
        }
        Ok(response)
    }

    pub(crate) async fn delete(
        &self,
        request: pb::DeleteRangeRequest,
    ) -> Result<pb::DeleteRangeResponse, PoolError> {
        let command = Command::new("KV.DEL").delete(&request);
        let reply = self.send(command, false).await?;
        let mut response = FromReply::from_reply(reply)?;
        if lacks_previous(&request, &response) {
            Box::pin(self.read_previous(&request, &mut response, &mut Allowance(RESULT_BYTES_MAX)))
                .await?;
        }
        Ok(response)
    }

    pub(crate) async fn txn(&self, request: pb::TxnRequest) -> Result<pb::TxnResponse, PoolError> {
        let is_read_only = command::is_read_only(&request);
        let name = if is_read_only { "KV.TXN_RO" } else { "KV.TXN" };
        let command = Command::new(name).txn(&request)?;
        let reply = self.send(command, is_read_only).await?;
        let mut cursors = Vec::new();
        let mut response = reply::txn(&request, reply, &mut cursors)?;
        let mut cursors = cursors.into_iter();
        let mut allowance = Allowance(RESULT_BYTES_MAX);
        let mut deleted = Vec::<KeyRange>::new();
        for operation in executed(&request, &mut response) {
            match operation {
                (Request::RequestRange(range), Response::ResponseRange(response)) => {
                    if let Some(cursor) = cursors.next().flatten() {
                        Box::pin(self.finish_range(
                            range.clone(),
                            response,
                            cursor,
                            &mut allowance,
                        ))
                        .await?;
                    }
                }
                (Request::RequestDeleteRange(delete), Response::ResponseDeleteRange(response)) => {
                    if lacks_previous(delete, response) {
                        Box::pin(self.read_previous(delete, response, &mut allowance)).await?;
                        response.prev_kvs.retain(|entry| {
                            !deleted.iter().any(|earlier| earlier.contains(&entry.key))
                        });
                    }
                    deleted.push(KeyRange::new(delete.key.clone(), delete.range_end.clone()));
                }
                _ => {}
            }
        }
        Ok(response)
    }

    /// Adds the pages from `cursor` on to the first one.
    async fn finish_range(
        &self,
        mut request: pb::RangeRequest,
        response: &mut pb::RangeResponse,
        cursor: Bytes,
        allowance: &mut Allowance,
    ) -> Result<(), PoolError> {
        if request.revision <= 0 {
            request.revision = pb::revision(response.header);
        }
        if request.sort_target() != SortTarget::Key && !request.count_only {
            return self
                .finish_sorted(request, response, cursor, allowance)
                .await;
        }
        let limit = request.limit;
        let mut cursor = Some(cursor);
        while let Some(key) = cursor {
            let is_backward = request.sort_order() == SortOrder::Descend && !request.count_only;
            if is_backward {
                request.range_end = [&key[..], b"\0"].concat().into()
            } else {
                request.key = key
            }
            let remaining = limit.saturating_sub(response.kvs.len() as i64);
            let is_full = limit > 0 && remaining == 0;
            // Once the limit is reached, look for one further match to set `more`, and then only
            // count.
            request.limit = if is_full { 1 } else { remaining };
            request.count_only |= response.more;
            let page = self.next_page(&request, is_backward).await?;
            allowance.spend(page.response.encoded_len())?;
            response.count += page.response.count;
            response.more |= page.response.more || (is_full && !page.response.kvs.is_empty());
            if !is_full {
                response.kvs.extend(page.response.kvs);
            }
            cursor = page.cursor;
        }
        Ok(())
    }

    /// Each page has the first `limit` entries, in sort order, of the keys that it covers.
    async fn finish_sorted(
        &self,
        mut request: pb::RangeRequest,
        response: &mut pb::RangeResponse,
        mut cursor: Bytes,
        allowance: &mut Allowance,
    ) -> Result<(), PoolError> {
        let hides_values = request.keys_only && request.sort_target() == SortTarget::Value;
        if hides_values {
            // Merging needs the values, so start over.
            *response = pb::RangeResponse {
                header: response.header,
                ..Default::default()
            };
            request.keys_only = false;
            cursor = request.key.clone();
        }
        let limit = usize::try_from(request.limit)
            .ok()
            .filter(|limit| *limit > 0)
            .unwrap_or(usize::MAX);
        allowance.spend(size(&response.kvs))?;
        let mut cursor = Some(cursor);
        while let Some(key) = cursor {
            request.key = key;
            let page = self.next_page(&request, true).await?;
            allowance.spend(size(&page.response.kvs))?;
            response.count += page.response.count;
            response.kvs.extend(page.response.kvs);
            response.more |= page.response.more || response.kvs.len() > limit;
            cursor = page.cursor;
            if cursor.is_none() || response.kvs.len() / 2 >= limit {
                sort(&mut response.kvs, &request);
                allowance.0 += size(response.kvs.get(limit..).unwrap_or_default());
                response.kvs.truncate(limit);
            }
        }
        response
            .kvs
            .iter_mut()
            .filter(|_| hides_values)
            .for_each(|entry| entry.value = Bytes::new());
        Ok(())
    }

    async fn next_page(
        &self,
        request: &pb::RangeRequest,
        is_paged: bool,
    ) -> Result<RangePage, PoolError> {
        self.renewed()
            .call_idempotent(Command::new("KV.RANGE").range(request, is_paged))
            .await
    }

    /// Reads what a large delete removed.
    async fn read_previous(
        &self,
        request: &pb::DeleteRangeRequest,
        response: &mut pb::DeleteRangeResponse,
        allowance: &mut Allowance,
    ) -> Result<(), PoolError> {
        let key = request.key.clone();
        let range_end = request.range_end.clone();
        let revision = pb::revision(response.header) - 1;
        let request = pb::RangeRequest {
            range_end,
            revision,
            ..Default::default()
        };
        let mut before = pb::RangeResponse::default();
        self.finish_range(request, &mut before, key, allowance)
            .await?;
        response.prev_kvs = before.kvs;
        Ok(())
    }

    /// If `error` says that a `KV.WATCH` reached a revision too large for one reply, reads that
    /// revision and returns it as one reply. If it is too large for the gateway as well, the error
    /// stands, and the client reads the range again as after a compaction.
    pub(super) async fn read_large_revision(
        &self,
        watch: &Command,
        error: PoolError,
    ) -> Result<Value, PoolError> {
        let Some(ServerError::RevisionTooLarge { next }) = error.server_error() else {
            return Err(error);
        };
        let next = i64::try_from(next).map_err(|_| PoolError::Odd)?;
        let mut events = Vec::new();
        let mut cursor = Bytes::new();
        let mut allowance = Allowance(RESULT_BYTES_MAX);
        loop {
            let command = watch
                .clone()
                .positive("FROM", next - 1)
                .arg("AFTER")
                .arg(cursor);
            let (revision, _, page, rest): (Value, Value, Vec<Value>, _) =
                FromReply::from_reply(self.renewed().retry(&command, true).await?)?;
            allowance
                .spend(page.iter().map(footprint).sum())
                .map_err(|_| error.clone())?;
            events.extend(page);
            let Some(rest) = rest else {
                return Ok(Value::Array(vec![
                    revision,
                    Value::Integer(next),
                    Value::Array(events),
                ]));
            };
            cursor = rest;
        }
    }
}

fn lacks_previous(request: &pb::DeleteRangeRequest, response: &pb::DeleteRangeResponse) -> bool {
    request.prev_kv && response.deleted > 0 && response.prev_kvs.is_empty()
}

/// The operations that a transaction ran, at all levels and in order.
fn executed<'a>(
    request: &'a pb::TxnRequest,
    response: &'a mut pb::TxnResponse,
) -> Vec<(&'a Request, &'a mut Response)> {
    let branch = if response.succeeded {
        &request.success
    } else {
        &request.failure
    };
    let mut operations = Vec::new();
    for (request, response) in branch.iter().zip(&mut response.responses) {
        match request.request.as_ref().zip(response.response.as_mut()) {
            Some((Request::RequestTxn(request), Response::ResponseTxn(response))) => {
                operations.extend(executed(request, response))
            }
            operation => operations.extend(operation),
        }
    }
    operations
}

/// The sort is stable, so equal entries stay in key order.
fn sort(entries: &mut [pb::KeyValue], request: &pb::RangeRequest) {
    let target = request.sort_target();
    let is_descending = request.sort_order() == SortOrder::Descend;
    entries.sort_by(|a, b| {
        let order = match target {
            SortTarget::Key => a.key.cmp(&b.key),
            SortTarget::Version => a.version.cmp(&b.version),
            SortTarget::Create => a.create_revision.cmp(&b.create_revision),
            SortTarget::Mod => a.mod_revision.cmp(&b.mod_revision),
            SortTarget::Value => a.value.cmp(&b.value),
        };
        if is_descending {
            order.reverse()
        } else {
            order
        }
    });
}

fn size(entries: &[pb::KeyValue]) -> usize {
    entries.iter().map(Message::encoded_len).sum()
}

fn footprint(value: &Value) -> usize {
    size_of::<Value>()
        + match value {
            Value::Bulk(bytes) => bytes.len(),
            Value::Array(items) => items.iter().map(footprint).sum(),
            _ => 0,
        }
}
