//! What a node sends in the handshake, so that the receiver can find out whether its data directory
//! is a copy.
//!
//! It follows the offer of compression: `FE`, `CWSEEN`, a 32-bit length and an rkyv message.

use crate::MemberId;
use crate::encoding::Encoding;
use crate::log::record::{ClusterId, Position};
use rkyv::{Archive, Deserialize, Serialize};

/// No rkyv message starts with the first byte.
const MAGIC: &[u8] = b"\xfeCWSEEN";

#[derive(Debug, Default, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct Evidence {
    /// Random for each process, so it differs between a member and its copy.
    pub(crate) run_id: u64,
    /// The sender's replica set.
    pub(crate) cluster: Option<ClusterId>,
    /// For a member, that of the sender's replica set. For another group, those of all the groups
    /// that the sender watches.
    pub(crate) commits: Vec<Commit>,
    /// Only for a member.
    pub(crate) observation: Option<Observation>,
    /// Only for a member: where the sender's log ends, if it knows no leader.
    pub(crate) leaderless_tail: Option<Position>,
}

/// A replica set had committed `index` by `term`. This stays true, because forced recovery changes
/// the cluster ID.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct Commit {
    pub(crate) cluster: ClusterId,
    pub(crate) term: u64,
    pub(crate) index: u64,
    pub(crate) reporter: MemberId,
    pub(crate) reporter_address: String,
}

/// What the sender remembers of the member whose ID the receiver has.
#[derive(Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct Observation {
    pub(crate) location: Location,
    /// The highest committed index that the member had synced.
    pub(crate) synced_index: u64,
}

/// Where a member was.
#[derive(Clone, Debug, PartialEq, Archive, Serialize, Deserialize)]
pub(crate) struct Location {
    pub(crate) address: String,
    /// An index that the log had reached by then. A later membership entry outdates the address.
    pub(crate) index: u64,
}

impl Evidence {
    pub(super) fn prefix(&self) -> Vec<u8> {
        let body = self.encode(Vec::new());
        [MAGIC, &(body.len() as u32).to_le_bytes(), &body].concat()
    }

    /// Returns `None` if `bytes` do not start with evidence.
    pub(super) fn parse(bytes: &[u8]) -> Option<Evidence> {
        let (length, rest) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
        Evidence::decode(rest.get(..u32::from_le_bytes(*length) as usize)?)
    }
}
