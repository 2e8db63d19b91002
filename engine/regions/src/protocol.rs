//! The messages between regions, and the requests of their tasks to the cores.
//!
//! A connection starts with a [`Hello`] and a `Result<Welcome, String>`, in JSON. Batches of pages
//! follow. The receiver sends an empty message every second, and an error's text before it closes.

use replication::{Bytes, Encoding, GroupId, Network};
use rkyv::{Archive, Deserialize, Serialize};
use shards::Db;
use shards::change_index::Peer;
use shards::key::PARTITION_COUNT;

/// The service number of the requests to the cores.
pub const SERVICE: u8 = 4;
/// The version of the pages and of the records in them.
pub(crate) const VERSION: u32 = 1;

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Hello {
    pub(crate) version: u32,
    pub(crate) namespace: String,
    /// The sender's region and the ID of its link. `None` if it only asks for the [`Welcome`].
    pub(crate) link: Option<(String, u64)>,
}

#[derive(serde::Serialize, serde::Deserialize)]
pub(crate) struct Welcome {
    pub(crate) region: String,
    /// The ID of the receiver's link to the sender.
    pub(crate) link: Option<u64>,
    /// The peer addresses of the receiver's group.
    pub(crate) addresses: Vec<String>,
}

#[derive(Clone, Archive, Serialize, Deserialize)]
pub(crate) enum Request {
    /// Replies with the namespace's database, its region's name, and the ID of its link to
    /// `caller`.
    Identify { namespace: String, caller: String },
    /// Replies with a [`Batch`] once there is one. The first request of a connection has the epoch.
    Read {
        term: u64,
        db: u16,
        link: u64,
        epoch: Option<u64>,
    },
    /// Replies with the partitions whose pages it has applied.
    Apply {
        peer: (u16, u64, u64),
        #[rkyv(with = Bytes)]
        pages: Vec<u8>,
    },
    /// Replies with the node's reports.
    Status { db: u16 },
    /// Replies with whether a service has data on this core, and with the next core's first
    /// partition.
    FindServices { db: u16 },
    /// Expels a region from this core's partitions. Replies like `FindServices`, with `false`.
    Expel { peer: (u16, u64, u64) },
}

#[derive(Archive, Serialize, Deserialize)]
pub(crate) struct Batch {
    #[rkyv(with = Bytes)]
    pub(crate) pages: Vec<u8>,
    pub(crate) is_behind: bool,
    pub(crate) is_unverified: bool,
}

pub(crate) fn peer((db, link, epoch): (u16, u64, u64)) -> Peer {
    Peer {
        db: Db(db),
        link,
        epoch,
    }
}

impl Request {
    /// Sends it to each core of a group's leader, until one replies with `true`.
    pub(crate) async fn send_to_cores(
        &self,
        network: &Network,
        group: GroupId,
    ) -> Result<bool, String> {
        let (mut is_found, mut partition) = (false, 0);
        while !is_found && partition < PARTITION_COUNT {
            (is_found, partition) = self.clone().send(network, group, partition).await?;
        }
        Ok(is_found)
    }

    pub(crate) async fn send<T: Encoding>(
        self,
        network: &Network,
        group: GroupId,
        partition: u16,
    ) -> Result<T, String> {
        let reply = network
            .call(group, partition, SERVICE, self.encode(Vec::new()))
            .await
            .map_err(|error| error.to_string())?;
        T::decode(&reply).ok_or_else(|| "malformed message between groups".into())
    }
}

pub(crate) fn to_json(message: &impl serde::Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("the message has only strings and numbers")
}

pub(crate) fn from_json<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    serde_json::from_slice(bytes)
        .map_err(|error| format!("malformed message from the other region: {error}"))
}
