//! The Lease service. etcd counts in seconds and the store in milliseconds.

use super::error::Error;
use super::transport::{Input, Output};
use crate::store::pb::{self, header};
use crate::store::{Command, Store};

/// etcd raises shorter TTLs to this, so that a lease outlasts an election.
const TTL_SECONDS_MIN: i64 = 2;

pub(super) async fn grant(store: Store, request: pb::LeaseGrantRequest) -> Result<pb::LeaseGrantResponse, Error> {
    let ttl = request.ttl.max(TTL_SECONDS_MIN);
    let command = Command::new("LEASE.GRANT").number(ttl.saturating_mul(1000)).option("ID", (request.id != 0).then_some(request.id));
    let (revision, id) = store.call(command).await?;
    Ok(pb::LeaseGrantResponse { header: header(revision), id, ttl })
}

pub(super) async fn revoke(store: Store, request: pb::LeaseRevokeRequest) -> Result<pb::LeaseRevokeResponse, Error> {
    let (revision,) = store.call(Command::new("LEASE.REVOKE").number(request.id)).await?;
    Ok(pb::LeaseRevokeResponse { header: header(revision) })
}

pub(super) async fn keep_alive(store: &Store, input: &mut Input, output: &mut Output) -> Result<(), Error> {
    while let Some(pb::LeaseKeepAliveRequest { id }) = input.next().await? {
        let store = store.renewed();
        let (revision, ttl_ms) = match store.call_idempotent(Command::new("LEASE.RENEW").number(id)).await {
            Err(error) if error.code() == "NOLEASE" => (store.status().await?.revision, 0),
            result => result?,
        };
        let header = output.header(revision).await;
        output.push(&pb::LeaseKeepAliveResponse { header, id, ttl: granted_seconds(ttl_ms) }).await?;
        output.flush().await;
    }
    Ok(())
}

pub(super) async fn time_to_live(store: Store, request: pb::LeaseTimeToLiveRequest) -> Result<pb::LeaseTimeToLiveResponse, Error> {
    let command = Command::new("LEASE.TTL").number(request.id).flag("KEYS", request.keys);
    let (revision, remaining_ms, granted_ms, keys): (_, i64, _, _) = store.call_idempotent(command).await?;
    // Rounding down also keeps the -1 of a missing lease.
    let ttl = remaining_ms.div_euclid(1000);
    Ok(pb::LeaseTimeToLiveResponse { header: header(revision), id: request.id, ttl, granted_ttl: granted_seconds(granted_ms), keys })
}

pub(super) async fn list(store: Store) -> Result<pb::LeaseLeasesResponse, Error> {
    let mut leases: Vec<pb::LeaseStatus> = Vec::new();
    loop {
        let command = Command::new("LEASE.LIST").option("AFTER", leases.last().map(|lease| lease.id));
        let (revision, more, ids): (_, bool, Vec<i64>) = store.call_idempotent(command).await?;
        leases.extend(ids.into_iter().map(|id| pb::LeaseStatus { id }));
        if !more {
            return Ok(pb::LeaseLeasesResponse { header: header(revision), leases });
        }
    }
}

/// Zero means that the lease is gone, so a sub-second lease from another API reports one second.
fn granted_seconds(ttl_ms: i64) -> i64 {
    (ttl_ms / 1000).max(ttl_ms.signum())
}
