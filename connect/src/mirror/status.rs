//! Reports a mirror's state and lag to the leaders, for their metrics and `CONNECTOR STATUS`.
//!
//! A thread sends the reports, so that they go on while the mirror is waiting for either server.

use super::options::Setup;
use crate::corewheel::cluster::Cluster;
use crate::corewheel::partition;
use crate::error::{self, Error, Result};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::{Duration, Instant};
use wire::ArgList;

const INTERVAL_MAX: Duration = Duration::from_secs(2);
/// No redirect shows a reporter that a group has been added.
const DISCOVERY_INTERVAL: Duration = Duration::from_secs(10);
const ERROR_CHARS_MAX: usize = 1000;

#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub(super) lag_bytes: u64,
    pub(super) copying_tables: usize,
    pub(super) rejected_rows: u64,
}

#[derive(Clone)]
pub(super) struct Status {
    state: Arc<Mutex<State>>,
    reporter: Arc<Mutex<Reporter>>,
}

struct State {
    is_active: bool,
    /// Whether the current slot has had a complete copy.
    has_streamed: bool,
    /// `None` until the stream has started.
    progress: Option<Progress>,
    /// Errors from before this time have been overcome.
    progressed_at: Instant,
    /// The mirror has every commit from before this time. Initially, the process's start.
    current_at: Instant,
    failure: Option<String>,
}

struct Reporter {
    cluster: Cluster,
    name: String,
    /// A standby has taken over by then.
    timeout: Duration,
    discovered_at: Instant,
    has_warned: bool,
}

impl Status {
    pub(super) fn start(setup: &Setup<'_>) -> Status {
        let options = setup.options;
        let timeout = Duration::from_secs(2 * options.lock_ttl);
        let state = State {
            is_active: false,
            has_streamed: true,
            progress: None,
            progressed_at: Instant::now(),
            current_at: Instant::now(),
            failure: None,
        };
        let reporter = Reporter {
            cluster: setup.cluster.clone(),
            name: options.name.clone(),
            timeout,
            discovered_at: Instant::now(),
            has_warned: false,
        };
        let status = Status {
            state: Arc::new(state.into()),
            reporter: Arc::new(reporter.into()),
        };
        let interval = Duration::from_millis(options.checkpoint_ms)
            .min(INTERVAL_MAX)
            .min(timeout / 4);
        let shared = status.clone();
        thread::spawn(move || {
            loop {
                thread::sleep(interval);
                shared.report();
            }
        });
        status
    }

    /// Whether this connector holds the mirror's lock.
    pub(super) fn set_active(&self, is_active: bool) {
        let mut state = self.state();
        state.is_active = is_active;
        state.progressed_at = Instant::now();
    }

    pub(super) fn set_progress(&self, progress: Progress, current_at: Option<Instant>) {
        let mut state = self.state();
        state.progress = Some(progress);
        state.progressed_at = Instant::now();
        state.current_at = current_at.unwrap_or(state.current_at);
    }

    pub(super) fn set_new_slot(&self) {
        let mut state = self.state();
        state.has_streamed = false;
        state.progress = None;
    }

    pub(super) fn set_streamed(&self) {
        self.state().has_streamed = true;
    }

    pub(super) fn has_streamed(&self) -> bool {
        self.state().has_streamed
    }

    /// Sends the last report before the process exits.
    pub(super) fn fail(&self, error: &Error) {
        self.state().failure = Some(error.to_string());
        self.report();
    }

    fn report(&self) {
        // In this order, no older report can overtake that of a failure.
        let mut reporter = self.reporter.lock().expect("no holder panics");
        let state = self.state();
        let is_active = state.is_active;
        let Some(report) = state.describe(reporter.timeout) else {
            return;
        };
        drop(state);
        // Outages are the main thread's to log.
        if let Err(Error::Fatal(cause)) = reporter.send(&report, is_active)
            && is_active
            && !std::mem::replace(&mut reporter.has_warned, true)
        {
            log!("warning: Corewheel cannot monitor this mirror: {cause}");
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder panics")
    }
}

impl State {
    /// `None` for a standby without problems.
    fn describe(&self, timeout: Duration) -> Option<String> {
        let retried = error::retried_since(self.progressed_at);
        let is_copying = self
            .progress
            .is_none_or(|progress| progress.copying_tables > 0);
        let state = match (&self.failure, &retried) {
            (Some(_), _) => "failed",
            (None, Some(_)) => "retrying",
            _ if !self.is_active => return None,
            _ if is_copying => "copying",
            _ => "streaming",
        };
        let error = self.failure.clone().or(retried);
        let report = serde_json::json!({
            "state": state,
            "timeout_ms": timeout.as_millis() as u64,
            "is_standby": !self.is_active,
            "lag_ms": self.current_at.elapsed().as_millis() as u64,
            "lag_bytes": self.progress.map(|progress| progress.lag_bytes),
            "copying_tables": self.progress.map(|progress| progress.copying_tables),
            "rejected_rows": self.progress.map(|progress| progress.rejected_rows),
            "error": error.map(|text| String::from_iter(text.chars().take(ERROR_CHARS_MAX))),
        });
        Some(report.to_string())
    }
}

impl Reporter {
    /// Only an active connector registers the mirror, so that a mistyped command leaves no alert.
    fn send(&mut self, report: &str, may_register: bool) -> Result<()> {
        let request = |_: &[usize]| ArgList::of(&["CONNECTOR", "REPORT", &self.name, report]);
        self.cluster.attempt(|cluster| {
            if self.discovered_at.elapsed() >= DISCOVERY_INTERVAL {
                self.discovered_at = Instant::now();
                cluster.discover()?;
            }
            let replies = cluster.scatter(0..partition::COUNT, request)?;
            if may_register && replies.iter().any(|(_, is_known)| is_known.text() == "0") {
                cluster
                    .owner(0)?
                    .call(&ArgList::of(&["CONNECTOR", "ADD", &self.name]))?;
                cluster.scatter(0..partition::COUNT, request)?;
            }
            Ok(())
        })
    }
}
