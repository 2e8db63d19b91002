//! Finds deadlocks that span stores. Each store finds its own.

use super::Database;
use crate::Place;
use crate::link::Delivery;
use crate::resp::Args;
use crate::store::{BLOCK_MS, Position, Request, TransactionId};
use futures::future::join_all;
use sql_types::{Error, Result, sqlstate};
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// How long the waiters of a process share one graph. A store that takes longer to reply is left
/// out.
const GRAPH_LIFETIME: Duration = Duration::from_millis(BLOCK_MS / 2);

/// Each waiter with a transaction that it waits for.
type Edges = BTreeSet<(TransactionId, TransactionId)>;

#[derive(Default)]
pub(super) struct WaitGraph {
    edges: Edges,
    collected: Option<Instant>,
}

impl Database {
    /// Fails if the transaction is the youngest member of a cycle.
    pub(super) async fn check_deadlock(&self, id: TransactionId) -> Result<()> {
        let mut graph = self.0.waits.lock().await;
        if graph
            .collected
            .is_none_or(|collected| collected.elapsed() > GRAPH_LIFETIME)
        {
            *graph = WaitGraph {
                edges: self.collect_waits().await,
                collected: Some(Instant::now()),
            };
        }
        if is_victim(&graph.edges, id) {
            // The stores reply at different times. Edges that two passes have seen existed
            // together.
            graph.edges = &graph.edges & &self.collect_waits().await;
            if is_victim(&graph.edges, id) {
                graph.edges.retain(|(waiter, _)| *waiter != id);
                return Err(Error::new(sqlstate::DEADLOCK_DETECTED, "deadlock detected"));
            }
        }
        Ok(())
    }

    async fn collect_waits(&self) -> Edges {
        let replies = join_all(
            self.known_places()
                .into_iter()
                .map(|place| timeout(GRAPH_LIFETIME, self.waits_in(place))),
        )
        .await;
        replies.into_iter().flatten().flatten().flatten().collect()
    }

    async fn waits_in(&self, place: Place) -> Result<Edges> {
        let (store, position, args) = (self.store(place), Position::default(), &Args::default());
        let request = Request {
            command: "SQL.WAITS",
            client: self.0.client,
            position,
            args,
            delivery: Delivery::Exclusive,
        };
        let Some(response) = store.send(&store.link, request).await? else {
            return Ok(Edges::new());
        };
        let edges = response.result.list()?.into_iter().map(|edge| {
            let [client, number, other_client, other_number] = edge.fields()?;
            Ok((
                TransactionId::parse(client, number)?,
                TransactionId::parse(other_client, other_number)?,
            ))
        });
        edges.collect()
    }
}

fn is_victim(edges: &Edges, id: TransactionId) -> bool {
    let (mut unvisited, mut reached) = (vec![id], BTreeSet::new());
    while let Some(waiter) = unvisited.pop() {
        let older = edges.range(
            (
                waiter,
                TransactionId {
                    number: 0,
                    client: 0,
                },
            )..=(waiter, id),
        );
        unvisited.extend(
            older
                .map(|(_, other)| *other)
                .filter(|other| reached.insert(*other)),
        );
    }
    reached.contains(&id)
}
