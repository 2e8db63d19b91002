//! `/v1/commands`: runs one RESP command as the caller.

use super::datum::Datum;
use super::error::{ApiError, Reply};
use super::input::{JsonBody, Scope, Session};
use axum::Json;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;
use wire::Value;

/// Commands that would trust the gateway's connection instead of the caller: it is privileged and
/// local.
const PRIVILEGED: &str = "DEBUG GATEWAY MODULE";

/// Commands that change the state of a connection or do not have exactly one reply.
const STATEFUL: &str = "ASKING AUTH DISCARD EXEC HELLO MONITOR MULTI PSUBSCRIBE PSYNC PUNSUBSCRIBE \
    QUIT READONLY READWRITE REPLCONF RESET SELECT SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE SYNC \
    UNSUBSCRIBE UNWATCH WATCH";

/// The subcommands of `CLIENT` that are not about the current connection.
const CLIENT_ALLOWED: &str = "HELP KILL LIST PAUSE UNBLOCK UNPAUSE";

/// A command.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct CommandRequest {
    /// The name, then the arguments.
    #[schema(min_items = 1)]
    command: Vec<Datum>,
}

/// The result of a command.
#[derive(Serialize, ToSchema)]
pub(super) struct CommandReply {
    /// The RESP2 reply: null, an integer, a string, `{"base64": …}`, or an array, which may contain
    /// `{"error": …}`.
    /// An integer that JavaScript would round is a string.
    reply: serde_json::Value,
}

/// Run a command. Commands that need connection state, such as `MULTI` and `SUBSCRIBE`, are
/// rejected.
#[utoipa::path(
    post, path = "/v1/commands", tag = "keys", params(Scope), request_body = CommandRequest,
    responses((status = 200, description = "The command succeeded.", body = CommandReply))
)]
pub(super) async fn run(
    Session { pool, caller }: Session,
    JsonBody(body): JsonBody<CommandRequest>,
) -> Reply<CommandReply> {
    let args = body
        .command
        .into_iter()
        .map(Datum::into_bytes)
        .collect::<Result<Vec<_>, _>>()?;
    check(&args)?;
    Ok(Json(CommandReply {
        reply: to_json(pool.ask_isolated(&caller, &args).await?),
    }))
}

fn check(args: &[Vec<u8>]) -> Result<(), ApiError> {
    let is_name = |name: &&Vec<u8>| {
        name.len() <= 64
            && name
                .iter()
                .all(|byte| byte.is_ascii_alphanumeric() || b"._-".contains(byte))
    };
    let name = args.first().filter(is_name).ok_or_else(|| {
        ApiError::malformed("command: expected a command name, then its arguments")
    })?;
    let is_in = |list: &str, arg: &[u8]| {
        list.split(' ')
            .any(|each| each.as_bytes().eq_ignore_ascii_case(arg))
    };
    let changes_client = is_in("CLIENT", name)
        && args
            .get(1)
            .is_some_and(|subcommand| !is_in(CLIENT_ALLOWED, subcommand));
    if is_in(PRIVILEGED, name) || is_in(STATEFUL, name) || changes_client {
        let detail = format!(
            "this {} command needs a RESP connection; use corewheel cli",
            name.to_ascii_uppercase().escape_ascii()
        );
        return Err(ApiError::new(
            StatusCode::BAD_REQUEST,
            "unsupported_command",
            detail,
        ));
    }
    Ok(())
}

fn to_json(value: Value) -> serde_json::Value {
    match value {
        Value::Null | Value::NullBulk | Value::NullArray => json!(null),
        Value::Integer(number) if number.unsigned_abs() < 1 << 53 => json!(number),
        Value::Integer(number) => json!(number.to_string()),
        Value::Boolean(flag) => json!(flag),
        Value::Status(text) | Value::Double(text) | Value::BigNumber(text) => json!(text),
        Value::Error(text) => json!({ "error": text }),
        Value::Bulk(bytes) | Value::Verbatim(bytes) => json!(Datum::from(bytes)),
        Value::Array(items) | Value::Set(items) | Value::Push(items) | Value::Map(items) => {
            items.into_iter().map(to_json).collect()
        }
    }
}
