//! Runs the stages of a query on several nodes, with datafusion-distributed. See
//! `docs/internals/distributed-sql.md`.

mod buffers;
mod channels;
mod coordinator;
mod fragment;
mod report;
mod stages;
mod worker;

use std::fmt::Display;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use datafusion_common::DataFusionError;
use sql_types::{Error, Restart, sqlstate};

pub(crate) use self::coordinator::collect;
pub use self::worker::QUERY_TASKS_MAX;
pub(crate) use self::worker::serve;
use crate::error::Failure;

/// Plans name functions by their position in a table, so all nodes of a query must have the same
/// release. The suffix separates builds between releases whose stages or reports differ.
const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), "+4");

/// What the distributed queries of a process share.
#[derive(Default)]
pub(crate) struct Network {
    channels: channels::Channels,
    tasks: AtomicU64,
    sent_bytes: AtomicU64,
    fallbacks: AtomicU64,
}

impl Network {
    pub(crate) fn metrics(&self) -> [u64; 3] {
        [&self.tasks, &self.sent_bytes, &self.fallbacks].map(|counter| counter.load(Relaxed))
    }
}

/// A failure that the query would not have had in one process.
fn unavailable(cause: impl Display) -> Failure {
    let error = Error::new(
        sqlstate::SERIALIZATION_FAILURE,
        format!("a part of the query could not run on another node: {cause}"),
    );
    error
        .with_hint("Retry it, or set enable_distributed_queries to off.")
        .into()
}

/// Only text crosses the network.
fn encode_error(Failure(error): Failure) -> DataFusionError {
    let fields = serde_json::json!([
        error.code,
        error.message,
        error.detail,
        error.hint,
        error.restart()
    ]);
    DataFusionError::Execution(fields.to_string())
}

/// `None` for an error of the library or its transport.
fn sql_error(error: &DataFusionError) -> Option<Failure> {
    let DataFusionError::Execution(text) = error.find_root() else {
        return None;
    };
    let (code, message, detail, hint, restart): (String, String, _, _, Option<Restart>) =
        serde_json::from_str(text).ok()?;
    let mut error = match restart {
        Some(restart) => restart.error(),
        None => Error::new(sqlstate::lookup(&code)?, message),
    };
    error.detail = detail;
    error.hint = hint;
    Some(error.into())
}

fn decode_error(error: DataFusionError) -> Failure {
    sql_error(&error).unwrap_or_else(|| unavailable(error.find_root().message()))
}

/// Names the group in an error of the transport, whose own text is meant for developers.
fn with_group_name(group: &str, error: DataFusionError) -> DataFusionError {
    encode_error(
        sql_error(&error).unwrap_or_else(|| match error.find_root() {
            DataFusionError::ResourcesExhausted(_) => unavailable(format_args!(
                "group {group} has no memory for the rows in transit"
            )),
            _ => {
                tracing::debug!(%error, group, "a query worker failed");
                unavailable(format_args!(
                    "the leader of group {group} has changed, or its SQL process is down or of \
                     another release"
                ))
            }
        }),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restart_crosses_the_network_by_type_and_not_by_wording() {
        let sent = |error: Error| decode_error(encode_error(error.into())).0;
        let restart = Restart::StaleCatalog.error();
        let lookalike = Error::new(restart.code, restart.message.clone());
        assert_eq!(sent(restart.clone()), restart);
        assert_eq!(sent(lookalike).restart(), None);
    }
}
