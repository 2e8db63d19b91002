//! `/livez` and `/readyz`, with etcd's check names, parameters and output.

use super::Api;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use std::sync::Arc;

const LIVE: &[&str] = &["serializable_read"];
const READY: &[&str] = &[
    "data_corruption",
    "linearizable_read",
    "non_learner",
    "serializable_read",
];

/// Runs the probe's checks, or the one that the path names. `?exclude=NAME` skips a check, and
/// `?verbose` lists the passed ones.
pub(super) async fn probe(State(api): State<Arc<Api>>, uri: Uri) -> (StatusCode, String) {
    let (probe, only) = uri.path()[1..]
        .split_once('/')
        .map_or((&uri.path()[1..], None), |(probe, check)| {
            (probe, Some(check))
        });
    let checks = if probe == "livez" { LIVE } else { READY };
    if only.is_some_and(|check| !checks.contains(&check)) {
        return (
            StatusCode::NOT_FOUND,
            format!("/{probe} has these checks: {}\n", checks.join(", ")),
        );
    }
    let parameters = || {
        uri.query()
            .unwrap_or_default()
            .split('&')
            .map(|pair| pair.split_once('=').unwrap_or((pair, "")))
    };
    let mut report = String::new();
    let mut has_failed = false;
    for check in checks
        .iter()
        .filter(|check| only.is_none_or(|only| only == **check))
    {
        if parameters().any(|parameter| parameter == ("exclude", check)) {
            continue;
        }
        let result = match *check {
            "linearizable_read" => api.members.check_health().await,
            "non_learner" => api.members.check_voter().await,
            // A server that finds damaged data stops, so one that answers has passed
            // `data_corruption` too.
            _ => api
                .pool
                .ask_as_gateway(&["GATEWAY", "STATE"])
                .await
                .map(drop)
                .map_err(|error| error.to_string()),
        };
        has_failed |= result.is_err();
        report += &result.map_or_else(
            |reason| format!("[-]{check} failed: {reason}\n"),
            |()| format!("[+]{check} ok\n"),
        );
    }
    match (has_failed, parameters().any(|(name, _)| name == "verbose")) {
        (true, _) => (StatusCode::SERVICE_UNAVAILABLE, report),
        (false, true) => (StatusCode::OK, report + "ok\n"),
        (false, false) => (StatusCode::OK, "ok\n".to_owned()),
    }
}
