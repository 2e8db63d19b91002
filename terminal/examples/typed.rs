//! Runs the tools without building the server: `cargo run --example typed -- cli PING`.

use clap::{Parser, Subcommand};
use std::process::ExitCode;

#[derive(Parser)]
struct Program {
    #[command(subcommand)]
    what: What,
}

#[derive(Subcommand)]
enum What {
    Cli(Box<terminal::cli::CliOptions>),
    Status(terminal::status::StatusOptions),
    Top(terminal::top::TopOptions),
    Doctor(terminal::doctor::DoctorOptions),
}

fn main() -> ExitCode {
    match Program::parse().what {
        What::Cli(options) => terminal::cli::run(*options),
        What::Status(options) => terminal::status::run(options),
        What::Top(options) => terminal::top::run(options),
        What::Doctor(options) => terminal::doctor::run(options),
    }
}
