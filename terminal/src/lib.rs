//! What people type at a terminal: [`cli`] talks to a server, [`status`] says how it is, [`top`] shows it live, [`doctor`] examines it and
//! the machine below, [`tune`] changes that machine.
//!
//! All but the last are outside clients of a running server, of Redis and Valkey too as far as those can answer. Data goes to the standard
//! output, everything else to the standard error; what ends a command is told by its exit code. None of it is part of a server.

#![forbid(unsafe_code)]

pub mod cli;
pub mod doctor;
mod format;
mod health;
mod histogram;
mod host;
mod info;
mod link;
mod reply;
pub mod status;
mod target;
pub mod top;
pub mod tune;

use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::process::ExitCode;

/// The server answered an error, or is not as it should be.
const EXIT_WRONG: u8 = 1;
/// The command line makes no sense.
const EXIT_USAGE: u8 = 2;
/// No server answers there.
const EXIT_UNREACHABLE: u8 = 6;
/// Somebody pressed Ctrl-C; what a shell says of programs that end by it.
const EXIT_INTERRUPTED: u8 = 130;

/// Why something could not be done, for people. Never holds a password.
#[derive(Debug, PartialEq, Eq)]
enum Trouble {
    /// What was typed makes no sense.
    Usage(String),
    /// No server answers there, or no more.
    Unreachable(String),
    /// The server answered an error.
    Refused(String),
    /// The machine refuses a file, a program, a terminal.
    Machine(String),
    /// Somebody pressed Ctrl-C.
    Interrupted,
    /// Whoever read our output has had enough.
    Unread,
}

impl Trouble {
    /// An error of the machine with the step it happened in.
    fn step(what: impl fmt::Display) -> impl FnOnce(io::Error) -> Trouble {
        move |error| match error.kind() {
            io::ErrorKind::BrokenPipe => Trouble::Unread,
            _ => Trouble::Machine(format!("{what}: {error}")),
        }
    }

    /// Says it and gives the exit code that stands for it.
    fn tell(&self) -> u8 {
        match self {
            Trouble::Interrupted => return EXIT_INTERRUPTED,
            Trouble::Unread => return 0,
            // A terminal that is gone hears nothing, which is no reason to panic.
            _ => drop(writeln!(io::stderr(), "corewheel: {self}")),
        }
        match self {
            Trouble::Usage(_) => EXIT_USAGE,
            Trouble::Unreachable(_) => EXIT_UNREACHABLE,
            _ => EXIT_WRONG,
        }
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Trouble::Usage(text) | Trouble::Unreachable(text) | Trouble::Refused(text) | Trouble::Machine(text) => {
                f.write_str(&reply::harmless(text))
            }
            Trouble::Interrupted => f.write_str("interrupted"),
            Trouble::Unread => f.write_str("nobody reads what is written"),
        }
    }
}

/// The exit code of a command that ended like this.
fn ended(outcome: Result<u8, Trouble>) -> ExitCode {
    ExitCode::from(outcome.unwrap_or_else(|trouble| trouble.tell()))
}

/// Output format for reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Output {
    /// Human-readable text.
    Text,
    /// Machine-readable JSON.
    Json,
}

/// Whether the standard output may be coloured: a terminal, and nobody said `NO_COLOR`.
fn is_colourful() -> bool {
    let refused =
        std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty()) || std::env::var_os("TERM").is_some_and(|term| term == "dumb");
    io::stdout().is_terminal() && !refused
}
