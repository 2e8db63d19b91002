//! The calls that wait for one route, in a bounded queue per tenant.
//!
//! The server runs a connection's commands in order, so a slow one delays all that follow it. Each
//! queue therefore has its own connections: one for each concurrent call, up to the route's limit.
//! An idle queue is closed.

use crate::connection::{self, Target};
use crate::pool::{Call, PoolError};
use shards::share::Tenant;
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};
use wire::Value;

/// The capacity of a queue. Further calls wait for space until their deadline.
const CALLS_WAITING_MAX: usize = 1024;

/// Queues per route for users, and as many for addresses. Further tenants with calls in progress
/// use the common queue.
const QUEUES_MAX: usize = 128;

/// How long an unused queue keeps its connections.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

type Queues = Mutex<HashMap<Tenant, TenantQueue>>;

/// The queues of one route.
pub(crate) struct Queue {
    pub(crate) target: Target,
    connections_max: usize,
    /// For calls without credentials, which all run as the default user or are refused at once.
    common: flume::Sender<Call>,
    by_tenant: Arc<Queues>,
}

struct TenantQueue {
    /// Each call in progress holds a clone.
    sender: flume::Sender<Call>,
    receiver: flume::Receiver<Call>,
    used: Instant,
}

impl TenantQueue {
    fn calls(&self) -> usize {
        self.sender.sender_count() - 1
    }

    fn connections(&self) -> usize {
        self.receiver.receiver_count() - 1
    }
}

impl Queue {
    pub(crate) fn start(target: Target, connections_max: usize) -> Queue {
        let (common, receiver) = flume::bounded(CALLS_WAITING_MAX);
        for _ in 0..connections_max {
            tokio::spawn(connection::run(target.clone(), receiver.clone()));
        }
        let by_tenant = Arc::default();
        tokio::spawn(close_idle(Arc::downgrade(&by_tenant)));
        Queue {
            target,
            connections_max,
            common,
            by_tenant,
        }
    }

    /// Sends encoded commands and waits for `replies` replies.
    pub(crate) async fn send(
        &self,
        tenant: Option<&Tenant>,
        bytes: Vec<u8>,
        replies: usize,
        until: Instant,
    ) -> Result<Vec<Value>, PoolError> {
        let own = tenant.and_then(|tenant| self.sender_of(tenant));
        let (answer, answered) = oneshot::channel();
        match timeout_at(
            until,
            own.as_ref().unwrap_or(&self.common).send_async(Call {
                bytes,
                replies,
                answer,
            }),
        )
        .await
        {
            Ok(Ok(())) => {}
            Ok(Err(_)) => return Err(PoolError::Away),
            Err(_) => return Err(PoolError::Busy),
        }
        match timeout_at(until, answered).await {
            Ok(Ok(replies)) => replies,
            Ok(Err(_)) => Err(PoolError::Lost),
            Err(_) => Err(PoolError::Late),
        }
    }

    fn sender_of(&self, tenant: &Tenant) -> Option<flume::Sender<Call>> {
        let mut queues = lock(&self.by_tenant);
        if !queues.contains_key(tenant) && !free_queue(&mut queues, tenant) {
            return None;
        }
        let queue = queues.entry(tenant.clone()).or_insert_with(|| {
            let (sender, receiver) = flume::bounded(CALLS_WAITING_MAX);
            TenantQueue {
                sender,
                receiver,
                used: Instant::now(),
            }
        });
        queue.used = Instant::now();
        if queue.connections() <= queue.calls() && queue.connections() < self.connections_max {
            tokio::spawn(connection::run(self.target.clone(), queue.receiver.clone()));
        }
        Some(queue.sender.clone())
    }
}

/// Whether `tenant` can get a queue, if need be in place of an unused one.
fn free_queue(queues: &mut HashMap<Tenant, TenantQueue>, tenant: &Tenant) -> bool {
    let is_user = |tenant: &Tenant| matches!(tenant, Tenant::User(_));
    let same_kind = || {
        queues
            .iter()
            .filter(|(other, _)| is_user(other) == is_user(tenant))
    };
    if same_kind().count() < QUEUES_MAX {
        return true;
    }
    let unused = same_kind()
        .filter(|(_, queue)| queue.calls() == 0)
        .min_by_key(|(_, queue)| queue.used)
        .map(|(other, _)| other.clone());
    unused.and_then(|other| queues.remove(&other)).is_some()
}

async fn close_idle(queues: Weak<Queues>) {
    loop {
        sleep(IDLE_TIMEOUT).await;
        let Some(queues) = queues.upgrade() else {
            return;
        };
        lock(&queues).retain(|_, queue| queue.calls() > 0 || queue.used.elapsed() < IDLE_TIMEOUT);
    }
}

fn lock(queues: &Queues) -> MutexGuard<'_, HashMap<Tenant, TenantQueue>> {
    queues.lock().unwrap_or_else(PoisonError::into_inner)
}
