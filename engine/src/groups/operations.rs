//! Requests to a leader's cores for plans, pins, backups and the replacement of groups. They are
//! JSON.

use super::backup::BackupStep;
use super::replace::Replacement;
use super::replace_first::Succession;
use replication::{CallError, GroupId, Network};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shards::key::PARTITION_COUNT;

/// The service number of [`Operation`].
pub(super) const SERVICE: u8 = 3;

/// A request. The first three are for every core, and the others for core 0.
#[derive(Serialize, Deserialize)]
pub(super) enum Operation {
    /// Replies with the core's [`Profile`].
    Profile,
    /// Makes the core's ownership records agree with `owners`, if it still leads in `term`.
    Assign {
        term: u64,
        epoch: u64,
        owners: Vec<GroupId>,
    },
    /// Replies with the core's [`Holdings`](super::replace_first::Holdings).
    Holdings,
    /// Replies with whether this group has left the cluster, according to the receiver's map.
    WasRemoved(GroupId),
    /// To the first group. Replies with a report.
    Replace(Replacement),
    /// To the first group. Replies with all pins.
    ReadPins,
    /// The same, after logging this change.
    Pin {
        partition: u16,
        group: Option<String>,
    },
    /// To any other group than the first, as are the next three. Replies with its
    /// [`Survivor`](super::replace_first::Survivor).
    ReadCopy,
    /// The same, but refused while a member of the first group answers.
    ConfirmFirstIsLost,
    /// The same, after logging the succession.
    Follow(Succession),
    /// Replies with a whole [`Update`](super::control::Update), which is not JSON.
    ReadDefinitions,
    /// Starts a backup job unless it has started. Replies with its result, or with `None` while it
    /// runs. The receiver must lead in `term`, since only that leader has retained the files before
    /// the restore point.
    Backup {
        job: u64,
        term: u64,
        step: BackupStep,
    },
}

/// What a plan needs to know about one core, apart from its memory.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Profile {
    /// Whether `maxmemory-policy` frees memory.
    pub(crate) evicts: bool,
    /// Estimated requests per second, for all partitions.
    pub(crate) loads: Vec<f32>,
    /// The number of samples behind these estimates.
    pub(crate) samples: f32,
    /// The clients that may not follow `MOVED`, and the addresses of a few.
    pub(crate) plain_clients: u64,
    pub(crate) addresses: Vec<String>,
}

/// One core's reply to a request for every core.
#[derive(Serialize, Deserialize)]
pub(crate) struct CoreReply<T> {
    /// The first partition of the next core.
    next: u16,
    value: T,
}

impl<T: Serialize> CoreReply<T> {
    pub(crate) fn encode(next: u16, value: T) -> Vec<u8> {
        encode(&CoreReply { next, value })
    }
}

impl Operation {
    pub(super) async fn send<T: DeserializeOwned>(
        &self,
        network: &Network,
        group: GroupId,
    ) -> Result<T, CallError> {
        decode(&network.call(group, 0, SERVICE, encode(self)).await?)
    }

    pub(super) async fn send_to_cores<T: DeserializeOwned>(
        &self,
        network: &Network,
        group: GroupId,
    ) -> Result<Vec<T>, CallError> {
        let mut values = Vec::new();
        let mut partition = 0;
        while partition < PARTITION_COUNT {
            let reply: CoreReply<T> = decode(
                &network
                    .call(group, partition, SERVICE, encode(self))
                    .await?,
            )?;
            values.push(reply.value);
            partition = reply.next.max(partition + 1);
        }
        Ok(values)
    }
}

pub(super) fn encode(message: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(message).expect("plain data")
}

pub(super) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, CallError> {
    serde_json::from_slice(bytes)
        .map_err(|error| CallError::Refused(format!("malformed message between groups: {error}")))
}
