//! `/v1/batch`: several operations in one request, in order; on request seen by others whole or not at all.

use super::counters::one;
use super::datum::Datum;
use super::error::{ApiError, Problem};
use super::input::{Scope, Sent};
use super::keys::seconds;
use crate::answer;
use crate::caller::Caller;
use crate::pool::{Pool, PoolError};
use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};
use shards::wire::Value;
use utoipa::ToSchema;

/// Operations of one batch.
const OPERATIONS_MAX: usize = 1000;

/// What is to be done.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Batch {
    /// In this order.
    #[schema(min_items = 1, max_items = 1000)]
    operations: Vec<Operation>,
    /// Whether others see all of it or nothing. If one of them may not run, then none does.
    #[serde(default)]
    atomic: bool,
}

/// One thing to do.
#[derive(Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
enum Operation {
    /// Reads a value.
    Get {
        /// Of this key.
        key: Datum,
    },
    /// Gives a key a value.
    Set {
        /// The key.
        key: Datum,
        /// The value.
        value: Datum,
        /// Seconds until the key is gone; for ever if not said.
        #[serde(default)]
        #[schema(minimum = 1, maximum = 1_000_000_000)]
        ttl: Option<u64>,
        /// On what it depends.
        #[serde(default, rename = "if")]
        condition: Option<Condition>,
    },
    /// Removes a key.
    Delete {
        /// The key.
        key: Datum,
    },
    /// Adds to the number that a key holds.
    Increment {
        /// The key.
        key: Datum,
        /// How much; may be negative.
        #[serde(default = "one")]
        #[schema(default = 1)]
        by: i64,
    },
}

/// On what setting a value depends.
#[derive(Clone, Copy, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum Condition {
    /// There is no value yet.
    Absent,
    /// There is one.
    Present,
}

impl Operation {
    fn into_request(self) -> Result<Vec<Vec<u8>>, ApiError> {
        Ok(match self {
            Operation::Get { key } => vec![b"GET".to_vec(), key.into_bytes()?],
            Operation::Set { key, value, ttl, condition } => {
                let mut words = vec![b"SET".to_vec(), key.into_bytes()?, value.into_bytes()?];
                words.extend(
                    condition.map(|condition| if matches!(condition, Condition::Absent) { b"NX".to_vec() } else { b"XX".to_vec() }),
                );
                words.extend(seconds(ttl)?.into_iter().flat_map(|ttl| [b"EX".to_vec(), ttl.into_bytes()]));
                words
            }
            Operation::Delete { key } => vec![b"DEL".to_vec(), key.into_bytes()?],
            Operation::Increment { key, by } => vec![b"INCRBY".to_vec(), key.into_bytes()?, by.to_string().into_bytes()],
        })
    }
}

/// What came of it.
#[derive(Serialize, ToSchema)]
pub(super) struct Outcomes {
    /// One for each operation, in the same order.
    results: Vec<Outcome>,
}

/// What came of one operation.
#[derive(Default, Serialize, ToSchema)]
struct Outcome {
    /// Whether it did something: there was a value to read or remove, the condition was met.
    done: bool,
    /// The value that was read.
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Datum>,
    /// The sum, after an addition.
    #[serde(skip_serializing_if = "Option::is_none")]
    sum: Option<i64>,
    /// Why it was not done, if it was refused.
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<Problem>,
}

impl Outcome {
    /// Of an operation that asked with this command.
    fn of(command: &[u8], reply: Value) -> Result<Outcome, PoolError> {
        Ok(match reply {
            Value::Error(why) => Outcome { error: Some(ApiError::from(PoolError::Refused(why)).into_problem()), ..Outcome::default() },
            Value::Integer(sum) if command == b"INCRBY" => Outcome { done: true, sum: Some(sum), ..Outcome::default() },
            Value::Integer(removed) => Outcome { done: removed > 0, ..Outcome::default() },
            Value::Status(_) => Outcome { done: true, ..Outcome::default() },
            reply => {
                let value = answer::bytes(reply)?;
                Outcome { done: value.is_some(), value: value.map(Datum::from), ..Outcome::default() }
            }
        })
    }
}

/// Does several things in one request.
///
/// Without `atomic` each is done by itself and those of others may come between them; one that is refused holds up none of the others.
#[utoipa::path(
    post, path = "/v1/batch", tag = "keys", params(Scope), request_body = Batch,
    responses((status = 200, description = "What came of each.", body = Outcomes))
)]
pub(super) async fn run(State(shards): State<Pool>, caller: Caller, Sent(batch): Sent<Batch>) -> Result<Json<Outcomes>, ApiError> {
    if !(1..=OPERATIONS_MAX).contains(&batch.operations.len()) {
        return Err(ApiError::malformed(format!("operations: write 1 to {OPERATIONS_MAX}")));
    }
    let requests = batch.operations.into_iter().map(Operation::into_request).collect::<Result<Vec<_>, _>>()?;
    let commands: Vec<Vec<u8>> = requests.iter().map(|words| words[0].clone()).collect();
    let replies = if batch.atomic { shards.ask_as_one(&caller, requests).await? } else { shards.ask_all(&caller, &requests).await? };
    let results = commands.iter().zip(replies).map(|(command, reply)| Outcome::of(command, reply)).collect::<Result<_, _>>()?;
    Ok(Json(Outcomes { results }))
}
