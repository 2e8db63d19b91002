//! Sends one core's pages to one region.

use crate::protocol::{Batch, Hello, Request, VERSION, Welcome, from_json, to_json};
use crate::status::{LINK_SUSPENDED, Report};
use crate::{Node, race, within};
use replication::{MEMBERS_MAX, Network, RegionReader, RegionWriter};
use serde_json::{Value, json};
use shards::Db;
use shards::change_index::{EXPELLED, Link};
use std::cell::Cell;
use std::convert::Infallible;
use std::time::Duration;

/// The least time between batches, which makes them larger and cheaper under load.
const BATCH_INTERVAL_NS: u64 = 5_000_000;
const RETRY_INTERVAL: Duration = Duration::from_millis(250);
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// An expulsion is repeated for the groups and partitions that were unavailable.
const EXPEL_INTERVAL: Duration = Duration::from_secs(5);
const ERROR_BYTES_MAX: usize = 512;
/// The receiver pings every second. A partition that has just moved here is verified within two.
const UNVERIFIED_PINGS_MAX: u32 = 4;
const UNVERIFIED: &str = "that region has not connected to this one, so changes are held back; see \
    `corewheel region status` there";

/// A task ends when any of this changes.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Sender {
    pub(crate) term: u64,
    pub(crate) core: u16,
    /// One of the core's partitions.
    pub(crate) partition: u16,
    pub(crate) db: Db,
    pub(crate) namespace: String,
    pub(crate) own_region: String,
    pub(crate) link: Link,
    pub(crate) is_suspended: bool,
}

fn printable(text: &[u8]) -> String {
    String::from_utf8_lossy(&text[..text.len().min(ERROR_BYTES_MAX)]).replace(char::is_control, " ")
}

async fn greet(
    network: &Network,
    address: &str,
    hello: Hello,
) -> Result<(RegionReader, RegionWriter, Welcome), String> {
    let (mut reader, mut writer) = network.dial_region(address).await?;
    writer.send(&to_json(&hello)).await?;
    let answer: Result<Welcome, String> =
        from_json(&within(network, ANSWER_TIMEOUT, reader.receive()).await?)?;
    let mut welcome = answer.map_err(|error| printable(error.as_bytes()))?;
    replication::check_region(&welcome.region)?;
    // Behind a proxy or NAT, the addresses that the nodes know of themselves are of no use here.
    let is_direct = welcome.addresses.iter().any(|member| member == address);
    welcome
        .addresses
        .truncate(if is_direct { MEMBERS_MAX } else { 0 });
    Ok((reader, writer, welcome))
}

/// What `corewheel region link` needs to know about both sides.
pub async fn probe(
    network: &Network,
    node: &dyn Node,
    address: &str,
    db: Db,
    namespace: String,
) -> Result<Value, String> {
    let greeted = greet(
        network,
        address,
        Hello {
            version: VERSION,
            namespace,
            link: None,
        },
    )
    .await;
    let ((.., welcome), mut has_services) = (
        greeted.map_err(|error| format!("{address}: {error}"))?,
        false,
    );
    for group in node.all_groups() {
        has_services |= Request::FindServices { db: db.0 }
            .send_to_cores(network, group)
            .await?;
    }
    Ok(json!({
        "region": welcome.region,
        "addresses": welcome.addresses,
        "has_services": has_services
    }))
}

impl Sender {
    pub(crate) async fn run(&self, network: &Network, node: &dyn Node) {
        if self.is_suspended {
            self.report(node, |report| report.error = Some(LINK_SUSPENDED.into()));
            if self.core == 0 {
                tracing::warn!(
                    "namespace {}: the link to region {} is suspended: {LINK_SUSPENDED}",
                    self.namespace,
                    self.link.region
                );
            }
            return;
        }
        race(
            self.reconnect(network, node),
            self.spread_expulsion(network, node),
        )
        .await;
    }

    /// Only a partition with a backlog notices an absence, but all must refuse the region: its
    /// outdated keys would undo deletes.
    async fn spread_expulsion(&self, network: &Network, node: &dyn Node) {
        let mut logged = None;
        loop {
            network.next_tick().await;
            let Some(epoch) = self.report(node, |report| report.expelled) else {
                continue;
            };
            if logged.replace(epoch) != Some(epoch) && self.core == 0 {
                tracing::warn!(
                    "namespace {}: region {} is {EXPELLED}",
                    self.namespace,
                    self.link.region
                );
            }
            for group in node.all_groups() {
                if let Err(error) = (Request::Expel {
                    peer: (self.db.0, self.link.id, epoch),
                })
                .send_to_cores(network, group)
                .await
                {
                    tracing::debug!(
                        "cannot expel region {} in group {group}: {error}",
                        self.link.region
                    );
                }
            }
            network.sleep(EXPEL_INTERVAL).await;
        }
    }

    async fn reconnect(&self, network: &Network, node: &dyn Node) {
        let (mut learned, mut is_first) = (Vec::new(), true);
        loop {
            let mut addresses: Vec<String> =
                self.link.addresses.split(',').map(str::to_owned).collect();
            addresses.extend(
                learned
                    .iter()
                    .filter(|address| !addresses.contains(address))
                    .cloned()
                    .collect::<Vec<_>>(),
            );
            for address in addresses {
                let Err(error) = self.connect(network, node, &address, &mut learned).await;
                let was_up = self.report(node, |report| {
                    report
                        .error
                        .replace(format!("{address}: {error}"))
                        .is_none()
                });
                if (std::mem::take(&mut is_first) || was_up) && self.core == 0 {
                    tracing::warn!(
                        "namespace {}: the link to region {} is down: {address}: {error}",
                        self.namespace,
                        self.link.region
                    );
                }
                network.sleep(RETRY_INTERVAL).await;
            }
        }
    }

    fn report<T: Default>(&self, node: &dyn Node, change: impl FnOnce(&mut Report) -> T) -> T {
        node.reports()
            .change((self.db, self.link.id, self.core), change)
    }

    async fn connect(
        &self,
        network: &Network,
        node: &dyn Node,
        address: &str,
        learned: &mut Vec<String>,
    ) -> Result<Infallible, String> {
        // The reply waits until the link's definition is committed.
        let identify = Request::Identify {
            namespace: self.db.0.to_string(),
            caller: String::new(),
        };
        identify
            .send::<(u16, String, Option<u64>)>(network, node.own_group(), 0)
            .await?;
        let hello = Hello {
            version: VERSION,
            namespace: self.namespace.clone(),
            link: Some((self.own_region.clone(), self.link.id)),
        };
        let (reader, writer, welcome) = greet(network, address, hello).await?;
        if welcome.region != self.link.region {
            return Err(format!("this node is in region {}", welcome.region));
        }
        *learned = welcome.addresses;
        let epoch = welcome.link.ok_or_else(|| {
            format!(
                "it has no link to {}; run `corewheel region link` there",
                self.own_region
            )
        })?;
        let is_unverified = Cell::new(true);
        race(
            self.listen(network, node, reader, &is_unverified),
            self.stream(network, node, writer, epoch, &is_unverified),
        )
        .await
    }

    /// Reports the link's state at each of the receiver's pings.
    async fn listen(
        &self,
        network: &Network,
        node: &dyn Node,
        mut reader: RegionReader,
        is_unverified: &Cell<bool>,
    ) -> Result<Infallible, String> {
        let mut unverified_pings = 0;
        loop {
            let error = within(network, ANSWER_TIMEOUT, reader.receive()).await?;
            if !error.is_empty() {
                return Err(printable(&error));
            }
            if is_unverified.get() {
                unverified_pings += 1;
                if unverified_pings == UNVERIFIED_PINGS_MAX {
                    return Err(UNVERIFIED.into());
                }
                continue;
            }
            unverified_pings = 0;
            if self.report(node, |report| report.error.take()).is_some() && self.core == 0 {
                tracing::info!(
                    "namespace {}: the link to region {} is up",
                    self.namespace,
                    self.link.region
                );
            }
        }
    }

    async fn stream(
        &self,
        network: &Network,
        node: &dyn Node,
        mut writer: RegionWriter,
        epoch: u64,
        is_unverified: &Cell<bool>,
    ) -> Result<Infallible, String> {
        let mut epoch = Some(epoch);
        loop {
            let next_ns = network.now_ns() + BATCH_INTERVAL_NS;
            let read = Request::Read {
                term: self.term,
                db: self.db.0,
                link: self.link.id,
                epoch: epoch.take(),
            };
            let batch: Batch = read.send(network, node.own_group(), self.partition).await?;
            is_unverified.set(batch.is_unverified);
            let bytes = writer.send_compressed(&batch.pages).await?;
            self.report(node, |report| report.sent_bytes += bytes as u64);
            if let Some(ns) = next_ns
                .checked_sub(network.now_ns())
                .filter(|_| !batch.is_behind)
            {
                network.sleep(Duration::from_nanos(ns)).await;
            }
        }
    }
}
