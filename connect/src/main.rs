//! `corewheel-connect`, which `corewheel connect` runs. Each connector is a module on top of the
//! clients in `corewheel` and `postgres`.

/// Prints a line to standard error. A closed pipe must not stop a connector.
macro_rules! log {
    ($($argument:tt)*) => {{
        let _ = std::io::Write::write_all(
            &mut std::io::stderr(),
            (format!($($argument)*) + "\n").as_bytes()
        );
    }};
}

mod corewheel;
mod error;
#[cfg(test)]
mod fuzz;
mod mirror;
mod postgres;
mod sink;
mod stream;
mod text_file;
mod tls;
mod url;

use clap::Parser;
use error::Error;
use std::process::ExitCode;

/// Connects Corewheel to other databases.
#[derive(Parser)]
#[command(bin_name = "corewheel connect", version)]
enum Command {
    /// Keep PostgreSQL tables in hashes or JSON documents, through logical replication.
    Mirror(mirror::Options),
    /// Write the keys with a prefix behind to a PostgreSQL or SQLite table.
    Sink(sink::SinkOptions),
    /// Restore keys from a sink's table.
    Load(sink::LoadOptions),
}

fn main() -> ExitCode {
    let result = match Command::parse() {
        Command::Mirror(options) => mirror::run(&options).map(|never| match never {}),
        Command::Sink(options) => sink::follow::run(&options),
        Command::Load(options) => sink::load::run(&options),
    };
    let Err(error) = result else {
        return ExitCode::SUCCESS;
    };
    log!("corewheel: {error}");
    ExitCode::from(if matches!(error, Error::Usage(_)) {
        2
    } else {
        1
    })
}
