//! Runs WebAssembly functions for the engine and the SQL server, on wasmi. `docs/plugins.md`
//! describes the interface of a module.
//!
//! A [`Module`] is compiled once, and an [`Instance`] of it runs one call at a time. The crate does
//! no I/O and reads no clock: a function reaches the server only through a [`Host`]. Fuel returns
//! control about every 0.1 ms, so that the host can suspend or stop a call.

#![forbid(unsafe_code)]

mod imports;
mod instance;
mod memory;
mod metrics;
mod module;
mod reply;
#[cfg(test)]
mod tests;

pub use instance::{Flow, Host, Instance, Progress};
pub use memory::Budget;
pub use metrics::{MetricKind, Metrics};
pub use module::{Export, Module};
pub use reply::Scalar;
pub use wasmi::{Val, ValType};

/// The largest module, in its binary form.
pub const MODULE_BYTES_MAX: usize = 1 << 20;
/// The most memory of one instance, including its tables.
pub const MEMORY_BYTES_MAX: usize = 64 << 20;
/// The longest that one call may take.
pub const CALL_SECONDS_MAX: f64 = 5.0;

/// Why a module was refused, or a call ended without a result.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The module is malformed, or does not follow the interface.
    #[error("invalid WebAssembly module: {0}")]
    Invalid(String),
    /// An instruction trapped, or an import was misused.
    #[error("WebAssembly trap: {0}")]
    Trap(String),
    /// The instance could not get the memory that it needed.
    #[error(
        "the function exceeds its memory limit of {} MiB, or the memory left for functions",
        MEMORY_BYTES_MAX >> 20
    )]
    Memory,
    /// The call reached [`CALL_SECONDS_MAX`].
    #[error("the function exceeds its time limit of {CALL_SECONDS_MAX} seconds")]
    Timeout,
    /// The function called `fail` with this message, or a command of `call` returned this error.
    #[error("{0}")]
    Failed(String),
    /// The host returned [`Flow::Stop`].
    #[error("the function was stopped")]
    Stopped,
}

impl wasmi::errors::HostError for Error {}
