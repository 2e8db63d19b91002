//! Determines which WALs recovery needs, from which LSN, and which files are missing. It works on
//! file names and generation manifests without I/O, and is shared with `corewheel check`.

use shards::wal::{FoundPart, Generation, GenerationManifest, Lsn, Manifest, StreamId};
use std::collections::BTreeMap;

/// A directory's generation manifests and WAL segment names.
#[derive(Debug, Default)]
pub struct History {
    /// The readable generation manifests.
    pub openings: BTreeMap<Generation, GenerationManifest>,
    /// Each WAL's segment numbers, ascending.
    pub streams: BTreeMap<StreamId, Vec<u64>>,
}

/// A WAL that recovery must read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequiredStream {
    /// Its core and generation.
    pub id: StreamId,
    /// Its consecutive segments; at least one.
    pub segments: Vec<u64>,
    /// The next segment's number, if it is missing but later ones exist.
    pub missing: Option<u64>,
    /// The first required LSN.
    pub from: Lsn,
    /// The first entry that may have to be applied.
    pub replay_from: Lsn,
    /// The last entry that a snapshot was built upon.
    pub durable: Lsn,
    /// The exclusive end LSN, if a later generation has fixed it.
    pub decided: Option<Lsn>,
}

/// A required file that is missing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// A generation manifest.
    Opening(Generation),
    /// One or all segments of a WAL.
    Segment {
        /// The WAL.
        id: StreamId,
        /// The segment number.
        seq: u64,
        /// The WAL has no segments at all.
        all: bool,
        /// The first entry that was needed.
        from: Lsn,
        /// The exclusive end LSN, if a later generation has fixed it.
        decided: Option<Lsn>,
    },
}

impl History {
    /// The next generation: one more than the highest in any WAL, generation manifest or snapshot.
    pub fn generation_next<'a>(
        &self,
        snapshots: impl IntoIterator<Item = &'a Manifest>,
    ) -> Generation {
        let all = self
            .openings
            .keys()
            .copied()
            .chain(self.streams.keys().map(|stream| stream.generation));
        let all = all.chain(snapshots.into_iter().map(generation_of));
        Generation(all.map(|generation| generation.0).max().unwrap_or(0) + 1)
    }

    /// What a start as generation `next` must read on top of the snapshot `base`. Missing
    /// generation manifests come first, then each WAL, or its missing segment, in replay order.
    pub fn needed(
        &self,
        base: Option<&Manifest>,
        next: Generation,
    ) -> Vec<Result<RequiredStream, Missing>> {
        let first = base.map_or(Generation(0), generation_of);
        let unopened = (first.0 + 1..next.0)
            .map(Generation)
            .filter(|generation| !self.openings.contains_key(generation));
        let described = self
            .openings
            .values()
            .flat_map(|manifest| &manifest.plan.ends)
            .map(|(stream, _)| stream);
        let later = self
            .streams
            .keys()
            .chain(described)
            .filter(|stream| stream.generation > first);
        let mut wanted: BTreeMap<StreamId, Lsn> = later.map(|stream| (*stream, Lsn(1))).collect();
        wanted.extend(base.iter().flat_map(|base| &base.log_start).copied());
        let streams = wanted
            .into_iter()
            .filter_map(|(id, from)| self.needed_of(base, id, from).transpose());
        unopened
            .map(|generation| Err(Missing::Opening(generation)))
            .chain(streams)
            .collect()
    }

    /// `None` if the WAL never had entries.
    fn needed_of(
        &self,
        base: Option<&Manifest>,
        id: StreamId,
        from: Lsn,
    ) -> Result<Option<RequiredStream>, Missing> {
        let decided = self.decided(id);
        let mut segments = self.streams.get(&id).cloned().unwrap_or_default();
        let missing = |all| Missing::Segment {
            id,
            seq: 0,
            all,
            from,
            decided,
        };
        let Some(first) = segments.first().copied() else {
            let had_entries = from > Lsn(1) || decided.is_some_and(|end| end > Lsn(1));
            return if had_entries {
                Err(missing(true))
            } else {
                Ok(None)
            };
        };
        if from == Lsn(1) && first != 0 {
            return Err(missing(false));
        }
        let gap = segments.windows(2).position(|pair| pair[1] != pair[0] + 1);
        let missing = gap.map(|index| segments[index] + 1);
        segments.truncate(gap.map_or(usize::MAX, |index| index + 1));
        let sections = || {
            base.iter()
                .flat_map(|base| &base.sections)
                .filter(|section| section.file == id.core)
        };
        let as_of = || {
            sections()
                .map(|section| section.as_of)
                .filter(|(generation, _)| *generation == id.generation)
        };
        let replay_from = as_of().map(|(_, lsn)| lsn).min().unwrap_or(from);
        let durable = Lsn(as_of().map(|(_, lsn)| lsn).max().unwrap_or(from).0 - 1);
        Ok(Some(RequiredStream {
            id,
            segments,
            missing,
            from,
            replay_from,
            durable,
            decided,
        }))
    }

    /// A WAL's exclusive end LSN, if a later generation has fixed it. A repair may have moved the
    /// end back to before a corruption, so the lowest one applies.
    pub fn decided(&self, id: StreamId) -> Option<Lsn> {
        let later = self.openings.range(Generation(id.generation.0 + 1)..);
        later
            .flat_map(|(_, manifest)| &manifest.plan.ends)
            .filter(|(stream, _)| *stream == id)
            .map(|(_, end)| *end)
            .min()
    }

    /// Whether an earlier start or repair has dropped this part.
    pub fn has_dropped(&self, part: &FoundPart) -> bool {
        self.openings
            .values()
            .any(|manifest| manifest.plan.dropped.contains(&part.name()))
    }

    /// Finds the gap marker at which a WAL builds on a base snapshot other than the loaded one, if
    /// later state depends on it. `end` is the WAL's exclusive end LSN, and `parts` are the parts
    /// found in it.
    pub fn without_base<'p>(
        &self,
        stream: &RequiredStream,
        end: Lsn,
        parts: &'p [FoundPart],
    ) -> Option<&'p FoundPart> {
        // Nothing depends on a namespace's writes that an earlier start has dropped.
        let counts = |part: &&FoundPart| {
            part.is_gap() && !(part.gap_db().is_some() && self.has_dropped(part))
        };
        let was_filled = |gap: &FoundPart| {
            parts
                .iter()
                .any(|part| part.fills_gap() && (gap.lsn..end).contains(&part.lsn))
        };
        let mut gaps = parts
            .iter()
            .filter(|part| (stream.replay_from..end).contains(&part.lsn))
            .filter(counts);
        gaps.find(|gap| stream.decided.is_some() || was_filled(gap))
    }

    /// Finds a WAL that has lost all its files. It must have had one, because no core writes an
    /// entry until every core of the generation has its first segment. `ends` has the exclusive end
    /// LSN of each scanned WAL.
    pub fn robbed(&self, ends: impl IntoIterator<Item = (StreamId, Lsn)>) -> Option<Missing> {
        let written = ends
            .into_iter()
            .filter(|(_, end)| *end > Lsn(1))
            .map(|(id, _)| id.generation)
            .max()?;
        let cores = 0..self.openings.get(&written)?.core_count;
        let mut streams = cores.map(|core| StreamId {
            generation: written,
            core,
        });
        let id =
            streams.find(|id| !self.streams.contains_key(id) && self.decided(*id).is_none())?;
        Some(Missing::Segment {
            id,
            seq: 0,
            all: true,
            from: Lsn(1),
            decided: None,
        })
    }
}

/// The generation in which a snapshot was made.
pub fn generation_of(manifest: &Manifest) -> Generation {
    manifest
        .log_start
        .iter()
        .map(|(stream, _)| stream.generation)
        .max()
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use shards::wal::{NodeId, Plan};

    fn stream(generation: u64, core: u16) -> StreamId {
        StreamId {
            generation: Generation(generation),
            core,
        }
    }

    fn history(cores: u16, decided: &[(StreamId, u64)], streams: &[(StreamId, &[u64])]) -> History {
        let newest = streams
            .iter()
            .map(|(id, _)| id.generation.0)
            .max()
            .unwrap_or(0);
        let manifest = |generation: u64| {
            let ends = decided
                .iter()
                .filter(|(id, _)| id.generation.0 + 1 == generation)
                .map(|(id, end)| (*id, Lsn(*end)))
                .collect();
            let plan = Plan {
                ends,
                dropped: vec![],
            };
            GenerationManifest {
                node: NodeId([0; 16]),
                generation: Generation(generation),
                core_count: cores,
                plan,
                clock_ms: 0,
                created_ms: 0,
            }
        };
        History {
            openings: (1..=newest)
                .map(|generation| (Generation(generation), manifest(generation)))
                .collect(),
            streams: streams
                .iter()
                .map(|(id, segments)| (*id, segments.to_vec()))
                .collect(),
        }
    }

    #[test]
    fn missing_segment_is_reported_and_later_ones_are_skipped() {
        let history = history(1, &[], &[(stream(1, 0), &[0, 1, 3, 4])]);
        let needed = history.needed(None, Generation(2)).remove(0).unwrap();
        assert_eq!((needed.segments, needed.missing), (vec![0, 1], Some(2)));
        let begins_late = self::history(1, &[], &[(stream(1, 0), &[1, 2])])
            .needed(None, Generation(2))
            .remove(0);
        std::assert_matches!(
            begins_late,
            Err(Missing::Segment {
                seq: 0,
                all: false,
                ..
            })
        );
    }

    #[test]
    fn reports_missing_generation_manifest_and_missing_wal() {
        let mut history = history(1, &[(stream(1, 0), 7)], &[(stream(2, 0), &[0])]);
        history.openings.remove(&Generation(1));
        let needed = history.needed(None, Generation(3));
        assert_eq!(needed[0], Err(Missing::Opening(Generation(1))));
        std::assert_matches!(
            needed[1],
            Err(Missing::Segment {
                all: true,
                decided: Some(Lsn(7)),
                ..
            })
        );
        assert_eq!(needed[2].as_ref().unwrap().id, stream(2, 0));
    }

    #[test]
    fn detects_a_core_whose_segments_are_all_missing() {
        let history = history(
            2,
            &[(stream(1, 0), 5), (stream(1, 1), 1)],
            &[(stream(1, 0), &[0]), (stream(2, 0), &[0])],
        );
        assert_eq!(
            history.robbed([(stream(1, 0), Lsn(5)), (stream(2, 0), Lsn(1))]),
            None,
            "an earlier generation fixed that WAL as empty"
        );
        std::assert_matches!(history.robbed([(stream(2, 0), Lsn(2))]),
            Some(Missing::Segment { id, .. }) if id == stream(2, 1));
    }
}
