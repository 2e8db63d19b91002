//! Self-renewing leases and locks. Dropping one, or the future that acquires it, revokes the lease
//! in the background.

use std::sync::Arc;
use std::time::Duration;

use redis::{Cmd, Value, cmd};
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout};
use wire::Code;

use crate::signal::SetOnDrop;
use crate::transport::{Transport, millis, poll_intervals, random};
use crate::{Comparison, Error, Keys, Operand, Operator, Result, Signal};

/// A lease that is renewed until it is closed or dropped.
pub struct Lease {
    transport: Arc<Transport>,
    id: i64,
    lost: Signal,
    /// Runs the revocation after a drop. `None` if there is nothing to revoke.
    runtime: Option<Handle>,
}

impl Lease {
    pub(crate) async fn grant(transport: Arc<Transport>, ttl: Duration) -> Result<Lease> {
        // Find the leader first, so that an election does not count against the TTL.
        transport.call::<()>(&cmd("PING"), true).await?;
        // Choosing the ID here makes the grant idempotent.
        let id = (random() >> 2).cast_signed() + 1;
        let mut lease = Lease {
            transport: transport.clone(),
            id,
            lost: Signal::default(),
            runtime: None,
        };
        // A separate task finishes the grant if this future is dropped, so that the revocation
        // cannot overtake it.
        let grant = tokio::spawn(async move {
            let sent_at = Instant::now();
            allow(
                Code::LeaseExists,
                transport
                    .call(cmd("LEASE.GRANT").arg((millis(ttl), "ID", id)), true)
                    .await,
            )?;
            lease.runtime = Some(Handle::current());
            keep_alive(
                transport,
                cmd("LEASE.RENEW").arg(id).clone(),
                ttl,
                sent_at,
                &lease.lost,
            );
            Ok(lease)
        });
        grant.await.map_err(|cause| Error::new("UNKNOWN", cause))?
    }

    /// The ID, for [`Keys::put_leased`].
    pub fn id(&self) -> i64 {
        self.id
    }

    /// Set when the lease is closed, revoked, or about to expire.
    pub fn lost(&self) -> &Signal {
        &self.lost
    }

    /// Revokes the lease and deletes its keys. During an outage, it is left to expire.
    pub async fn close(mut self) -> Result<()> {
        self.lost.set();
        let result = revoke(self.transport.clone(), self.id).await;
        self.runtime = None;
        result
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        self.lost.set();
        if let Some(runtime) = &self.runtime {
            // If this fails, the lease expires.
            runtime.spawn(revoke(self.transport.clone(), self.id));
        }
    }
}

/// A held lock.
pub struct Lock {
    lease: Lease,
    key: Vec<u8>,
    token: i64,
}

impl Lock {
    pub(crate) async fn acquire(lease: Lease, name: &str, wait: Option<Duration>) -> Result<Lock> {
        match contend(&lease, name, wait).await {
            Ok((key, token)) => {
                supervise(
                    &lease.lost,
                    monitor_key(
                        Keys {
                            transport: lease.transport.clone(),
                        },
                        key.clone(),
                        token,
                    ),
                );
                Ok(Lock { lease, key, token })
            }
            Err(error) => lease.close().await.and(Err(error)),
        }
    }

    /// The holder's versioned key.
    pub fn key(&self) -> &[u8] {
        &self.key
    }

    /// The fencing token, which increases with each holder.
    pub fn token(&self) -> i64 {
        self.token
    }

    /// A transaction condition that is true only while the lock is held.
    pub fn guard(&self) -> Comparison {
        Comparison::new(
            self.key.clone(),
            Operator::Equal,
            Operand::CreateRevision(self.token),
        )
    }

    /// Set when the lock is released, deleted, or about to expire.
    pub fn lost(&self) -> &Signal {
        &self.lease.lost
    }

    /// Releases the lock.
    pub async fn close(self) -> Result<()> {
        self.lease.close().await
    }
}

/// Returns the holder's key and token.
async fn contend(lease: &Lease, name: &str, wait: Option<Duration>) -> Result<(Vec<u8>, i64)> {
    for block_ms in poll_intervals(wait) {
        let mut acquire = cmd("LOCK.ACQUIRE");
        acquire.arg((name, lease.id, "BLOCK", block_ms, "STAY"));
        let Some(reply) = lease
            .lost
            .unless_set(
                lease
                    .transport
                    .poll::<Option<(Value, _, _)>>(&acquire, None),
            )
            .await
        else {
            return Err(Error::new(
                "NOLEASE",
                format!("the lease was lost while waiting for {name:?}"),
            ));
        };
        if let Some((_, key, token)) = reply? {
            return Ok((key, token));
        }
    }
    Err(Error::new("HELD", format!("{name:?} has another holder")))
}

async fn monitor_key(keys: Keys, key: Vec<u8>, create_revision: i64) -> Result<()> {
    let mut mirror = keys.mirror(key.clone());
    while mirror
        .next()
        .await?
        .get(&key)
        .is_some_and(|entry| entry.create_revision == create_revision)
    {}
    Ok(())
}

async fn revoke(transport: Arc<Transport>, id: i64) -> Result<()> {
    match allow(
        Code::NoLease,
        transport.call(cmd("LEASE.REVOKE").arg(id), true).await,
    ) {
        Err(error) if error.is_outage() => Ok(()),
        result => result,
    }
}

/// Renews until `lost` is set. The TTL counts from when a request was sent, not from its reply.
/// Loss is reported after 90% of it, which leaves a margin before the server can expire the lease.
pub(crate) fn keep_alive(
    transport: Arc<Transport>,
    renewal: Cmd,
    ttl: Duration,
    mut renewed_at: Instant,
    lost: &Signal,
) {
    supervise(lost, async move {
        loop {
            sleep((ttl / 4).saturating_sub(renewed_at.elapsed())).await;
            let sent_at = Instant::now();
            let remaining = (ttl - ttl / 10).saturating_sub(renewed_at.elapsed());
            let reply = timeout(remaining, transport.poll::<()>(&renewal, None)).await;
            reply.map_err(|_| Error::new("UNAVAILABLE", "the lease was not renewed in time"))??;
            renewed_at = sent_at;
        }
    });
}

/// Runs `work` in the background until `lost` is set, and sets `lost` when it ends.
fn supervise(lost: &Signal, work: impl Future<Output = Result<()>> + Send + 'static) {
    let lost = SetOnDrop(lost.clone());
    tokio::spawn(async move {
        let lost = lost;
        if let Some(Err(error)) = lost.0.unless_set(work).await {
            log::warn!("lease lost: {error}");
        }
    });
}

fn allow(code: Code, result: Result<()>) -> Result<()> {
    match result {
        Err(error) if error.is(code) => Ok(()),
        result => result,
    }
}
