//! Administrative requests. Any node accepts them and forwards them to the leader.

use crate::{MemberId, NodeInfo};
use rkyv::Archive;

/// An administrative request. A string names a member by its ID, peer address or client address.
#[derive(Clone, Debug, PartialEq, Eq, Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum AdminRequest {
    /// Adds a learner, or updates what a member advertises. Nodes send this themselves.
    Join(MemberId, NodeInfo),
    /// Makes a learner that has caught up a voter.
    Promote(String),
    /// Removes a member. A leader first transfers leadership.
    Remove(String),
    /// Transfers leadership to this voter, or to the most suitable one.
    TransferLeader(Option<String>),
    /// Compares the members' data at one log index. Writes pause while the request commits.
    Verify,
}

/// The result of an [`AdminRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Archive, rkyv::Serialize, rkyv::Deserialize)]
pub enum AdminReply {
    /// The member that joined, was promoted, was removed or now leads.
    Done(MemberId),
    /// The result of [`AdminRequest::Verify`].
    Digests {
        /// The log index at which the digests were computed.
        index: u64,
        /// `None` for a member that did not answer in time.
        members: Vec<(MemberId, Option<Digest>)>,
    },
}

/// A summary of one node's data.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct Digest {
    /// Equal for equal data.
    pub digest: u64,
    /// The number of keys.
    pub keys: u64,
}

/// Why an [`AdminRequest`] failed.
#[derive(
    Clone, Debug, PartialEq, Eq, thiserror::Error, Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub enum AdminError {
    /// No leader is reachable.
    #[error("the replica set has no reachable leader")]
    NoLeader,
    /// The name matches no member.
    #[error("no member has the ID or address '{0}'")]
    UnknownMember(String),
    /// Too many requests are waiting.
    #[error("another membership change, transfer or verification is in progress")]
    Busy,
    /// The request is invalid or unsafe.
    #[error("{0}")]
    Refused(String),
    /// The request may or may not take effect.
    #[error("the outcome is unknown: {0}")]
    Unknown(String),
}
