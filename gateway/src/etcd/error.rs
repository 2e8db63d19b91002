//! etcd's status codes and messages. Clients compare the messages, so they must match exactly.

use crate::pool::PoolError;
use axum::http::StatusCode;
use tonic::{Code, Status};

pub(super) const INVALID_TOKEN: &str = "etcdserver: invalid auth token";
pub(super) const NO_LEADER: &str = "etcdserver: no leader";
pub(super) const TIMED_OUT: &str = "etcdserver: request timed out";
pub(super) const TOO_MANY_REQUESTS: &str = "etcdserver: too many requests";

/// Conversion to the status that etcd would return, which differs from the one of our own gRPC API.
pub(super) trait IntoStatus {
    fn into_status(self) -> Status;
}

/// The error of a handler. Unlike with `Status`, `?` applies etcd's mapping to a [`PoolError`].
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error(transparent)]
    Store(#[from] PoolError),
    #[error(transparent)]
    Status(#[from] Status),
}

impl IntoStatus for Error {
    fn into_status(self) -> Status {
        match self {
            Error::Store(error) => error.into_status(),
            Error::Status(status) => status,
        }
    }
}

impl IntoStatus for PoolError {
    fn into_status(self) -> Status {
        let (code, message) = match (self.code(), &self) {
            ("COMPACTED", _) => (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            ("FUTUREREV", _) => (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            ("NOLEASE", _) => (Code::NotFound, "etcdserver: requested lease not found"),
            ("LEASEEXISTS", _) => (Code::FailedPrecondition, "etcdserver: lease already exists"),
            ("LEASETTL", _) => (Code::OutOfRange, "etcdserver: too large lease TTL"),
            ("NOKEY", _) => (Code::InvalidArgument, "etcdserver: key not found"),
            ("EMPTYKEY", _) => (Code::InvalidArgument, "etcdserver: key is not provided"),
            ("VALUEPROVIDED", _) => (Code::InvalidArgument, "etcdserver: value is provided"),
            ("LEASEPROVIDED", _) => (Code::InvalidArgument, "etcdserver: lease is provided"),
            ("DUPLICATEKEY", _) => (
                Code::InvalidArgument,
                "etcdserver: duplicate key given in txn request",
            ),
            ("TOOMANYOPS", _) => (
                Code::InvalidArgument,
                "etcdserver: too many operations in txn request",
            ),
            ("IMPORTING", _) => (
                Code::FailedPrecondition,
                "the keys are read-only until `corewheel import` finishes",
            ),
            ("NOAUTH", _) => (Code::InvalidArgument, "etcdserver: user name is empty"),
            ("WRONGPASS", _) => (Code::Unauthenticated, INVALID_TOKEN),
            ("NOPERM", _) => (Code::PermissionDenied, "etcdserver: permission denied"),
            ("OOM" | "MISCONF", _) => (
                Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
            ),
            ("LIMIT", _) | (_, PoolError::Busy) => (Code::ResourceExhausted, TOO_MANY_REQUESTS),
            ("CLUSTERDOWN", _) | (_, PoolError::Away) => (Code::Unavailable, NO_LEADER),
            ("INCOMPLETE", _) | (_, PoolError::Late) => (Code::Unavailable, TIMED_OUT),
            (_, PoolError::Lost) => (
                Code::Unavailable,
                "etcdserver: request timed out, possibly due to previous leader failure",
            ),
            _ => return self.into(),
        };
        Status::new(code, message)
    }
}

/// The HTTP status of an error in the JSON gateway.
pub(super) fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}
