//! `corewheel connect`: replaces this process with `corewheel-connect`, which contains the database
//! drivers.

use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use tools::{EXIT_FAILED, complain};

/// Runs `$COREWHEEL_CONNECT`, or the file beside this executable. Returns only if that fails.
pub(crate) fn run(arguments: &[OsString]) -> ExitCode {
    let beside = || {
        std::env::current_exe()
            .unwrap_or_default()
            .with_file_name("corewheel-connect")
    };
    let path = std::env::var_os("COREWHEEL_CONNECT").map_or_else(beside, PathBuf::from);
    let error = Command::new(&path).args(arguments).exec();
    let build = "cargo build --release --manifest-path connect/Cargo.toml && install \
        connect/target/release/corewheel-connect";
    complain(
        EXIT_FAILED,
        &format!(
            "cannot run {0}: {error}. In the source tree, run: {build} '{0}'",
            path.display()
        ),
    )
}
