//! `/v1/sql`: authenticates the caller and passes its query to this node's SQL process.

use super::error::{ApiError, Reply};
use super::input::{JsonBody, Session};
use crate::answer;
use crate::caller::Proof;
use crate::config::Setup;
use crate::pool::PoolError;
use axum::http::StatusCode;
use axum::{Extension, Json};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::io;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use utoipa::ToSchema;

/// Statements to run in a new session.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SqlRequest {
    /// One or more statements, separated by semicolons. They form one transaction unless they
    /// commit.
    query: String,
    /// Default: `postgres`.
    database: Option<String>,
}

/// One result per statement.
#[derive(Serialize, ToSchema)]
pub(super) struct SqlReply {
    results: Vec<SqlResult>,
}

/// The result of a statement.
#[derive(Deserialize, Serialize, ToSchema)]
struct SqlResult {
    /// The command tag, such as `INSERT 0 1`.
    tag: String,
    /// Column names.
    columns: Vec<String>,
    /// Values in PostgreSQL's text format.
    rows: Vec<Vec<Option<String>>>,
    /// Whether rows were left out. A reply holds 1,000 rows per statement and about 4 MiB.
    is_truncated: bool,
}

/// Run SQL. The `code` of an error from the database is its SQLSTATE.
#[utoipa::path(
    post, path = "/v1/sql", tag = "sql", request_body = SqlRequest,
    responses((status = 200, description = "All statements succeeded.", body = SqlReply))
)]
pub(super) async fn query(
    session: Session,
    Extension(setup): Extension<Arc<Setup>>,
    JsonBody(body): JsonBody<SqlRequest>,
) -> Reply<SqlReply> {
    let login = answer::parts(session.ask(&["GATEWAY", "SQL", "LOGIN"]).await?)?;
    let user = answer::parts(login.into_iter().next().ok_or(PoolError::Odd)?)?;
    let user = answer::text(user.into_iter().next().ok_or(PoolError::Odd)?)?;
    let database = body.database.as_deref().unwrap_or("postgres");
    let token = match &session.caller.proof {
        Proof::Token(text) | Proof::Password { password: text, .. } => Some(text.as_str()),
        Proof::None | Proof::Certificate(_) => None,
    };
    let secret = &setup.config.secret;
    let origin = session.caller.origin;
    let request = json!({
        "secret": secret,
        "origin": origin,
        "user": user,
        "token": token,
        "database": database,
        "query": body.query,
        "traceparent": session.caller.trace,
    });
    let is_off = |_| {
        ApiError::new(
            StatusCode::CONFLICT,
            "sql_unavailable",
            "SQL is not running; start the server with --sql-port",
        )
    };
    let mut stream = connect(&setup).await.map_err(is_off)?;
    let exchange = async {
        let mut reply = Vec::new();
        stream
            .write_all(format!("{request}\n").as_bytes())
            .await
            .ok()?;
        stream.read_to_end(&mut reply).await.ok()?;
        serde_json::from_slice::<Result<Vec<SqlResult>, (String, String)>>(&reply).ok()
    };
    let outcome = tokio::time::timeout_at(session.caller.until, exchange)
        .await
        .map_err(|_| PoolError::Late)?;
    match outcome.unwrap_or_else(|| {
        Err((
            "08007".to_owned(),
            "the SQL process exited; the outcome is unknown".to_owned(),
        ))
    }) {
        Ok(results) => Ok(Json(SqlReply { results })),
        Err((code, message)) => Err(ApiError::new(status_of(&code), &code, message)),
    }
}

async fn connect(setup: &Setup) -> io::Result<UnixStream> {
    let stream = UnixStream::connect(format!(
        "\0{}.sql",
        setup.config.door.trim_start_matches('@')
    ))
    .await?;
    // Any user can bind an abstract socket while the SQL process does not, and must not receive the
    // secret.
    let own_uid = UnixStream::pair()?.0.peer_cred()?.uid();
    if stream.peer_cred()?.uid() == own_uid {
        Ok(stream)
    } else {
        Err(io::ErrorKind::PermissionDenied.into())
    }
}

fn status_of(sqlstate: &str) -> StatusCode {
    match (sqlstate.get(..2), sqlstate) {
        (Some("28"), _) | (_, "42501" | "25006") => StatusCode::FORBIDDEN,
        (Some("23" | "40"), _) => StatusCode::CONFLICT,
        (Some("53"), _) | (_, "57P03") => StatusCode::SERVICE_UNAVAILABLE,
        (Some("08" | "58" | "XX"), _) => StatusCode::INTERNAL_SERVER_ERROR,
        _ => StatusCode::BAD_REQUEST,
    }
}
