//! The settings of an asynchronous group, and those that it cannot honor.

use super::{ReplicationMode, conflict, invalid};
use crate::ConfigError;
use crate::durability::Level;
use crate::gateway_socket::GatewayPort;
use crate::settings::Settings;
use base::slot_map::SlotMap;
use replication::{ASYNC_MODE, MODE_KEY, NodeInfo, StreamSettings, WITNESS_KEY};

/// By default, what waits for one follower may take this fraction of `maxmemory`, but at least the
/// minimum.
const LAG_DIVISOR: u64 = 8;
const LAG_BYTES_MIN: u64 = 64 << 20;

impl Settings {
    /// Whether this server is a member of a group with `--replication async`.
    pub fn is_async_group(&self) -> bool {
        self.peers.mode == ReplicationMode::Async
    }

    pub fn is_witness(&self) -> bool {
        self.peers.is_witness
    }

    pub fn stream_settings(&self, placement: SlotMap) -> StreamSettings {
        let mut lag_bytes_max = self.peers.catch_up_bytes.or_default();
        if self.peers.catch_up_bytes.0.is_none() && self.memory_bytes_max > 0 {
            let share_bytes = self.memory_bytes_max / LAG_DIVISOR;
            lag_bytes_max = lag_bytes_max.min(share_bytes.max(LAG_BYTES_MIN));
        }
        let backlog_bytes = self.peers.backlog_bytes.min(lag_bytes_max);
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
    // These serve or retain a majority's log.
    let startup = &settings.startup;
    let is_open = |port: Option<GatewayPort>| port.and_then(GatewayPort::number).is_some();
    let need_sync = [
        (is_open(startup.sql_port), "SQL (--sql-port)"),
        (is_open(startup.etcd_port), "the etcd API (--etcd-port)"),
        (
            is_open(startup.rcp_port),
            "the state machine protocol (--rcp-port)",
        ),
        (
            startup
                .archive
                .store
                .as_ref()
                .is_some_and(|store| !store.is_empty()),
            "the log archive (--archive)",
        ),
    ];
    if let Some((_, feature)) = need_sync.iter().find(|(is_used, _)| *is_used) {
        return Err(unavailable(feature));
    }
    if settings.uses_read_index() {
        return Err(unavailable("--read-mode read-index"));
    }
    if !settings.peers.follower_staleness.is_zero() {
        return Err(unavailable("--follower-staleness-ms"));
    }
    if settings.peers.catch_up_bytes.or_default() < 1 << 20 {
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
