//! `/v1/batch`: several operations in one request, optionally atomic.

use super::counters::one;
use super::datum::Datum;
use super::error::{ApiError, Problem, Reply};
use super::input::{JsonBody, Scope, Session};
use super::keys::seconds;
use crate::answer;
use crate::pool::PoolError;
use axum::Json;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;
use wire::Value;

/// Maximum number of operations per batch.
const OPERATIONS_MAX: usize = 1000;

/// A batch of operations.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Batch {
    /// Operations to run, in order.
    #[schema(min_items = 1, max_items = 1000)]
    operations: Vec<Operation>,
    /// Run the batch as a transaction. If any operation is rejected before execution, none runs.
    #[serde(default)]
    atomic: bool,
}

/// One operation in a batch.
#[derive(Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
enum Operation {
    /// Reads a value.
    Get {
        /// The key.
        key: Datum,
    },
    /// Sets a value.
    Set {
        /// The key.
        key: Datum,
        /// The value.
        value: Datum,
        /// Time to live in seconds. By default the key does not expire.
        #[serde(default)]
        #[schema(minimum = 1, maximum = 1_000_000_000)]
        ttl: Option<u64>,
        /// Set the value only if this condition holds.
        #[serde(default, rename = "if")]
        condition: Option<Condition>,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Datum,
    },
    /// Increments an integer value.
    Increment {
        /// The key.
        key: Datum,
        /// Amount to add; may be negative.
        #[serde(default = "one")]
        #[schema(default = 1)]
        by: i64,
    },
}

/// Precondition of a `set` operation.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Condition {
    /// The key does not exist.
    Absent,
    /// The key exists.
    Present,
}

impl Operation {
    fn into_request(self) -> Result<Vec<Vec<u8>>, ApiError> {
        Ok(match self {
            Operation::Get { key } => vec![b"GET".to_vec(), key.into_bytes()?],
            Operation::Set {
                key,
                value,
                ttl,
                condition,
            } => {
                let mut args = vec![b"SET".to_vec(), key.into_bytes()?, value.into_bytes()?];
                args.extend(condition.map(|condition| {
                    if matches!(condition, Condition::Absent) {
                        b"NX".to_vec()
                    } else {
                        b"XX".to_vec()
                    }
                }));
                args.extend(
                    seconds(ttl)?
                        .into_iter()
                        .flat_map(|ttl| [b"EX".to_vec(), ttl.into_bytes()]),
                );
                args
            }
            Operation::Delete { key } => vec![b"DEL".to_vec(), key.into_bytes()?],
            Operation::Increment { key, by } => vec![
                b"INCRBY".to_vec(),
                key.into_bytes()?,
                by.to_string().into_bytes(),
            ],
        })
    }
}

/// Results of a batch.
#[derive(Serialize, ToSchema)]
pub(super) struct Outcomes {
    /// One for each operation, in the same order.
    results: Vec<Outcome>,
}

/// Result of one operation.
#[derive(Default, Serialize, ToSchema)]
struct Outcome {
    /// False if the key was missing, the condition did not hold, or the operation failed.
    done: bool,
    /// The value that was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Datum>,
    /// The value after the increment.
    #[serde(skip_serializing_if = "Option::is_none")]
    sum: Option<i64>,
    /// The error, if the operation failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

impl Outcome {
    /// Converts the reply to `command`.
    fn of(command: &[u8], reply: Value) -> Result<Outcome, PoolError> {
        Ok(match reply {
            Value::Error(why) => Outcome {
                error: Some(ApiError::from(PoolError::Refused(why)).into_problem()),
                ..Outcome::default()
            },
            Value::Integer(sum) if command == b"INCRBY" => Outcome {
                done: true,
                sum: Some(sum),
                ..Outcome::default()
            },
            Value::Integer(removed) => Outcome {
                done: removed > 0,
                ..Outcome::default()
            },
            Value::Status(_) => Outcome {
                done: true,
                ..Outcome::default()
            },
            reply => {
                let value = answer::bytes(reply)?;
                Outcome {
                    done: value.is_some(),
                    value: value.map(Datum::from),
                    ..Outcome::default()
                }
            }
        })
    }
}

/// Run several operations in one request.
///
/// Without `atomic`, other clients' commands may interleave, and a failed operation does not stop
/// the rest.
#[utoipa::path(
    post, path = "/v1/batch", tag = "keys", params(Scope), request_body = Batch,
    responses((status = 200, description = "One result per operation.", body = Outcomes))
)]
pub(super) async fn run(
    Session { pool, caller }: Session,
    JsonBody(batch): JsonBody<Batch>,
) -> Reply<Outcomes> {
    if !(1..=OPERATIONS_MAX).contains(&batch.operations.len()) {
        return Err(ApiError::malformed(format!(
            "operations: expected 1 to {OPERATIONS_MAX} items"
        )));
    }
    let requests = batch
        .operations
        .into_iter()
        .map(Operation::into_request)
        .collect::<Result<Vec<_>, _>>()?;
    let commands: Vec<Vec<u8>> = requests.iter().map(|args| args[0].clone()).collect();
    let replies = if batch.atomic {
        pool.ask_as_one(&caller, requests).await?
    } else {
        pool.ask_all(&caller, &requests).await?
    };
    let results = commands
        .iter()
        .zip(replies)
        .map(|(command, reply)| Outcome::of(command, reply))
        .collect::<Result<_, _>>()?;
    Ok(Json(Outcomes { results }))
}
