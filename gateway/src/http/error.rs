//! HTTP errors as RFC 9457 problem details.

use crate::pool::PoolError;
use axum::Json;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;
use wire::{Code, ServerError};

/// Media type of an error response.
pub(super) const PROBLEM: &str = "application/problem+json";

/// The result of a handler that responds with JSON.
pub(super) type Reply<T> = Result<Json<T>, ApiError>;

/// An error response.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    code: String,
    detail: String,
}

/// Problem details (RFC 9457).
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Problem {
    /// HTTP reason phrase.
    title: String,
    /// HTTP status code.
    status: u16,
    /// Machine-readable code: the server's error prefix in lower case, such as `wrongtype`, or a
    /// gateway code.
    code: String,
    /// Human-readable explanation.
    detail: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, code: &str, detail: impl Into<String>) -> ApiError {
        ApiError {
            status,
            code: code.to_owned(),
            detail: detail.into(),
        }
    }

    pub(super) fn malformed(detail: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, "malformed", detail)
    }

    pub(super) fn bad_cursor() -> ApiError {
        ApiError::malformed("cursor: expected a value returned with a previous page")
    }

    pub(super) fn not_found(what: &str) -> ApiError {
        ApiError::new(
            StatusCode::NOT_FOUND,
            "not_found",
            format!("no such {what}"),
        )
    }

    pub(super) fn internal() -> ApiError {
        PoolError::Odd.into()
    }

    /// Replaces a generic status with one that is specific to the route.
    pub(super) fn or(mut self, instead_of: StatusCode, status: StatusCode) -> ApiError {
        if self.status == instead_of {
            self.status = status;
        }
        self
    }

    pub(super) fn into_problem(self) -> Problem {
        let title = self
            .status
            .canonical_reason()
            .unwrap_or_default()
            .to_owned();
        Problem {
            title,
            status: self.status.as_u16(),
            code: self.code,
            detail: self.detail,
        }
    }
}

/// Maps an error code to an HTTP status.
fn status_of(code: Code) -> StatusCode {
    match code {
        Code::NoAuth | Code::WrongPass => StatusCode::UNAUTHORIZED,
        Code::NoPerm | Code::Denied => StatusCode::FORBIDDEN,
        Code::Locked => StatusCode::TOO_MANY_REQUESTS,
        Code::WrongType | Code::ReadOnly => StatusCode::CONFLICT,
        Code::LeaseExists | Code::Bounds | Code::NotElected | Code::Stale => StatusCode::CONFLICT,
        Code::NoLease | Code::NoKey | Code::NoJob => StatusCode::NOT_FOUND,
        Code::MachineNotFound | Code::InstanceNotFound => StatusCode::NOT_FOUND,
        Code::MachineVersionExists | Code::MachineVersionLimit | Code::InstanceExists => {
            StatusCode::CONFLICT
        }
        Code::InvalidTransition | Code::GuardFailed | Code::Conflict => StatusCode::CONFLICT,
        Code::Timeout => StatusCode::GATEWAY_TIMEOUT,
        Code::Compacted => StatusCode::GONE,
        Code::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        Code::OutOfMemory | Code::Misconf => StatusCode::INSUFFICIENT_STORAGE,
        Code::Limit => StatusCode::TOO_MANY_REQUESTS,
        Code::Loading
        | Code::Busy
        | Code::MasterDown
        | Code::NoReplicas
        | Code::TryAgain
        | Code::ClusterDown => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown => StatusCode::BAD_GATEWAY,
        _ => StatusCode::BAD_REQUEST,
    }
}

impl From<PoolError> for ApiError {
    fn from(error: PoolError) -> ApiError {
        let (status, code) = match &error {
            PoolError::Refused(why) => {
                let (code, text) = match ServerError::parse(why) {
                    // As in Redis, these have no code.
                    ServerError::Search(_) => ("ERR", why.as_str()),
                    _ => wire::error::split(why),
                };
                return ApiError::new(status_of(Code::of(code)), &code.to_lowercase(), text);
            }
            PoolError::Busy => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
            PoolError::Away => (StatusCode::SERVICE_UNAVAILABLE, "away"),
            PoolError::Late => (StatusCode::GATEWAY_TIMEOUT, "late"),
            PoolError::Lost => (StatusCode::BAD_GATEWAY, "lost"),
            PoolError::Large => (StatusCode::UNPROCESSABLE_ENTITY, "too_large"),
            PoolError::Odd => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
        };
        ApiError::new(status, code, error.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.status;
        let mut response = (status, Json(self.into_problem())).into_response();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM));
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(
                WWW_AUTHENTICATE,
                HeaderValue::from_static("Basic realm=\"corewheel\", Bearer realm=\"corewheel\""),
            );
        }
        if status == StatusCode::SERVICE_UNAVAILABLE || status == StatusCode::TOO_MANY_REQUESTS {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
