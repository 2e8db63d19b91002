//! The contents of the log. The rkyv layout of these types is both the disk format and part of the
//! peer protocol.

use crate::{Election, MEMBERS_MAX, MemberId, NodeInfo, Payload, Snapshot};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// The number of past leaders, and of removed members, that a checkpoint remembers.
const HISTORY_MAX: usize = 64;

/// The random identity of a replica set.
pub(crate) type ClusterId = [u8; 32];

pub(crate) fn display_cluster(id: &ClusterId) -> String {
    id[..8].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Identifies a log entry. Index 0 is the position of an empty log. The order is that in which Raft
/// compares logs.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize,
)]
pub(crate) struct Position {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) candidate: MemberId,
    /// Whether the candidate is known to have won.
    pub(crate) elected: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Membership {
    /// One set, or the old and the new one during joint consensus.
    pub(crate) voters: Vec<BTreeSet<MemberId>>,
    pub(crate) nodes: BTreeMap<MemberId, NodeInfo>,
}

impl Membership {
    pub(crate) fn is_voter(&self, id: MemberId) -> bool {
        self.voters.iter().any(|set| set.contains(&id))
    }

    pub(crate) fn is_valid(&self) -> bool {
        let is_known = |set: &BTreeSet<MemberId>| {
            !set.is_empty() && set.iter().all(|id| self.nodes.contains_key(id))
        };
        (1..=2).contains(&self.voters.len())
            && self.voters.iter().all(is_known)
            && self.nodes.len() <= MEMBERS_MAX
    }

    /// The highest value that a majority of every voter set has reached.
    pub(crate) fn quorum(&self, value: impl Fn(MemberId) -> u64) -> u64 {
        let majority = |set: &BTreeSet<MemberId>| {
            let mut values: Vec<u64> = set.iter().map(|&id| value(id)).collect();
            values.sort_unstable();
            values[(values.len() - 1) / 2]
        };
        self.voters.iter().map(majority).min().unwrap_or(0)
    }
}

/// A batch, or part of one.
#[derive(Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Fragment {
    /// Counts from 0 in each term. After a missing number, the rest of the term's fragments are
    /// ignored.
    pub(crate) number: u64,
    pub(crate) time_ms: u64,
    /// Whether the first piece continues the last payload of the previous fragment.
    pub(crate) continues: bool,
    /// Whether this completes the batch.
    pub(crate) last: bool,
    pub(crate) pieces: Vec<Payload>,
}

/// What a leader proposes.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum Command {
    Fragment(Arc<Fragment>),
    Elected(Election),
    Digest {
        time_ms: u64,
    },
    /// It changes nothing; `restore` looks for it.
    Marker {
        id: u64,
        note: Vec<u8>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum Body {
    Blank,
    Membership(Membership),
    Command(Command),
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub(crate) position: Position,
    pub(crate) body: Body,
}

/// Approximately the memory that these payloads use.
pub(crate) fn payload_bytes(payloads: &[Payload]) -> usize {
    payloads
        .iter()
        .map(|payload| size_of::<Payload>() + payload.bytes.len())
        .sum()
}

impl Entry {
    /// Approximately the memory that it uses.
    pub(crate) fn bytes(&self) -> usize {
        match &self.body {
            Body::Command(Command::Fragment(fragment)) => 160 + payload_bytes(&fragment.pieces),
            Body::Command(Command::Marker { note, .. }) => 160 + note.len(),
            Body::Membership(membership) => 1024 * membership.nodes.len(),
            _ => 160,
        }
    }
}

/// The state that results from the log up to a position, apart from the cores' data.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    pub(crate) position: Position,
    pub(crate) next_fragment: u64,
    pub(crate) membership: Rc<Membership>,
    pub(crate) membership_position: Position,
    pub(crate) elections: Rc<Vec<Election>>,
    pub(crate) removed: Rc<Vec<MemberId>>,
}

fn remember<T: Clone>(history: &mut Rc<Vec<T>>, item: T) {
    let history = Rc::make_mut(history);
    history.push(item);
    history.drain(..history.len().saturating_sub(HISTORY_MAX));
}

impl Checkpoint {
    /// Moves past the next entry. Returns whether it is the fragment that was expected next.
    pub(crate) fn advance(&mut self, entry: &Entry) -> bool {
        let same_term = entry.position.term == self.position.term;
        self.position = entry.position;
        if !same_term {
            self.next_fragment = 0;
        }
        match &entry.body {
            // A term never starts with a fragment.
            Body::Command(Command::Fragment(fragment))
                if same_term && fragment.number == self.next_fragment =>
            {
                self.next_fragment += 1;
                return true;
            }
            Body::Command(Command::Elected(election)) => {
                remember(&mut self.elections, election.clone())
            }
            Body::Membership(membership) => {
                for id in self
                    .membership
                    .nodes
                    .keys()
                    .filter(|id| !membership.nodes.contains_key(id))
                {
                    remember(&mut self.removed, *id);
                }
                self.membership = Rc::new(membership.clone());
                self.membership_position = entry.position;
            }
            _ => {}
        }
        false
    }
}

/// A snapshot, and the state at its start index.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct StoredSnapshot {
    pub(crate) checkpoint: Checkpoint,
    pub(crate) end_index: u64,
    /// `None` if there is no data.
    pub(crate) dir: Option<String>,
}

impl StoredSnapshot {
    pub(crate) fn index(&self) -> u64 {
        self.checkpoint.position.index
    }

    pub(crate) fn files(&self) -> Option<Snapshot> {
        self.dir.clone().map(|dir| Snapshot {
            dir,
            start_index: self.index(),
            end_index: self.end_index,
        })
    }
}

/// What a node persists apart from entries.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct HardState {
    pub(crate) id: MemberId,
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) vote: Vote,
    pub(crate) snapshot: StoredSnapshot,
}

/// One change to the log. A frame holds a `Vec<Record>`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum Record {
    Entry(Entry),
    /// The log ends at this checkpoint; later entries are superseded. Every segment starts with
    /// one.
    Truncate(Box<Checkpoint>),
    /// Replaces the hard state. If the log does not contain its snapshot's position, the log
    /// restarts there.
    State(Box<HardState>),
    Commit(u64),
}

impl Record {
    pub(crate) fn bytes(&self) -> usize {
        if let Record::Entry(entry) = self {
            entry.bytes()
        } else {
            160
        }
    }
}
