//! The Lease service. etcd counts in seconds and the store in milliseconds.

use super::error::Error;
use super::transport::{Input, Output};
use crate::store::pb::{self, header};
use crate::store::{Command, Store};
use futures_util::StreamExt;
use futures_util::stream::FuturesOrdered;
use wire::Code;

/// etcd raises shorter TTLs to this, so that a lease outlasts an election.
const TTL_SECONDS_MIN: i64 = 2;

/// The renewals in one round trip, and a stream's round trips in progress. With several, a reply
/// that waits for another client's commit does not delay the next renewals.
const BATCH_RENEWALS_MAX: usize = 1024;
const BATCHES_MAX: usize = 4;

pub(super) async fn grant(
    store: Store,
    request: pb::LeaseGrantRequest,
) -> Result<pb::LeaseGrantResponse, Error> {
    let ttl = request.ttl.max(TTL_SECONDS_MIN);
    let command = Command::new("LEASE.GRANT")
        .number(ttl.saturating_mul(1000))
        .option("ID", (request.id != 0).then_some(request.id));
    let (revision, id) = store.call(command).await?;
    Ok(pb::LeaseGrantResponse {
        header: header(revision),
        id,
        ttl,
    })
}

pub(super) async fn revoke(
    store: Store,
    request: pb::LeaseRevokeRequest,
) -> Result<pb::LeaseRevokeResponse, Error> {
    let (revision,) = store
        .call(Command::new("LEASE.REVOKE").number(request.id))
        .await?;
    Ok(pb::LeaseRevokeResponse {
        header: header(revision),
    })
}

pub(super) async fn keep_alive(
    store: &Store,
    input: &mut Input,
    output: &mut Output,
) -> Result<(), Error> {
    let mut batches = FuturesOrdered::new();
    let mut is_input_open = true;
    loop {
        tokio::select! {
            requests = input.batch(BATCH_RENEWALS_MAX),
                if is_input_open && batches.len() < BATCHES_MAX => match requests? {
                requests if requests.is_empty() => is_input_open = false,
                requests => batches.push_back(renew(store.renewed(), requests)),
            },
            Some(renewed) = batches.next() => {
                let (revision, responses) = renewed?;
                let header = output.header(revision).await;
                for response in responses {
                    output.push(&pb::LeaseKeepAliveResponse { header, ..response }).await?;
                }
                output.flush().await;
            }
            else => return Ok(()),
        }
    }
}

/// Returns a revision, and responses without a header.
async fn renew(
    store: Store,
    requests: Vec<pb::LeaseKeepAliveRequest>,
) -> Result<(i64, Vec<pb::LeaseKeepAliveResponse>), Error> {
    let commands = requests
        .iter()
        .map(|request| Command::new("LEASE.RENEW").number(request.id))
        .collect();
    let mut revision = 0;
    let mut responses = Vec::with_capacity(requests.len());
    for (request, result) in requests
        .iter()
        .zip(store.pipeline_idempotent(commands).await?)
    {
        let ttl_ms;
        (revision, ttl_ms) = match result {
            Err(error) if error.server_code() == Code::NoLease => (revision, 0),
            result => result?,
        };
        responses.push(pb::LeaseKeepAliveResponse {
            header: None,
            id: request.id,
            ttl: granted_seconds(ttl_ms),
        });
    }
    Ok((
        if revision == 0 {
            store.renewed().status().await?.revision
        } else {
            revision
        },
        responses,
    ))
}

pub(super) async fn time_to_live(
    store: Store,
    request: pb::LeaseTimeToLiveRequest,
) -> Result<pb::LeaseTimeToLiveResponse, Error> {
    let command = Command::new("LEASE.TTL")
        .number(request.id)
        .flag("KEYS", request.keys);
    let (revision, remaining_ms, granted_ms, keys): (_, i64, _, _) =
        store.call_idempotent(command).await?;
    // Rounding down also keeps the -1 of a missing lease.
    let ttl = remaining_ms.div_euclid(1000);
    Ok(pb::LeaseTimeToLiveResponse {
        header: header(revision),
        id: request.id,
        ttl,
        granted_ttl: granted_seconds(granted_ms),
        keys,
    })
}

pub(super) async fn list(store: Store) -> Result<pb::LeaseLeasesResponse, Error> {
    let mut leases: Vec<pb::LeaseStatus> = Vec::new();
    loop {
        let command =
            Command::new("LEASE.LIST").option("AFTER", leases.last().map(|lease| lease.id));
        let (revision, more, ids): (_, bool, Vec<i64>) = store.call_idempotent(command).await?;
        leases.extend(ids.into_iter().map(|id| pb::LeaseStatus { id }));
        if !more {
            return Ok(pb::LeaseLeasesResponse {
                header: header(revision),
                leases,
            });
        }
    }
}

/// Zero means that the lease is gone, so a sub-second lease from another API reports one second.
fn granted_seconds(ttl_ms: i64) -> i64 {
    (ttl_ms / 1000).max(ttl_ms.signum())
}
