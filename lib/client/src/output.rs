//! Print macros for the command-line tools that tolerate a closed pipe.
//!
//! The standard macros panic when a write fails, so `corewheel import ... | head -1` would abort
//! halfway. A crate root that declares `#[macro_use] extern crate client;` gets these instead:
//! output that nobody reads is discarded, and the command finishes its work with its normal exit
//! status.

use std::fmt::Arguments;
use std::io::{self, ErrorKind, Write};

/// Writes to standard output. Any failure other than a closed pipe loses a result, so it exits with
/// status 1.
pub fn stdout(text: Arguments<'_>) {
    if let Err(error) = io::stdout().write_fmt(text)
        && error.kind() != ErrorKind::BrokenPipe
    {
        stderr(format_args!(
            "corewheel: cannot write to standard output: {error}\n"
        ));
        std::process::exit(1);
    }
}

/// Writes to standard error. A failure has nowhere to be reported.
pub fn stderr(text: Arguments<'_>) {
    let _ = io::stderr().write_fmt(text);
}

/// Like [`std::print!`], but does not panic.
#[macro_export]
macro_rules! print {
    ($($arg:tt)*) => { $crate::output::stdout(format_args!($($arg)*)) };
}

/// Like [`std::println!`], but does not panic.
#[macro_export]
macro_rules! println {
    () => { $crate::print!("\n") };
    ($($arg:tt)*) => { $crate::print!("{}\n", format_args!($($arg)*)) };
}

/// Like [`std::eprint!`], but does not panic.
#[macro_export]
macro_rules! eprint {
    ($($arg:tt)*) => { $crate::output::stderr(format_args!($($arg)*)) };
}

/// Like [`std::eprintln!`], but does not panic.
#[macro_export]
macro_rules! eprintln {
    () => { $crate::eprint!("\n") };
    ($($arg:tt)*) => { $crate::eprint!("{}\n", format_args!($($arg)*)) };
}
