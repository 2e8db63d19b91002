//! An error type to which those of SQL, Arrow and DataFusion all convert.

use arrow::error::ArrowError;
use datafusion_common::DataFusionError;
use sql_types::Error;

pub(crate) type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Clone, Debug)]
pub(crate) struct Failure(pub(crate) Error);

impl Failure {
    pub(crate) fn internal(message: impl std::fmt::Display) -> Self {
        Self(Error::internal(message))
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Self {
        failure.0
    }
}

impl From<ArrowError> for Failure {
    fn from(error: ArrowError) -> Self {
        Self::internal(error)
    }
}

impl From<DataFusionError> for Failure {
    fn from(error: DataFusionError) -> Self {
        match error.find_root() {
            DataFusionError::External(inner) if let Some(error) = inner.downcast_ref::<Error>() => {
                Self(error.clone())
            }
            other => Self::internal(other),
        }
    }
}

impl From<Failure> for DataFusionError {
    fn from(failure: Failure) -> Self {
        Self::External(Box::new(failure.0))
    }
}
