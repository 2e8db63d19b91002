//! Why a request was not done: a status that programs understand, and a sentence for people, as RFC 9457 has it.

use crate::pool::PoolError;
use axum::Json;
use axum::http::header::{CONTENT_TYPE, RETRY_AFTER, WWW_AUTHENTICATE};
use axum::http::{HeaderValue, StatusCode};
use axum::response::{IntoResponse, Response};
use serde::Serialize;
use utoipa::ToSchema;

/// The type of such an answer.
pub(super) const PROBLEM: &str = "application/problem+json";

/// What is answered instead.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    code: String,
    detail: String,
}

/// Why a request was not done.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct Problem {
    /// What the status means.
    title: String,
    /// The status.
    status: u16,
    /// A word for programs: the first of the server's error, such as `wrongtype`, or one of the gateway's.
    code: String,
    /// A sentence for people.
    detail: String,
}

impl ApiError {
    pub(super) fn new(status: StatusCode, code: &str, detail: impl Into<String>) -> ApiError {
        ApiError { status, code: code.to_owned(), detail: detail.into() }
    }

    pub(super) fn malformed(detail: impl Into<String>) -> ApiError {
        ApiError::new(StatusCode::BAD_REQUEST, "malformed", detail)
    }

    pub(super) fn not_found(what: &str) -> ApiError {
        ApiError::new(StatusCode::NOT_FOUND, "not_found", format!("there is no such {what}"))
    }

    pub(super) fn internal() -> ApiError {
        PoolError::Odd.into()
    }

    /// The same with another status, where the cores' error says less than the request.
    pub(super) fn or(mut self, instead_of: StatusCode, status: StatusCode) -> ApiError {
        if self.status == instead_of {
            self.status = status;
        }
        self
    }

    pub(super) fn into_problem(self) -> Problem {
        let title = self.status.canonical_reason().unwrap_or_default().to_owned();
        Problem { title, status: self.status.as_u16(), code: self.code, detail: self.detail }
    }
}

/// The status that stands for an error of the cores, by its first word.
fn status_of(code: &str) -> StatusCode {
    match code {
        "NOAUTH" | "WRONGPASS" => StatusCode::UNAUTHORIZED,
        "NOPERM" | "DENIED" => StatusCode::FORBIDDEN,
        "LOCKED" => StatusCode::TOO_MANY_REQUESTS,
        "WRONGTYPE" | "READONLY" => StatusCode::CONFLICT,
        "OOM" | "MISCONF" => StatusCode::INSUFFICIENT_STORAGE,
        "LIMIT" => StatusCode::TOO_MANY_REQUESTS,
        "LOADING" | "BUSY" | "MASTERDOWN" | "NOREPLICAS" | "TRYAGAIN" => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::BAD_REQUEST,
    }
}

impl From<PoolError> for ApiError {
    fn from(trouble: PoolError) -> ApiError {
        let (status, code) = match &trouble {
            PoolError::Refused(why) => {
                let (code, text) = why.split_once(' ').unwrap_or((why, why));
                return ApiError::new(status_of(code), &code.to_lowercase(), text);
            }
            PoolError::Busy => (StatusCode::SERVICE_UNAVAILABLE, "busy"),
            PoolError::Away => (StatusCode::SERVICE_UNAVAILABLE, "away"),
            PoolError::Late => (StatusCode::GATEWAY_TIMEOUT, "late"),
            PoolError::Lost => (StatusCode::BAD_GATEWAY, "lost"),
            PoolError::Large => (StatusCode::UNPROCESSABLE_ENTITY, "too_large"),
            PoolError::Odd => (StatusCode::INTERNAL_SERVER_ERROR, "internal"),
        };
        ApiError::new(status, code, trouble.to_string())
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        let status = self.status;
        let mut response = (status, Json(self.into_problem())).into_response();
        let headers = response.headers_mut();
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(PROBLEM));
        if status == StatusCode::UNAUTHORIZED {
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Basic realm=\"corewheel\", Bearer realm=\"corewheel\""));
        }
        if status == StatusCode::SERVICE_UNAVAILABLE || status == StatusCode::TOO_MANY_REQUESTS {
            headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
        }
        response
    }
}
