//! Restore points: a time or a WAL entry.

use base::clock::timestamp;
use shards::wal::{Generation, Lsn, StreamId};

/// A WAL entry's ID: `generation.core.lsn`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryName {
    pub(crate) stream: StreamId,
    pub(crate) lsn: Lsn,
}

impl EntryName {
    pub(crate) fn parse(text: &str) -> Result<EntryName, String> {
        let unusable = || {
            format!("invalid WAL entry `{text}`: expected GENERATION.CORE.LSN, such as 3.0.1742")
        };
        let mut numbers = text.split('.');
        let mut next = || {
            numbers
                .next()
                .filter(|part| part.bytes().all(|byte| byte.is_ascii_digit()))
        };
        let generation = next();
        let core = next();
        let lsn = next();
        let (Some(generation), Some(core), Some(lsn)) = (generation, core, lsn) else {
            return Err(unusable());
        };
        let stream = StreamId {
            generation: Generation(generation.parse().map_err(|_| unusable())?),
            core: core.parse().map_err(|_| unusable())?,
        };
        let name = EntryName {
            stream,
            lsn: Lsn(lsn.parse().map_err(|_| unusable())?),
        };
        if numbers.next().is_some() || stream.generation == Generation(0) || name.lsn == Lsn(0) {
            Err(unusable())
        } else {
            Ok(name)
        }
    }
}

/// A resolved restore point.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Point {
    /// Entries with later timestamps are excluded.
    pub(crate) clock_ms: u64,
    /// Later entries of the same WAL are excluded too.
    pub(crate) last: Option<EntryName>,
}

impl Point {
    /// Whether this point precedes the given entry, which is then excluded.
    pub(crate) fn is_before(&self, stream: StreamId, lsn: Lsn, clock_ms: u64) -> bool {
        clock_ms > self.clock_ms
            || self
                .last
                .is_some_and(|last| last.stream == stream && lsn > last.lsn)
    }
}

/// The restore point that the user requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wanted {
    /// The entire backup.
    Everything,
    /// Up to a timestamp.
    Time(u64),
    /// Up to and including an entry.
    Entry(EntryName),
}

impl Wanted {
    pub(crate) fn of(time: Option<&str>, entry: Option<&str>) -> Result<Wanted, String> {
        match (time, entry) {
            (Some(time), _) => timestamp::parse(time).map(Wanted::Time),
            (None, Some(entry)) => EntryName::parse(entry).map(Wanted::Entry),
            (None, None) => Ok(Wanted::Everything),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_named_by_three_numbers() {
        let name = EntryName {
            stream: StreamId {
                generation: Generation(3),
                core: 0,
            },
            lsn: Lsn(1742),
        };
        assert_eq!(EntryName::parse("3.0.1742"), Ok(name));
        for text in [
            "",
            "3",
            "3.0",
            "3.0.0",
            "0.0.1",
            "3.0.1.2",
            "3.70000.1",
            "3.-1.1",
            "+3.0.1",
            "3..1",
            "a.b.c",
        ] {
            assert!(EntryName::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn point_excludes_later_times_and_later_entries_of_its_wal() {
        let last = EntryName::parse("3.1.10").unwrap();
        let other = StreamId {
            generation: Generation(3),
            core: 0,
        };
        let time = Point {
            clock_ms: 100,
            last: None,
        };
        assert_eq!(
            [99, 100, 101].map(|clock| time.is_before(other, Lsn(1), clock)),
            [false, false, true]
        );
        let entry = Point {
            clock_ms: 100,
            last: Some(last),
        };
        assert_eq!(
            [9, 10, 11].map(|lsn| entry.is_before(last.stream, Lsn(lsn), 100)),
            [false, false, true]
        );
        assert_eq!(
            [9, 10, 11].map(|lsn| entry.is_before(other, Lsn(lsn), 100)),
            [false; 3]
        );
    }
}
