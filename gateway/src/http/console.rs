//! `/console/`: the web console's static files, which the build script embeds. They contain no
//! data, so they need no login.

use super::error::ApiError;
use crate::pool::Pool;
use axum::Router;
use axum::extract::Request;
use axum::http::header::{
    CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, ETAG, IF_NONE_MATCH, REFERRER_POLICY,
    WWW_AUTHENTICATE, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue, StatusCode, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse, Redirect, Response};
use axum::routing::get;

/// The URL path, media type and content of each file.
const FILES: &[(&str, &str, &str)] = include!(concat!(env!("OUT_DIR"), "/console.rs"));

/// With Trusted Types required and no policy allowed, the browser refuses to parse any string as
/// HTML.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
    connect-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
    require-trusted-types-for 'script'; trusted-types 'none'";

pub(super) fn router() -> Router<Pool> {
    let redirect = get(async || Redirect::permanent("/console/"));
    Router::new()
        .route("/console", redirect)
        .route("/console/", get(file))
        .route("/console/{*path}", get(file))
}

async fn file(uri: Uri, request: HeaderMap) -> Result<Response, ApiError> {
    let wanted = if uri.path() == "/console/" {
        "/console/index.html"
    } else {
        uri.path()
    };
    let &(_, media_type, content) = FILES
        .iter()
        .find(|(path, ..)| *path == wanted)
        .ok_or_else(|| ApiError::not_found("file"))?;
    let tag = format!(
        "\"{:016x}\"",
        twox_hash::XxHash3_64::oneshot(content.as_bytes())
    );
    let headers = [
        (CONTENT_TYPE, media_type),
        (CONTENT_SECURITY_POLICY, POLICY),
        (X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (REFERRER_POLICY, "same-origin"),
        (CACHE_CONTROL, "no-cache"),
        (ETAG, &tag),
    ];
    let is_cached = request
        .get(IF_NONE_MATCH)
        .is_some_and(|known| *known == tag);
    Ok(if is_cached {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else {
        (headers, content).into_response()
    })
}

/// Middleware that omits the Basic challenge for scripts, because it makes the browser open its own
/// login dialog.
pub(super) async fn suppress_login_dialog(request: Request, next: Next) -> Response {
    let is_script = request
        .headers()
        .get("x-requested-with")
        .is_some_and(|name| name == "corewheel-console");
    let mut response = next.run(request).await;
    if is_script && let Some(challenge) = response.headers_mut().get_mut(WWW_AUTHENTICATE) {
        *challenge = HeaderValue::from_static("Bearer realm=\"corewheel\"");
    }
    response
}
