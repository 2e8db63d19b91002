//! The etcd v3 API: gRPC and etcd's JSON gateway on one port, translated to the commands of the versioned store.

mod auth;
mod authority;
mod concurrency;
mod error;
mod json;
mod leader;
mod lease;
mod members;
mod probes;
mod token;
mod transport;
mod watch;

pub(crate) use authority::accept_url_authority;

use crate::admission::Admission;
use crate::pool::Pool;
use crate::store::{Stores, pb};
use axum::extract::{RawQuery, Request, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use serde_json::json;
use std::sync::Arc;
use tonic::Status;
use transport::{Call, Format};

/// Maximum connections per listener, and concurrent calls on each.
pub(crate) const CONNECTIONS_MAX: usize = 4096;
pub(crate) const STREAMS_MAX: u32 = 4096;

/// The etcd release whose behavior is served. kubeadm accepts no older one.
const VERSION: &str = "3.5.24";

/// State shared by all calls.
struct Api {
    pool: Pool,
    stores: Arc<Stores>,
    leader: leader::Leader,
    auth: auth::Authenticator,
    members: members::Members,
    schema: json::Schema,
    limits: transport::Limits,
}

/// Builds the router of the etcd port.
pub(crate) fn router(pool: &Pool, stores: Arc<Stores>, token_secret: Option<&[u8]>) -> Router {
    let api = Api {
        pool: pool.clone(),
        stores,
        leader: leader::Leader::new(pool.clone()),
        auth: auth::Authenticator::new(pool.clone(), token_secret),
        members: members::Members::new(pool.clone()),
        schema: json::Schema::load(),
        limits: transport::Limits::new(pool.tenants()),
    };
    Router::new()
        .route("/version", get(async || Json(json!({"etcdserver": VERSION, "etcdcluster": "3.5.0"}))))
        .route("/health", get(health))
        .route("/livez", get(probes::probe))
        .route("/livez/{check}", get(probes::probe))
        .route("/readyz", get(probes::probe))
        .route("/readyz/{check}", get(probes::probe))
        .route("/metrics", get(crate::http::metrics).with_state(pool.clone()))
        .route_service("/grpc.health.v1.Health/{method}", crate::grpc::health_service(pool.clone()))
        .fallback(post(serve))
        .with_state(Arc::new(api))
}

async fn health(State(api): State<Arc<Api>>, RawQuery(query): RawQuery) -> Response {
    match api.members.check_health().await.and(api.members.check_alarms(query.as_deref()).await) {
        Ok(()) => Json(json!({"health": "true", "reason": ""})).into_response(),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, Json(json!({"health": "false", "reason": reason}))).into_response(),
    }
}

async fn serve(State(api): State<Arc<Api>>, request: Request) -> Response {
    let format = Format::of(&request);
    dispatch(&api, format, request).await.unwrap_or_else(|status| format.error_response(status))
}

async fn dispatch(api: &Arc<Api>, format: Format, request: Request) -> Result<Response, Status> {
    // Browsers cannot read or send gRPC, but could reach the JSON gateway.
    if format == Format::Json && (crate::http::is_cross_origin(request.headers()) || crate::http::may_be_dns_rebinding(&request)) {
        return Err(Status::permission_denied(
            "cross-origin requests, and anonymous loopback requests to a foreign host name, are not allowed",
        ));
    }
    let (parts, body) = request.into_parts();
    let unimplemented = || Status::unimplemented(format!("{} is not implemented by Corewheel", parts.uri.path()));
    let method = api.schema.method(parts.uri.path()).ok_or_else(unimplemented)?;
    // Only the methods that need a caller report invalid credentials.
    let caller = api.auth.caller(&parts).await;
    let tenant = api.pool.tenants().of_request(caller.as_ref().ok(), &parts.extensions);
    Admission::charge_request(&parts.extensions, &tenant).await.map_err(error::IntoStatus::into_status)?;
    let mut call = Call::new(api.clone(), method.clone(), format, &parts, body, &tenant)?;
    if call.requires_leader {
        api.leader.require().await?;
    }
    let store = || caller.map(|caller| api.stores.open(caller));

    macro_rules! unary {
        ($request:pat => $handler:expr) => {{
            let $request = call.input.only().await?;
            // Boxed, so that the rarer handlers do not enlarge every request's future.
            let mut response = Box::pin($handler).await.map_err(error::IntoStatus::into_status)?;
            response.header = api.members.header(pb::revision(response.header)).await;
            call.reply(&response)
        }};
    }
    match method.name() {
        "Range" => unary!(request => store()?.range(request)),
        "Put" => unary!(request => store()?.put(request)),
        "DeleteRange" => unary!(request => store()?.delete(request)),
        "Txn" => unary!(request => store()?.txn(request)),
        "Compact" => unary!(request => store()?.compact(request)),
        "Watch" => Ok(call.stream(store()?, |store, input, output| Box::pin(watch::serve(store, input, output)))),
        "LeaseGrant" => unary!(request => lease::grant(store()?, request)),
        "LeaseRevoke" => unary!(request => lease::revoke(store()?, request)),
        "LeaseKeepAlive" => Ok(call.stream(store()?, |store, input, output| Box::pin(lease::keep_alive(store, input, output)))),
        "LeaseTimeToLive" => unary!(request => lease::time_to_live(store()?, request)),
        "LeaseLeases" => unary!(pb::LeaseLeasesRequest {} => lease::list(store()?)),
        "Lock" => unary!(request => concurrency::lock(store()?, request)),
        "Unlock" => unary!(request => concurrency::unlock(store()?, request)),
        "Campaign" => unary!(request => concurrency::campaign(store()?, request)),
        "Proclaim" => unary!(request => concurrency::proclaim(store()?, request)),
        "Leader" => unary!(request => concurrency::leader(store()?, request)),
        "Observe" => Ok(call.stream(store()?, |store, input, output| Box::pin(concurrency::observe(store, input, output)))),
        "Resign" => unary!(request => concurrency::resign(store()?, request)),
        "MemberList" => unary!(pb::MemberListRequest {} => api.members.list(&parts)),
        "Status" => unary!(pb::StatusRequest {} => api.members.status(store()?)),
        "Alarm" => unary!(request => api.members.alarms(request)),
        "Authenticate" => unary!(request => api.auth.authenticate(&parts, request)),
        _ => Err(unimplemented()),
    }
}
