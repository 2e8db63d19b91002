//! Computes a consistent cut across all WALs after a crash.
//!
//! A cross-shard command has one part in each participant's WAL. If one is missing, the others must
//! be discarded. If the keys stayed locked until all parts were durable, nothing depends on them
//! and they are skipped individually. Otherwise each WAL is truncated at its part, which can orphan
//! more parts, so the process repeats to a fixed point.

use super::{Cores, Generation, Lsn, Part, PartMode, StreamId};
use crate::Db;
use std::collections::BTreeMap;

/// A part of a cross-shard command found during a log scan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FoundPart {
    /// The WAL that contains it.
    pub stream: StreamId,
    /// LSN of its entry, or of the first entry of its group.
    pub lsn: Lsn,
    /// The coordinating core.
    pub origin: u16,
    /// The coordinator's sequence number for the command.
    pub number: u64,
    /// What recovery does if another part is missing.
    pub mode: PartMode,
    /// Every core that has a part.
    pub participants: Vec<u16>,
}

impl FoundPart {
    /// An owned copy of an entry's part.
    pub fn of(stream: StreamId, lsn: Lsn, part: &Part<'_>) -> FoundPart {
        let Part {
            origin,
            number,
            mode,
            participants,
        } = part;
        FoundPart {
            stream,
            lsn,
            origin: *origin,
            number: *number,
            mode: *mode,
            participants: participants.iter().collect(),
        }
    }

    /// The key under which a [`Plan`] drops it: WAL, origin and number.
    pub fn name(&self) -> (StreamId, u16, u64) {
        (self.stream, self.origin, self.number)
    }

    /// Whether `part` belongs to the same command. The entries of one group are consecutive.
    pub fn is_of(&self, part: &Part<'_>) -> bool {
        (self.origin, self.number) == (part.origin, part.number)
    }
}

/// Flags the number of a part that marks where a WAL resumes after unlogged changes. The part
/// belongs to a command that never completes, so the WAL ends there unless a snapshot covers what
/// came before. The lower bits hold the LSN.
const GAP: u64 = 1 << 63;
/// Flags the number of a part that records that such a snapshot exists.
const FILLED: u64 = 1 << 62;
/// With [`GAP`], limits the gap to one namespace. The 16 bits from [`DB_AT`] hold its database, and
/// the lower bits hold the LSN.
const SINGLE_DB: u64 = 1 << 61;
const DB_AT: u32 = 45;
/// The participant whose part never arrives.
const ABSENT_CORE: u16 = u16::MAX;

/// The part that marks a gap before an entry in the WAL of `core`. `buffer` stores its
/// participants.
pub fn gap(core: u16, lsn: Lsn, buffer: &mut Vec<u8>) -> Part<'_> {
    Part {
        origin: core,
        number: GAP | lsn.0,
        mode: PartMode::Cut,
        participants: Cores::write([core, ABSENT_CORE], buffer),
    }
}

/// Like [`gap`], for one namespace while the others are fully logged. Without a covering snapshot,
/// that namespace's entries from here on are dropped.
pub fn gap_of(core: u16, db: Db, lsn: Lsn, buffer: &mut Vec<u8>) -> Part<'_> {
    let number = GAP | SINGLE_DB | u64::from(db.0) << DB_AT | (lsn.0 & ((1 << DB_AT) - 1));
    Part {
        origin: core,
        number,
        mode: PartMode::Held,
        participants: Cores::write([core, ABSENT_CORE], buffer),
    }
}

/// The part that records that a snapshot covers a gap. From this entry on, that snapshot is
/// required.
pub fn gap_filled(core: u16, lsn: Lsn, buffer: &mut Vec<u8>) -> Part<'_> {
    Part {
        origin: core,
        number: FILLED | lsn.0,
        mode: PartMode::Held,
        participants: Cores::write([core], buffer),
    }
}

impl FoundPart {
    /// Whether it marks a gap before its entry.
    pub fn is_gap(&self) -> bool {
        self.number & GAP != 0
    }

    /// The namespace of a single-namespace gap. `None` if it is not a gap, or the gap affects all
    /// namespaces.
    pub fn gap_db(&self) -> Option<Db> {
        (self.number & (GAP | SINGLE_DB) == GAP | SINGLE_DB)
            .then_some(Db((self.number >> DB_AT) as u16))
    }

    /// Whether it records that a snapshot covers a gap.
    pub fn fills_gap(&self) -> bool {
        self.number & (GAP | FILLED) == FILLED
    }
}

/// The end of each WAL and the parts to skip.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, rkyv::Archive, rkyv::Serialize, rkyv::Deserialize,
)]
pub struct Plan {
    /// The first excluded LSN of each WAL.
    pub ends: Vec<(StreamId, Lsn)>,
    /// Parts before those ends that are also dropped, as (WAL, origin, number).
    pub dropped: Vec<(StreamId, u16, u64)>,
}

/// Identifies a cross-shard command: generation, originating worker and number.
type Name = (Generation, u16, u64);

impl Plan {
    /// The latest cut, at or before `ends`, in which every cross-shard command is applied on all of
    /// its cores or on none.
    ///
    /// `parts` are all those found in the retained WALs. If a snapshot has replaced the start of
    /// some WALs, use [`Plan::since`].
    pub fn of(ends: Vec<(StreamId, Lsn)>, parts: &[FoundPart]) -> Plan {
        Plan::since(&[], ends, parts)
    }

    /// Like [`Plan::of`], when a snapshot covers everything before `starts`, the smallest `as_of`
    /// of each WAL. An earlier part is applied even if its command is incomplete, and counts as
    /// present for the command's other parts.
    pub fn since(
        starts: &[(StreamId, Lsn)],
        ends: Vec<(StreamId, Lsn)>,
        parts: &[FoundPart],
    ) -> Plan {
        let starts: BTreeMap<StreamId, Lsn> = starts.iter().copied().collect();
        let mut ends: BTreeMap<StreamId, Lsn> = ends.into_iter().collect();
        let mut commands: BTreeMap<Name, Vec<&FoundPart>> = BTreeMap::new();
        for part in parts {
            commands
                .entry((part.stream.generation, part.origin, part.number))
                .or_default()
                .push(part);
        }
        let is_before = |bounds: &BTreeMap<StreamId, Lsn>, part: &FoundPart| {
            bounds
                .get(&part.stream)
                .is_some_and(|bound| part.lsn < *bound)
        };
        while cut_once(&commands, &starts, &mut ends) {}
        let mut dropped = Vec::new();
        for (name, found) in &commands {
            if is_complete(found, &ends) {
                continue;
            }
            for part in found
                .iter()
                .filter(|part| is_before(&ends, part) && !is_before(&starts, part))
            {
                dropped.push((part.stream, name.1, name.2));
            }
        }
        dropped.sort_unstable();
        dropped.dedup();
        Plan {
            ends: ends.into_iter().collect(),
            dropped,
        }
    }

    /// The first excluded LSN of a WAL, or `None` if the plan does not cover it.
    pub fn end(&self, stream: StreamId) -> Option<Lsn> {
        self.ends
            .iter()
            .find(|(other, _)| *other == stream)
            .map(|(_, end)| *end)
    }

    /// Whether a part is dropped.
    pub fn drops(&self, stream: StreamId, origin: u16, number: u64) -> bool {
        self.dropped
            .binary_search(&(stream, origin, number))
            .is_ok()
    }
}

/// Truncates WALs before the [`PartMode::Cut`] parts of incomplete commands. Returns whether any
/// end moved.
fn cut_once(
    commands: &BTreeMap<Name, Vec<&FoundPart>>,
    starts: &BTreeMap<StreamId, Lsn>,
    ends: &mut BTreeMap<StreamId, Lsn>,
) -> bool {
    let mut has_moved = false;
    for found in commands.values() {
        if is_complete(found, ends) {
            continue;
        }
        for part in found.iter().filter(|part| part.mode == PartMode::Cut) {
            let start = starts.get(&part.stream).copied().unwrap_or_default();
            if let Some(end) = ends
                .get_mut(&part.stream)
                .filter(|end| part.lsn >= start && part.lsn < **end)
            {
                *end = part.lsn;
                has_moved = true;
            }
        }
    }
    has_moved
}

/// Whether every participant's part lies before its stream's end.
fn is_complete(found: &[&FoundPart], ends: &BTreeMap<StreamId, Lsn>) -> bool {
    let counts = |core: u16| {
        found.iter().any(|part| {
            part.stream.core == core && ends.get(&part.stream).is_some_and(|end| part.lsn < *end)
        })
    };
    found
        .iter()
        .all(|part| part.participants.iter().all(|core| counts(*core)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn stream(core: u16) -> StreamId {
        StreamId {
            generation: Generation(1),
            core,
        }
    }

    fn part(core: u16, lsn: u64, number: u64, mode: PartMode, participants: &[u16]) -> FoundPart {
        FoundPart {
            stream: stream(core),
            lsn: Lsn(lsn),
            origin: 0,
            number,
            mode,
            participants: participants.to_vec(),
        }
    }

    fn ends(all: &[u64]) -> Vec<(StreamId, Lsn)> {
        all.iter()
            .enumerate()
            .map(|(core, end)| (stream(core as u16), Lsn(*end)))
            .collect()
    }

    use PartMode::{Cut, Held};

    #[test]
    fn complete_command_is_kept() {
        let plan = Plan::of(
            ends(&[10, 10]),
            &[part(0, 4, 1, Held, &[0, 1]), part(1, 9, 1, Cut, &[0, 1])],
        );
        assert_eq!(
            plan,
            Plan {
                ends: ends(&[10, 10]),
                dropped: vec![]
            }
        );
    }

    #[test]
    fn held_parts_are_dropped_individually() {
        let parts = [
            part(0, 4, 1, Held, &[0, 1, 2]),
            part(1, 10, 1, Held, &[0, 1, 2]),
            part(2, 3, 1, Held, &[0, 1, 2]),
        ];
        let plan = Plan::of(ends(&[10, 10, 10]), &parts);
        assert_eq!(
            plan,
            Plan {
                ends: ends(&[10, 10, 10]),
                dropped: vec![(stream(0), 0, 1), (stream(2), 0, 1)]
            }
        );
        assert!(
            plan.drops(stream(0), 0, 1)
                && !plan.drops(stream(1), 0, 1)
                && !plan.drops(stream(0), 1, 1)
        );
        assert_eq!(
            (plan.end(stream(1)), plan.end(stream(3))),
            (Some(Lsn(10)), None)
        );
    }

    #[test]
    fn cuts_cascade() {
        // Command 2 lacks its part on core 2, which truncates core 1 before its part of command 1.
        let parts = [
            part(0, 8, 1, Cut, &[0, 1]),
            part(1, 7, 1, Cut, &[0, 1]),
            part(1, 6, 2, Cut, &[1, 2]),
            part(2, 12, 2, Cut, &[1, 2]),
            part(0, 9, 3, Held, &[0]),
        ];
        let plan = Plan::of(ends(&[20, 20, 12]), &parts);
        assert_eq!(
            plan,
            Plan {
                ends: ends(&[8, 6, 12]),
                dropped: vec![]
            }
        );
    }

    #[test]
    fn parts_in_a_snapshot_are_kept() {
        let parts = [
            part(0, 4, 1, Cut, &[0, 1]),
            part(0, 8, 2, Held, &[0, 1]),
            part(1, 3, 2, Held, &[0, 1]),
        ];
        let starts = [(stream(0), Lsn(5)), (stream(1), Lsn(5))];
        assert_eq!(
            Plan::since(&starts, ends(&[10, 10]), &parts),
            Plan {
                ends: ends(&[10, 10]),
                dropped: vec![]
            }
        );
    }

    #[test]
    fn gap_truncates_wal_or_drops_one_namespace() {
        let mut buffer = Vec::new();
        let found = |part: Part<'_>, lsn: u64| FoundPart::of(stream(0), Lsn(lsn), &part);
        let whole = found(gap(0, Lsn(4), &mut buffer), 4);
        let one = found(gap_of(0, Db(0xFFFE), Lsn(6), &mut buffer), 6);
        let filled = found(gap_filled(0, Lsn(8), &mut buffer), 8);
        assert_eq!(
            [&whole, &one, &filled].map(FoundPart::is_gap),
            [true, true, false]
        );
        assert_eq!(
            [&whole, &one, &filled].map(FoundPart::gap_db),
            [None, Some(Db(0xFFFE)), None]
        );
        assert_eq!(
            [&whole, &one, &filled].map(FoundPart::fills_gap),
            [false, false, true]
        );
        assert_eq!(
            Plan::of(ends(&[10]), &[whole.clone(), filled.clone()]).ends,
            ends(&[4])
        );
        let plan = Plan::of(ends(&[10]), &[one.clone(), filled]);
        assert_eq!(
            plan,
            Plan {
                ends: ends(&[10]),
                dropped: vec![(stream(0), 0, one.number)]
            }
        );
        let behind = Plan::since(&[(stream(0), Lsn(7))], ends(&[10]), &[whole, one]);
        assert_eq!(
            behind,
            Plan {
                ends: ends(&[10]),
                dropped: vec![]
            },
            "a snapshot covers the gap"
        );
    }

    #[test]
    fn command_numbers_are_scoped_by_generation() {
        let mut other = part(1, 3, 1, Held, &[0, 1]);
        other.stream.generation = Generation(2);
        let mut all = ends(&[10, 10]);
        all.push((other.stream, Lsn(10)));
        let plan = Plan::of(all, &[part(0, 4, 1, Held, &[0, 1]), other.clone()]);
        assert_eq!(plan.dropped, [(stream(0), 0, 1), (other.stream, 0, 1)]);
    }

    /// Commands in log order, each with a mode and its participating cores.
    fn commands() -> impl Strategy<Value = Vec<(bool, Vec<u16>)>> {
        prop::collection::vec(
            (
                any::<bool>(),
                prop::collection::btree_set(0..4u16, 1..4)
                    .prop_map(|set| set.into_iter().collect()),
            ),
            0..20,
        )
    }

    proptest! {
        #[test]
        fn commands_are_atomic_across_wals(
            commands in commands(),
            lost in prop::array::uniform4(0u64..12)
        ) {
            let mut lengths = [0u64; 4];
            let mut parts = Vec::new();
            for (number, (is_held, cores)) in commands.iter().enumerate() {
                for core in cores {
                    lengths[usize::from(*core)] += 1;
                    parts.push(part(
                        *core,
                        lengths[usize::from(*core)],
                        number as u64,
                        if *is_held { Held } else { Cut },
                        cores,
                    ));
                }
            }
            let found: Vec<u64> = lengths
                .iter()
                .zip(lost)
                .map(|(len, lost)| (len + 1).saturating_sub(lost).max(1))
                .collect();
            let plan = Plan::of(ends(&found), &parts);
            let counts = |part: &FoundPart| {
                part.lsn < plan.end(part.stream).unwrap()
                    && !plan.drops(part.stream, part.origin, part.number)
            };
            for (number, (_, cores)) in commands.iter().enumerate() {
                let counted = parts
                    .iter()
                    .filter(|part| part.number == number as u64 && counts(part))
                    .count();
                prop_assert!(
                    counted == 0 || counted == cores.len(),
                    "command {number} counts on {counted} of {}",
                    cores.len()
                );
            }
            for ((_, end), found) in plan.ends.iter().zip(&found) {
                prop_assert!(end.0 <= *found);
                // The cut is minimal: a WAL ends where it was torn, or before a `Cut` part.
                prop_assert!(
                    end.0 == *found
                        || parts
                            .iter()
                            .any(|part| part.mode == Cut && part.lsn == *end)
                );
            }
            if lost == [0; 4] {
                prop_assert_eq!(
                    plan,
                    Plan {
                        ends: ends(&found),
                        dropped: vec![]
                    }
                );
            }
        }
    }
}
