//! Runs a request on the groups of a sharded cluster, from the replication shard.
//!
//! Each group reports which partitions it searched. Groups answer at different times, so a moving
//! partition may be in two results or in none. A result that overlaps the others is discarded, and
//! the missing partitions are requested again.

use crate::groups::Groups;
use crate::groups::forward::Client;
use futures_util::future::join_all;
use replication::{CallError, GroupId, Network};
use search::{Partial, Partitions, Plan, Verb};
use std::collections::BTreeSet;
use std::time::Duration;
use wire::{Proto, Value};

const RETRY_DELAY: Duration = Duration::from_millis(5);
/// Merging more than this lets Raft run in between.
const YIELD_BYTES: usize = 256 << 10;

/// Why a fan-out failed. The text is the client's error reply.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FanoutError {
    #[error(transparent)]
    Local(#[from] search::Error),
    #[error("{0}")]
    Remote(String),
    #[error("CLUSTERDOWN a group did not answer the query: {0}")]
    Call(#[from] CallError),
    #[error("TIMEOUT some partitions were moving for the whole query")]
    Moving,
}

/// The merged result of all partitions. `args` is the client's request. A ranked `plan` gets its
/// statistics.
pub(crate) async fn run(
    network: &Network,
    groups: &Groups,
    client: &Client,
    plan: &mut Plan,
    args: &[&[u8]],
) -> Result<Partial, FanoutError> {
    if let Some(first) = plan.corpus_plan() {
        *plan = plan.with_corpus(&collect(network, groups, client, &first, args).await?);
    }
    collect(network, groups, client, plan, args).await
}

async fn collect(
    network: &Network,
    groups: &Groups,
    client: &Client,
    plan: &Plan,
    args: &[&[u8]],
) -> Result<Partial, FanoutError> {
    let mut merged = Partial::default();
    let deadline_ns = network.now_ns() + plan.timeout_ms * 1_000_000;
    let internal = plan.internal_arguments();
    let args = &Vec::from_iter(
        args.iter()
            .copied()
            .chain(internal.iter().map(Vec::as_slice)),
    )[..];
    loop {
        let missing = !merged.partitions;
        let args = [args, &[Plan::PARTIAL.as_bytes(), &missing.0]].concat();
        let replies = join_all(
            groups_with_data(groups)
                .into_iter()
                .map(|group| client.run(network, group, Proto::Resp2, &args)),
        )
        .await;
        let mut failure = None;
        for reply in replies {
            let is_large = reply.as_ref().is_ok_and(|bytes| bytes.len() > YIELD_BYTES);
            match decode(plan, reply) {
                Ok(partial) => merged.merge(plan, partial)?,
                Err(error) => failure = Some(error),
            }
            if is_large {
                network.sleep(Duration::from_millis(1)).await;
            }
        }
        match failure {
            // A group that failed had none of the partitions.
            _ if merged.partitions == Partitions::ALL => return Ok(merged),
            Some(error) => return Err(error),
            None if plan.verb == Verb::Info => return Ok(merged),
            None if network.now_ns() >= deadline_ns => return Err(FanoutError::Moving),
            None => network.sleep(RETRY_DELAY).await,
        }
    }
}

/// Includes the targets of moves, because the local map lags behind them.
pub(crate) fn groups_with_data(groups: &Groups) -> BTreeSet<GroupId> {
    let Some(view) = groups.view() else {
        return BTreeSet::new();
    };
    let targets = view
        .map
        .active
        .iter()
        .map(|active| active.to)
        .chain(view.map.pending.iter().map(|planned| planned.to));
    view.map.owners.iter().copied().chain(targets).collect()
}

fn decode(plan: &Plan, reply: Result<Vec<u8>, CallError>) -> Result<Partial, FanoutError> {
    match Value::take(&reply?) {
        Ok(Some((Value::Bulk(bytes), _))) => Ok(Partial::decode(plan, &bytes)?),
        Ok(Some((Value::Error(error), _))) => Err(FanoutError::Remote(error)),
        _ => Err(CallError::Unknown("malformed reply".to_owned()).into()),
    }
}
