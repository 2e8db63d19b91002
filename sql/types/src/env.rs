//! What expressions can observe besides their arguments.

use crate::{Datum, Error, Result, TimeZone, now};

/// The session in which an expression is evaluated.
pub trait Env: Send + Sync {
    /// The `TimeZone` setting.
    fn time_zone(&self) -> TimeZone {
        TimeZone::default()
    }

    /// When the transaction started, in the unit of [`Datum::Timestamp`].
    fn transaction_time(&self) -> i64 {
        now()
    }

    /// When the statement started.
    fn statement_time(&self) -> i64 {
        self.transaction_time()
    }

    /// Evaluates a function that reads the session or the catalog. `functions/system.rs` declares the signatures.
    ///
    /// Object identifier types are converted from and to text by `regclassin`, `regclassout` and so on.
    fn call(&self, name: &str, _args: &[Datum]) -> Result<Datum> {
        Err(Error::unsupported(format_args!("function {name} in this context")))
    }
}

/// An environment without a session, in UTC.
#[derive(Clone, Copy, Debug)]
pub struct DefaultEnv;

impl Env for DefaultEnv {}
