//! The task on the first group's leader that runs the planned moves, one at a time. All its state
//! is in the cluster map.

use super::protocol::{Call, Endpoint, Outcome};
use crate::groups::{Groups, read_map, update_map};
use persistence::records::cluster_map::{ClusterMap, Move, Planned};
use replication::{CallError, GroupId, Network};
use std::time::Duration;

/// The pause after an aborted move. Each attempt changes the map twice.
const BACKOFF: Duration = Duration::from_millis(500);

pub(crate) async fn run(network: &Network, groups: &Groups) {
    loop {
        let has_work = groups
            .view()
            .is_some_and(|view| view.own == GroupId::FIRST && view.map.is_moving());
        if has_work && let Err(error) = run_plan(network).await {
            tracing::debug!("the rebalance is waiting: {error}");
        }
        network.next_tick().await;
    }
}

async fn run_plan(network: &Network) -> Result<(), CallError> {
    loop {
        let map = read_map(network).await?;
        let Some(&Move {
            partition,
            from,
            to,
            epoch,
        }) = map.active.first()
        else {
            if map.pending.is_empty() {
                return Ok(());
            }
            update_map(network, |map| Ok(activate_next(map))).await?;
            continue;
        };
        let outcome = if map.is_joining(from) {
            // The source was lost, and this is its replacement. The target has either adopted the
            // partition, or never will.
            let is_adopted = Endpoint {
                network,
                group: to,
                partition,
            }
            .call(&Call::Resolve { epoch })
            .await?;
            Some(if is_adopted {
                Outcome::Moved
            } else {
                Outcome::Interrupted("the source was lost".into())
            })
        } else {
            Endpoint {
                network,
                group: from,
                partition,
            }
            .call(&Call::Move {
                to,
                epoch,
                bytes_per_second: map.bytes_per_second,
            })
            .await?
        };
        let Some(outcome) = outcome else { continue };
        let has_next = update_map(network, |map| Ok(record(map, epoch, &outcome))).await?;
        if outcome != Outcome::Moved {
            network.sleep(BACKOFF).await;
        }
        if !has_next {
            return Ok(());
        }
    }
}

/// Gives the next planned move its epoch. Returns whether a move is active.
fn activate_next(map: &mut ClusterMap) -> bool {
    while map.active.is_empty() && !map.pending.is_empty() {
        let Planned { partition, to } = map.pending.remove(0);
        let from = map.owners[usize::from(partition)];
        map.active.extend((from != to).then_some(Move {
            partition,
            from,
            to,
            epoch: map.epoch,
        }));
    }
    !map.active.is_empty()
}

/// Ends the active move with this epoch. Returns whether the next one has been activated.
fn record(map: &mut ClusterMap, epoch: u64, outcome: &Outcome) -> bool {
    let Some(Move { partition, to, .. }) = map.active.pop_if(|active| active.epoch == epoch) else {
        return false;
    };
    match outcome {
        Outcome::Moved => map.owners[usize::from(partition)] = to,
        // The plan was cancelled, or a newer one has another place for the partition.
        Outcome::Interrupted(_)
            if map.planned == 0
                || map
                    .pending
                    .iter()
                    .any(|planned| planned.partition == partition) => {}
        // At the end, so that one unreachable target does not hold up the others.
        Outcome::Interrupted(_) => map.pending.push(Planned { partition, to }),
        Outcome::Refused(why) => {
            map.pending.clear();
            map.error = Some(format!("cannot move partition {partition}: {why}"));
        }
    }
    *outcome == Outcome::Moved && activate_next(map)
}
