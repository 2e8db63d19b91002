//! The reply to `SINK READ`, converted to rows.

use super::{describe_key, value};
use crate::corewheel::dump::Value;
use crate::corewheel::resp::Reply;
use crate::error::{Error, Result};
use std::collections::{BTreeMap, BTreeSet};
use std::str::FromStr;

/// Leaves space for the framing of a `RESTORE` payload, which the server limits to 512 MiB.
pub(super) const VALUE_BYTES_MAX: usize = 500 << 20;

pub(crate) struct Page {
    pub(super) cursor: Vec<u8>,
    pub(super) now_ms: u64,
    /// How many partitions the group serves, and how many of those have no further changes.
    pub(super) served: usize,
    pub(super) complete: usize,
    /// The partitions whose keys were all deleted before the changes.
    pub(super) flushed: BTreeSet<usize>,
    /// The partitions that start a new copy because the table has [lost commits](super::rewind).
    pub(super) rewound: BTreeSet<usize>,
    /// Prefixes whose rows in these partitions were erased before the changes.
    pub(super) erased: BTreeMap<Vec<u8>, BTreeSet<usize>>,
    /// The last state of each key; `None` if it is deleted.
    pub(crate) changes: BTreeMap<Vec<u8>, Option<Row>>,
}

pub(crate) struct Row {
    pub(crate) kind: String,
    pub(super) value: Vec<u8>,
    pub(super) expires_at: Option<String>,
}

impl Page {
    pub(crate) fn parse(reply: &Reply) -> Result<Page> {
        let [
            Reply::Scalar(cursor),
            now,
            served,
            complete,
            Reply::Array(flushed),
            Reply::Array(entries),
            extras @ ..,
        ] = reply.items()
        else {
            return Err(malformed());
        };
        let (erasures, rewound) = match extras {
            [] => (None, &[][..]),
            [Reply::Array(erasures)] => (Some(erasures), &[][..]),
            [Reply::Null, Reply::Array(rewound)] => (None, &rewound[..]),
            _ => return Err(malformed()),
        };
        let mut erased = BTreeMap::new();
        for erasure in erasures.into_iter().flatten() {
            let [Reply::Scalar(prefix), partitions @ ..] = erasure.items() else {
                return Err(malformed());
            };
            let partitions = partitions.iter().map(number).collect::<Result<_>>()?;
            erased.insert(prefix.clone(), partitions);
        }
        let reads_through = erasures.is_some();
        let mut changes = BTreeMap::new();
        for entry in entries {
            let [Reply::Scalar(key), state @ ..] = entry.items() else {
                return Err(malformed());
            };
            let row = (!state.is_empty())
                .then(|| Row::parse(state, reads_through))
                .transpose();
            changes.insert(
                key.clone(),
                row.map_err(|error| error.about(describe_key(key)))?,
            );
        }
        let flushed = flushed.iter().map(number).collect::<Result<_>>()?;
        Ok(Page {
            cursor: cursor.clone(),
            now_ms: number(now)?,
            served: number(served)?,
            complete: number(complete)?,
            flushed,
            rewound: rewound.iter().map(number).collect::<Result<_>>()?,
            erased,
            changes,
        })
    }
}

impl Row {
    pub(super) fn parse(state: &[Reply], reads_through: bool) -> Result<Row> {
        let [kind, expires_at, is_dump, reply, extras @ ..] = state else {
            return Err(malformed());
        };
        let bytes = |reply: &Reply| reply.bytes().to_vec();
        let pairs = reply.items().as_chunks().0.iter();
        let value = match (kind.text(), reply) {
            (_, Reply::Error(text)) => {
                return Err(Error::Fatal(format!(
                    "Corewheel cannot read the value: {text}"
                )));
            }
            (_, Reply::Scalar(payload)) if is_dump.text() == "1" => Value::Dump(payload.clone()),
            ("string", Reply::Scalar(text)) => Value::String(text.clone()),
            ("ReJSON-RL", Reply::Scalar(text)) => Value::Json(text.clone()),
            ("list", Reply::Array(elements)) => Value::List(elements.iter().map(bytes).collect()),
            ("set", Reply::Array(members)) => Value::Set(members.iter().map(bytes).collect()),
            ("hash", Reply::Array(_)) => Value::Hash(
                pairs
                    .map(|[field, value]| (bytes(field), bytes(value)))
                    .collect(),
            ),
            ("zset", Reply::Array(_)) => Value::SortedSet(
                pairs
                    .map(|[member, score]| Ok((bytes(member), number(score)?)))
                    .collect::<Result<_>>()?,
            ),
            _ => return Err(malformed()),
        };
        let (kind, value) = match (value, extras) {
            (Value::String(text), [_, item_prefix]) if reads_through => {
                (value::ITEM, value::encode_item(&text, item_prefix.bytes()))
            }
            (value, _) => {
                let key_expires_at = extras.first().map(number).transpose()?;
                (kind.text(), value::encode(value, key_expires_at))
            }
        };
        if value.len() > VALUE_BYTES_MAX {
            return Err(Error::Fatal(format!(
                "the value exceeds {} MiB; shrink or delete the key",
                VALUE_BYTES_MAX >> 20
            )));
        }
        Ok(Row {
            kind: kind.into(),
            value,
            expires_at: (number::<i64>(expires_at)? != 0).then(|| expires_at.text().into()),
        })
    }
}

fn number<T: FromStr>(reply: &Reply) -> Result<T> {
    reply.text().parse().map_err(|_| malformed())
}

fn malformed() -> Error {
    Error::Fatal("the reply to SINK READ is malformed".into())
}
