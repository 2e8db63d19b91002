//! What orders the writes of a key, and what records how one has travelled between regions.

/// A *sequence* is a hybrid timestamp: the Unix time in milliseconds, followed by this many bits of
/// a counter.
const COUNTER_BITS: u32 = 16;

/// The first sequence of a millisecond.
pub(super) fn sequence_at(unix_ms: u64) -> u64 {
    unix_ms << COUNTER_BITS
}

pub(super) fn unix_ms_of(sequence: u64) -> u64 {
    sequence >> COUNTER_BITS
}

/// Orders the writes of a key in all regions, by its fields in turn. The highest wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Version {
    /// The sequence of the write in the region that made it. Zero for a value from an initial copy.
    pub(super) time: u64,
    /// That region's ID, its `Definition::origin`, which breaks ties. For a copy, the value's hash.
    pub(super) origin: u64,
    /// Orders only the copies of one write. A region that has evicted a value passes its version on
    /// without it, and the value supersedes that. A delete has it set only where it was made.
    pub(super) has_value: bool,
}

impl Version {
    /// Whether it is of an earlier write, with or without the value.
    pub(super) fn precedes(self, other: Version) -> bool {
        (self.time, self.origin) < (other.time, other.origin)
    }
}

/// How a change has reached this region. The default is for one that starts here.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Route {
    /// The [source](super::rows::Progress::source) of the last link, which need not get it back.
    /// Zero matches no link.
    pub(super) source: u64,
    pub(super) hops: Hops,
}

impl Route {
    /// Sends the change from here to all links again, in a new round.
    pub(super) fn restarted(self) -> Route {
        let next_round = self.hops.round() + 1;
        Route {
            source: 0,
            hops: Hops(next_round.saturating_mul(Hops::PER_ROUND)),
        }
    }
}

/// How often a change was restarted, and how many links it has crossed since. Rows and pages hold
/// both as this one number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Hops(pub(super) u64);

impl Hops {
    const PER_ROUND: u64 = 32;
    /// A change that has crossed this many links in one round may be travelling around a cycle.
    const CIRCULAR_MIN: u64 = 16;

    /// After one more link.
    pub(super) fn next(self) -> Hops {
        Hops(self.0.saturating_add(1))
    }

    /// The number of restarts.
    pub(super) fn round(self) -> u64 {
        self.0 / Hops::PER_ROUND
    }

    pub(super) fn may_be_circular(self) -> bool {
        self.0 % Hops::PER_ROUND >= Hops::CIRCULAR_MIN
    }
}
