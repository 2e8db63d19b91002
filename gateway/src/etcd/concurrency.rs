//! The Lock and Election services. They use the keys of etcd's client-side recipes, so the two
//! kinds of client exclude each other.

use super::error::{Error, TIMED_OUT};
use super::lease;
use super::transport::{Input, Output};
use crate::store::pb::compare::TargetUnion;
use crate::store::pb::range_request::SortTarget;
use crate::store::pb::request_op::Request;
use crate::store::pb::{self, header};
use crate::store::{KeyRange, Ownership, Store};
use bytes::Bytes;
use std::time::Duration;
use tokio::sync::mpsc::unbounded_channel;
use tonic::Status;

/// A client normally ends the wait by cancelling its call.
const WAIT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// TTL of the lease that is granted for a request without one.
const IMPLICIT_TTL_SECONDS: i64 = 60;

pub(super) async fn lock(
    store: Store,
    request: pb::LockRequest,
) -> Result<pb::LockResponse, Error> {
    let (Ownership { revision, key, .. }, _) =
        acquire(store, request.name, request.lease, None).await?;
    Ok(pb::LockResponse {
        header: header(revision),
        key,
    })
}

pub(super) async fn unlock(
    store: Store,
    request: pb::UnlockRequest,
) -> Result<pb::UnlockResponse, Error> {
    Ok(pb::UnlockResponse {
        header: store
            .delete(pb::DeleteRangeRequest {
                key: request.key,
                ..Default::default()
            })
            .await?
            .header,
    })
}

pub(super) async fn campaign(
    store: Store,
    request: pb::CampaignRequest,
) -> Result<pb::CampaignResponse, Error> {
    let (
        Ownership {
            revision,
            key,
            token,
        },
        lease,
    ) = acquire(
        store,
        request.name.clone(),
        request.lease,
        Some(request.value),
    )
    .await?;
    Ok(pb::CampaignResponse {
        header: header(revision),
        leader: Some(pb::LeaderKey {
            name: request.name,
            key,
            rev: token,
            lease,
        }),
    })
}

async fn acquire(
    store: Store,
    name: Bytes,
    mut lease: i64,
    value: Option<Bytes>,
) -> Result<(Ownership, i64), Error> {
    if lease == 0 {
        lease = lease::grant(
            store.clone(),
            pb::LeaseGrantRequest {
                ttl: IMPLICIT_TTL_SECONDS,
                id: 0,
            },
        )
        .await?
        .id;
    }
    Ok((
        store
            .acquire(name, lease, value, WAIT_MAX)
            .await?
            .ok_or_else(|| Status::unavailable(TIMED_OUT))?,
        lease,
    ))
}

pub(super) async fn proclaim(
    store: Store,
    request: pb::ProclaimRequest,
) -> Result<pb::ProclaimResponse, Error> {
    let put = |key| {
        Request::RequestPut(pb::PutRequest {
            key,
            value: request.value,
            ignore_lease: true,
            ..Default::default()
        })
    };
    match as_leader(store, request.leader, put).await? {
        pb::TxnResponse {
            succeeded: true,
            header,
            ..
        } => Ok(pb::ProclaimResponse { header }),
        _ => Err(Status::unknown("election: not leader").into()),
    }
}

pub(super) async fn resign(
    store: Store,
    request: pb::ResignRequest,
) -> Result<pb::ResignResponse, Error> {
    let delete = |key| {
        Request::RequestDeleteRange(pb::DeleteRangeRequest {
            key,
            ..Default::default()
        })
    };
    Ok(pb::ResignResponse {
        header: as_leader(store, request.leader, delete).await?.header,
    })
}

/// Changes the leader's key, if it is still the one that won the election.
async fn as_leader(
    store: Store,
    leader: Option<pb::LeaderKey>,
    change: impl FnOnce(Bytes) -> Request,
) -> Result<pb::TxnResponse, Error> {
    let leader = leader.ok_or_else(|| Status::unknown("\"leader\" field must be provided"))?;
    let is_current =
        pb::Compare::equals(leader.key.clone(), TargetUnion::CreateRevision(leader.rev));
    Ok(store
        .txn(pb::TxnRequest::guarded(
            Some(is_current),
            change(leader.key),
        ))
        .await?)
}

pub(super) async fn leader(
    store: Store,
    request: pb::LeaderRequest,
) -> Result<pb::LeaderResponse, Error> {
    match store.leader(request.name).await? {
        (_, None) => Err(Status::unknown("election: no leader").into()),
        (revision, kv) => Ok(pb::LeaderResponse {
            header: header(revision),
            kv,
        }),
    }
}

/// Streams the current leader, then every new leader and proclamation in order.
pub(super) async fn observe(
    store: &Store,
    input: &mut Input,
    output: &mut Output,
) -> Result<(), Error> {
    let pb::LeaderRequest { name } = input.only().await?;
    let range = KeyRange::prefix([&name[..], b"/"].concat());
    let (notifier, mut ready) = unbounded_channel();
    let (watcher, start) = store.watch(range.clone(), 0, 0, notifier).await?;
    let oldest = pb::RangeRequest {
        key: range.key,
        range_end: range.end,
        limit: 1,
        sort_target: SortTarget::Create.into(),
        ..Default::default()
    };
    let mut revisions = vec![start];
    let mut announced = None;
    loop {
        for revision in revisions {
            let kv = store
                .renewed()
                .range(pb::RangeRequest {
                    revision,
                    ..oldest.clone()
                })
                .await?
                .kvs
                .pop();
            if kv.is_some() && kv != announced {
                announced.clone_from(&kv);
                let header = output.header(revision).await;
                output.push(&pb::LeaderResponse { header, kv }).await?;
            }
        }
        output.flush().await;
        ready.recv().await;
        revisions = watcher
            .read(store, None)
            .await?
            .iter()
            .map(pb::Event::revision)
            .collect();
        revisions.dedup();
    }
}
