//! `/v1/status`: how the server is, in what an operator looks at first. Everything else is in `/metrics`.

use super::error::ApiError;
use crate::answer::{self, Fields};
use crate::caller::Caller;
use crate::pool::Pool;
use axum::Json;
use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;

/// How the server is.
#[derive(Serialize, ToSchema)]
pub(super) struct Status {
    /// Corewheel's version.
    version: String,
    /// Which Redis its answers are those of.
    redis_version: String,
    /// Seconds since it was started.
    uptime_s: u64,
    /// Its process.
    pid: u32,
    /// How it talks to the kernel: io_uring or epoll.
    io: String,
    /// What a crash may take back, by namespace.
    durability: String,
    /// Whether it still loads its data.
    is_loading: bool,
    /// Keys of all namespaces.
    keys: u64,
    clients: Clients,
    memory: Memory,
    traffic: Traffic,
    replicas: u32,
    /// One each.
    cores: Vec<Core>,
}

/// Who is connected.
#[derive(Serialize, ToSchema)]
struct Clients {
    connected: u64,
    /// Of those, clients that wait for a key or the end of a pause.
    blocked: u64,
    /// How many there may be.
    max: u64,
}

/// Memory in bytes.
#[derive(Serialize, ToSchema)]
struct Memory {
    used: u64,
    /// Where the server begins to refuse or remove.
    max: u64,
    /// What the kernel counts.
    resident: u64,
    /// What happens when it is full.
    policy: String,
}

/// What is asked, since the start where nothing else is said.
#[derive(Serialize, ToSchema)]
struct Traffic {
    commands: u64,
    /// Now.
    commands_per_s: u64,
    errors: u64,
    /// Reads that found a key.
    hits: u64,
    misses: u64,
    /// Keys whose time had come.
    expired: u64,
    /// Keys removed to make room.
    evicted: u64,
}

/// One core.
#[derive(Serialize, ToSchema)]
struct Core {
    core: u16,
    /// The processor that it has.
    cpu: u32,
    /// The part of its time that it works: 0 to 1.
    utilisation: f64,
    keys: u64,
    memory: u64,
    clients: u64,
}

/// How the server is.
#[utoipa::path(get, path = "/v1/status", tag = "operators", responses((status = 200, description = "So.", body = Status)))]
pub(super) async fn tell(State(shards): State<Pool>, caller: Caller) -> Result<Json<Status>, ApiError> {
    let text = answer::text(shards.ask(&caller, &["INFO"]).await?)?;
    let info = Fields::of_info(&text);
    let cores = info.numbered("core").into_iter().map(|(core, fields)| Core {
        core,
        cpu: fields.number("cpu"),
        utilisation: fields.number("utilisation"),
        keys: fields.number("keys"),
        memory: fields.number("memory"),
        clients: fields.number("clients"),
    });
    Ok(Json(Status {
        version: info.text("corewheel_version"),
        redis_version: info.text("redis_version"),
        uptime_s: info.number("uptime_in_seconds"),
        pid: info.number("process_id"),
        io: info.text("io_backend"),
        durability: info.text("durability"),
        is_loading: info.text("loading") == "1",
        keys: info.numbered("db").iter().map(|(_, fields)| fields.number::<u64>("keys")).sum(),
        clients: Clients {
            connected: info.number("connected_clients"),
            blocked: info.number("blocked_clients"),
            max: info.number("maxclients"),
        },
        memory: Memory {
            used: info.number("used_memory"),
            max: info.number("maxmemory"),
            resident: info.number("used_memory_rss"),
            policy: info.text("maxmemory_policy"),
        },
        traffic: Traffic {
            commands: info.number("total_commands_processed"),
            commands_per_s: info.number("instantaneous_ops_per_sec"),
            errors: info.number("total_error_replies"),
            hits: info.number("keyspace_hits"),
            misses: info.number("keyspace_misses"),
            expired: info.number("expired_keys"),
            evicted: info.number("evicted_keys"),
        },
        replicas: info.number("connected_slaves"),
        cores: cores.collect(),
    }))
}
