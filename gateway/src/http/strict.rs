//! Rejects undeclared input, so that a misspelled parameter cannot select the wrong target.
//!
//! A route's OpenAPI operation is its allowlist. This middleware rejects query parameters and
//! bodies that the operation does not declare. Declared JSON bodies use `deny_unknown_fields`,
//! which the tests check on every route. Browsers and libraries add parameters of their own to
//! reads, so a read is rejected only for a [misspelling].

use super::error::ApiError;
use super::misspelling;
use crate::pool::Pool;
use axum::body::{Body, to_bytes};
use axum::extract::{Query, Request, State};
use axum::http::Method;
use axum::middleware::{Next, from_fn_with_state};
use axum::response::Response;
use serde_json::Value;
use std::sync::Arc;
use utoipa_axum::router::UtoipaMethodRouter;

/// How much of an undeclared body is read in order to name its fields.
const UNDECLARED_BODY_BYTES_MAX: usize = 64 * 1024;

/// Adds the check to the handlers of one path.
pub(super) fn enforce(
    (schemas, paths, handlers): UtoipaMethodRouter<Pool>,
) -> UtoipaMethodRouter<Pool> {
    let operations = serde_json::to_value(paths.paths.values().next())
        .expect("an OpenAPI path serializes to JSON");
    (
        schemas,
        paths,
        handlers.route_layer(from_fn_with_state(Arc::new(operations), check)),
    )
}

async fn check(
    State(operations): State<Arc<Value>>,
    mut request: Request,
    next: Next,
) -> Result<Response, ApiError> {
    let is_read = request.method().is_safe();
    if is_read && request.uri().query().is_none() {
        return Ok(next.run(request).await);
    }
    // The handler of `GET` also serves `HEAD`.
    let method = if request.method() == Method::HEAD {
        "get"
    } else {
        request.method().as_str()
    };
    let operation = &operations[method.to_ascii_lowercase()];
    let declared = query_parameters(operation);
    let hint = || match declared[..] {
        [] => "this route takes no query parameters".to_owned(),
        _ => format!("valid query parameters: {}", declared.join(", ")),
    };
    let Query(query) = Query::<Vec<(String, String)>>::try_from_uri(request.uri())
        .map_err(|error| ApiError::malformed(error.body_text()))?;
    if is_read {
        return match misspelling::find(&query, &declared) {
            Some((name, intended)) => Err(ApiError::malformed(format!(
                "unknown query parameter `{name}`; did you mean `{intended}`?"
            ))),
            None => Ok(next.run(request).await),
        };
    }
    if let Some((name, _)) = query
        .iter()
        .find(|(name, _)| !declared.contains(&name.as_str()))
    {
        return Err(ApiError::malformed(format!(
            "unknown query parameter `{name}`; {}",
            hint()
        )));
    }
    if operation["requestBody"].is_null()
        && let Some(problem) = unexpected_content(std::mem::take(request.body_mut())).await
    {
        return Err(ApiError::malformed(format!(
            "{problem}: no request body is accepted; {}",
            hint()
        )));
    }
    Ok(next.run(request).await)
}

fn query_parameters(operation: &Value) -> Vec<&str> {
    let parameters = operation["parameters"].as_array().into_iter().flatten();
    parameters
        .filter(|each| each["in"] == "query")
        .filter_map(|each| each["name"].as_str())
        .collect()
}

/// Describes a body that should be empty. `{}` and `null` count as empty, because some clients
/// always send JSON.
async fn unexpected_content(body: Body) -> Option<String> {
    let Ok(bytes) = to_bytes(body, UNDECLARED_BODY_BYTES_MAX).await else {
        return Some("unexpected content".to_owned());
    };
    let text = String::from_utf8_lossy(bytes.trim_ascii());
    let unknown = |name: &str| format!("unknown field `{name}`");
    match serde_json::from_str(&text) {
        _ if text.is_empty() => None,
        Ok(Value::Null) => None,
        Ok(Value::Object(fields)) => fields.keys().next().map(|name| unknown(name)),
        // Form encoding is what `curl -d` sends.
        _ => Some(text.split_once('=').map_or_else(
            || "unexpected content".to_owned(),
            |(name, _)| unknown(name),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::admission::Connections;
    use crate::backups::Backups;
    use crate::http::{described_routes, router};
    use axum::extract::ConnectInfo;
    use serde_json::json;
    use shards::share::Limit;
    use std::net::SocketAddr;
    use tower::Service;

    /// The status of a request that passed validation: these tests run no server behind the
    /// gateway.
    const FORWARDED: u16 = 503;

    async fn send(method: &str, uri: &str, body: &str) -> (u16, String) {
        let socket = format!("@corewheel-test-strict-{}", std::process::id());
        let config = json!({
            "door": socket,
            "secret": "",
            "http": [],
            "grpc": [],
            "takes_over": false,
            "only_tls": false
        });
        let setup = crate::Setup::from(serde_json::from_value::<crate::Config>(config).unwrap());
        let pool = Pool::connect(&setup.config);
        let connections = Connections::new(pool.tenants(), "connections", Limit::per_tenant(1));
        let request = Request::builder()
            .method(method.to_uppercase().as_str())
            .uri(uri)
            .header("host", "localhost")
            .header("content-type", "application/json")
            .header("content-length", body.len())
            .extension(std::sync::Arc::new(setup))
            .extension(connections.enter([127, 0, 0, 1].into()).unwrap())
            .extension(ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 1))));
        let response = router(
            pool.clone(),
            crate::store::Stores::new(pool),
            Backups::new(None),
        )
        .call(request.body(Body::from(body.to_owned())).unwrap())
        .await
        .unwrap();
        (
            response.status().as_u16(),
            String::from_utf8(
                to_bytes(response.into_body(), usize::MAX)
                    .await
                    .unwrap()
                    .into(),
            )
            .unwrap(),
        )
    }

    async fn assert_rejects(method: &str, uri: &str, body: &str, name: &str) {
        let (status, problem) = send(method, uri, body).await;
        assert!(
            status == 400 && problem.contains(&format!("`{name}`")),
            "{method} {uri} {body}: {status} {problem}"
        );
    }

    #[tokio::test]
    async fn every_mutating_route_rejects_unknown_input_by_name() {
        let api = serde_json::to_value(described_routes().to_openapi()).unwrap();
        let mut free_form = Vec::new();
        for (path, operations) in api["paths"].as_object().unwrap() {
            let uri = path.replace("{version}", "1").replace(['{', '*', '}'], "");
            for (method, operation) in operations
                .as_object()
                .unwrap()
                .iter()
                .filter(|(method, _)| *method != "get")
            {
                assert_rejects(method, &format!("{uri}?db=3"), "", "db").await;
                let body = &operation["requestBody"];
                if body.is_null()
                    || body["content"]["application/json"]["schema"]["$ref"].is_string()
                {
                    assert_rejects(method, &uri, r#"{"db": 3}"#, "db").await;
                } else {
                    free_form.push(format!("{method} {uri}"));
                }
            }
        }
        // Two raw values, and two maps of settings whose names the server validates.
        assert_eq!(
            free_form,
            [
                "patch /v1/config",
                "put /v1/keys/key",
                "put /v1/kv/key",
                "patch /v1/namespaces/namespace"
            ]
        );
    }

    #[tokio::test]
    async fn nested_and_misplaced_fields_are_rejected() {
        assert_rejects(
            "post",
            "/v1/batch",
            r#"{"operations": [{"op": "delete", "key": "k", "db": 3}]}"#,
            "db",
        )
        .await;
        assert_rejects(
            "post",
            "/v1/batch",
            r#"{"operations": [{"op": "delete", "key": {"base64": "", "db": 3}}]}"#,
            "db",
        )
        .await;
        assert_rejects("post", "/v1/counters/n", "by=5", "by").await;
        assert_rejects("delete", "/v1/keys/k?ttl=5", "", "ttl").await;
        assert!(
            send("post", "/v1/erasures?db=3", r#"{"prefix": "a"}"#)
                .await
                .1
                .contains("namespace")
        );
    }

    #[tokio::test]
    async fn reads_reject_misspelled_parameters() {
        for (uri, intended) in [
            ("/v1/keys/k?namspace=3", "namespace"),
            ("/v1/keys/k?_=1&nmespce=3", "namespace"),
            ("/v1/keys/k?db=3", "namespace"),
            ("/v1/keys?Prefix=a", "prefix"),
            ("/v1/keys?prefex=a", "prefix"),
            ("/v1/keys?tpye=hash", "type"),
            ("/v1/keys?match=a*", "pattern"),
            ("/v1/kv?keysOnly=true", "keys_only"),
            ("/v1/kv/k?revison=2", "revision"),
            ("/v1/kv/k?rev=2", "revision"),
            ("/v1/watch?form=2", "from"),
            ("/v1/watch?revision=2", "from"),
            ("/v1/queues/q/jobs?status=dead", "state"),
            ("/v1/queues/q/jobs/1?wait=500", "wait_ms"),
        ] {
            assert_rejects("get", uri, "", intended).await;
        }
        assert_eq!(send("head", "/v1/keys/k?namspace=3", "").await.0, 400);
    }

    #[test]
    fn no_read_rejects_a_common_extra() {
        let extras = "_ _t _limit t ts v ver cb r rand random nonce nocache cachebuster cache_bust \
            time timestamp date hash ref source utm_source utm_medium utm_campaign gclid fbclid \
            code mode lang locale pretty debug session request_id trace_id id 17000";
        let query: Vec<_> = extras
            .split(' ')
            .map(|name| (name.to_owned(), "1".to_owned()))
            .collect();
        let api = serde_json::to_value(described_routes().to_openapi()).unwrap();
        for (path, operations) in api["paths"].as_object().unwrap() {
            let declared = query_parameters(&operations["get"]);
            assert_eq!(misspelling::find(&query, &declared), None, "{path}");
        }
    }

    #[tokio::test]
    async fn declared_input_and_reads_are_forwarded() {
        for (method, uri, body) in [
            ("put", "/v1/keys/k?ttl=5&namespace=3&", "db=3"),
            ("post", "/v1/counters/n?by=2", "{}"),
            ("post", "/v1/snapshots?", ""),
            ("get", "/v1/keys/k?cachebuster=1", ""),
            ("get", "/v1/keys/k?db=0", ""),
            ("get", "/v1/keys/k?db=3&namespace=3", ""),
        ] {
            assert_eq!(send(method, uri, body).await.0, FORWARDED, "{method} {uri}");
        }
        assert_eq!(send("post", "/v1/status?db=3", "").await.0, 405);
    }
}
