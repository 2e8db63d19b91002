//! Errors as clients see them.

use std::fmt::Display;
use std::ops::{Deref, DerefMut};

use serde::{Deserialize, Serialize};

use crate::sqlstate;

/// The result of a SQL operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// An error with a SQLSTATE. It is boxed to keep `Result` small.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}", .0.fields.message)]
pub struct Error(Box<Details>);

#[derive(Clone, Debug, PartialEq, Eq)]
struct Details {
    fields: ErrorFields,
    is_missing_feature: bool,
    restart: Option<Restart>,
}

/// Why a statement must start again. A client sees it as a serialization failure, and only if the
/// server cannot do that itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restart {
    /// It was planned with another catalog than that of its snapshot, or has assumed something
    /// that does not hold.
    StaleCatalog,
    /// It has met a concurrent change to a row or definition, and needs a new snapshot.
    ConcurrentChange,
    /// The description that was prepared for the client is outdated, and must be withdrawn.
    OutdatedDescription,
}

impl Restart {
    /// The error that asks for this restart.
    pub fn error(self) -> Error {
        let message = match self {
            Restart::StaleCatalog => "could not serialize access due to a concurrent schema change",
            Restart::ConcurrentChange => {
                "could not serialize access because what the statement uses kept changing"
            }
            Restart::OutdatedDescription => {
                "the definitions changed while the statement was being prepared"
            }
        };
        let mut error = Error::new(sqlstate::SERIALIZATION_FAILURE, message);
        error.0.restart = Some(self);
        error
    }
}

/// The fields of an `ErrorResponse` message.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ErrorFields {
    /// One of the codes in [`sqlstate`].
    pub code: &'static str,
    /// The primary message.
    pub message: String,
    /// Position in the statement, in characters from 1.
    pub position: Option<usize>,
    /// More about the cause.
    pub detail: Option<String>,
    /// What the user can do about it.
    pub hint: Option<String>,
    /// What was running, such as a line of COPY input.
    pub context: Option<String>,
    /// The schema concerned.
    pub schema: Option<String>,
    /// The table concerned.
    pub table: Option<String>,
    /// The column concerned.
    pub column: Option<String>,
    /// The violated constraint.
    pub constraint: Option<String>,
    /// The function that raises this error in PostgreSQL, for drivers that test for it.
    pub routine: Option<String>,
}

macro_rules! setters {
    ($($method:ident $field:ident),*) => {$(
        #[doc = concat!("Sets [`ErrorFields::", stringify!($field), "`].")]
        pub fn $method(mut self, value: impl Into<String>) -> Self {
            self.$field = Some(value.into());
            self
        }
    )*};
}

impl Error {
    /// Creates an error with a code from [`sqlstate`].
    pub fn new(code: &'static str, message: impl Into<String>) -> Self {
        let fields = ErrorFields {
            code,
            message: message.into(),
            ..ErrorFields::default()
        };
        Self(Box::new(Details {
            fields,
            is_missing_feature: false,
            restart: None,
        }))
    }

    /// Reports a PostgreSQL feature that this server lacks.
    pub fn unsupported(feature: impl Display) -> Self {
        let mut error = Self::new(
            sqlstate::FEATURE_NOT_SUPPORTED,
            format!("{feature} is not supported"),
        );
        error.0.is_missing_feature = true;
        error
    }

    /// Whether it comes from [`Self::unsupported`]. PostgreSQL's own refusals, and errors that
    /// users raise, can have the same code.
    pub fn is_missing_feature(&self) -> bool {
        self.0.is_missing_feature
    }

    /// Set if it comes from [`Restart::error`]. An error that a user raises never does.
    pub fn restart(&self) -> Option<Restart> {
        self.0.restart
    }

    /// Reports a bug in the server.
    pub fn internal(message: impl Display) -> Self {
        Self::new(sqlstate::INTERNAL_ERROR, message.to_string())
    }

    /// Reports a malformed statement.
    pub fn syntax(message: impl Display) -> Self {
        Self::new(sqlstate::SYNTAX_ERROR, message.to_string())
    }

    pub(crate) fn division_by_zero() -> Self {
        Self::new(sqlstate::DIVISION_BY_ZERO, "division by zero")
    }

    /// Sets [`ErrorFields::position`].
    pub fn with_position(mut self, position: usize) -> Self {
        self.position = Some(position);
        self
    }

    setters!(with_detail detail, with_hint hint, with_context context, with_routine routine);
    setters!(with_schema schema, with_table table, with_column column, with_constraint constraint);
}

impl Deref for Error {
    type Target = ErrorFields;

    fn deref(&self) -> &ErrorFields {
        &self.0.fields
    }
}

impl DerefMut for Error {
    fn deref_mut(&mut self) -> &mut ErrorFields {
        &mut self.0.fields
    }
}

/// Builds an [`Error`] from a condition name and a format string.
macro_rules! error {
    ($code:ident, $($message:tt)+) => {
        $crate::Error::new($crate::sqlstate::$code, format!($($message)+))
    };
}

/// Returns an [`Error`] unless the condition holds.
macro_rules! ensure {
    ($condition:expr, $($error:tt)+) => {
        let holds: bool = $condition;
        if !holds {
            return Err($crate::error::error!($($error)+));
        }
    };
}

pub(crate) use {ensure, error};
