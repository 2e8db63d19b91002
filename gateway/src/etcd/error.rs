//! etcd's status codes and messages. Clients compare the messages, so they must match exactly.

use crate::pool::PoolError;
use axum::http::StatusCode;
use tonic::{Code, Status};
use wire::Code as ServerCode;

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
        let (code, message) = match (self.server_code(), &self) {
            (ServerCode::Compacted, _) => (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision has been compacted",
            ),
            (ServerCode::FutureRevision, _) => (
                Code::OutOfRange,
                "etcdserver: mvcc: required revision is a future revision",
            ),
            (ServerCode::NoLease, _) => (Code::NotFound, "etcdserver: requested lease not found"),
            (ServerCode::LeaseExists, _) => {
                (Code::FailedPrecondition, "etcdserver: lease already exists")
            }
            (ServerCode::LeaseTtl, _) => (Code::OutOfRange, "etcdserver: too large lease TTL"),
            (ServerCode::NoKey, _) => (Code::InvalidArgument, "etcdserver: key not found"),
            (ServerCode::EmptyKey, _) => (Code::InvalidArgument, "etcdserver: key is not provided"),
            (ServerCode::ValueProvided, _) => {
                (Code::InvalidArgument, "etcdserver: value is provided")
            }
            (ServerCode::LeaseProvided, _) => {
                (Code::InvalidArgument, "etcdserver: lease is provided")
            }
            (ServerCode::DuplicateKey, _) => (
                Code::InvalidArgument,
                "etcdserver: duplicate key given in txn request",
            ),
            (ServerCode::TooManyOperations, _) => (
                Code::InvalidArgument,
                "etcdserver: too many operations in txn request",
            ),
            (ServerCode::Importing, _) => (
                Code::FailedPrecondition,
                "the keys are read-only until `corewheel import` finishes",
            ),
            (ServerCode::NoAuth, _) => (Code::InvalidArgument, "etcdserver: user name is empty"),
            (ServerCode::WrongPass, _) => (Code::Unauthenticated, INVALID_TOKEN),
            (ServerCode::NoPerm, _) => (Code::PermissionDenied, "etcdserver: permission denied"),
            (ServerCode::OutOfMemory | ServerCode::Misconf, _) => (
                Code::ResourceExhausted,
                "etcdserver: mvcc: database space exceeded",
            ),
            (ServerCode::Limit, _) | (_, PoolError::Busy) => {
                (Code::ResourceExhausted, TOO_MANY_REQUESTS)
            }
            (ServerCode::ClusterDown, _) | (_, PoolError::Away) => (Code::Unavailable, NO_LEADER),
            (ServerCode::Incomplete, _) | (_, PoolError::Late) => (Code::Unavailable, TIMED_OUT),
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
