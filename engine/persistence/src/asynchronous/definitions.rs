//! Converts between a shard's WAL entries and the [`Definitions`] in the Raft log.
//!
//! System records and libraries reach followers only that way. A change of ownership also moves
//! data, so it is in the stream too, and a new leader corrects its shard by the definitions.

use crate::raft_log::Changed;
use crate::records::NAMESPACE;
use crate::wal::buffer::{Payload, WalBuffer};
use replication::{DefinitionChange, DefinitionKey, Definitions};
use shards::partitions::{Change, Ownership, PARTITIONS_DB, State};
use shards::system::SYSTEM_DB;
use shards::wal::{Body, Entry, appended};
use shards::{LIBRARIES, PartitionId, Shard};
use std::collections::BTreeMap;
use std::ops::Range;

/// What the entries of one frame need from Raft.
#[derive(Default)]
pub(crate) struct Found {
    pub(crate) changes: Vec<DefinitionChange>,
    /// They adopt a partition, whose source will then delete it.
    pub(crate) adopts: bool,
    /// They are committed only by a majority, even without any changes.
    pub(crate) needs_quorum: bool,
}

impl Found {
    pub(crate) fn in_frame(frame: &Payload) -> Found {
        let mut found = Found::default();
        for entry in appended(&frame.bytes, frame.count, frame.clock_ms) {
            let (_, entry) = entry.expect("this core encoded it");
            found.add(&entry);
        }
        found
    }

    fn add(&mut self, entry: &Entry<'_>) {
        match (entry.db, entry.body) {
            (SYSTEM_DB, Body::Store { key, record }) => {
                self.set(DefinitionKey::SystemRecord(key.to_vec()), record);
                // Another tenant may get the namespace's number.
                if key.starts_with(NAMESPACE) && record.is_none() {
                    self.note_erasure(entry);
                }
            }
            (LIBRARIES, Body::Store { key, record }) => {
                self.set(DefinitionKey::Library(key.to_vec()), record)
            }
            (PARTITIONS_DB, body) => match Change::decode(body) {
                Some(Change::Set(ownership)) => self.set_ownership(entry, ownership),
                Some(Change::Adopt(epoch)) => {
                    let state = State::Owned;
                    self.set_ownership(entry, Ownership { epoch, state });
                    self.adopts = true;
                }
                // Its commit shows the source that no later leader has adopted the partition.
                Some(Change::Discard) => self.needs_quorum = true,
                Some(Change::Begin | Change::Append(_)) | None => {}
            },
            _ if entry.is_erasure() => self.note_erasure(entry),
            _ => {}
        }
    }

    fn set(&mut self, key: DefinitionKey, value: Option<&[u8]>) {
        let value = value.map(<[u8]>::to_vec);
        self.changes.push(DefinitionChange { key, value });
        self.needs_quorum = true;
    }

    fn set_ownership(&mut self, entry: &Entry<'_>, ownership: Ownership) {
        let key = DefinitionKey::Ownership(entry.partition);
        self.set(key, Some(&ownership.to_bytes()));
    }

    fn note_erasure(&mut self, entry: &Entry<'_>) {
        let clock_ms = entry.clock_ms.to_le_bytes();
        self.set(DefinitionKey::LastErasure, Some(&clock_ms));
    }
}

/// The committed ownership of a partition, if it has ever moved.
pub fn ownership(definitions: &Definitions, partition: PartitionId) -> Option<Ownership> {
    let value = definitions.get(&DefinitionKey::Ownership(partition.0))?;
    Ownership::from_bytes((**value).try_into().ok()?)
}

/// Gives the shard that holds the system records and libraries those of `definitions`.
pub fn install(definitions: &Definitions, shard: &mut Shard, changed: &mut Changed) {
    let mut records = BTreeMap::new();
    let mut libraries = BTreeMap::new();
    for (key, value) in definitions {
        match key {
            DefinitionKey::SystemRecord(name) => records.insert(&name[..], &value[..]),
            DefinitionKey::Library(name) => libraries.insert(&name[..], &value[..]),
            DefinitionKey::Ownership(_) | DefinitionKey::LastErasure => None,
        };
    }
    let stored = shard.system_records();
    let deleted = stored
        .keys()
        .filter(|name| !records.contains_key(&name[..]))
        .map(|name| (name.clone(), None));
    let set = records
        .iter()
        .filter(|(name, value)| stored.get(**name).map(Vec::as_slice) != Some(**value))
        .map(|(name, value)| (name.to_vec(), Some(*value)));
    for (name, value) in deleted.chain(set).collect::<Vec<_>>() {
        changed.note_system_record(&name);
        shard.store_system_record(&name, value);
    }
    for (name, code) in shard.libraries().steps_to(&libraries) {
        changed.libraries = true;
        shard.store_library(&name, code);
    }
}

/// Logs the definitions in a shard again. The first leader does so, because its data may come from
/// a snapshot that Raft knows nothing of.
pub fn log_all(shard: &Shard, partitions: Range<u16>, buffer: &mut WalBuffer, now_ms: u64) {
    buffer.begin_group();
    for (name, value) in shard.system_records() {
        buffer.store_system_record(name, Some(value), now_ms);
    }
    buffer.end_group();
    for (name, code) in shard.libraries().iter() {
        buffer.store_library(name, Some(code), now_ms);
    }
    for partition in partitions.map(PartitionId) {
        if let Some(ownership) = shard.partitions().ownership(partition) {
            buffer.record_partition_change(partition, Change::Set(ownership), now_ms);
        }
    }
}
