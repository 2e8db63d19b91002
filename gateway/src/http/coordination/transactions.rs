//! `/v1/transactions`: compare, then run one of two lists of operations in one revision.

use super::{LeaseId, Selection, VersionedEntry};
use crate::http::datum::Datum;
use crate::http::error::{ApiError, Reply};
use crate::http::input::{JsonBody, Scope};
use crate::store::pb::compare::{CompareResult, TargetUnion};
use crate::store::pb::request_op::Request;
use crate::store::pb::response_op::Response;
use crate::store::{KeyRange, Store, pb};
use axum::Json;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A transaction on versioned keys.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct Transaction {
    /// Conditions that must all hold.
    #[serde(default)]
    r#if: Vec<Comparison>,
    /// Operations to run if they do.
    #[serde(default)]
    then: Vec<TransactionOp>,
    /// Operations to run otherwise.
    #[serde(default)]
    r#else: Vec<TransactionOp>,
}

/// Compares exactly one field of a key. The numeric fields of a missing key are zero.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct Comparison {
    key: Datum,
    /// Default: `=`.
    is: Option<Relation>,
    value: Option<Datum>,
    version: Option<i64>,
    create_revision: Option<i64>,
    mod_revision: Option<i64>,
    lease: Option<LeaseId>,
}

/// A comparison operator.
#[derive(Deserialize, ToSchema)]
enum Relation {
    #[serde(rename = "=")]
    Equal,
    #[serde(rename = "!=")]
    NotEqual,
    #[serde(rename = "<")]
    Less,
    #[serde(rename = ">")]
    Greater,
}

/// An operation. `get` and `delete` take either `prefix`, or `key` with an optional exclusive
/// `end`.
#[derive(Deserialize, ToSchema)]
#[serde(tag = "op", rename_all = "lowercase", deny_unknown_fields)]
enum TransactionOp {
    Get {
        key: Option<Datum>,
        end: Option<Datum>,
        prefix: Option<Datum>,
    },
    Put {
        key: Datum,
        value: Datum,
        lease: Option<LeaseId>,
    },
    Delete {
        key: Option<Datum>,
        end: Option<Datum>,
        prefix: Option<Datum>,
    },
}

/// The outcome of a transaction.
#[derive(Serialize, ToSchema)]
pub(super) struct TransactionResult {
    revision: i64,
    /// Whether the conditions held.
    succeeded: bool,
    /// One result for each operation that ran.
    results: Vec<TransactionOpResult>,
}

/// The result of one operation.
#[derive(Serialize, ToSchema)]
#[serde(tag = "op", rename_all = "lowercase")]
enum TransactionOpResult {
    Get { entries: Vec<VersionedEntry> },
    Put,
    Delete { deleted: i64 },
}

/// Run a transaction on versioned keys.
#[utoipa::path(
    post,
    path = "/v1/transactions",
    tag = "coordination",
    params(Scope),
    request_body = Transaction,
    responses((status = 200, description = "One of the branches ran.", body = TransactionResult))
)]
pub(super) async fn run(
    store: Store,
    JsonBody(txn): JsonBody<Transaction>,
) -> Reply<TransactionResult> {
    let branch = |operations: Vec<_>| {
        operations
            .into_iter()
            .map(operation)
            .collect::<Result<_, _>>()
    };
    let compare = txn
        .r#if
        .into_iter()
        .map(comparison)
        .collect::<Result<_, _>>()?;
    let response = store
        .txn(pb::TxnRequest {
            compare,
            success: branch(txn.then)?,
            failure: branch(txn.r#else)?,
        })
        .await?;
    let results = response
        .responses
        .into_iter()
        .map(|operation| match operation.response {
            Some(Response::ResponseRange(range)) => TransactionOpResult::Get {
                entries: range.kvs.into_iter().map(Into::into).collect(),
            },
            Some(Response::ResponseDeleteRange(delete)) => TransactionOpResult::Delete {
                deleted: delete.deleted,
            },
            _ => TransactionOpResult::Put,
        });
    Ok(Json(TransactionResult {
        revision: pb::revision(response.header),
        succeeded: response.succeeded,
        results: results.collect(),
    }))
}

fn comparison(comparison: Comparison) -> Result<pb::Compare, ApiError> {
    let operands = [
        bytes(comparison.value)?.map(|value| TargetUnion::Value(value.into())),
        comparison.version.map(TargetUnion::Version),
        comparison.create_revision.map(TargetUnion::CreateRevision),
        comparison.mod_revision.map(TargetUnion::ModRevision),
        comparison.lease.map(|id| TargetUnion::Lease(id.0)),
    ];
    let mut operands = operands.into_iter().flatten();
    let (Some(operand), None) = (operands.next(), operands.next()) else {
        return Err(ApiError::malformed(
            "a comparison needs exactly one of value, version, create_revision, mod_revision and \
             lease",
        ));
    };
    let result = match comparison.is {
        None | Some(Relation::Equal) => CompareResult::Equal,
        Some(Relation::NotEqual) => CompareResult::NotEqual,
        Some(Relation::Less) => CompareResult::Less,
        Some(Relation::Greater) => CompareResult::Greater,
    };
    Ok(pb::Compare {
        result: result.into(),
        ..pb::Compare::equals(comparison.key.into_bytes()?.into(), operand)
    })
}

fn operation(operation: TransactionOp) -> Result<pb::RequestOp, ApiError> {
    let range = |key, end, prefix| {
        Selection {
            key: bytes(key)?,
            end: bytes(end)?,
            prefix: bytes(prefix)?,
        }
        .required()
    };
    let request = match operation {
        TransactionOp::Get { key, end, prefix } => {
            let KeyRange { key, end } = range(key, end, prefix)?;
            Request::RequestRange(pb::RangeRequest {
                key,
                range_end: end,
                ..Default::default()
            })
        }
        TransactionOp::Put { key, value, lease } => {
            let key = key.into_bytes()?.into();
            let value = value.into_bytes()?.into();
            Request::RequestPut(pb::PutRequest {
                key,
                value,
                lease: lease.map_or(0, |id| id.0),
                ..Default::default()
            })
        }
        TransactionOp::Delete { key, end, prefix } => {
            let KeyRange { key, end } = range(key, end, prefix)?;
            Request::RequestDeleteRange(pb::DeleteRangeRequest {
                key,
                range_end: end,
                prev_kv: false,
            })
        }
    };
    Ok(pb::RequestOp {
        request: Some(request),
    })
}

fn bytes(datum: Option<Datum>) -> Result<Option<Vec<u8>>, ApiError> {
    datum.map(Datum::into_bytes).transpose()
}
