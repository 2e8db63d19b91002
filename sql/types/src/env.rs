//! What expressions can observe besides their arguments.

use std::cmp::Ordering;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use crate::{
    DateStyle, Datum, Dictionary, Error, Function, IntervalStyle, Letters, Mapping, Result,
    TimeZone, now,
};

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

    /// The settings that change how values are printed.
    fn output_style(&self) -> OutputStyle {
        OutputStyle::default()
    }

    /// Whether a printed value must read back as an equal one, unlike PostgreSQL's `tsquery`.
    fn prints_exactly(&self) -> bool {
        false
    }

    /// The letters of the database's locale.
    fn letters(&self) -> Letters {
        Letters::Ascii
    }

    /// See [`Locale::search_letters`](crate::Locale::search_letters).
    fn search_letters(&self) -> Letters {
        self.letters()
    }

    /// The letters of the database's default collation, by which PostgreSQL compares `citext`.
    fn default_letters(&self) -> Letters {
        self.letters()
    }

    /// The user-defined text search configuration with this OID.
    fn search_mapping(&self, _oid: u32) -> Option<&Mapping> {
        None
    }

    /// The user-defined text search dictionary with this OID.
    fn search_dictionary(&self, _oid: u32) -> Option<Dictionary> {
        None
    }

    /// The next result of `random()`.
    fn random(&self) -> f64 {
        rand::random()
    }

    /// Evaluates a user-defined function. A set is returned as an array, and an aggregate gets the
    /// arguments of each row as one.
    fn call_routine(&self, _function: &Function, _args: &[Datum]) -> Result<Datum> {
        Err(Error::unsupported(
            "a user-defined function in this context",
        ))
    }

    /// Evaluates a function that reads the session or the catalog. `functions/system.rs` declares
    /// the signatures.
    ///
    /// Object identifier types are converted from and to text by `regclassin`, `regclassout` and so
    /// on.
    fn call(&self, name: &str, _args: &[Datum]) -> Result<Datum> {
        Err(Error::unsupported(format_args!(
            "function {name} in this context"
        )))
    }
}

/// How values are printed.
#[derive(Clone, Copy, Default)]
pub struct OutputStyle {
    /// `DateStyle`.
    pub date: DateStyle,
    /// `IntervalStyle`.
    pub interval: IntervalStyle,
    /// Whether `bytea_output` is `escape`.
    pub escapes_bytes: bool,
}

/// An environment without a session, in UTC.
#[derive(Clone, Copy, Debug)]
pub struct DefaultEnv;

impl Env for DefaultEnv {}

/// Counts the steps of a loop, and now and then checks for an interrupt.
pub(crate) struct Progress<'a> {
    env: &'a dyn Env,
    steps: u16,
}

impl<'a> Progress<'a> {
    pub(crate) fn new(env: &'a dyn Env) -> Self {
        Self { env, steps: 0 }
    }

    #[inline]
    pub(crate) fn step(&mut self) -> Result<()> {
        self.steps = self.steps.wrapping_add(1);
        if self.steps == 0 {
            self.env.check_interrupt()
        } else {
            Ok(())
        }
    }
}

/// A stable sort that ends early if the statement is interrupted. Unwinding is the only way out of
/// the standard library's sort.
pub fn sort_interruptibly<T>(
    items: &mut [T],
    env: &dyn Env,
    compare: impl Fn(&T, &T) -> Ordering,
) -> Result<()> {
    let mut progress = Progress::new(env);
    let checked = |a: &T, b: &T| {
        progress
            .step()
            .map_or_else(|error| resume_unwind(Box::new(error)), |()| compare(a, b))
    };
    let sorted = catch_unwind(AssertUnwindSafe(|| items.sort_by(checked)));
    sorted.map_err(|cause| {
        cause
            .downcast()
            .map_or_else(|panic| resume_unwind(panic), |error| *error)
    })
}
