//! The settings of an asynchronous group, and those that it cannot honor.

use super::{conflict, invalid};
use crate::ConfigError;
use crate::durability::Level;
use crate::settings::Settings;
use base::slot_map::SlotMap;
use replication::{ASYNC_MODE, MODE_KEY, NodeInfo, StreamSettings, WITNESS_KEY};

/// By default, what waits for one follower may take this fraction of `maxmemory`, but at least the
/// minimum.
const LAG_DIVISOR: u64 = 8;
const LAG_BYTES_MIN: u64 = 64 << 20;

/// The options that serve or retain a majority's log, with their names for an error.
const NEED_SYNC: [(&str, &str); 4] = [
    ("sql-port", "SQL"),
    ("etcd-port", "the etcd API"),
    ("rcp-port", "the state machine protocol"),
    ("archive", "the log archive"),
];

impl Settings {
    /// Whether this server is a member of a group with `--replication async`.
    pub fn is_async_group(&self) -> bool {
        self.peer_option("replication") == ASYNC_MODE
    }

    pub fn is_witness(&self) -> bool {
        self.peer_option("witness") == "yes"
    }

    pub fn stream_settings(&self, placement: SlotMap) -> StreamSettings {
        let mut lag_bytes_max = self.peer_number("peer-catch-up-bytes");
        if !self.fixed.contains_key("peer-catch-up-bytes") && self.memory_bytes_max > 0 {
            let share_bytes = self.memory_bytes_max / LAG_DIVISOR;
            lag_bytes_max = lag_bytes_max.min(share_bytes.max(LAG_BYTES_MIN));
        }
        let backlog_bytes = self.peer_number("peer-backlog-bytes").min(lag_bytes_max);
        let cores = placement.cores();
        StreamSettings {
            partitions: cores.map(|core| placement.partitions_of(core)).collect(),
            backlog_bytes: backlog_bytes as usize,
            lag_bytes_max: lag_bytes_max as usize,
        }
    }

    /// Fails if one of `levels` promises a WAL that this server will not write.
    pub(crate) fn check_async_durability(
        &self,
        mut levels: impl Iterator<Item = Level>,
    ) -> Result<(), String> {
        match levels.find(|level| *level != Level::None) {
            Some(level) if self.is_async_group() => Err(format!(
                "durability {level} is not available with --replication async, which keeps values \
                 off the disk"
            )),
            _ => Ok(()),
        }
    }
}

/// Adds the mode to what the node advertises.
pub(super) fn configure(settings: &Settings, node: &mut NodeInfo) -> Result<(), ConfigError> {
    if settings.is_witness() {
        node.metadata.insert(WITNESS_KEY.into(), "yes".into());
    }
    if !settings.is_async_group() {
        return Ok(());
    }
    node.metadata.insert(MODE_KEY.into(), ASYNC_MODE.into());
    let unavailable = |what: &str| {
        conflict(format!(
            "{what} is not available with --replication async, where a failover can lose writes"
        ))
    };
    for (option, feature) in NEED_SYNC {
        let value = settings.fixed.get(option).map_or("", String::as_str);
        if !["", "off"].contains(&value) {
            return Err(unavailable(&format!("{feature} (--{option})")));
        }
    }
    if settings.uses_read_index() {
        return Err(unavailable("--read-mode read-index"));
    }
    if settings.peer_number("follower-staleness-ms") > 0 {
        return Err(unavailable("--follower-staleness-ms"));
    }
    if settings.peer_number("peer-catch-up-bytes") < 1 << 20 {
        return Err(invalid(
            "peer-catch-up-bytes",
            "an asynchronous group needs at least 1mb",
        ));
    }
    let configured = settings.configured_durability();
    let overrides = settings
        .namespaces
        .iter()
        .filter_map(|each| each.durability);
    settings
        .check_async_durability(configured.levels().chain(overrides))
        .map_err(conflict)
}
