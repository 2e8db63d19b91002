//! The `activedefrag` settings.

use super::Kind::{Bytes, Count, Switch};
use super::Setting;
use super::accessors::{keep, yes};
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

pub(super) const ENABLED: Setting = Setting {
    name: "activedefrag",
    summary: "Compacts memory in the background and returns it to the operating system.",
    kind: Switch,
    get: |s| yes(s.defrag.is_enabled),
    set: Some(|s, text| keep(&mut s.defrag.is_enabled, text == "yes")),
};

pub(super) const CYCLE_MAX: Setting = Setting {
    name: "active-defrag-cycle-max",
    summary: "CPU share of each core for defragmentation at the upper threshold.",
    kind: Count(1, 99, "percent"),
    get: |s| s.defrag.cpu_percent_max.to_string(),
    set: Some(|s, text| put(&mut s.defrag.cpu_percent_max, text)),
};

pub(super) const CYCLE_MIN: Setting = Setting {
    name: "active-defrag-cycle-min",
    summary: "CPU share of each core for defragmentation at the lower threshold.",
    kind: Count(1, 99, "percent"),
    get: |s| s.defrag.cpu_percent_min.to_string(),
    set: Some(|s, text| put(&mut s.defrag.cpu_percent_min, text)),
};

pub(super) const IGNORE_BYTES: Setting = Setting {
    name: "active-defrag-ignore-bytes",
    summary: "Wasted memory below which defragmentation does not start.",
    kind: Bytes(0, u64::MAX),
    get: |s| s.defrag.waste_bytes_ignored.to_string(),
    set: Some(|s, text| put(&mut s.defrag.waste_bytes_ignored, text)),
};

pub(super) const MAX_SCAN_FIELDS: Setting = Setting {
    name: "active-defrag-max-scan-fields",
    summary: "Keys or collection elements that one defragmentation step visits.",
    kind: Count(1, UNBOUNDED, ""),
    get: |s| s.defrag.step_len.to_string(),
    set: Some(|s, text| put(&mut s.defrag.step_len, text)),
};

pub(super) const THRESHOLD_LOWER: Setting = Setting {
    name: "active-defrag-threshold-lower",
    summary: "Wasted memory, relative to used memory, at which defragmentation starts.",
    kind: Count(0, 1000, "percent"),
    get: |s| s.defrag.waste_percent_lower.to_string(),
    set: Some(|s, text| put(&mut s.defrag.waste_percent_lower, text)),
};

pub(super) const THRESHOLD_UPPER: Setting = Setting {
    name: "active-defrag-threshold-upper",
    summary: "Wasted memory, relative to used memory, at which defragmentation runs at full speed.",
    kind: Count(0, 1000, "percent"),
    get: |s| s.defrag.waste_percent_upper.to_string(),
    set: Some(|s, text| put(&mut s.defrag.waste_percent_upper, text)),
};
