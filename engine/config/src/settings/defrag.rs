//! The `activedefrag` settings.

use super::Kind::{Bytes, Count, Switch};
use super::Setting;
use super::accessors::{field, keep, switch, yes};
use super::kind::{UNBOUNDED, put};

/// When defragmentation runs and how fast. Waste is resident memory minus used memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DefragSettings {
    /// Whether cycles start automatically.
    pub is_enabled: bool,
    /// Waste that never starts a cycle.
    pub waste_bytes_ignored: u64,
    /// Waste, relative to used memory, that starts a cycle.
    pub waste_percent_lower: u64,
    /// Waste, relative to used memory, at which a cycle runs at full speed.
    pub waste_percent_upper: u64,
    /// CPU share at the lower threshold.
    pub cpu_percent_min: u64,
    /// CPU share at the upper threshold.
    pub cpu_percent_max: u64,
    /// Allocations visited per step.
    pub step_len: usize,
}

impl Default for DefragSettings {
    fn default() -> DefragSettings {
        DefragSettings {
            is_enabled: true,
            waste_bytes_ignored: 32 << 20,
            waste_percent_lower: 10,
            waste_percent_upper: 100,
            cpu_percent_min: 1,
            cpu_percent_max: 25,
            step_len: 1000,
        }
    }
}

pub(super) const ENABLED: Setting = switch!("activedefrag", defrag.is_enabled)
    .summary("Compacts memory in the background and returns it to the operating system.");

pub(super) const CYCLE_MAX: Setting = field!(
    "active-defrag-cycle-max",
    defrag.cpu_percent_max,
    Count(1, 99, "percent")
)
.summary("CPU share of each core for defragmentation at the upper threshold.");

pub(super) const CYCLE_MIN: Setting = field!(
    "active-defrag-cycle-min",
    defrag.cpu_percent_min,
    Count(1, 99, "percent")
)
.summary("CPU share of each core for defragmentation at the lower threshold.");

pub(super) const IGNORE_BYTES: Setting = field!(
    "active-defrag-ignore-bytes",
    defrag.waste_bytes_ignored,
    Bytes(0, u64::MAX)
)
.summary("Wasted memory below which defragmentation does not start.");

pub(super) const MAX_SCAN_FIELDS: Setting = field!(
    "active-defrag-max-scan-fields",
    defrag.step_len,
    Count(1, UNBOUNDED, "")
)
.summary("Keys or collection elements that one defragmentation step visits.");

pub(super) const THRESHOLD_LOWER: Setting = field!(
    "active-defrag-threshold-lower",
    defrag.waste_percent_lower,
    Count(0, 1000, "percent")
)
.summary("Wasted memory, relative to used memory, at which defragmentation starts.");

pub(super) const THRESHOLD_UPPER: Setting = field!(
    "active-defrag-threshold-upper",
    defrag.waste_percent_upper,
    Count(0, 1000, "percent")
)
.summary("Wasted memory, relative to used memory, at which defragmentation runs at full speed.");
