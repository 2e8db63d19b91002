//! The released [`FatalError`] has no variant for unreadable cold data, and holds that as the cause
//! of an I/O error.

use crate::runtime::fatal::{ColdDataError, FatalError};
use std::io;

impl FatalError {
    pub(crate) fn from_cold_data(error: ColdDataError) -> FatalError {
        FatalError::Kernel(io::Error::other(error))
    }

    pub(crate) fn as_cold_data(&self) -> Option<&ColdDataError> {
        match self {
            FatalError::Kernel(error) => error.get_ref()?.downcast_ref(),
            FatalError::Log(_) => None,
        }
    }
}
