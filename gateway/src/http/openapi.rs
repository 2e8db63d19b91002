//! The OpenAPI document, generated from the routes, and the page that displays it.

use super::error::{PROBLEM, Problem};
use axum::http::header::{CONTENT_SECURITY_POLICY, CONTENT_TYPE};
use axum::response::{Html, IntoResponse};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use utoipa::openapi::path::Operation;
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{ContentBuilder, OpenApi, PathItem, Ref, RefOr, ResponseBuilder};
use utoipa::{OpenApi as _, PartialSchema};

const ERROR_RESPONSE: &str = "Refusal";

/// The document's metadata. The router adds the paths.
pub(super) fn metadata() -> OpenApi {
    #[derive(utoipa::OpenApi)]
    #[openapi(
        info(
            title = "Corewheel",
            description = "Key-value and administration API. A route requires the ACL permissions \
                of the commands it runs. Requests that change data reject unknown parameters, and \
                reads reject misspelled ones."
        ),
        tags(
            (name = "keys", description = "Read and write keys"),
            (
                name = "coordination",
                description = "Versioned keys, watches, leases, locks and elections",
            ),
            (name = "machines", description = "State machines and their instances"),
            (name = "sql", description = "SQL queries"),
            (name = "jobs", description = "Job queues and cron schedules"),
            (name = "search", description = "Search indexes over hashes"),
            (name = "operators", description = "Server administration"),
            (name = "health", description = "Health probes and metrics"),
        )
    )]
    struct Metadata;
    Metadata::openapi()
}

/// Adds the error response and the authentication schemes that all routes share.
fn finish(mut api: OpenApi) -> OpenApi {
    let problem = ContentBuilder::new()
        .schema(Some(Ref::from_schema_name("Problem")))
        .build();
    let rejection = ResponseBuilder::new()
        .description("The request failed.")
        .content(PROBLEM, problem)
        .build();
    let components = api.components.get_or_insert_default();
    components
        .schemas
        .insert("Problem".to_owned(), Problem::schema());
    components
        .responses
        .insert(ERROR_RESPONSE.to_owned(), RefOr::T(rejection));
    components.add_security_scheme(
        "password",
        SecurityScheme::Http(Http::new(HttpAuthScheme::Basic)),
    );
    components.add_security_scheme(
        "token",
        SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer)),
    );
    // The empty requirement covers servers whose default user has no password.
    api.security = Some(vec![
        SecurityRequirement::default(),
        SecurityRequirement::new("password", [""; 0]),
        SecurityRequirement::new("token", [""; 0]),
    ]);
    let paths = std::mem::take(&mut api.paths.paths);
    let paths = paths.into_iter().map(|(path, mut item)| {
        // Method names for generated clients: `list_keys`, `read_users`.
        let noun = path
            .split('/')
            .nth(2)
            .map_or_else(String::new, |noun| format!("_{noun}"));
        for operation in operations(&mut item) {
            operation.operation_id = operation.operation_id.take().map(|verb| verb + &noun);
            // The summary is a doc comment's first paragraph, and must be one line.
            operation.summary = operation.summary.take().map(|text| text.replace('\n', " "));
            operation.responses.responses.insert(
                "default".to_owned(),
                RefOr::Ref(Ref::from_response_name(ERROR_RESPONSE)),
            );
        }
        // Axum's wildcard marker is not valid in OpenAPI.
        (path.replace("{*", "{"), item)
    });
    api.paths.paths = paths.collect::<BTreeMap<_, _>>();
    api
}

fn operations(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    [
        &mut item.get,
        &mut item.put,
        &mut item.post,
        &mut item.delete,
        &mut item.patch,
    ]
    .into_iter()
    .flatten()
}

/// `GET /openapi.json`. Few servers are ever asked for it, so the first request renders it.
pub(super) async fn document() -> impl IntoResponse {
    static JSON: LazyLock<String> = LazyLock::new(|| {
        finish(super::described_routes().into_openapi())
            .to_json()
            .expect("the OpenAPI document serializes to JSON")
    });
    ([(CONTENT_TYPE, "application/json")], JSON.as_str())
}

/// `GET /`: the API overview page. It loads no third-party resources.
pub(super) async fn page() -> impl IntoResponse {
    let policy = "default-src 'none'; connect-src 'self'; style-src 'unsafe-inline'; script-src \
        'unsafe-inline'; frame-ancestors 'none'";
    (
        [(CONTENT_SECURITY_POLICY, policy)],
        Html(include_str!("description.html")),
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_route_is_described_with_its_errors() {
        let api = finish(super::super::described_routes().to_openapi());
        let json = serde_json::to_value(&api).unwrap();
        assert!(
            json["openapi"].as_str().unwrap().starts_with("3."),
            "{}",
            json["openapi"]
        );
        let paths = json["paths"].as_object().unwrap();
        assert!(
            paths.contains_key("/v1/keys/{key}") && !paths.keys().any(|path| path.contains('*')),
            "{:?}",
            paths.keys()
        );
        let mut names = BTreeSet::new();
        for (path, item) in paths {
            for (method, operation) in item.as_object().unwrap() {
                assert_eq!(
                    operation["responses"]["default"]["$ref"], "#/components/responses/Refusal",
                    "{method} {path}"
                );
                assert!(
                    names.insert(operation["operationId"].as_str()),
                    "{method} {path}: {} is another's name",
                    operation["operationId"]
                );
                assert!(
                    operation["summary"].is_string() && operation["tags"].is_array(),
                    "{method} {path}"
                );
            }
        }
    }
}
