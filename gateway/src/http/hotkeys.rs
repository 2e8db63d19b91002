//! `/v1/hotkeys` and `/v1/bigkeys`: the most accessed and the largest keys.

use super::datum::Datum;
use super::error::{ApiError, Reply};
use super::input::{QueryParams, Session, check_limit};
use super::nodes::{NodeScope, NodeSession};
use crate::answer;
use crate::pool::PoolError;
use crate::store::FromReply;
use axum::Json;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};
use wire::Value;

/// Maximum and default value of `limit`.
const KEYS_MAX: usize = 1000;
const KEYS_DEFAULT: usize = 10;

/// A frequently accessed key. Rates are estimated from requests sampled over roughly the last eight
/// seconds.
#[derive(Serialize, ToSchema)]
pub(super) struct HotKey {
    key: Datum,
    namespace: i64,
    reads_per_second: i64,
    writes_per_second: i64,
}

/// A large key.
#[derive(Serialize, ToSchema)]
pub(super) struct BigKey {
    key: Datum,
    namespace: i64,
    /// Data type, such as `string` or `hash`.
    #[serde(rename = "type")]
    kind: String,
    bytes: i64,
}

/// Query parameters.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Wanted {
    /// Maximum number of results.
    #[serde(default = "keys_default")]
    #[param(minimum = 1, maximum = 1000, default = 10)]
    limit: usize,
}

fn keys_default() -> usize {
    KEYS_DEFAULT
}

/// List the most accessed keys.
#[utoipa::path(
    get, path = "/v1/hotkeys", tag = "operators", params(Wanted, NodeScope),
    responses((status = 200, description = "Keys by descending access rate.", body = Vec<HotKey>))
)]
pub(super) async fn hot(
    NodeSession { session, .. }: NodeSession,
    QueryParams(wanted): QueryParams<Wanted>,
) -> Reply<Vec<HotKey>> {
    let read = |[key, db, reads, writes]: [Value; 4]| {
        Ok(HotKey {
            key: Datum::from_reply(key)?,
            namespace: answer::integer(db)?,
            reads_per_second: answer::integer(reads)?,
            writes_per_second: answer::integer(writes)?,
        })
    };
    Ok(Json(list(&session, "HOTKEYS", &wanted, read).await?))
}

/// List the largest keys.
#[utoipa::path(
    get, path = "/v1/bigkeys", tag = "operators", params(Wanted, NodeScope),
    responses((status = 200, description = "Keys by descending memory usage.", body = Vec<BigKey>))
)]
pub(super) async fn big(
    NodeSession { session, .. }: NodeSession,
    QueryParams(wanted): QueryParams<Wanted>,
) -> Reply<Vec<BigKey>> {
    let read = |[key, db, kind, bytes]: [Value; 4]| {
        let key = Datum::from_reply(key)?;
        Ok(BigKey {
            key,
            namespace: answer::integer(db)?,
            kind: answer::text(kind)?,
            bytes: answer::integer(bytes)?,
        })
    };
    Ok(Json(list(&session, "BIGKEYS", &wanted, read).await?))
}

async fn list<T>(
    session: &Session,
    command: &str,
    wanted: &Wanted,
    read: impl Fn([Value; 4]) -> Result<T, PoolError>,
) -> Result<Vec<T>, ApiError> {
    check_limit(wanted.limit, KEYS_MAX)?;
    let found = answer::parts(
        session
            .ask_blocking(&[command, "COUNT", &wanted.limit.to_string()])
            .await?,
    )?;
    let values = |reply| {
        answer::pairs(reply).map(|pairs| {
            pairs
                .into_iter()
                .map(|(_, value)| value)
                .collect::<Vec<_>>()
        })
    };
    let each = found
        .into_iter()
        .map(|reply| read(values(reply)?.try_into().map_err(|_| PoolError::Odd)?));
    Ok(each.collect::<Result<_, PoolError>>()?)
}
