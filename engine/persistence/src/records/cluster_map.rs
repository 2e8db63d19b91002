//! The cluster map, and its system records: `cluster/map`, and `cluster/self` with the number of
//! the group that stores them.
//!
//! Each record is a format version byte followed by JSON.

use crate::records::SystemRecordError;
use config::replica_set::group_name::check_name;
use replication::{Admission, Directory, DirectoryEntry, GroupId, Registration};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shards::key::PARTITION_COUNT;
use shards::system::Records;

/// The most groups in a cluster.
pub const GROUPS_MAX: usize = 64;

/// The prefix of the record names.
pub const RECORDS: &[u8] = b"cluster/";
const MAP_RECORD: &[u8] = b"cluster/map";
const SELF_RECORD: &[u8] = b"cluster/self";
/// It is outside [`RECORDS`], so that the other groups copy it like a definition.
pub const PINS_RECORD: &[u8] = b"partition-pins";
const FORMAT_VERSION: u8 = 1;

/// The groups, the owner of each partition, and the moves that are planned or in progress.
#[derive(
    Clone,
    Debug,
    Default,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct ClusterMap {
    /// The cluster's random identity. It is 0 in restored data, until the first group has chosen a
    /// new one.
    pub id: u64,
    /// Increases with every change.
    pub epoch: u64,
    /// In the order of their numbers.
    pub groups: Vec<Group>,
    /// The highest number that a group has had.
    pub last_group: GroupId,
    /// By partition. The partitions divide the slots evenly.
    pub owners: Vec<GroupId>,
    /// Moves that have not started.
    pub pending: Vec<Planned>,
    /// Moves in progress.
    pub active: Vec<Move>,
    /// The rate limit of the moves, or 0.
    pub bytes_per_second: u64,
    /// The number of moves in the latest plan, or 0 if it was cancelled.
    pub planned: u32,
    /// Why that plan was given up.
    pub error: Option<String>,
}

/// One replica set of the cluster.
#[derive(
    Clone,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct Group {
    /// Its number.
    pub id: GroupId,
    /// Its name.
    pub name: String,
    /// The peer addresses of its members.
    pub peers: Vec<String>,
    /// Whether it can take partitions.
    pub state: GroupState,
    /// The ID of the node that was chosen to found it, until it serves.
    pub founder: Option<u64>,
    /// Whether it is giving up its partitions.
    pub is_draining: bool,
}

/// How far a group is in joining the cluster.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
#[serde(rename_all = "lowercase")]
pub enum GroupState {
    /// It has not yet copied the map.
    Joining,
    /// It has.
    Serving,
    /// The cluster was restored from a backup, and this group's data has not joined yet.
    Restoring,
}

/// A move that has not started.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct Planned {
    /// The partition.
    pub partition: u16,
    /// Its next owner.
    pub to: GroupId,
}

/// A move in progress.
#[derive(
    Clone,
    Copy,
    Debug,
    PartialEq,
    Eq,
    Serialize,
    Deserialize,
    rkyv::Archive,
    rkyv::Serialize,
    rkyv::Deserialize,
)]
pub struct Move {
    /// The partition.
    pub partition: u16,
    /// The source.
    pub from: GroupId,
    /// The target.
    pub to: GroupId,
    /// The epoch of the map that started it.
    pub epoch: u64,
}

/// The map as one group stores it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// That group. After its removal, the map no longer lists it.
    pub own: GroupId,
    /// The map.
    pub map: ClusterMap,
}

impl ClusterMap {
    /// A cluster whose first group owns everything.
    pub fn new(id: u64, name: &str, peers: Vec<String>) -> ClusterMap {
        let first = Group {
            id: GroupId::FIRST,
            name: name.into(),
            peers,
            state: GroupState::Serving,
            founder: None,
            is_draining: false,
        };
        ClusterMap {
            id,
            groups: vec![first],
            owners: vec![GroupId::FIRST; PARTITION_COUNT.into()],
            ..ClusterMap::default()
        }
    }

    /// The group with this number, unless it was removed.
    pub fn group(&self, id: GroupId) -> Option<&Group> {
        self.groups.iter().find(|group| group.id == id)
    }

    /// Whether a group has left the cluster. A number above `last_group` belongs to a group that is
    /// newer than this map.
    pub fn was_removed(&self, id: GroupId) -> bool {
        id <= self.last_group && self.group(id).is_none()
    }

    /// Whether a group has yet to log its claim to the partitions that this map gives it.
    pub fn is_joining(&self, id: GroupId) -> bool {
        self.group(id)
            .is_some_and(|group| group.state == GroupState::Joining)
    }

    /// A group's name, for messages.
    pub fn name(&self, id: GroupId) -> &str {
        self.group(id).map_or("(removed)", |group| &group.name)
    }

    /// The groups that may have data.
    pub fn joined_groups(&self) -> impl Iterator<Item = &Group> {
        self.groups
            .iter()
            .filter(|group| group.state != GroupState::Joining)
    }

    /// The partitions of a group, in order.
    pub fn partitions_of(&self, id: GroupId) -> impl Iterator<Item = u16> {
        (0..)
            .zip(&self.owners)
            .filter(move |(_, owner)| **owner == id)
            .map(|(partition, _)| partition)
    }

    /// Whether any move is planned or in progress.
    pub fn is_moving(&self) -> bool {
        !self.pending.is_empty() || !self.active.is_empty()
    }

    /// Once nothing moves, removes the groups that were drained. The first group stays, as does one
    /// whose drain was given up.
    pub fn finish_drains(&mut self) {
        if !self.is_moving() {
            self.groups.retain(|group| {
                !group.is_draining || group.id == GroupId::FIRST || self.owners.contains(&group.id)
            });
            self.groups
                .iter_mut()
                .for_each(|group| group.is_draining = false);
        }
    }

    /// Places a node in the group that it names, which is created if necessary. Repeating a
    /// registration changes nothing.
    pub fn register(&mut self, node: &Registration) -> Result<Admission, String> {
        let name = &node.group;
        check_name(name)?;
        let discards_data = || {
            format!("joining group '{name}' would discard this node's data; use an empty directory")
        };
        let founder = Some(node.member.0);
        let peers = vec![node.address.clone()];
        let is_full = self.groups.len() >= GROUPS_MAX || self.last_group.0 == u16::MAX;
        let (id, is_founder) = match self.groups.iter_mut().find(|group| group.name == *name) {
            Some(group)
                if group.founder == founder
                    || (group.state == GroupState::Restoring
                        && node.has_data
                        && node.can_found) =>
            {
                group.founder = founder;
                group.peers = peers;
                (group.id, true)
            }
            _ if node.has_data => return Err(discards_data()),
            Some(group) if group.state == GroupState::Restoring => {
                return Err(format!(
                    "group '{name}' awaits the node with its restored data"
                ));
            }
            Some(group) => (group.id, false),
            None if !node.can_found => {
                return Err(format!(
                    "there is no group '{name}'; only a voter with an empty directory can found it"
                ));
            }
            None if is_full => return Err(format!("a cluster has at most {GROUPS_MAX} groups")),
            None => {
                self.last_group.0 += 1;
                let id = self.last_group;
                self.groups.push(Group {
                    id,
                    name: name.clone(),
                    peers,
                    state: GroupState::Joining,
                    founder,
                    is_draining: false,
                });
                (id, true)
            }
        };
        Ok(Admission {
            directory: self.directory(id),
            is_founder,
        })
    }

    pub fn directory(&self, own: GroupId) -> Directory {
        let entry = |group: &Group| DirectoryEntry {
            id: group.id,
            name: group.name.clone(),
            peers: group.peers.clone(),
        };
        Directory {
            cluster: self.id,
            own,
            groups: self.groups.iter().map(entry).collect(),
        }
    }

    pub fn validate(&self) -> Result<(), String> {
        let moves = self
            .active
            .iter()
            .flat_map(|step| [(step.partition, step.from), (step.partition, step.to)]);
        let mut placed = moves
            .chain(self.pending.iter().map(|step| (step.partition, step.to)))
            .chain((0..).zip(self.owners.clone()));
        let is_valid = self.owners.len() == usize::from(PARTITION_COUNT)
            && placed.all(|(partition, group)| {
                partition < PARTITION_COUNT && self.group(group).is_some()
            });
        if is_valid {
            Ok(())
        } else {
            Err("the cluster map refers to an unknown partition or group".to_owned())
        }
    }
}

impl View {
    pub fn read(records: &Records) -> Result<Option<View>, SystemRecordError> {
        let Some(map) = read_record::<ClusterMap>(records, MAP_RECORD)? else {
            return Ok(None);
        };
        let invalid = |why| SystemRecordError::Invalid(MAP_RECORD.to_vec(), why);
        map.validate().map_err(invalid)?;
        let own = read_record(records, SELF_RECORD)?
            .ok_or_else(|| invalid("the group's number is missing".to_owned()))?;
        Ok(Some(View { own, map }))
    }

    pub fn records(&self) -> Records {
        let values = [
            (MAP_RECORD, serde_json::to_vec(&self.map)),
            (SELF_RECORD, serde_json::to_vec(&self.own)),
        ];
        values
            .map(|(name, json)| {
                (
                    name.to_vec(),
                    [vec![FORMAT_VERSION], json.expect("plain data")].concat(),
                )
            })
            .into()
    }
}

/// The name of the group of each pinned partition.
pub type Pins = std::collections::BTreeMap<u16, String>;

pub fn read_pins(records: &Records) -> Result<Pins, SystemRecordError> {
    read_record(records, PINS_RECORD).map(Option::unwrap_or_default)
}

pub fn pin_records(pins: &Pins) -> Records {
    [(
        PINS_RECORD.to_vec(),
        [
            vec![FORMAT_VERSION],
            serde_json::to_vec(pins).expect("plain data"),
        ]
        .concat(),
    )]
    .into()
}

fn read_record<T: DeserializeOwned>(
    records: &Records,
    name: &[u8],
) -> Result<Option<T>, SystemRecordError> {
    let Some(record) = records.get(name) else {
        return Ok(None);
    };
    let [FORMAT_VERSION, json @ ..] = record.as_slice() else {
        return Err(SystemRecordError::Version(name.to_vec()));
    };
    serde_json::from_slice(json)
        .map(Some)
        .map_err(|error| SystemRecordError::Invalid(name.to_vec(), error.to_string()))
}

/// The cluster records that a server keeps when it logs its definitions.
///
/// A standalone server has them only from a restored backup. It erases the cluster's identity and
/// addresses, so that a replica set founded on this data never contacts the original cluster.
pub fn retained_records(stored: &Records, is_member: bool) -> Records {
    let kept = stored
        .iter()
        .filter(|(name, _)| name.starts_with(RECORDS) || *name == PINS_RECORD);
    let kept = kept.map(|(name, value)| (name.clone(), value.clone()));
    let Some(mut view) = View::read(stored).ok().flatten().filter(|_| !is_member) else {
        return kept.collect();
    };
    view.map.id = 0;
    for group in &mut view.map.groups {
        group.peers = Vec::new();
        group.state = GroupState::Restoring;
        group.founder = None;
    }
    kept.chain(view.records()).collect()
}
