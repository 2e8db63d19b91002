//! The WAL entries that did not replay as they were executed. [`shards::replay::StreamReplay`]
//! detects and resolves them.

use shards::replay::{Divergence, Resolution};
use shards::wal::{Generation, Lsn, StreamId};
use std::collections::BTreeSet;
use telemetry::logging::UserData;

/// The most entries listed individually. The rest are only counted.
const LISTED_MAX: usize = 1000;

/// The most bytes shown of a key.
const KEY_BYTES_MAX: usize = 200;

/// The diverging entries of one recovery.
#[derive(Clone, Debug, Default)]
pub struct ReplayReport {
    recovered: u64,
    ambiguous: u64,
    skipped: u64,
    listed: Vec<String>,
    corrected: BTreeSet<StreamId>,
}

impl ReplayReport {
    pub(super) fn add(&mut self, stream: StreamId, lsn: Lsn, divergence: Divergence) {
        let Divergence {
            command,
            db,
            mut key,
            resolution,
        } = divergence;
        let (count, outcome) = match resolution {
            Resolution::Recovered => {
                self.corrected.insert(stream);
                (
                    &mut self.recovered,
                    "recovered; it was logged with an inaccurate timestamp".to_owned(),
                )
            }
            Resolution::Ambiguous => (
                &mut self.ambiguous,
                "ambiguous; applied after the key expired, but may have run before".to_owned(),
            ),
            Resolution::Skipped(why) => (&mut self.skipped, format!("skipped; {}", UserData(why))),
        };
        *count += 1;
        if self.listed.len() < LISTED_MAX {
            key.truncate(KEY_BYTES_MAX);
            self.listed.push(format!(
                "{stream} entry {}: {command} \"{}\" in database {}: {outcome}",
                lsn.0,
                UserData(key.escape_ascii()),
                db.0
            ));
        }
    }

    /// One line per entry, followed by the totals. Empty if every entry replayed exactly.
    pub fn lines(&self) -> impl Iterator<Item = String> {
        let ReplayReport {
            recovered,
            ambiguous,
            skipped,
            listed,
            ..
        } = self;
        let totals = format!(
            "WAL entries that replay differently than they ran: {recovered} recovered, {ambiguous} \
             ambiguous, {skipped} skipped"
        );
        listed
            .iter()
            .cloned()
            .chain((!listed.is_empty()).then_some(totals))
    }

    /// Whether the recovered data may differ from what was acknowledged to clients.
    pub fn is_lossy(&self) -> bool {
        self.ambiguous + self.skipped > 0
    }

    /// What the next generation manifest must record, so that later starts make the same
    /// corrections.
    pub(super) fn markers(&self) -> impl Iterator<Item = (StreamId, u16, u64)> {
        self.corrected.iter().copied().map(correction_marker)
    }
}

/// Marks the WALs before `generation` as repaired, so that entries which depend on lost ones are
/// skipped. It is stored like a correction marker.
pub fn repair_marker(generation: Generation) -> (StreamId, u16, u64) {
    (
        StreamId {
            generation,
            core: 0,
        },
        u16::MAX,
        1,
    )
}

/// Marks a WAL as corrected. It is stored among a manifest's dropped commands, under a core number
/// that no command has.
pub(super) fn correction_marker(stream: StreamId) -> (StreamId, u16, u64) {
    (stream, u16::MAX, 0)
}
