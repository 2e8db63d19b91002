//! Shares a listener's connections among tenants.
//!
//! A connection counts as its address until a request shows verified credentials, and then as that
//! user. Beyond its tenant's share it waits, and it is closed if too many of the tenant's
//! connections wait already.

use crate::pool::PoolError;
use crate::tenants::{Resource, Tenants};
use axum::http::Extensions;
use shards::share::{Limit, Permit, Tenant};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, Notify};

/// Connections that wait to be served.
const WAITING: Limit = Limit::per_tenant(1024);

/// How long a refused connection stays open, so that the client receives the error.
const LINGER: Duration = Duration::from_secs(1);

/// The connections of one listener.
#[derive(Clone)]
pub(crate) struct Connections {
    open: Resource,
    waiting: Resource,
}

/// One connection's place. Clones refer to the same one.
#[derive(Clone)]
pub(crate) struct Admission(Arc<Place>);

struct Place {
    connections: Connections,
    state: Mutex<State>,
    refused: Notify,
}

enum State {
    Waiting(Permit),
    Open(Permit),
    Refused(PoolError),
}

impl Connections {
    /// `name` is that of the resource in refusals and metrics.
    pub(crate) fn new(tenants: &Tenants, name: &'static str, limit: Limit) -> Connections {
        Connections {
            open: tenants.resource(name, limit),
            waiting: tenants.resource("waiting-connections", WAITING),
        }
    }

    /// Queues a new connection, which must then await [`Admission::wait`].
    pub(crate) fn enter(&self, ip: IpAddr) -> Result<Admission, PoolError> {
        let state = Mutex::new(State::Waiting(
            self.waiting.try_take(&Tenant::at(Some(ip)), 1)?,
        ));
        Ok(Admission(Arc::new(Place {
            connections: self.clone(),
            state,
            refused: Notify::new(),
        })))
    }
}

impl Admission {
    /// Waits until the connection may be served.
    pub(crate) async fn wait(&self) -> Result<(), PoolError> {
        let mut state = self.0.state.lock().await;
        match &*state {
            State::Waiting(place) => {
                *state = State::Open(self.0.connections.open.take(place.tenant(), 1).await)
            }
            State::Open(_) => {}
            State::Refused(error) => return Err(error.clone()),
        }
        Ok(())
    }

    /// Waits until a request of `tenant` may be served. The first user to send one is charged for
    /// the connection.
    pub(crate) async fn charge(&self, tenant: &Tenant) -> Result<(), PoolError> {
        let mut state = self.0.state.lock().await;
        if matches!(
            (&*state, tenant),
            (State::Open(permit), Tenant::User(_)) if matches!(permit.tenant(), Tenant::Address(_))
        ) {
            let place = self
                .0
                .connections
                .waiting
                .try_take(tenant, 1)
                .inspect_err(|_| self.0.refused.notify_one());
            *state = place.map_or_else(State::Refused, State::Waiting);
        }
        drop(state);
        self.wait().await
    }

    /// [`Admission::charge`] for the connection of an HTTP request.
    pub(crate) async fn charge_request(
        extensions: &Extensions,
        tenant: &Tenant,
    ) -> Result<(), PoolError> {
        extensions
            .get::<Admission>()
            .ok_or(PoolError::Odd)?
            .charge(tenant)
            .await
    }

    /// Ends when the connection must be closed.
    pub(crate) async fn refused(&self) {
        self.0.refused.notified().await;
        tokio::time::sleep(LINGER).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;

    /// A connection from one address, and whether its user's request is served at once.
    fn connect(
        connections: &Connections,
        user: &str,
    ) -> (Admission, Option<Result<(), PoolError>>) {
        let admission = connections.enter([10, 0, 0, 1].into()).unwrap();
        let user = Tenant::User(user.as_bytes().into());
        let served = tokio::task::unconstrained(async {
            admission.wait().await.and(admission.charge(&user).await)
        })
        .now_or_never();
        (admission, served)
    }

    #[tokio::test(start_paused = true)]
    async fn a_user_leaves_connections_for_others_at_its_address() {
        let connections =
            Connections::new(&Tenants::default(), "connections", Limit::per_tenant(16));
        let mut greedy: Vec<_> = (0..16 + 1025).map(|_| connect(&connections, "a")).collect();
        assert!(
            greedy[..16]
                .iter()
                .all(|(_, served)| *served == Some(Ok(())))
        );
        assert!(
            greedy[16..16 + 1024]
                .iter()
                .all(|(_, served)| served.is_none())
        );
        let (last, served) = greedy.pop().unwrap();
        assert!(
            served
                .unwrap()
                .unwrap_err()
                .to_string()
                .starts_with("LIMIT share of waiting-connections")
        );
        last.refused().await;
        assert_eq!(connect(&connections, "b").1, Some(Ok(())));
        greedy.remove(0);
        assert_eq!(greedy[15].0.wait().await, Ok(()));
    }
}
