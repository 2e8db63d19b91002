//! The options that jobs and schedules share.

use crate::limits::{self, ATTEMPTS_MAX};
use rkyv::{Archive, Deserialize, Serialize};
use store::{Args, Error, Result};

#[derive(Clone, Copy, Archive, Serialize, Deserialize)]
pub(crate) struct Policy {
    pub(crate) priority: i32,
    pub(crate) max_attempts: u32,
    backoff_ms: u64,
    max_backoff_ms: u64,
    /// How long a completed or cancelled job is retained.
    pub(crate) keep_ms: u64,
}

impl Default for Policy {
    fn default() -> Policy {
        Policy {
            priority: 0,
            max_attempts: 5,
            backoff_ms: 1000,
            max_backoff_ms: 3_600_000,
            keep_ms: 3_600_000,
        }
    }
}

impl Policy {
    /// Reads one option. Any other argument is an error.
    pub(crate) fn parse_option(&mut self, args: &mut Args<'_>) -> Result<()> {
        match args.one_of(&["PRIORITY", "ATTEMPTS", "BACKOFF", "MAXBACKOFF", "KEEP"]) {
            Some(name @ "PRIORITY") => {
                self.priority = args
                    .integer(name)?
                    .try_into()
                    .map_err(|_| Error::syntax("PRIORITY must be a 32-bit integer"))?;
            }
            Some(name @ "ATTEMPTS") => {
                self.max_attempts = limits::number(args, name, 1..=ATTEMPTS_MAX)? as u32
            }
            Some(name @ "BACKOFF") => self.backoff_ms = limits::duration(args, name)?,
            Some(name @ "MAXBACKOFF") => self.max_backoff_ms = limits::duration(args, name)?,
            Some(name) => self.keep_ms = limits::duration(args, name)?,
            None => args.finish()?,
        }
        Ok(())
    }

    /// The delay after a failed attempt, counted from 1. The maximum only limits the doubling.
    pub(crate) fn backoff(&self, attempt: u32) -> u64 {
        self.backoff_ms
            .saturating_mul(2u64.saturating_pow(attempt - 1))
            .min(self.max_backoff_ms)
            .max(self.backoff_ms)
    }
}
