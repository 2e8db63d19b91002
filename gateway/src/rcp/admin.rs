//! RCP's storage and replication operations, mapped to their equivalents here.

use crate::answer::{self, Fields};
use crate::caller::Caller;
use crate::machines::{self, Params};
use crate::pool::{Pool, PoolError, TIMEOUT};
use serde_json::{Value as Json, json};

/// Runs a command and parses its JSON reply.
pub(super) async fn query(
    pool: &Pool,
    caller: &Caller,
    command: &[impl AsRef<[u8]>],
) -> Result<Json, PoolError> {
    machines::call(pool, caller, command)
        .await?
        .parse()
        .map_err(|_| PoolError::Odd)
}

async fn info(pool: &Pool, caller: &Caller, section: &str) -> Result<String, PoolError> {
    answer::text(pool.ask(caller, &["INFO", section]).await?)
}

/// Every version of an instance is stored whole, so this describes the current one. Its offset
/// reads it back.
pub(super) async fn snapshot_instance(
    pool: &Pool,
    caller: &Caller,
    mut params: Params,
) -> Result<Json, PoolError> {
    let instance = query(
        pool,
        caller,
        &["SM.GET", &params.require::<String>("instance_id")?],
    )
    .await?;
    let offset = &instance["last_wal_offset"];
    let text = instance.to_string();
    Ok(json!({
        "instance_id": instance["id"],
        "snapshot_id": format!("snap-{offset}"),
        "wal_offset": offset,
        "size_bytes": text.len(), "checksum": format!("{:08x}", crc32c::crc32c(text.as_bytes())),
    }))
}

pub(super) async fn wal_stats(pool: &Pool, caller: &Caller) -> Result<Json, PoolError> {
    let status = query(pool, caller, &["SM.STATUS"]).await?;
    let persistence = info(pool, caller, "persistence").await?;
    let fields = Fields::of_info(&persistence);
    let [segments, bytes, writes, fsyncs] =
        ["log_segments", "log_bytes", "log_frames", "log_syncs"]
            .map(|name| fields.number::<u64>(name));
    Ok(json!({
        "entry_count": status["records"],
        "latest_offset": status["next_offset"].as_u64(),
        "total_size_bytes": status["bytes"],
        "segment_count": segments,
        // History is served from memory, so no request reads the WAL.
        "io_stats": {
            "bytes_written": bytes,
            "writes": writes,
            "fsyncs": fsyncs,
            "bytes_read": 0,
            "reads": 0
        },
    }))
}

/// Starts a snapshot, after which the engine truncates its WAL. History is discarded only on
/// request.
pub(super) async fn compact(
    pool: &Pool,
    caller: &Caller,
    mut params: Params,
) -> Result<Json, PoolError> {
    let before = params.take::<u64>("before_offset")?.unwrap_or(0);
    let is_forced = params.take("force_snapshot")?.unwrap_or(false);
    let persistence = info(pool, caller, "persistence").await?;
    let history = query(pool, caller, &["SM.COMPACT", &before.to_string()]).await?;
    let fields = Fields::of_info(&persistence);
    let number = |name| fields.number::<u64>(name);
    let is_possible = number("aof_enabled") == 1 && number("rdb_bgsave_in_progress") == 0;
    let created =
        u64::from(is_possible && (is_forced || number("rdb_changes_since_last_save") > 0));
    if created > 0 {
        pool.ask(caller, &["BGSAVE"]).await?;
    }
    Ok(json!({
        "snapshots_created": created,
        "total_snapshots": number("rdb_saves") + created,
        "wal_segments": number("log_segments"),
        "oldest_offset": history["oldest_offset"],
        // Space is reclaimed after this response, in the background.
        "segments_deleted": 0, "bytes_reclaimed": 0,
    }))
}

pub(super) async fn flush_all(pool: &Pool, caller: &Caller) -> Result<Json, PoolError> {
    let mut instances = 0;
    let mut machines = 0;
    loop {
        let slice = query(pool, &caller.renewed(TIMEOUT), &["SM.FLUSH"]).await?;
        instances += slice["instances_removed"].as_u64().ok_or(PoolError::Odd)?;
        machines += slice["machines_removed"].as_u64().ok_or(PoolError::Odd)?;
        if slice["flushed"] == true {
            return Ok(json!({
                "flushed": true,
                "instances_removed": instances,
                "machines_removed": machines
            }));
        }
    }
}

pub(super) async fn replication_status(pool: &Pool, caller: &Caller) -> Result<Json, PoolError> {
    let replication = info(pool, caller, "replication").await?;
    if answer::bytes(pool.ask_as_gateway(&["GATEWAY", "REPLICASET"]).await?)?.is_none() {
        return Ok(json!({"role": "standalone"}));
    }
    let fields = Fields::of_info(&replication);
    let is_primary = fields.text("role") == "master";
    let sequence = fields.number::<u64>("master_repl_offset");
    let describe = |(_, replica): (u16, Fields<'_>)| {
        let id = format!("{}:{}", replica.text("ip"), replica.text("port"));
        let acknowledged = replica.number::<u64>("offset");
        json!({
            "replica_id": id,
            "last_acked_sequence": acknowledged,
            "lag_entries": sequence.saturating_sub(acknowledged)
        })
    };
    let replicas: Vec<_> = fields.numbered("slave").into_iter().map(describe).collect();
    Ok(json!({
        "role": if is_primary { "primary" } else { "replica" },
        "mode": "sync",
        "primary_sequence": sequence,
        "connected_replicas": replicas.len(), "replicas": replicas,
    }))
}
