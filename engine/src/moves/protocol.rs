//! The calls of a move. A message is one line of JSON, followed by the bytes of a chunk if it has
//! one.
//!
//! A core gives each attempt a random token that lives only in its memory, so a late call cannot
//! affect a later attempt or leader.

use replication::{CallError, GroupId, Network};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The service number of these calls.
pub(crate) const SERVICE: u8 = 1;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) enum Call {
    /// To the source: starts the move unless it has, and waits a while. Returns the committed
    /// [`Outcome`], if there is one.
    Move {
        to: GroupId,
        epoch: u64,
        bytes_per_second: u64,
    },
    /// To the source. Returns a [`Chunk`].
    Read { token: u64 },
    /// To the source. Returns once the freeze has committed.
    Freeze { token: u64 },
    /// To the source: releases the partition, or serves it again.
    Finish { token: u64, outcome: Outcome },
    /// To the target: starts a hidden copy of about this size. Returns its token.
    Begin {
        epoch: u64,
        bytes: u64,
        databases: u16,
    },
    /// To the target. After the last chunk, it returns once the adoption has committed.
    Append {
        token: u64,
        clock_ms: u64,
        is_last: bool,
    },
    /// To the target. Returns whether it has adopted the partition. If not, no copy begun so far
    /// will be adopted.
    Resolve { epoch: u64 },
}

/// Describes the bytes that follow it.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) struct Chunk {
    pub(super) clock_ms: u64,
    pub(super) is_caught_up: bool,
    /// How long sending it must take under the rate limit.
    pub(super) duration_ns: u64,
}

/// How a move ended.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Outcome {
    Moved,
    /// The source keeps the partition, and another attempt may succeed.
    Interrupted(String),
    /// The source keeps the partition, and an operator must act.
    Refused(String),
}

impl From<CallError> for Outcome {
    fn from(error: CallError) -> Outcome {
        match error {
            CallError::Refused(why) => Outcome::Refused(why),
            CallError::Unavailable(why) | CallError::Unknown(why) => Outcome::Interrupted(why),
        }
    }
}

pub(super) fn encode(header: &impl Serialize, bytes: &[u8]) -> Vec<u8> {
    [
        &serde_json::to_vec(header).expect("headers are plain data")[..],
        b"\n",
        bytes,
    ]
    .concat()
}

pub(super) fn decode<T: DeserializeOwned>(message: &[u8]) -> Result<(T, &[u8]), CallError> {
    let mut parts = message.splitn(2, |byte| *byte == b'\n');
    let header = serde_json::from_slice(parts.next().unwrap_or_default());
    Ok((
        header.map_err(|error| {
            CallError::Refused(format!("invalid partition move message: {error}"))
        })?,
        parts.next().unwrap_or_default(),
    ))
}

/// One partition's core on the leader of a group.
pub(super) struct Endpoint<'a> {
    pub(super) network: &'a Network,
    pub(super) group: GroupId,
    pub(super) partition: u16,
}

impl Endpoint<'_> {
    pub(super) async fn call<T: DeserializeOwned>(&self, call: &Call) -> Result<T, CallError> {
        Ok(decode(&self.exchange(call, &[]).await?)?.0)
    }

    pub(super) async fn exchange(&self, call: &Call, bytes: &[u8]) -> Result<Vec<u8>, CallError> {
        self.network
            .call(self.group, self.partition, SERVICE, encode(call, bytes))
            .await
    }
}
