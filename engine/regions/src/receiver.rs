//! Serves a connection from another region, on any node.

use crate::protocol::{Hello, Request, VERSION, Welcome, from_json, to_json};
use crate::{Node, race, within};
use base::slot_map::SlotMap;
use replication::{GroupId, Network, RegionReader, RegionWriter};
use shards::PartitionId;
use shards::change_index::Page;
use shards::key::PARTITION_COUNT;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

const PING_INTERVAL: Duration = Duration::from_secs(1);
/// An idle sender repeats its positions much more often. This also bounds the transfer of one
/// batch.
const BATCH_TIMEOUT: Duration = Duration::from_secs(120);
/// A page waits for a locked key, a moving partition or a pause of writes.
const RETRY_INTERVAL: Duration = Duration::from_millis(2);
const RETRIES_MAX: usize = 2000;

/// Lets other regions connect to this node.
pub fn accept(node: Arc<dyn Node>, placement: SlotMap) {
    let cores = (0..PARTITION_COUNT)
        .map(|partition| placement.core_of_partition(PartitionId(partition)).0)
        .collect();
    let weak = Arc::downgrade(&node);
    node.raft().spawn(move |network| async move {
        let start = move |network, reader, writer| {
            let node = weak.upgrade();
            Box::pin(async move {
                if let Some(node) = node {
                    serve(&network, &*node, reader, writer)
                        .await
                        .unwrap_or_else(|error| {
                            tracing::debug!("link from another region: {error}")
                        });
                }
            }) as _
        };
        network.accept_regions(cores, Box::new(start));
    });
}

async fn serve(
    network: &Network,
    node: &dyn Node,
    mut reader: RegionReader,
    mut writer: RegionWriter,
) -> Result<(), String> {
    let hello: Hello = from_json(&within(network, BATCH_TIMEOUT, reader.receive()).await?)?;
    let answer = identify(network, node, &hello).await;
    writer
        .send(&to_json(&answer.as_ref().map(|(_, welcome)| welcome)))
        .await?;
    let (
        (
            db,
            Welcome {
                link: Some(link), ..
            },
        ),
        Some((_, epoch)),
    ) = (answer?, hello.link)
    else {
        return Ok(());
    };
    let receive = async {
        loop {
            let batch = within(network, BATCH_TIMEOUT, reader.receive()).await?;
            apply(network, node, (db, link, epoch), &batch).await?;
        }
    };
    let ping = async {
        loop {
            network.sleep(PING_INTERVAL).await;
            writer.send(b"").await?;
        }
    };
    let Err(error): Result<Infallible, String> = race(receive, ping).await;
    // Closing with unread input could reset the connection before the sender has read the error.
    let explain = async {
        writer.send(error.as_bytes()).await?;
        loop {
            reader.receive().await?;
        }
    };
    within(network, PING_INTERVAL, explain).await.or(Err(error))
}

async fn identify(
    network: &Network,
    node: &dyn Node,
    hello: &Hello,
) -> Result<(u16, Welcome), String> {
    if hello.version != VERSION {
        return Err(format!(
            "it supports version {VERSION} of links, not {}; upgrade the older region",
            hello.version
        ));
    }
    // The first group's leader names the region when it is linked.
    let (group, caller) = hello
        .link
        .clone()
        .map_or((GroupId::FIRST, String::new()), |(caller, _)| {
            (node.own_group(), caller)
        });
    let (db, region, link) = Request::Identify {
        namespace: hello.namespace.clone(),
        caller,
    }
    .send(network, group, 0)
    .await?;
    let addresses = node
        .raft()
        .status()
        .members
        .iter()
        .map(|member| member.info.peer_address.clone())
        .collect();
    Ok((
        db,
        Welcome {
            region,
            link,
            addresses,
        },
    ))
}

/// Offers a group's pages to the owner of the first, until all are applied.
async fn apply(
    network: &Network,
    node: &dyn Node,
    peer: (u16, u64, u64),
    batch: &[u8],
) -> Result<(), String> {
    let (mut waiting, mut retries) = (Page::split(batch).ok_or("a batch is malformed")?, 0);
    while let Some(first) = waiting.first().map(|page| page.partition) {
        let (view, mut pages) = (node.view(), Vec::new());
        let owner = |partition: PartitionId| {
            view.as_ref().map_or(GroupId::FIRST, |view| {
                view.map.owners[usize::from(partition.0)]
            })
        };
        waiting
            .iter()
            .filter(|page| owner(page.partition) == owner(first))
            .for_each(|page| page.put(&mut pages));
        let applied: Vec<u16> = Request::Apply { peer, pages }
            .send(network, owner(first), first.0)
            .await?;
        waiting.retain(|page| !applied.contains(&page.partition.0));
        if applied.is_empty() {
            retries += 1;
            if retries == RETRIES_MAX {
                return Err(format!("partition {} does not accept writes", first.0));
            }
            network.sleep(RETRY_INTERVAL).await;
        }
    }
    Ok(())
}
