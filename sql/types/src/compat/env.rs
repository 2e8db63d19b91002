//! The released environment of expressions.

use super::{Released, all_from_internal};
use crate::internal::{self, OutputStyle};
use crate::{Datum, DefaultEnv, Error, Result, TimeZone, now};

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

    /// Fails if the statement was cancelled or has timed out. Functions that can take quadratic
    /// time poll this.
    fn check_interrupt(&self) -> Result<()> {
        Ok(())
    }

    /// Evaluates a function that reads the session or the catalog.
    ///
    /// Object identifier types are converted from and to text by `regclassin`, `regclassout` and so
    /// on.
    fn call(&self, name: &str, _args: &[Datum]) -> Result<Datum> {
        Err(Error::unsupported(format_args!(
            "function {name} in this context"
        )))
    }

    /// Supplies what this trait has no method for.
    #[doc(hidden)]
    fn internal_env(&self) -> &dyn internal::Env {
        &DefaultEnv
    }
}

impl Env for DefaultEnv {}

/// A released environment as an internal one.
pub struct EnvAdapter<'a>(pub &'a dyn Env);

impl internal::Env for EnvAdapter<'_> {
    fn time_zone(&self) -> TimeZone {
        self.0.time_zone()
    }

    fn transaction_time(&self) -> i64 {
        self.0.transaction_time()
    }

    fn statement_time(&self) -> i64 {
        self.0.statement_time()
    }

    fn check_interrupt(&self) -> Result<()> {
        self.0.check_interrupt()
    }

    fn output_style(&self) -> OutputStyle {
        self.0.internal_env().output_style()
    }

    fn letters(&self) -> internal::Letters {
        self.0.internal_env().letters()
    }

    fn call_routine(
        &self,
        function: &internal::Function,
        args: &[internal::Datum],
    ) -> Result<internal::Datum> {
        self.0.internal_env().call_routine(function, args)
    }

    fn call(&self, name: &str, args: &[internal::Datum]) -> Result<internal::Datum> {
        Ok(self.0.call(name, &all_from_internal(args))?.to_internal())
    }
}
