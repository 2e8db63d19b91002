//! `corewheel check` and `corewheel repair`, which work on a data directory that no server is
//! using.
//!
//! Both scan every file and then run the server's recovery read-only. `check` changes nothing.
//! `repair` discards damaged entries, which recovery never does on its own, and keeps every file
//! that it replaces.

mod check;
mod inventory;
mod log_scan;
mod member;
mod repair;
mod segments;

#[cfg(test)]
mod tests;

use crate::{EXIT_USAGE, complain, fork};
use check::Verdict;
use clap::Args;
use config::args::read_given_keys;
use inventory::Inventory;
pub(super) use inventory::read_front;
use persistence::data_dir::DataDir;
use repair::Strategy;
use replication::offline::is_member;
use std::path::PathBuf;
use std::process::ExitCode;

/// Flags of `corewheel check`.
#[derive(Args)]
pub struct CheckOptions {
    /// Data directory (the server's --dir).
    directory: PathBuf,

    /// Key file for an encrypted directory. Without it, only checksums are verified.
    #[arg(long, value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
}

/// Flags of `corewheel repair`.
#[derive(Args)]
#[command(group = clap::ArgGroup::new("way").required(true))]
pub struct RepairOptions {
    /// Data directory (the server's --dir).
    directory: PathBuf,

    /// Truncate each damaged WAL at the damage. Cross-shard commands that this cuts are discarded
    /// on all shards.
    #[arg(long, group = "way")]
    truncate: bool,

    /// Skip only the unreadable entries and keep those after them.
    #[arg(long, group = "way")]
    skip: bool,

    /// Continue revisions, fencing tokens and job IDs above any issued before. This is the default.
    #[arg(long)]
    raise_counters: bool,

    /// Continue them from the repaired data. Fencing tokens repeat, and watchers can miss changes.
    #[arg(long, conflicts_with = "raise_counters")]
    keep_counters: bool,

    /// Key file for an encrypted directory.
    #[arg(long, value_name = "FILE")]
    encryption_key_file: Option<PathBuf>,
}

/// Why a directory could not be checked or repaired.
#[derive(Debug)]
pub(crate) struct IntegrityError(String);

/// `corewheel check`: reports on every file, and whether a server can start. Exits with 0 if the
/// directory is intact, 1 if a crash tore an unacknowledged write, 2 if the check cannot run, and 3
/// if it is damaged.
pub fn check(options: CheckOptions) -> ExitCode {
    let keys = read_given_keys(options.encryption_key_file.as_deref())
        .map_err(|why| IntegrityError(why.to_string()));
    let verdict = keys.and_then(|keys| {
        if is_member(&options.directory) {
            return member::check(&DataDir::new(&options.directory), &keys);
        }
        let inventory = Inventory::read(&options.directory, keys)?;
        let examined = check::examine(&inventory).replayed()?;
        print!("{}", examined.report());
        Ok(examined.verdict())
    });
    match verdict {
        Ok(Verdict::Clean) => ExitCode::SUCCESS,
        Ok(Verdict::Torn) => ExitCode::from(1),
        Ok(Verdict::Damaged) => ExitCode::from(3),
        Err(IntegrityError(why)) => complain(EXIT_USAGE, &why),
    }
}

/// `corewheel repair`: exits with 0 if a server can now start, or 2 if nothing was changed.
pub fn repair(options: RepairOptions) -> ExitCode {
    if is_member(&options.directory) {
        return complain(
            EXIT_USAGE,
            &format!(
                "a replica set member cannot be repaired in place; if it is damaged, {}",
                member::ADVICE
            ),
        );
    }
    let counters = fork::counters(options.keep_counters);
    let strategy = if options.skip {
        Strategy::Skip
    } else {
        Strategy::Truncate
    };
    let keys = read_given_keys(options.encryption_key_file.as_deref())
        .map_err(|why| IntegrityError(why.to_string()));
    match keys
        .and_then(|keys| Inventory::read(&options.directory, keys))
        .and_then(|inventory| repair::repair(inventory, strategy, counters))
    {
        Ok(report) => {
            print!("{report}");
            ExitCode::SUCCESS
        }
        Err(IntegrityError(why)) => complain(EXIT_USAGE, &why),
    }
}
