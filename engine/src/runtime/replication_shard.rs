//! Starts the replication shard's thread, and decides what becomes of standalone data in the
//! directory.

use super::server::ServerError;
use crate::shared_state::SharedState;
use config::replica_set::ReplicaSetConfig;
use config::settings::Settings;
use netio::{Facts, Wake};
use persistence::data_dir::DataDir;
use persistence::recovery::RecoveryError;
use replication::Shard;
use shards::wal::{segment_of, snapshot_id, snapshot_name};
use std::fmt::Display;
use std::net::TcpListener;
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

pub(super) type ShardThread = JoinHandle<Result<(), replication::Error>>;

pub(super) fn refused(why: impl Display) -> ServerError {
    ServerError::Refused(RecoveryError::Machine(why.to_string()))
}

/// A member's validated configuration and its bound peer port.
pub(super) struct MemberSetup {
    config: replication::Config,
    initial_snapshot: Option<u64>,
    listener: OwnedFd,
}

impl MemberSetup {
    /// `None` for a standalone server. `save_standalone` must leave all data of the directory in
    /// its newest snapshot.
    pub(super) fn new(
        settings: &Settings,
        save_standalone: impl FnOnce() -> Result<(), ServerError>,
    ) -> Result<Option<MemberSetup>, ServerError> {
        let Some(ReplicaSetConfig {
            listen,
            raft: config,
        }) = ReplicaSetConfig::from_settings(settings).map_err(refused)?
        else {
            return Ok(None);
        };
        if let Some(origin) = &settings.origin {
            return Err(refused(format!(
                "a replica of {origin} cannot be a replica set member; run REPLICAOF NO ONE on it \
                 first"
            )));
        }
        let listener = match replication::socket_path(&config.node.peer_address) {
            Some(path) => replication::listen_on_socket(path)
                .map_err(|error| format!("{}: {error}", path.display())),
            None => TcpListener::bind(listen)
                .map(OwnedFd::from)
                .map_err(|error| format!("{listen}: {error}")),
        };
        let listener =
            listener.map_err(|error| refused(format!("cannot listen for peers on {error}")))?;
        let directory = DataDir::new(&config.dir);
        let newest_snapshot = || {
            let ids = names(&directory.snapshots())?
                .into_iter()
                .filter_map(|name| snapshot_id(&name));
            Ok(ids.filter(|id| directory.manifest(*id).exists()).max())
        };
        let has_wal = names(&directory.log())?
            .iter()
            .any(|name| segment_of(name).is_some());
        let is_standalone = !replication::offline::is_member(&config.dir)
            && (has_wal || newest_snapshot()?.is_some());
        // The cluster decides whether a group may be founded on restored data.
        if is_standalone && config.discovery.join_only && config.discovery.group.is_none() {
            let advice = "join with an empty directory, or make this the first node by starting it \
                without --join";
            return Err(refused(format!(
                "{} has data that joining would discard; {advice}",
                config.dir.display()
            )));
        }
        if is_standalone {
            tracing::info!("saving the standalone data as the replica set's first snapshot");
            save_standalone()?;
        }
        let initial_snapshot = newest_snapshot()?.filter(|_| is_standalone || has_wal);
        Ok(Some(MemberSetup {
            config,
            initial_snapshot,
            listener,
        }))
    }

    /// Creates the shard. Call it before the cores start.
    pub(super) fn attach(self, shared: &SharedState) -> Result<IdleShard, ServerError> {
        let (handle, shard) = Shard::new(replication::Config {
            codec: shared.replica_set.codec(),
            ..self.config
        })
        .map_err(refused)?;
        shared.replica_set.attach(handle, Some(netio::boottime_ns));
        if let Some(id) = self.initial_snapshot {
            shared
                .replica_set
                .set_initial_snapshot(format!("snap/{}", snapshot_name(id)));
        }
        Ok(IdleShard {
            shard,
            listener: self.listener,
        })
    }
}

/// A replication shard whose thread has not started.
pub(super) struct IdleShard {
    shard: Shard,
    listener: OwnedFd,
}

impl IdleShard {
    /// Runs the shard on the same kind of I/O backend as the cores.
    pub(super) fn spawn(
        self,
        facts: &Facts,
        wakers: Vec<impl Wake>,
    ) -> Result<ShardThread, ServerError> {
        let wake = Arc::new(move |core: u16| wakers[usize::from(core)].wake());
        self.shard
            .spawn_with_lanes(
                self.listener,
                facts.backend == "io_uring",
                netio::boottime_ns,
                wake,
            )
            .map_err(refused)
    }
}

fn names(folder: &Path) -> Result<Vec<String>, ServerError> {
    let name = |entry: std::io::Result<std::fs::DirEntry>| {
        Ok(entry?.file_name().to_string_lossy().into_owned())
    };
    match std::fs::read_dir(folder).and_then(|entries| entries.map(name).collect()) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
        listed => {
            listed.map_err(|error| refused(format!("cannot list {}: {error}", folder.display())))
        }
    }
}
