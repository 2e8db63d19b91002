//! Decodes the RESP replies of the versioned store.

use super::pb::event::EventType;
use super::pb::request_op::Request;
use super::pb::response_op::Response;
use super::pb::{self, header};
use crate::answer;
use crate::pool::PoolError;
use bytes::Bytes;
use wire::Value;

/// A type that a reply converts to. An array converts to a tuple of its leading elements.
pub(crate) trait FromReply: Sized {
    fn from_reply(reply: Value) -> Result<Self, PoolError>;
}

impl FromReply for Value {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        Ok(reply)
    }
}

impl FromReply for i64 {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        answer::integer(reply)
    }
}

impl FromReply for bool {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        Ok(answer::integer(reply)? != 0)
    }
}

impl FromReply for Bytes {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        answer::bytes(reply)?.map(Bytes::from).ok_or(PoolError::Odd)
    }
}

impl FromReply for String {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        answer::text(reply)
    }
}

impl<T: FromReply> FromReply for Option<T> {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        if matches!(reply, Value::Null | Value::NullBulk | Value::NullArray) {
            Ok(None)
        } else {
            T::from_reply(reply).map(Some)
        }
    }
}

impl<T: FromReply> FromReply for Vec<T> {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        answer::parts(reply)?
            .into_iter()
            .map(T::from_reply)
            .collect()
    }
}

macro_rules! tuples {
    ($(($($element:ident)+))+) => {$(
        impl<$($element: FromReply),+> FromReply for ($($element,)+) {
            fn from_reply(reply: Value) -> Result<Self, PoolError> {
                let mut elements = answer::parts(reply)?.into_iter();
                Ok(($($element::from_reply(elements.next().ok_or(PoolError::Odd)?)?,)+))
            }
        }
    )+};
}

tuples!((A) (A B) (A B C) (A B C D) (A B C D E) (A B C D E F));

impl FromReply for pb::KeyValue {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        let (key, value, create_revision, mod_revision, version, lease) =
            FromReply::from_reply(reply)?;
        Ok(Self {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
        })
    }
}

impl FromReply for pb::Event {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        let (kind, kv, prev_kv): (Bytes, _, _) = FromReply::from_reply(reply)?;
        Ok(Self {
            r#type: if kind == "put" {
                EventType::Put
            } else {
                EventType::Delete
            }
            .into(),
            kv,
            prev_kv,
        })
    }
}

impl FromReply for pb::PutResponse {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        let (revision, prev_kv) = FromReply::from_reply(reply)?;
        Ok(Self {
            header: header(revision),
            prev_kv,
        })
    }
}

impl FromReply for pb::DeleteRangeResponse {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        let (revision, deleted, prev_kvs) = FromReply::from_reply(reply)?;
        Ok(Self {
            header: header(revision),
            deleted,
            prev_kvs,
        })
    }
}

/// The part of a range that one `KV.RANGE` covers.
pub(crate) struct RangePage {
    pub(crate) response: pb::RangeResponse,
    /// The first key that was not examined.
    pub(crate) cursor: Option<Bytes>,
}

impl FromReply for RangePage {
    fn from_reply(reply: Value) -> Result<Self, PoolError> {
        let (revision, count, more, kvs, cursor) = FromReply::from_reply(reply)?;
        Ok(Self {
            response: pb::RangeResponse {
                header: header(revision),
                kvs,
                more,
                count,
            },
            cursor,
        })
    }
}

/// Decodes the reply to a transaction, whose shape depends on the request. Appends the cursor of
/// each range to `cursors`.
pub(super) fn txn(
    request: &pb::TxnRequest,
    reply: Value,
    cursors: &mut Vec<Option<Bytes>>,
) -> Result<pb::TxnResponse, PoolError> {
    let (revision, succeeded, replies): (_, _, Vec<Value>) = FromReply::from_reply(reply)?;
    let executed = if succeeded {
        &request.success
    } else {
        &request.failure
    };
    let responses = executed.iter().zip(replies).map(|(operation, reply)| {
        let response = match operation.request.as_ref().ok_or(PoolError::Odd)? {
            Request::RequestRange(_) => {
                let RangePage { response, cursor } = RangePage::from_reply(reply)?;
                cursors.push(cursor);
                Response::ResponseRange(response)
            }
            Request::RequestPut(_) => Response::ResponsePut(FromReply::from_reply(reply)?),
            Request::RequestDeleteRange(_) => {
                Response::ResponseDeleteRange(FromReply::from_reply(reply)?)
            }
            Request::RequestTxn(nested) => Response::ResponseTxn(pb::TxnResponse {
                header: header(0),
                ..txn(nested, reply, cursors)?
            }),
        };
        Ok(pb::ResponseOp {
            response: Some(response),
        })
    });
    Ok(pb::TxnResponse {
        header: header(revision),
        succeeded,
        responses: responses.collect::<Result<_, PoolError>>()?,
    })
}
