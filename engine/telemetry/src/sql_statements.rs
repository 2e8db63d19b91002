//! The slow and traced statements that the SQL process reports. It has already removed their
//! constants and comments.

use crate::redaction::shortened_to;
use crate::request_trace::Times;
use crate::slowlog::SlowRequest;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The number of arguments that describe one statement.
pub const FIELDS: usize = 10;
/// Maximum spans awaiting collection.
const SPANS_MAX: usize = 1024;
const TEXT_BYTES_MAX: usize = 4096;
/// For every other field.
const FIELD_BYTES_MAX: usize = 128;

/// One execution of a statement.
#[derive(Clone, Debug)]
pub struct Statement {
    pub is_slow: bool,
    pub is_traced: bool,
    pub started_unix_ns: u64,
    pub ns: u64,
    pub client_addr: String,
    pub application: String,
    pub database: String,
    pub text: String,
    /// Empty if it succeeded.
    pub sqlstate: String,
    /// The caller's W3C `traceparent`; empty for a root span.
    pub parent: String,
}

impl Statement {
    /// Reads the fields in the order of their declaration. `None` if a number is not valid.
    pub fn parse(fields: &[&[u8]; FIELDS]) -> Option<Statement> {
        let number = |index: usize| str::from_utf8(fields[index]).ok()?.parse::<u64>().ok();
        let text = |index: usize, bytes_max: usize| {
            String::from_utf8_lossy(&shortened_to(fields[index], bytes_max)).into_owned()
        };
        Some(Statement {
            is_slow: number(0)? == 1,
            is_traced: number(1)? == 1,
            started_unix_ns: number(2)?,
            ns: number(3)?,
            client_addr: text(4, FIELD_BYTES_MAX),
            application: text(5, FIELD_BYTES_MAX),
            database: text(6, FIELD_BYTES_MAX),
            text: text(7, TEXT_BYTES_MAX),
            sqlstate: text(8, FIELD_BYTES_MAX),
            parent: text(9, FIELD_BYTES_MAX),
        })
    }

    /// Its entry in the slow log, which shows it as the command `SQL database text`.
    pub fn to_slow_request(&self) -> SlowRequest {
        SlowRequest {
            id: 0,
            at_ms: self.started_unix_ns.saturating_add(self.ns) / 1_000_000,
            ns: self.ns,
            args: ["SQL", &self.database, &self.text].map(Vec::from).into(),
            times: Times {
                apply_ns: self.ns,
                ..Times::default()
            },
            client_addr: self.client_addr.clone(),
            client_name: self.application.clone(),
        }
    }
}

/// The traced statements that the gateway has yet to export.
#[derive(Default)]
pub struct Spans {
    waiting: Mutex<Vec<Statement>>,
    is_collected: AtomicBool,
}

impl Spans {
    /// Drops the statement if too many are waiting.
    pub fn push(&self, statement: Statement) {
        let mut waiting = self.waiting();
        if waiting.len() < SPANS_MAX {
            waiting.push(statement);
        }
    }

    pub fn take(&self) -> Vec<Statement> {
        self.is_collected.store(true, Ordering::Relaxed);
        std::mem::take(&mut self.waiting())
    }

    /// Whether the gateway has ever asked for spans, which it does only if it has a collector.
    pub fn is_collected(&self) -> bool {
        self.is_collected.load(Ordering::Relaxed)
    }

    fn waiting(&self) -> MutexGuard<'_, Vec<Statement>> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
