//! Connection migration: moves a connection to the core that owns nearly all of its keys, so that
//! its requests need no forwarding.
//!
//! | Module | Job |
//! | --- | --- |
//! | [`affinity`] | Finds the core that a connection uses |
//! | [`directory`] | Connections in transit, the location of moved ones, and each core's openings |
//! | [`transfer`] | Detaches an idle connection from one core and adopts it on another |
//!
//! A core accepts connections only while it has time to spare, and returns them to their original
//! cores when it is saturated.

mod affinity;
mod directory;
mod transfer;

pub(crate) use affinity::Affinity;
pub(crate) use directory::SharedMigration;

use base::slot_map::CoreId;
use directory::Destination;
use netio::{ConnId, MonotonicNs};
use std::sync::Arc;

/// A core that is less busy than this accepts connections. Busy time leaves out the kernel's work
/// for receiving, so a saturated core stays well below 100%.
const IDLE_PERCENT_MAX: u64 = 40;
/// A core that is busier than this for [`SATURATED_TICKS_MIN`] periodic ticks returns connections.
const SATURATED_PERCENT_MIN: u64 = 70;
const SATURATED_TICKS_MIN: u32 = 10;
/// How many connections a core accepts per periodic tick. Their load shows only at the next one.
const OPENINGS_PER_TICK: u32 = 4;
/// How long a connection may take to become idle before its move is abandoned.
const DEPARTURE_NS_MAX: u64 = 1_000_000_000;

/// One core's part in connection migration.
pub(crate) struct ConnectionMigration {
    /// `connection-migration`.
    is_enabled: bool,
    /// This core's entry in the shared state.
    own: Arc<Destination>,
    departures: Vec<Departure>,
    /// The core's busy time at the last periodic tick.
    busy_ns: u64,
    saturated_ticks: u32,
}

/// A connection that moves as soon as it is idle.
struct Departure {
    conn: ConnId,
    to: CoreId,
    deadline: MonotonicNs,
    /// Consecutive attempts to detach the socket. The first one stops receiving, which io_uring
    /// confirms in a later iteration.
    attempts: u32,
}

impl ConnectionMigration {
    pub(crate) fn new(core: CoreId, shared: &SharedMigration) -> ConnectionMigration {
        ConnectionMigration {
            is_enabled: false,
            own: shared.destination(core).clone(),
            departures: Vec::new(),
            busy_ns: 0,
            saturated_ticks: 0,
        }
    }

    pub(crate) fn set_enabled(&mut self, is_enabled: bool) {
        self.is_enabled = is_enabled;
    }

    #[inline]
    pub(crate) fn has_arrivals(&self) -> bool {
        self.own.has_arrivals()
    }

    #[inline]
    pub(crate) fn has_departures(&self) -> bool {
        !self.departures.is_empty()
    }

    /// Whether a connection receives nothing until the next iteration, which must not wait.
    pub(crate) fn is_detaching(&self) -> bool {
        self.departures
            .iter()
            .any(|departure| departure.attempts > 0)
    }

    fn is_departing(&self, id: ConnId) -> bool {
        self.departures.iter().any(|departure| departure.conn == id)
    }

    /// Measures the load since the last periodic tick, and returns the openings until the next.
    fn measure_load(&mut self, busy_ns: u64, elapsed_ns: u64) -> u32 {
        // `CONFIG RESETSTAT` resets the busy time.
        let busy_percent = busy_ns.saturating_sub(self.busy_ns) * 100 / elapsed_ns.max(1);
        self.busy_ns = busy_ns;
        if busy_percent > SATURATED_PERCENT_MIN {
            self.saturated_ticks = self.saturated_ticks.saturating_add(1);
        } else {
            self.saturated_ticks = 0;
        }
        if self.is_enabled && busy_percent < IDLE_PERCENT_MAX {
            OPENINGS_PER_TICK
        } else {
            0
        }
    }

    fn is_saturated(&self) -> bool {
        self.saturated_ticks >= SATURATED_TICKS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK_NS: u64 = 100_000_000;

    fn tick(migration: &mut ConnectionMigration, busy_percent: u64) -> u32 {
        let busy_ns = migration.busy_ns + TICK_NS * busy_percent / 100;
        migration.measure_load(busy_ns, TICK_NS)
    }

    #[test]
    fn only_an_idle_core_has_openings() {
        let mut migration = ConnectionMigration::new(CoreId(0), &SharedMigration::new(2));
        assert_eq!(tick(&mut migration, 0), 0);
        migration.set_enabled(true);
        assert_eq!(tick(&mut migration, 39), OPENINGS_PER_TICK);
        assert_eq!(tick(&mut migration, 40), 0);
    }

    #[test]
    fn a_short_burst_does_not_saturate_a_core() {
        let mut migration = ConnectionMigration::new(CoreId(0), &SharedMigration::new(2));
        for _ in 0..2 {
            for _ in 1..SATURATED_TICKS_MIN {
                tick(&mut migration, 95);
            }
            assert!(!migration.is_saturated());
            tick(&mut migration, 60);
        }
        for _ in 0..SATURATED_TICKS_MIN {
            tick(&mut migration, 95);
        }
        assert!(migration.is_saturated());
    }
}
