//! The `KVStore` service defined in `proto/kvstore.proto`.

use super::caller_of;
use crate::answer;
use crate::caller::Caller;
use crate::pool::Pool;
use crate::scan::{KeyScan, pattern_of, start_of};
use protobuf::kv_store_server::KvStore;
use protobuf::{
    CompareAndSwapRequest, CompareAndSwapResponse, DeleteRequest, DeleteResponse, GetManyRequest,
    GetManyResponse, GetRequest, GetResponse, KeyValuePair, ListRequest, ListResponse,
    SetManyRequest, SetManyResponse, SetRequest, SetResponse,
};
use tonic::{Request, Response, Status};
use wire::{Code, Value};

/// Code generated from `proto/kvstore.proto`.
#[allow(unreachable_pub, clippy::all)]
pub(super) mod protobuf {
    include!("../../proto/generated/kvstore.v1.rs");
    /// File descriptors for reflection.
    pub(crate) const FILES: &[u8] = include_bytes!("../../proto/generated/kvstore.bin");
}

/// Maximum keys per call.
const KEYS_MAX: usize = 10_000;

/// Keys that are read at a time for a list.
const PAGE_KEYS: usize = 1000;

/// Size limit for a `List` response.
const LIST_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Implements `KVStore` with RESP commands.
pub(super) struct Store(pub(super) Pool);

#[tonic::async_trait]
impl KvStore for Store {
    async fn get(&self, request: Request<GetRequest>) -> Result<Response<GetResponse>, Status> {
        let caller = caller_of(&request)?;
        let key = named(request.into_inner().key)?;
        found_of(self.0.ask(&caller, &["GET", &key]).await?).map(Response::new)
    }

    async fn set(&self, request: Request<SetRequest>) -> Result<Response<SetResponse>, Status> {
        let caller = caller_of(&request)?;
        self.0
            .ask(&caller, &set_args(request.into_inner())?)
            .await?;
        Ok(Response::new(SetResponse { success: true }))
    }

    async fn delete(
        &self,
        request: Request<DeleteRequest>,
    ) -> Result<Response<DeleteResponse>, Status> {
        let caller = caller_of(&request)?;
        let key = named(request.into_inner().key)?;
        let existed = answer::integer(self.0.ask(&caller, &["DEL", &key]).await?)? > 0;
        Ok(Response::new(DeleteResponse {
            success: true,
            existed,
        }))
    }

    async fn list(&self, request: Request<ListRequest>) -> Result<Response<ListResponse>, Status> {
        let caller = caller_of(&request)?;
        let ListRequest {
            limit,
            prefix,
            page_token,
        } = request.into_inner();
        let limit = match usize::try_from(limit.unwrap_or(0)) {
            Ok(0) => usize::MAX,
            Ok(limit) => limit,
            Err(_) => return Err(Status::invalid_argument("limit cannot be negative")),
        };
        let mut next_page_token = page_token;
        let mut pairs = Vec::new();
        let mut bytes = 0;
        while pairs.len() < limit {
            let start = start_of(&next_page_token).ok_or_else(|| {
                Status::invalid_argument("page_token: expected a token from a previous response")
            })?;
            let scan = KeyScan {
                pattern: &pattern_of(prefix.as_bytes()),
                kind: Some("string"),
                keys_max: PAGE_KEYS.min(limit - pairs.len()),
            };
            let page = self.0.scan_page(&caller, &scan, start).await?;
            let some = self.with_values(&caller, page.keys).await?;
            bytes += some
                .iter()
                .map(|pair| pair.key.len() + pair.value.len())
                .sum::<usize>();
            if bytes > LIST_BYTES_MAX {
                return Err(Status::resource_exhausted(
                    "the response is too large; set limit and continue with next_page_token",
                ));
            }
            pairs.extend(some);
            next_page_token = page.next.unwrap_or_default();
            if next_page_token.is_empty() {
                break;
            }
        }
        Ok(Response::new(ListResponse {
            pairs,
            next_page_token,
        }))
    }

    async fn get_many(
        &self,
        request: Request<GetManyRequest>,
    ) -> Result<Response<GetManyResponse>, Status> {
        let caller = caller_of(&request)?;
        let keys = request.into_inner().keys;
        check_count(keys.len())?;
        let requests = keys
            .into_iter()
            .map(|key| Ok(["GET".to_owned(), named(key)?]))
            .collect::<Result<Vec<_>, Status>>()?;
        let values = self
            .0
            .ask_all(&caller, &requests)
            .await?
            .into_iter()
            .map(found_of);
        Ok(Response::new(GetManyResponse {
            values: values.collect::<Result<_, _>>()?,
        }))
    }

    async fn set_many(
        &self,
        request: Request<SetManyRequest>,
    ) -> Result<Response<SetManyResponse>, Status> {
        let caller = caller_of(&request)?;
        let items = request.into_inner().items;
        check_count(items.len())?;
        let requests = items
            .into_iter()
            .map(set_args)
            .collect::<Result<Vec<_>, _>>()?;
        for reply in self.0.ask_as_one(&caller, requests).await? {
            refused(&reply)?;
        }
        Ok(Response::new(SetManyResponse { success: true }))
    }

    async fn compare_and_swap(
        &self,
        request: Request<CompareAndSwapRequest>,
    ) -> Result<Response<CompareAndSwapResponse>, Status> {
        let caller = caller_of(&request)?;
        let CompareAndSwapRequest {
            key,
            expected,
            value,
            ttl_seconds,
        } = request.into_inner();
        let mut args = set_args(SetRequest {
            key,
            value,
            ttl_seconds,
        })?;
        args.push(b"GET".to_vec());
        match &expected {
            Some(expected) => args.extend([b"IFEQ".to_vec(), expected.clone().into_bytes()]),
            None => args.push(b"NX".to_vec()),
        }
        // `SET ... GET` returns the old value whether or not the condition held.
        let GetResponse { value, found } = found_of(self.0.ask(&caller, &args).await?)?;
        let before = found.then_some(value);
        let success = before == expected;
        Ok(Response::new(CompareAndSwapResponse {
            success,
            current: before.filter(|_| !success),
        }))
    }
}

impl Store {
    /// Fetches values, skipping keys that have disappeared and pairs that are not UTF-8.
    async fn with_values(
        &self,
        caller: &Caller,
        keys: Vec<Vec<u8>>,
    ) -> Result<Vec<KeyValuePair>, Status> {
        let keys: Vec<String> = keys
            .into_iter()
            .filter_map(|key| String::from_utf8(key).ok())
            .collect();
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let requests: Vec<[&str; 2]> = keys.iter().map(|key| ["GET", key]).collect();
        let values = self.0.ask_all(caller, &requests).await?;
        let mut pairs = Vec::with_capacity(keys.len());
        for (key, value) in keys.into_iter().zip(values) {
            match value {
                Value::Bulk(value) => pairs.extend(
                    String::from_utf8(value)
                        .ok()
                        .map(|value| KeyValuePair { key, value }),
                ),
                // The key changed type after the scan.
                Value::Error(why) if Code::of(&why) == Code::WrongType => {}
                other => refused(&other)?,
            }
        }
        Ok(pairs)
    }
}

fn named(key: String) -> Result<String, Status> {
    if key.is_empty() {
        Err(Status::invalid_argument("key cannot be empty"))
    } else {
        Ok(key)
    }
}

fn check_count(count: usize) -> Result<(), Status> {
    match count {
        1..=KEYS_MAX => Ok(()),
        _ => Err(Status::invalid_argument(format!(
            "expected 1 to {KEYS_MAX} keys"
        ))),
    }
}

fn set_args(
    SetRequest {
        key,
        value,
        ttl_seconds,
    }: SetRequest,
) -> Result<Vec<Vec<u8>>, Status> {
    let mut args = vec![
        b"SET".to_vec(),
        named(key)?.into_bytes(),
        value.into_bytes(),
    ];
    if let Some(seconds) = ttl_seconds.filter(|seconds| *seconds > 0) {
        args.extend([b"EX".to_vec(), seconds.to_string().into_bytes()]);
    }
    Ok(args)
}

fn refused(reply: &Value) -> Result<(), Status> {
    match reply {
        Value::Error(why) => Err(crate::PoolError::Refused(why.clone()).into()),
        _ => Ok(()),
    }
}

fn found_of(reply: Value) -> Result<GetResponse, Status> {
    refused(&reply)?;
    match answer::bytes(reply)?.map(String::from_utf8) {
        None => Ok(GetResponse {
            value: String::new(),
            found: false,
        }),
        Some(Ok(value)) => Ok(GetResponse { value, found: true }),
        Some(Err(_)) => Err(Status::failed_precondition(
            "the value is not UTF-8 text; use HTTP or RESP",
        )),
    }
}
