//! `/v1/hotkeys` and `/v1/bigkeys`: keys that are asked for often, and keys that take much memory.

use super::datum::Datum;
use super::error::ApiError;
use super::input::Asked;
use crate::answer;
use crate::caller::Caller;
use crate::pool::{Pool, PoolError};
use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use shards::wire::Value;
use utoipa::{IntoParams, ToSchema};

/// Keys in one answer, and how many if nobody says.
const KEYS_MAX: usize = 1000;
const KEYS_DEFAULT: usize = 10;

/// A key that is asked for often. Estimated by a sample of the requests of about the last eight seconds.
#[derive(Serialize, ToSchema)]
pub(super) struct HotKey {
    key: Datum,
    namespace: i64,
    reads_per_second: i64,
    writes_per_second: i64,
}

/// A key that takes much memory.
#[derive(Serialize, ToSchema)]
pub(super) struct BigKey {
    key: Datum,
    namespace: i64,
    /// What it is, such as `string` or `hash`.
    #[serde(rename = "type")]
    kind: String,
    bytes: i64,
}

/// How many.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// At most.
    #[serde(default = "keys_default")]
    #[param(minimum = 1, maximum = 1000, default = 10)]
    limit: usize,
}

fn keys_default() -> usize {
    KEYS_DEFAULT
}

/// The keys that are asked for most.
#[utoipa::path(
    get, path = "/v1/hotkeys", tag = "operators", params(Wanted),
    responses((status = 200, description = "Who is asked for most comes first.", body = Vec<HotKey>))
)]
pub(super) async fn hot(State(shards): State<Pool>, caller: Caller, Asked(wanted): Asked<Wanted>) -> Result<Json<Vec<HotKey>>, ApiError> {
    let read = |[key, db, reads, writes]: [Value; 4]| {
        Ok(HotKey {
            key: datum(key)?,
            namespace: answer::integer(db)?,
            reads_per_second: answer::integer(reads)?,
            writes_per_second: answer::integer(writes)?,
        })
    };
    Ok(Json(list(&shards, &caller, "HOTKEYS", &wanted, read).await?))
}

/// The keys that take most memory.
#[utoipa::path(
    get, path = "/v1/bigkeys", tag = "operators", params(Wanted),
    responses((status = 200, description = "The largest comes first.", body = Vec<BigKey>))
)]
pub(super) async fn big(State(shards): State<Pool>, caller: Caller, Asked(wanted): Asked<Wanted>) -> Result<Json<Vec<BigKey>>, ApiError> {
    let read = |[key, db, kind, bytes]: [Value; 4]| {
        Ok(BigKey { key: datum(key)?, namespace: answer::integer(db)?, kind: answer::text(kind)?, bytes: answer::integer(bytes)? })
    };
    Ok(Json(list(&shards, &caller, "BIGKEYS", &wanted, read).await?))
}

async fn list<T>(
    shards: &Pool,
    caller: &Caller,
    command: &str,
    wanted: &Wanted,
    read: impl Fn([Value; 4]) -> Result<T, PoolError>,
) -> Result<Vec<T>, ApiError> {
    if !(1..=KEYS_MAX).contains(&wanted.limit) {
        return Err(ApiError::malformed(format!("limit: write a number from 1 to {KEYS_MAX}")));
    }
    let found = answer::parts(shards.ask(caller, &[command, "COUNT", &wanted.limit.to_string()]).await?)?;
    let values = |told| answer::pairs(told).map(|pairs| pairs.into_iter().map(|(_, value)| value).collect::<Vec<_>>());
    let each = found.into_iter().map(|told| read(values(told)?.try_into().map_err(|_| PoolError::Odd)?));
    Ok(each.collect::<Result<_, PoolError>>()?)
}

fn datum(value: Value) -> Result<Datum, PoolError> {
    Ok(Datum::from(answer::bytes(value)?.ok_or(PoolError::Odd)?))
}
