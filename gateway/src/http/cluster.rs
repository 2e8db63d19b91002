//! `/leaderz` and `/v1/cluster`: the replica set's status and administration.

use super::error::{ApiError, Reply};
use super::input::{JsonBody, Session};
use crate::answer;
use crate::pool::Pool;
use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::time::Duration;
use utoipa::ToSchema;

/// Verification reads all data, so these requests get most of the time that an HTTP request may
/// take.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(55);

/// A member of the replica set.
#[derive(Deserialize, Serialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Member {
    /// Its ID. A request may give its peer or client address instead.
    member: String,
}

/// The target of a leadership transfer.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Transfer {
    /// The ID or address of a voter. By default, the most suitable one.
    member: Option<String>,
    /// Do not wait for running commands. The outcome of uncommitted writes is then unknown.
    #[serde(default)]
    force: bool,
}

/// A forced recovery.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Recovery {
    /// This node's ID. Without it, nothing changes and the response lists what may be lost.
    confirm: Option<String>,
    /// Whether revisions, fencing tokens and job IDs continue from this node's, and so repeat.
    /// Default: false.
    keep_counters: Option<bool>,
}

/// A plan to move partitions.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Rebalance {
    /// Move all partitions out of this group and remove it, instead of spreading them evenly.
    drain: Option<String>,
    /// Only return the plan.
    #[serde(default)]
    dry_run: bool,
    /// The rate limit; 0 is unlimited.
    bytes_per_second: Option<u64>,
}

/// The end of a rolling upgrade.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Finalize {
    /// Only report what each member supports.
    #[serde(default)]
    dry_run: bool,
}

/// Leader probe for load balancers. Returns 503 unless this node leads its replica set and can
/// serve.
#[utoipa::path(
    get,
    path = "/leaderz",
    tag = "health",
    responses((status = 200, description = "This node is the leader.", body = String))
)]
pub(super) async fn leader(State(pool): State<Pool>) -> Result<&'static str, ApiError> {
    let Some(status) = answer::bytes(pool.ask_as_gateway(&["GATEWAY", "REPLICASET"]).await?)?
    else {
        return Err(ApiError::not_found("replica set"));
    };
    let status = parse(&status)?;
    let why = match status["not_ready"].as_str() {
        _ if status["serving"] == true => return Ok("ok\n"),
        Some(cause) if status["role"] == "leader" => {
            format!("this node leads but cannot serve: {cause}")
        }
        _ => "this node is not the leader".to_owned(),
    };
    Err(ApiError::new(
        StatusCode::SERVICE_UNAVAILABLE,
        "not_leader",
        why,
    ))
}

/// Get this node's view of the replica set.
#[utoipa::path(
    get, path = "/v1/cluster", tag = "operators",
    responses((
        status = 200,
        description = "This node's `id`, `role` and `term`, the `leader` and the `members`.",
        body = Object,
    ))
)]
pub(super) async fn read(session: Session) -> Reply<Value> {
    report(&session, "STATUS", None).await
}

/// List the recent terms and their leaders.
#[utoipa::path(
    get, path = "/v1/cluster/history", tag = "operators",
    responses(
        (
            status = 200,
            description = "Each `term` with its `leader` and `time_ms`, oldest first.",
            body = Vec<Object>
        )
    )
)]
pub(super) async fn history(session: Session) -> Reply<Value> {
    report(&session, "HISTORY", None).await
}

/// Transfer leadership.
#[utoipa::path(
    post, path = "/v1/cluster/transfer-leader", tag = "operators", request_body = Transfer,
    responses((status = 200, description = "The new leader.", body = Member))
)]
pub(super) async fn transfer(
    session: Session,
    JsonBody(body): JsonBody<Transfer>,
) -> Reply<Member> {
    let args = body
        .member
        .into_iter()
        .chain(body.force.then(|| "FORCE".to_owned()));
    Ok(Json(Member {
        member: run(&session, "TRANSFER-LEADER", args).await?,
    }))
}

/// Set the clock that decides expiry back to the leader's system clock. Writes pause while every
/// key is scanned.
#[utoipa::path(
    post, path = "/v1/cluster/reset-clock", tag = "operators",
    responses((status = 200, description = "The leader.", body = Member))
)]
pub(super) async fn reset_clock(session: Session) -> Reply<Member> {
    Ok(Json(Member {
        member: run(&session, "RESET-CLOCK", None).await?,
    }))
}

/// Make a learner a voter.
#[utoipa::path(
    post, path = "/v1/cluster/promote", tag = "operators", request_body = Member,
    responses((status = 200, description = "The new voter.", body = Member))
)]
pub(super) async fn promote(session: Session, JsonBody(body): JsonBody<Member>) -> Reply<Member> {
    Ok(Json(Member {
        member: run(&session, "PROMOTE", Some(body.member)).await?,
    }))
}

/// Remove a member.
#[utoipa::path(
    post, path = "/v1/cluster/remove", tag = "operators", request_body = Member,
    responses((status = 200, description = "The removed member.", body = Member))
)]
pub(super) async fn remove(session: Session, JsonBody(body): JsonBody<Member>) -> Reply<Member> {
    Ok(Json(Member {
        member: run(&session, "REMOVE", Some(body.member)).await?,
    }))
}

/// Compare the members' data. Commands pause for one commit.
#[utoipa::path(
    post, path = "/v1/cluster/verify", tag = "operators",
    responses((
        status = 200,
        description = "The digests of the `members`, and whether they are `consistent`.",
        body = Object,
    ))
)]
pub(super) async fn verify(session: Session) -> Reply<Value> {
    report(&session, "VERIFY", None).await
}

/// Restart this node as the only member, after a majority was permanently lost.
#[utoipa::path(
    post, path = "/v1/cluster/force-recover", tag = "operators", request_body = Recovery,
    responses((
        status = 200,
        description = "This node's `id`, the `warnings`, and whether recovery has `started`.",
        body = Object,
    ))
)]
pub(super) async fn recover(session: Session, JsonBody(body): JsonBody<Recovery>) -> Reply<Value> {
    let counters = body.keep_counters.map(|keeps| {
        if keeps {
            "KEEP-COUNTERS"
        } else {
            "RAISE-COUNTERS"
        }
        .to_owned()
    });
    report(
        &session,
        "FORCE-RECOVER",
        body.confirm.into_iter().chain(counters),
    )
    .await
}

/// Get the groups and the partition map of a sharded cluster.
#[utoipa::path(
    get, path = "/v1/cluster/groups", tag = "operators",
    responses((
        status = 200,
        description =
            "The `groups`, the partitions' `owners`, and the number of `remaining` moves.",
        body = Object,
    ))
)]
pub(super) async fn groups(session: Session) -> Reply<Value> {
    report(&session, "GROUPS", None).await
}

/// Start to rebalance the partitions, or to drain a group.
#[utoipa::path(
    post, path = "/v1/cluster/rebalance", tag = "operators", request_body = Rebalance,
    responses((
        status = 200,
        description = "The planned `moves`, and whether they have `started`.",
        body = Object,
    ))
)]
pub(super) async fn rebalance(
    session: Session,
    JsonBody(body): JsonBody<Rebalance>,
) -> Reply<Value> {
    let subcommand = if body.drain.is_some() {
        "DRAIN"
    } else {
        "REBALANCE"
    };
    let rate = body
        .bytes_per_second
        .into_iter()
        .flat_map(|rate| ["RATE".to_owned(), rate.to_string()]);
    let args: Vec<String> = body
        .drain
        .into_iter()
        .chain(body.dry_run.then(|| "DRYRUN".to_owned()))
        .chain(rate)
        .collect();
    report(&session, subcommand, args).await
}

/// Cancel the partition moves that have not started.
#[utoipa::path(
    post, path = "/v1/cluster/cancel", tag = "operators",
    responses((
        status = 200,
        description = "The numbers of `cancelled` and still `active` moves.",
        body = Object,
    ))
)]
pub(super) async fn cancel(session: Session) -> Reply<Value> {
    report(&session, "CANCEL", None).await
}

/// Raise the feature level after every node was upgraded. Nodes cannot be rolled back afterwards.
#[utoipa::path(
    post, path = "/v1/cluster/finalize-upgrade", tag = "operators", request_body = Finalize,
    responses((
        status = 200,
        description = "The `level` in use, the `target`, the `members` and any `obstacles`.",
        body = Object,
    ))
)]
pub(super) async fn finalize(session: Session, JsonBody(body): JsonBody<Finalize>) -> Reply<Value> {
    report(
        &session,
        "FINALIZE-UPGRADE",
        body.dry_run.then(|| "DRYRUN".to_owned()),
    )
    .await
}

async fn run(
    session: &Session,
    subcommand: &str,
    args: impl IntoIterator<Item = String>,
) -> Result<String, ApiError> {
    let args: Vec<String> = ["REPLICASET", subcommand]
        .map(str::to_owned)
        .into_iter()
        .chain(args)
        .collect();
    let reply = session
        .pool
        .ask_blocking(&session.caller.renewed(ADMIN_TIMEOUT), &args)
        .await
        .and_then(answer::text);
    reply.map_err(|error| ApiError::from(error).or(StatusCode::BAD_REQUEST, StatusCode::CONFLICT))
}

/// Runs a subcommand that replies with JSON.
async fn report(
    session: &Session,
    subcommand: &str,
    args: impl IntoIterator<Item = String>,
) -> Reply<Value> {
    parse(run(session, subcommand, args).await?.as_bytes())
}

fn parse(json: &[u8]) -> Reply<Value> {
    serde_json::from_slice(json)
        .map(Json)
        .map_err(|_| ApiError::internal())
}
