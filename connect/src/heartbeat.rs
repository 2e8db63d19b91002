//! `--heartbeat-file`: a local sign of life, for a supervisor that restarts a stuck connector.
//!
//! Only the main thread's work counts, since the others can go on while it is stuck. Retrying and
//! standing by count too: a restart would help neither.

use crate::error::{Error, Result};
use std::cell::RefCell;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

const INTERVAL: Duration = Duration::from_secs(1);

thread_local! {
    /// The file, and when it was last touched.
    static HEARTBEAT: RefCell<Option<(PathBuf, Instant)>> = const { RefCell::new(None) };
}

#[derive(clap::Args)]
pub(crate) struct HeartbeatOptions {
    /// File whose modification time shows that the connector is not stuck
    #[arg(long, value_name = "FILE")]
    heartbeat_file: Option<PathBuf>,
}

impl HeartbeatOptions {
    /// Creates the file, and makes [`beat`] touch it when the calling thread calls that.
    pub(crate) fn start(&self) -> Result<()> {
        let Some(path) = &self.heartbeat_file else {
            return Ok(());
        };
        touch(path)
            .map_err(|error| Error::Usage(format!("cannot write {}: {error}", path.display())))?;
        HEARTBEAT.set(Some((path.clone(), Instant::now())));
        Ok(())
    }
}

/// Call whenever a step has ended. It touches the file at most once a second.
pub(crate) fn beat() {
    HEARTBEAT.with_borrow_mut(|heartbeat| {
        if let Some((path, touched_at)) = heartbeat
            && touched_at.elapsed() >= INTERVAL
        {
            *touched_at = Instant::now();
            // A failure shows as a stale file.
            let _ = touch(path);
        }
    });
}

/// Keeps beating during a step that may rightly take any time, and that a restart would repeat.
pub(crate) fn during<T>(step: impl FnOnce() -> T) -> T {
    let Some((path, _)) = HEARTBEAT.with_borrow(Clone::clone) else {
        return step();
    };
    let (_running, ended) = mpsc::channel::<()>();
    thread::spawn(move || {
        while ended.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
            let _ = touch(&path);
        }
    });
    step()
}

fn touch(path: &Path) -> io::Result<()> {
    let file = File::options().create(true).append(true).open(path)?;
    file.set_modified(SystemTime::now())
}
