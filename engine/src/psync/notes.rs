//! What one Corewheel server adds to the replication stream for another.
//!
//! All replicas get the same bytes, or their offsets would differ. A note is therefore the argument
//! of a `PING`, which other servers ignore. The argument is itself a RESP array: [`CAPABILITY`],
//! the kind of note, and its fields: the name and value of each definition, or an item's key and
//! prefix. An erasure has none, and concerns the selected database.

use config::namespaces::Namespaces;
use persistence::records::catalog::Catalog;
use persistence::records::namespace_records;
use shards::system::Records;
use std::collections::BTreeMap;
use wire::{Args, Limits, Parsed, put_request};

/// A replica asks for notes with `REPLCONF capa` and this word.
pub(crate) const CAPABILITY: &[u8] = b"corewheel-notes";

/// The auxiliary field of an RDB file whose stream starts as if after [`Note::ScanBegins`].
pub(crate) const MID_SCAN_FIELD: &str = "corewheel-mid-scan";

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Note {
    /// A full sync of release 0.3.0 sends each partition as of a different offset. Until
    /// [`Note::ScanEnds`], its replica has writes from beyond its offset, so equal offsets do not
    /// mean equal data.
    ScanBegins,
    ScanEnds,
    /// The commands up to [`Note::GroupEnds`] are one transaction, which the stream has to divide
    /// for older servers.
    GroupBegins,
    GroupEnds,
    Definitions(DefinitionChanges),
    /// Follows the `SET` of an item's string, in the same transaction.
    Item {
        key: Vec<u8>,
        prefix: Vec<u8>,
    },
    /// Follows the deletions of an erasure. Their values must leave dictionaries and the spill log.
    Erasure,
    /// The primary has data that the stream has no form for.
    Omission,
}

/// Changes to the [`shared_definitions`].
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DefinitionChanges {
    /// The primary has no other records.
    pub(crate) is_complete: bool,
    /// `None` deletes a record.
    pub(crate) records: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
}

/// The system records that keys need to be used in the same way after a promotion.
pub(crate) fn shared_definitions(namespaces: &Namespaces, catalog: &Catalog) -> Records {
    let mut records = namespace_records(namespaces);
    records.extend(catalog.shared_records());
    records
}

impl DefinitionChanges {
    pub(crate) fn complete(records: &Records) -> DefinitionChanges {
        DefinitionChanges {
            is_complete: true,
            ..DefinitionChanges::between(&Records::new(), records)
        }
    }

    pub(crate) fn between(before: &Records, after: &Records) -> DefinitionChanges {
        let deleted = before.keys().filter(|name| !after.contains_key(*name));
        let written = after
            .iter()
            .filter(|(name, value)| before.get(*name) != Some(value));
        let deleted = deleted.map(|name| (name.clone(), None));
        let written = written.map(|(name, value)| (name.clone(), Some(value.clone())));
        DefinitionChanges {
            is_complete: false,
            records: deleted.chain(written).collect(),
        }
    }
}

impl Note {
    /// Appends the `PING` that carries this note.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        put_request(out, &[b"PING", &self.encode()]);
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut words = vec![CAPABILITY];
        match self {
            Note::ScanBegins => words.push(b"scan-begins"),
            Note::ScanEnds => words.push(b"scan-ends"),
            Note::GroupBegins => words.push(b"group-begins"),
            Note::GroupEnds => words.push(b"group-ends"),
            Note::Erasure => words.push(b"erasure"),
            Note::Omission => words.push(b"omission"),
            Note::Item { key, prefix } => words.extend([b"item", key.as_slice(), prefix]),
            Note::Definitions(changes) => {
                let kind: &[u8] = match changes.is_complete {
                    true => b"definitions",
                    false => b"changed-definitions",
                };
                words.push(kind);
                for (name, value) in &changes.records {
                    // No record has an empty value.
                    words.extend([name.as_slice(), value.as_deref().unwrap_or_default()]);
                }
            }
        }
        let mut encoded = Vec::new();
        put_request(&mut encoded, &words);
        encoded
    }

    /// The note that a command carries, if any.
    pub(crate) fn of(command: Args<'_>) -> Option<Note> {
        let is_carrier = command.len() == 2 && command.get(0) == b"PING";
        is_carrier.then(|| Note::decode(command.get(1)))?
    }

    /// `None` if it is not a note, or one that only a later release knows.
    pub(crate) fn decode(encoded: &[u8]) -> Option<Note> {
        let mut spans = Vec::new();
        let parsed = wire::parse(encoded, &Limits::OPEN, &mut spans);
        if !matches!(parsed, Parsed::Request { bytes } if bytes == encoded.len()) {
            return None;
        }
        let words: Vec<&[u8]> = Args::new(encoded, &spans).iter_from(0).collect();
        let (is_complete, pairs) = match words[..] {
            [CAPABILITY, b"scan-begins"] => return Some(Note::ScanBegins),
            [CAPABILITY, b"scan-ends"] => return Some(Note::ScanEnds),
            [CAPABILITY, b"group-begins"] => return Some(Note::GroupBegins),
            [CAPABILITY, b"group-ends"] => return Some(Note::GroupEnds),
            [CAPABILITY, b"erasure"] => return Some(Note::Erasure),
            [CAPABILITY, b"omission"] => return Some(Note::Omission),
            [CAPABILITY, b"item", key, prefix] => {
                return Some(Note::Item {
                    key: key.to_vec(),
                    prefix: prefix.to_vec(),
                });
            }
            [CAPABILITY, b"definitions", ref pairs @ ..] => (true, pairs),
            [CAPABILITY, b"changed-definitions", ref pairs @ ..] => (false, pairs),
            _ => return None,
        };
        let (pairs, []) = pairs.as_chunks::<2>() else {
            return None;
        };
        let records = pairs
            .iter()
            .map(|[name, value]| (name.to_vec(), (!value.is_empty()).then(|| value.to_vec())));
        Some(Note::Definitions(DefinitionChanges {
            is_complete,
            records: records.collect(),
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn records(pairs: &[(&str, &str)]) -> Records {
        let owned = |text: &str| text.as_bytes().to_vec();
        pairs
            .iter()
            .map(|(name, value)| (owned(name), owned(value)))
            .collect()
    }

    #[test]
    fn notes_round_trip_and_damaged_ones_do_not_panic() {
        let before = records(&[("deleted", "1"), ("kept", "2"), ("changed", "3")]);
        let after = records(&[("kept", "2"), ("changed", "\r\n")]);
        let changes = DefinitionChanges::between(&before, &after);
        assert_eq!(changes.records.len(), 2);
        for note in [
            Note::ScanBegins,
            Note::ScanEnds,
            Note::Erasure,
            Note::Definitions(changes),
            Note::Item {
                key: b"k".to_vec(),
                prefix: b"\r\n".to_vec(),
            },
            Note::Definitions(DefinitionChanges::complete(&Records::new())),
        ] {
            let encoded = note.encode();
            assert_eq!(
                encoded.starts_with(shards::rdb::ITEM_NOTE_START),
                matches!(note, Note::Item { .. })
            );
            assert_eq!(Note::decode(&encoded), Some(note));
            for position in 0..encoded.len() {
                assert_eq!(Note::decode(&encoded[..position]), None);
                for byte in 0..=u8::MAX {
                    let mut damaged = encoded.clone();
                    damaged[position] = byte;
                    if let Some(other) = Note::decode(&damaged) {
                        assert_eq!(Note::decode(&other.encode()), Some(other));
                    }
                }
            }
        }
    }
}
