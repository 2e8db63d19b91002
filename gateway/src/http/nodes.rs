//! `/v1/nodes`, and the `node` parameter with which a route about one node describes another.

use super::error::{ApiError, Reply};
use super::input::{QueryParams, Session};
use crate::answer;
use crate::connection::Route;
use crate::pool::Pool;
use axum::Json;
use axum::extract::FromRequestParts;
use axum::http::StatusCode;
use axum::http::request::Parts;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

/// A node of the cluster, as this one sees it.
#[derive(Serialize, ToSchema)]
pub(super) struct ClusterNode {
    #[serde(flatten)]
    member: NodeState,
    /// The name of its group; null unless the cluster is sharded.
    group: Option<String>,
    /// Whether it answered this request.
    is_self: bool,
    /// Whether the `node` parameter accepts it. That excludes the followers of other groups.
    is_selectable: bool,
    #[serde(skip)]
    route: Option<Route>,
}

#[derive(Deserialize, Serialize, ToSchema)]
struct NodeState {
    id: String,
    client_address: String,
    /// Empty if it serves no HTTP.
    http_address: String,
    /// `leader`, `follower` or `learner`.
    role: String,
    /// `alive`, `suspect` or `dead`.
    health: String,
}

/// The parts of `GATEWAY REPLICASET` that name nodes.
#[derive(Deserialize)]
struct ReplicaSet {
    id: String,
    members: Vec<NodeState>,
    sharding: Option<Sharding>,
}

#[derive(Deserialize)]
struct Sharding {
    own: u16,
    groups: Vec<Group>,
}

#[derive(Deserialize)]
struct Group {
    id: u16,
    name: String,
    members: Vec<NodeState>,
}

/// List the nodes of all groups. Requires permission to run `INFO`.
#[utoipa::path(
    get, path = "/v1/nodes", tag = "operators",
    responses(
        (
            status = 200,
            description = "The nodes; none for a standalone server.",
            body = Vec<ClusterNode>
        )
    )
)]
pub(super) async fn list(session: Session) -> Reply<Vec<ClusterNode>> {
    session.ask(&["INFO", "replication"]).await?;
    Ok(Json(nodes(&session.pool).await?))
}

async fn nodes(pool: &Pool) -> Result<Vec<ClusterNode>, ApiError> {
    let Some(json) = answer::bytes(pool.ask_as_gateway(&["GATEWAY", "REPLICASET"]).await?)? else {
        return Ok(Vec::new());
    };
    let ReplicaSet {
        id,
        members,
        sharding,
    } = serde_json::from_slice(&json).map_err(|_| ApiError::internal())?;
    let describe = |member: NodeState, group: Option<String>, other_group: Option<u16>| {
        let route = match other_group {
            _ if member.id == id => Some(Route::Local),
            Some(group) => (member.role == "leader").then_some(Route::Group(group)),
            None => u64::from_str_radix(&member.id, 16).ok().map(Route::Member),
        };
        ClusterNode {
            is_self: member.id == id,
            is_selectable: route.is_some(),
            member,
            group,
            route,
        }
    };
    let Some(Sharding { own, groups }) = sharding.filter(|sharding| sharding.groups.len() > 1)
    else {
        return Ok(members
            .into_iter()
            .map(|member| describe(member, None, None))
            .collect());
    };
    let of_group = |Group { id, name, members }| {
        members
            .into_iter()
            .map(move |member| describe(member, Some(name.clone()), (id != own).then_some(id)))
    };
    Ok(groups.into_iter().flat_map(of_group).collect())
}

/// The node query parameter.
#[derive(Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct NodeScope {
    /// An `id` from `/v1/nodes`. Default: the node that receives the request.
    node: Option<String>,
}

/// A session whose commands run on the selected node.
pub(super) struct NodeSession {
    pub(super) session: Session,
    /// Whether that is another node and not a leader. The peer protocol closes connections to those
    /// after an election timeout.
    pub(super) is_remote_follower: bool,
}

impl FromRequestParts<Pool> for NodeSession {
    type Rejection = ApiError;

    async fn from_request_parts(parts: &mut Parts, pool: &Pool) -> Result<NodeSession, ApiError> {
        let mut session = Session::from_request_parts(parts, pool).await?;
        let QueryParams(NodeScope { node: Some(id) }) =
            QueryParams::from_request_parts(parts, pool).await?
        else {
            return Ok(NodeSession {
                session,
                is_remote_follower: false,
            });
        };
        pool.user_name(&session.caller).await?;
        let node = nodes(pool)
            .await?
            .into_iter()
            .find(|node| node.member.id == id)
            .ok_or_else(|| ApiError::not_found("node"))?;
        session.pool = pool.on_node(
            node.route
                .ok_or_else(|| out_of_reach("the node is a follower in another group"))?,
        );
        Ok(NodeSession {
            session,
            is_remote_follower: !node.is_self && node.member.role != "leader",
        })
    }
}

pub(super) fn out_of_reach(cause: &str) -> ApiError {
    ApiError::new(
        StatusCode::CONFLICT,
        "out_of_reach",
        format!("{cause}; send the request to its own HTTP port"),
    )
}
