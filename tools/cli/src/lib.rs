//! Command-line tools: [`cli`] runs commands, [`status`] and [`top`] monitor a server, [`doctor`]
//! diagnoses it and its host, and [`tune`] adjusts kernel settings. [`cluster`] administers a
//! replica set, and `sql` is a SQL shell.
//!
//! All but `sql`, `tune`, `cluster`, [`machine`], [`job`] and the [`coordination`] tools also work
//! with Redis and Valkey. Results go to standard output and diagnostics to standard error.

#![forbid(unsafe_code)]

// Replaces the print macros with versions that tolerate a closed pipe.
#[macro_use]
extern crate client;

pub mod cli;
pub mod cluster;
pub mod coordination;
pub mod doctor;
mod format;
mod health;
mod histogram;
mod history;
mod host;
mod info;
pub mod job;
mod link;
pub mod machine;
pub mod region;
mod reply;
mod request;
pub mod sql;
pub mod status;
pub mod top;
pub mod tune;

use client::target::TargetError;
use rustyline::error::ReadlineError;
use std::fmt;
use std::io::{self, IsTerminal};
use std::process::ExitCode;

/// The server returned an error or is unhealthy.
const EXIT_FAILED: u8 = 1;
/// Invalid command line.
const EXIT_USAGE: u8 = 2;
/// The connection failed.
const EXIT_UNREACHABLE: u8 = 6;
/// Interrupted by Ctrl-C (128 + SIGINT).
const EXIT_INTERRUPTED: u8 = 130;

/// A failure that ends a command. Never contains a password.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum ToolError {
    /// Invalid arguments or input.
    #[error("{}", reply::harmless(.0))]
    Usage(String),
    /// The connection failed or was lost.
    #[error("{}", reply::harmless(.0))]
    Unreachable(String),
    /// The server returned an error.
    #[error("{}", reply::harmless(.0))]
    Refused(String),
    /// A local file, process or terminal operation failed.
    #[error("{}", reply::harmless(.0))]
    Machine(String),
    /// The user pressed Ctrl-C.
    #[error("interrupted")]
    Interrupted,
    /// The reader of standard output has exited.
    #[error("broken pipe")]
    BrokenPipe,
}

impl From<TargetError> for ToolError {
    fn from(error: TargetError) -> ToolError {
        match error {
            TargetError::Usage(why) => ToolError::Usage(why),
            TargetError::Unreadable(why) => ToolError::Machine(why),
            TargetError::Interrupted => ToolError::Interrupted,
        }
    }
}

impl ToolError {
    /// Adds context to an I/O error.
    fn step(what: impl fmt::Display) -> impl FnOnce(io::Error) -> ToolError {
        move |error| match error.kind() {
            io::ErrorKind::BrokenPipe => ToolError::BrokenPipe,
            _ => ToolError::Machine(format!("{what}: {error}")),
        }
    }

    /// Prints the error and returns its exit status.
    fn report(&self) -> u8 {
        match self {
            ToolError::Interrupted => return EXIT_INTERRUPTED,
            ToolError::BrokenPipe => return 0,
            _ => eprintln!("corewheel: {self}"),
        }
        match self {
            ToolError::Usage(_) => EXIT_USAGE,
            ToolError::Unreachable(_) => EXIT_UNREACHABLE,
            _ => EXIT_FAILED,
        }
    }
}

/// Converts an error of the line editor.
fn terminal_error(error: ReadlineError) -> ToolError {
    match error {
        ReadlineError::Interrupted | ReadlineError::Eof => ToolError::Interrupted,
        error => ToolError::Machine(format!("terminal error: {error}")),
    }
}

/// Converts a command's result to an exit status.
fn ended(outcome: Result<u8, ToolError>) -> ExitCode {
    ExitCode::from(outcome.unwrap_or_else(|error| error.report()))
}

/// Output format for reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Output {
    /// Human-readable text.
    Text,
    /// Machine-readable JSON.
    Json,
}

/// Whether standard output is a color terminal and `NO_COLOR` is unset.
fn use_color() -> bool {
    let refused = std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty())
        || std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    io::stdout().is_terminal() && !refused
}
